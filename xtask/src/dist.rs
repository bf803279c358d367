//! `cargo xtask dist`: packs the binary into a tarball and a Debian package, with their checksums.
//!
//! The binary states its own version, man pages and completions, so it must run on this machine.
//! Files get the time of `SOURCE_DATE_EPOCH` or of the last commit, and root as their owner: the
//! same binary gives the same archives.
//!
//! Not here: the unit, the sample configuration and the package's scripts (`deploy/package`).

mod debian;
mod tree;

use std::path::{Path, PathBuf};
use std::{env, fs, thread};

use anyhow::{Context as _, bail, ensure};

use self::tree::Tree;
use crate::optimize;
use crate::step::{Done, Report, command, output};

pub(crate) const USAGE: &str = "usage: cargo xtask dist [--binary FILE] [--out DIR] [--level N]

  --binary FILE  pack this binary as it is; without it, that of `cargo xtask optimize`
  --out DIR      where the packages go [default: target/packages]
  --level N      gzip level, from 1 (fast) to 9 (small) [default: 9]

DEBFULLNAME and DEBEMAIL name the maintainer of the Debian package.";

/// The flags.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Options {
    binary: Option<PathBuf>,
    out: Option<PathBuf>,
    level: u8,
}

impl Options {
    /// Reads the flags.
    ///
    /// # Errors
    /// Names the flag that is unknown or has no valid value.
    pub(crate) fn parse(mut arguments: impl Iterator<Item = String>) -> anyhow::Result<Self> {
        let mut options = Self { binary: None, out: None, level: 9 };
        while let Some(flag) = arguments.next() {
            let mut value = || arguments.next().with_context(|| format!("{flag} needs a value"));
            match flag.as_str() {
                "--binary" => options.binary = Some(std::path::absolute(value()?)?),
                "--out" => options.out = Some(std::path::absolute(value()?)?),
                "--level" => {
                    let level = value()?.parse().ok().filter(|level| (1..=9).contains(level));
                    options.level = level.context("--level takes a number from 1 to 9")?;
                }
                _ => bail!("unknown flag {flag}"),
            }
        }
        Ok(options)
    }
}

/// What both archives are made from.
struct Release<'a> {
    root: &'a Path,
    /// Where the archives are built. Removed afterwards.
    scratch: &'a Path,
    binary: &'a Path,
    version: &'a str,
    /// Seconds since 1970.
    time: &'a str,
    level: u8,
    /// The licences of third-party software.
    notices: &'a str,
}

/// Runs `cargo xtask dist`.
pub(crate) fn run(root: &Path, options: &Options) -> Report {
    let mut report = Report::default();
    if options.binary.is_none() && cfg!(target_os = "linux") {
        report = optimize::run(root, &optimize::Options::default());
    }
    if !report.has_failed() {
        report.run("packages", || make_packages(root, options));
    }
    report
}

fn make_packages(root: &Path, options: &Options) -> anyhow::Result<Done> {
    ensure!(cfg!(target_os = "linux"), "packages are made on Linux only");
    let target = crate::target_dir(root);
    let binary = options.binary.clone().unwrap_or_else(|| optimize::shipped_binary(root));
    let printed = output(root, text(&binary)?, &["--version"])?;
    let version = printed.trim().strip_prefix("anchorhold ");
    let version = version.with_context(|| format!("{} is not anchorhold", binary.display()))?;
    let time = match env::var("SOURCE_DATE_EPOCH") {
        Ok(time) => time,
        Err(_) => output(root, "git", &["log", "-1", "--format=%ct"])
            .context("outside a git checkout, set SOURCE_DATE_EPOCH")?,
    };
    let notices = &crate::notices::text(root)?;
    let out = options.out.clone().unwrap_or_else(|| target.join("packages"));
    let scratch = out.join(format!(".scratch-{}", std::process::id()));
    fs::create_dir_all(&scratch).with_context(|| format!("cannot write to {}", out.display()))?;
    let (time, level) = (time.trim(), options.level);
    let release =
        Release { root, scratch: &scratch, binary: &binary, version, time, level, notices };
    let packed = pack(&release, &out);
    let removed = fs::remove_dir_all(&scratch);
    packed?;
    removed?;
    Ok(Done::Passed)
}

/// Makes the archives, and moves them to `out` once all are complete.
fn pack(release: &Release<'_>, out: &Path) -> anyhow::Result<()> {
    let (tarball, package) = thread::scope(|scope| {
        let package = scope.spawn(|| debian::pack(release));
        (tarball(release), package.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    });
    let (tarball, package) = (tarball?, package?);
    let mut files = vec![tarball.as_str()];
    files.extend(package.as_deref());
    fs::write(release.scratch.join("SHA256SUMS"), output(release.scratch, "sha256sum", &files)?)?;
    files.push("SHA256SUMS");
    for file in files {
        fs::rename(release.scratch.join(file), out.join(file))?;
        println!("{}", out.join(file).display());
    }
    Ok(())
}

/// Writes the tarball, which is laid out like `/usr/local`, and returns its name.
fn tarball(release: &Release<'_>) -> anyhow::Result<String> {
    let name = format!("anchorhold-{}-{}-linux", release.version, env::consts::ARCH);
    let tree = Tree::new(release.scratch.join(&name));
    tree.add_program(release, "", "site-functions")?;
    for name in ["anchorhold.service", "anchorhold-backup.service"] {
        let unit = fs::read_to_string(release.root.join("deploy/package").join(name))?;
        let unit = unit.replace("=/usr/bin/", "=/usr/local/bin/");
        tree.write(&format!("lib/systemd/system/{name}"), unit)?;
    }
    let sample = release.root.join("deploy/package/anchorhold.toml");
    tree.copy(&sample, "share/doc/anchorhold/anchorhold.toml")?;
    tree.copy(&release.root.join("LICENSE"), "share/doc/anchorhold/LICENSE")?;
    tree.finish(release.time)?;
    let file = format!("{name}.tar.gz");
    let gzip = format!("--use-compress-program=gzip -n -{}", release.level);
    let owner = ["--sort=name", "--owner=0", "--group=0", "--numeric-owner"];
    command(release.scratch, "tar", &[&owner[..], &[&gzip, "-cf", &file, &name]].concat(), &[])?;
    Ok(file)
}

fn text(path: &Path) -> anyhow::Result<&str> {
    path.to_str().with_context(|| format!("{} is not UTF-8", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options, String> {
        Options::parse(line.split_whitespace().map(String::from)).map_err(|error| error.to_string())
    }

    #[test]
    fn flags_are_read_and_a_wrong_one_is_named() {
        let expected = Options { binary: Some("/a".into()), out: None, level: 1 };
        assert_eq!(parse("--binary /a --level 1"), Ok(expected));
        assert_eq!(parse("--out").unwrap_err(), "--out needs a value");
        assert_eq!(parse("--level 0").unwrap_err(), "--level takes a number from 1 to 9");
        assert_eq!(parse("--fast").unwrap_err(), "unknown flag --fast");
    }
}
