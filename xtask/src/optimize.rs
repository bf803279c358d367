//! `cargo xtask optimize`: makes the binary that is shipped, the `dist` build with its code ordered
//! by a profile.
//!
//! A call runs over a thousand functions once, so it mostly waits for code to be fetched. BOLT moves
//! what a training load ran close together. The profile comes from instrumentation, because a
//! container build may not use `perf`.
//!
//! No two profiles are equal. A result is therefore kept until its input or the recipe changes, so
//! that `release-check` and `dist` get the same file.
//!
//! Not here: the load (`training`), reading and patching the binary (`elf`).

mod elf;
mod training;

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::{Context as _, bail, ensure};

use crate::step::{Done, Report, cargo_for_release};

pub(crate) const USAGE: &str = "usage: cargo xtask optimize [--binary FILE] [--out FILE]

  --binary FILE  optimize this binary, which was linked with `--emit-relocs`; without it, build one
  --out FILE     where the result goes [default: target/optimized/anchorhold]

Needs x86-64 Linux and llvm-bolt-19 (Debian: bolt-19); otherwise the result is a plain copy.
A result is kept until the binary changes. Delete it to train again.";

/// A change of these files outdates a result.
const RECIPE: [&str; 4] = [
    include_str!("optimize.rs"),
    include_str!("optimize/elf.rs"),
    include_str!("optimize/training.rs"),
    include_str!("optimize/training/notes.rs"),
];
const BUILD: &str = "rustc --profile dist --locked -p anchorhold --bin anchorhold";
/// BOLT can move functions only if the binary keeps its relocations. It drops them.
const KEEP_RELOCATIONS: &str = "-- -C link-arg=-Wl,--emit-relocs";
const INSTRUMENT: &str =
    "--instrument --instrumentation-file-append-pid --funcs-file-no-regex=names";
/// The old code stays in the file, so only functions that were called often get a new copy. Those
/// that are neither Rust's nor mimalloc's are skipped: ring's constant-time code stays as written.
const REORDER: &str = "--lite --lite-threshold-count=100 --skip-funcs=[^_m].*,m[^i].*,_[^ZRm].* \
                       --reorder-blocks=ext-tsp --reorder-functions=cdsort --split-functions \
                       --split-all-cold --no-huge-pages";
/// The code is profiled in so many parts. Instrumenting all of it at once takes 12 GB of memory.
const PARTS: usize = 3;
/// Longer names overflow a buffer when an instrumented program writes its profile.
const NAME_BYTES_MAX: usize = 1_500;

/// The flags.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Options {
    binary: Option<PathBuf>,
    out: Option<PathBuf>,
}

impl Options {
    /// Reads the flags.
    ///
    /// # Errors
    /// Names the flag that is unknown or has no value.
    pub(crate) fn parse(mut arguments: impl Iterator<Item = String>) -> anyhow::Result<Self> {
        let mut options = Self::default();
        while let Some(flag) = arguments.next() {
            let mut value = || arguments.next().with_context(|| format!("{flag} needs a value"));
            match flag.as_str() {
                "--binary" => options.binary = Some(std::path::absolute(value()?)?),
                "--out" => options.out = Some(std::path::absolute(value()?)?),
                _ => bail!("unknown flag {flag}"),
            }
        }
        Ok(options)
    }
}

/// Runs `cargo xtask optimize`.
pub(crate) fn run(root: &Path, options: &Options) -> Report {
    let mut report = Report::default();
    report.run("optimized binary", || make(root, options, find_bolt()));
    report
}

/// Where the shipped binary is, unless `--out` names another place.
pub(crate) fn shipped_binary(root: &Path) -> PathBuf {
    crate::target_dir(root).join("optimized/anchorhold")
}

/// Writes the shipped binary. [`Done::Skipped`] says why it is a plain copy.
fn make(root: &Path, options: &Options, bolt: Result<PathBuf, &str>) -> anyhow::Result<Done> {
    if options.binary.is_none() {
        let link = if bolt.is_ok() { KEEP_RELOCATIONS } else { "" };
        cargo_for_release(root, &Vec::from_iter(BUILD.split(' ').chain(link.split_whitespace())))?;
    }
    let built = crate::target_dir(root).join("dist/anchorhold");
    let plain = options.binary.as_ref().unwrap_or(&built);
    let out = options.out.clone().unwrap_or_else(|| shipped_binary(root));
    let bytes = fs::read(plain).with_context(|| format!("cannot read {}", plain.display()))?;
    let is_in_place = out.canonicalize().ok() == plain.canonicalize().ok();
    ensure!(!is_in_place, "--out must not be the binary to optimize");
    let beside = |ending: &str| PathBuf::from(format!("{}.{ending}", out.display()));
    let (stamp_file, scratch) = (beside("stamp"), beside("training"));
    let stamp = |result: &[u8]| {
        let mut hasher = DefaultHasher::new();
        (&bytes, result, bolt.is_ok(), RECIPE).hash(&mut hasher);
        hasher.finish().to_string()
    };
    if fs::read(&out).is_ok_and(|it| fs::read_to_string(&stamp_file).ok() == Some(stamp(&it))) {
        eprintln!("    {} is up to date", out.display());
    } else {
        if scratch.exists() {
            fs::remove_dir_all(&scratch)?;
        }
        fs::create_dir_all(&scratch).with_context(|| format!("cannot write {}", out.display()))?;
        fs::copy(plain, scratch.join("anchorhold"))?;
        if let Ok(bolt) = &bolt {
            reorder(bolt, bytes.clone(), plain, &scratch)
                .with_context(|| format!("cannot optimize; see {}", scratch.display()))?;
        }
        fs::rename(scratch.join("anchorhold"), &out)?;
        fs::write(&stamp_file, stamp(&fs::read(&out)?))?;
        fs::remove_dir_all(&scratch)?;
    }
    println!("{}", out.display());
    Ok(match bolt {
        Ok(_) => Done::Passed,
        Err(why) => Done::Skipped(format!("{why}, so the binary is not optimized by a profile")),
    })
}

/// BOLT's own path, beside which it finds its runtime library, or why it cannot be used.
fn find_bolt() -> Result<PathBuf, &'static str> {
    if !cfg!(all(target_os = "linux", target_arch = "x86_64")) {
        return Err("BOLT is used on x86-64 Linux only");
    }
    let path = env::var_os("PATH").unwrap_or_default();
    let found = env::split_paths(&path).find_map(|it| it.join("llvm-bolt-19").canonicalize().ok());
    found.ok_or("llvm-bolt-19 is not installed (Debian: bolt-19)")
}

/// Replaces `anchorhold` in `scratch` by the optimized binary. `bytes` is the content of `plain`.
fn reorder(bolt: &Path, mut bytes: Vec<u8>, plain: &Path, scratch: &Path) -> anyhow::Result<()> {
    let calls = elf::make_calls_direct(&mut bytes)?;
    eprintln!("    made {calls} calls direct");
    fs::write(scratch.join("direct"), &bytes)?;
    let instrumented = scratch.join("instrumented");
    // Without the second path it reads `/proc/self/map_files`, which a container may forbid.
    let paths = [
        format!("--instrumentation-file={}/profile", scratch.display()),
        format!("--instrumentation-binpath={}", instrumented.display()),
    ];
    let mut profiles = Vec::new();
    for (index, names) in elf::function_names(&bytes, PARTS)?.iter().enumerate() {
        eprintln!("    profiling part {} of {PARTS} of the code", index + 1);
        fs::write(scratch.join("names"), name_list(names))?;
        run_tool(bolt, scratch, &format!("direct -o instrumented {INSTRUMENT}"), &paths)?;
        for has_tls in [false, true] {
            for pid in training::run(&instrumented, plain, &scratch.join("demo"), has_tls)? {
                // A later node may get the same pid.
                let profile = format!("{}.fdata", profiles.len());
                fs::rename(scratch.join(format!("profile.{pid}.fdata")), scratch.join(&profile))
                    .context("a node has ended without writing its profile")?;
                profiles.push(profile);
            }
        }
    }
    run_tool(&bolt.with_file_name("merge-fdata"), scratch, "-o merged.fdata", &profiles)?;
    run_tool(bolt, scratch, &format!("direct -o anchorhold --data=merged.fdata {REORDER}"), &[])?;
    training::check(&scratch.join("anchorhold"), scratch)
}

/// The functions to instrument, a line for each name that BOLT may give them: it numbers local ones.
fn name_list(names: &[&str]) -> String {
    let short = names.iter().filter(|name| name.len() <= NAME_BYTES_MAX);
    short.map(|name| format!("{name}\n{name}/1\n")).collect()
}

/// Runs a program of BOLT. Its messages are shown only if it fails.
fn run_tool(tool: &Path, scratch: &Path, flags: &str, more: &[String]) -> anyhow::Result<()> {
    eprintln!("    {} {flags}", tool.display());
    let mut command = Command::new(tool);
    training::finish(command.args(flags.split(' ')).args(more).current_dir(scratch)).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options, String> {
        Options::parse(line.split_whitespace().map(String::from)).map_err(|error| error.to_string())
    }

    /// A directory with the file `plain`, and the flags that make `out` of it.
    fn set_up(name: &str, content: &[u8]) -> (PathBuf, Options) {
        let root = env::temp_dir().join(format!("optimize-{name}-{}", std::process::id()));
        fs::create_dir_all(&root).unwrap();
        fs::write(root.join("plain"), content).unwrap();
        let options = Options { binary: Some(root.join("plain")), out: Some(root.join("out")) };
        (root, options)
    }

    #[test]
    fn flags_are_read_and_a_wrong_one_is_named() {
        assert_eq!(parse("--binary /a"), Ok(Options { binary: Some("/a".into()), out: None }));
        assert_eq!(parse("--out").unwrap_err(), "--out needs a value");
        assert_eq!(parse("--fast").unwrap_err(), "unknown flag --fast");
    }

    #[test]
    fn without_bolt_the_result_is_a_copy_that_is_kept_until_a_file_changes() {
        let (root, options) = set_up("copy", b"first");
        let check = |expected: &str| {
            let Ok(Done::Skipped(why)) = make(&root, &options, Err("no BOLT")) else { panic!() };
            assert_eq!(why, "no BOLT, so the binary is not optimized by a profile");
            assert_eq!(fs::read_to_string(root.join("out")).unwrap(), expected);
            std::os::unix::fs::MetadataExt::ino(&root.join("out").metadata().unwrap())
        };
        assert_eq!(check("first"), check("first"));
        for (file, content) in [("plain", "second"), ("out", "damaged")] {
            fs::write(root.join(file), content).unwrap();
            check("second");
        }
        fs::remove_dir_all(root).unwrap();
    }

    #[test]
    fn a_failure_of_bolt_is_an_error_and_writes_no_result() {
        let (root, options) = set_up("failure", &elf::tests::file(&[0; 6], &[]));
        let Err(error) = make(&root, &options, Ok("false".into())) else { panic!() };
        assert!(format!("{error:#}").contains("false: exit status: 1"), "{error:#}");
        assert!(!root.join("out").exists());
        let in_place = Options { out: options.binary.clone(), ..options };
        assert!(make(&root, &in_place, Err("no BOLT")).is_err());
        fs::remove_dir_all(root).unwrap();
    }

    #[test]
    fn a_function_with_a_very_long_name_is_not_instrumented() {
        assert_eq!(name_list(&["f", &"g".repeat(NAME_BYTES_MAX + 1)]), "f\nf/1\n");
    }
}
