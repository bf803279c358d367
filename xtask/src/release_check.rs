//! `cargo xtask release-check`: everything that is run once before a release, which takes hours.
//!
//! The runs and their reports are kept in `target/release-check/SEED`. What the parts `figures`,
//! `scenarios` and `soak` print is what `docs/reference/measurements.md` quotes.

use std::hash::{BuildHasher as _, RandomState};
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;

use crate::step::{Done, Report, cargo_for_release, command, output};
use crate::{optimize, releases};

pub(crate) const USAGE: &str = "usage: cargo xtask release-check [OPTION...] [PART...]

  image      build the image, and run three containers of it; needs root, and installs podman
  figures    the benchmarks; benches/README.md says what they need. Leave the machine idle
  scenarios  one round of every fault scenario. Leave the machine idle
  soak       two and a half hours of random faults; a release build leaves out disks and clocks
  long       .ci/run with the long tier

  --seed N             the seed of the scenarios; without it, a random one
  --only TEXT          run only the steps whose names contain TEXT; may be repeated
  --skip TEXT          leave out the steps whose names contain TEXT; may be repeated
  --binary FILE        use this binary as it is, instead of the image's or that of `cargo xtask optimize`
  --chaos-binary FILE  use this binary instead of building with `--profile chaos`

Without a part, all run. A step's name follows `==>` in the output. The part `long` always builds
its own binaries.";

const PARTS: [&str; 5] = ["image", "figures", "scenarios", "soak", "long"];
/// The shipped binary as the step `image` has built it.
const OF_IMAGE: &str = "target/image/anchorhold";
/// For the scenarios that the shipped binary cannot run.
const WITH_HOOKS: &str = "target/chaos/anchorhold";
const SOAK_MINUTES: &str = "150";

/// What names the real captures and the weights. Without them tests would pass that measured nothing.
const INPUTS: [&str; 7] = [
    "ANCHORHOLD_SCENES",
    "ANCHORHOLD_ARKIT_FLOOR",
    "ANCHORHOLD_REVISIT",
    "ANCHORHOLD_WALK",
    "ANCHORHOLD_BUILDING",
    "ANCHORHOLD_FLOORS",
    "ANCHORHOLD_TEST_WEIGHTS",
];

/// Arguments of cargo that build other programs of [`FIGURES`], and text of the steps that use them.
const BUILDS: [(&str, &[&str]); 3] = [
    ("build --release --locked --manifest-path benches/etcd-writes/Cargo.toml", &["write_peers"]),
    (
        "build --profile dist --locked --features benchmarks --examples \
         -p anchorhold-localization -p anchorhold-mapping -p anchorhold-photos",
        &["resolve_peers", "/examples/"],
    ),
    (
        "rustc --locked --package anchorhold-device-ffi --profile device --crate-type cdylib",
        &["device.py"],
    ),
];

/// The commands of the part `figures`. `BINARY` is the shipped build, and a word that starts with
/// `$` begins with one of [`INPUTS`].
const FIGURES: [&str; 33] = [
    "benches/write_peers.py --binary BINARY --seconds 2",
    "benches/locate_peers.py --binary BINARY",
    "benches/locate_peers.py --binary BINARY --layout mixed --rounds 0",
    "benches/queries.py --binary BINARY",
    "benches/scale.py --binary BINARY --only import",
    "benches/scale.py --binary BINARY --only search",
    "benches/scale.py --binary BINARY --only hidden",
    "benches/scale.py --binary BINARY --only phones",
    "benches/scale.py --binary BINARY --only accounts",
    "benches/scale.py --binary BINARY --only crowd",
    "benches/scale.py --binary BINARY --only watch",
    "benches/scale.py --binary BINARY --only maps",
    "benches/scale.py --binary BINARY --only tls",
    "benches/scale.py --binary BINARY --only nodes",
    "benches/node_recovery.py --binary BINARY",
    "benches/node_recovery.py --binary BINARY --anchors 10000000 --shards 64",
    "benches/memory.py --binary BINARY --anchors 200000",
    "benches/heal.py --binary BINARY --maps 200",
    "benches/heal.py --binary BINARY",
    "benches/resolve_peers.py --rounds 3",
    "target/dist/examples/forest_throughput",
    "target/dist/examples/localize_speed",
    "target/dist/examples/scenes $ANCHORHOLD_SCENES/herz-jesu $ANCHORHOLD_SCENES/lund",
    "target/dist/examples/aliked_speed $ANCHORHOLD_TEST_WEIGHTS",
    "BINARY plan simulate --nodes 90 --shards 90000 \
     --event kill-zone,return-zone,fail-rack,add-nodes",
    "BINARY chaos idle",
    ".ci/check-clients phone_cost",
    ".ci/check-device",
    "benches/device.py target/device/libanchorhold_device_ffi.so target/ci/anchorhold-device.wasm",
    "cargo test --workspace --locked --lib -- --nocapture wallpaper memory_follows",
    "cargo test --workspace --locked --test black_box -- --ignored --nocapture growth::one_node_keeps_4000",
    "cargo test --workspace --locked --test black_box -- --ignored --nocapture growth::three_nodes",
    "cargo test --workspace --locked --test black_box -- --ignored --skip among_256_maps --nocapture real_photos arkit revisit",
];

/// The scenarios of the part `figures`, with their flags.
const MEASURED_SCENARIOS: [(&str, &str); 10] = [
    ("leader-loss", "--rounds 3"),
    ("zone-heal", "--rounds 3"),
    ("zone-loss-overload", "--rounds 1"),
    ("failback-under-load", "--rounds 3"),
    ("region-loss", "--rounds 3"),
    ("region-loss-200", "--rounds 1"),
    ("region-heal", "--rounds 3"),
    ("narrow-link", "--rounds 1"),
    ("large-packets", "--rounds 1 --driver netns"),
    ("dead-connections", "--rounds 1"),
];

/// The flags.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Options {
    seed: u32,
    parts: Vec<String>,
    only: Vec<String>,
    skip: Vec<String>,
    binary: Option<String>,
    chaos_binary: Option<String>,
}

impl Options {
    /// Reads the flags.
    ///
    /// # Errors
    /// Names the argument that is unknown or has no valid value.
    pub(crate) fn parse(mut arguments: impl Iterator<Item = String>) -> anyhow::Result<Self> {
        let seed = u32::try_from(RandomState::new().hash_one(()) % 1_000_000)?;
        let mut options = Self { seed, ..Self::default() };
        while let Some(argument) = arguments.next() {
            let mut value =
                || arguments.next().with_context(|| format!("{argument} takes a value"));
            match argument.as_str() {
                "--seed" => options.seed = value()?.parse().context("--seed takes a number")?,
                "--only" => options.only.push(value()?),
                "--skip" => options.skip.push(value()?),
                "--binary" => options.binary = Some(existing_file(&value()?)?),
                "--chaos-binary" => options.chaos_binary = Some(existing_file(&value()?)?),
                part if PARTS.contains(&part) => options.parts.push(part.to_owned()),
                _ => bail!("unknown argument {argument}"),
            }
        }
        Ok(options)
    }

    fn includes(&self, part: &str) -> bool {
        self.parts.is_empty() || self.parts.iter().any(|named| named == part)
    }

    fn skips(&self, step: &str) -> bool {
        self.skip.iter().any(|text| step.contains(text))
    }

    fn selects(&self, step: &str) -> bool {
        let is_named = self.only.is_empty() || self.only.iter().any(|text| step.contains(text));
        is_named && !self.skips(step)
    }

    fn builds_image(&self) -> bool {
        self.includes("image") && self.selects("image")
    }

    /// The commands that take `BINARY`, and the tests of growth, make their own data.
    fn needs_inputs(&self) -> bool {
        let reads_inputs = |line: &&str| {
            self.selects(line) && !line.contains("BINARY") && !line.contains("growth::")
        };
        self.includes("figures") && FIGURES.iter().any(reads_inputs)
    }

    /// The [`BUILDS`] that the selected figures need, so that no step measures an outdated program.
    fn builds(&self) -> Vec<&'static str> {
        let is_used = |text: &&str| FIGURES.iter().any(|it| it.contains(text) && self.selects(it));
        let needed = BUILDS.iter().filter(|(_, users)| users.iter().any(is_used));
        needed.map(|(line, _)| *line).filter(|line| !self.skips(line)).collect()
    }
}

/// The absolute path of a file, because steps run in another directory.
fn existing_file(path: &str) -> anyhow::Result<String> {
    ensure!(Path::new(path).is_file(), "{path} is not a file");
    Ok(std::path::absolute(path)?.to_string_lossy().into_owned())
}

/// Runs the selected steps. A failed step does not stop the later ones.
///
/// # Errors
/// If an input is missing, a binary cannot be built, or no step is selected.
pub(crate) fn run(root: &Path, options: &Options) -> anyhow::Result<Report> {
    let missing = INPUTS.iter().find(|name| std::env::var_os(name).is_none());
    if let Some(name) = missing.filter(|_| options.needs_inputs()) {
        bail!("the figures need {name}: see docs/internals/testing.md");
    }
    let report = build(root, options)?;
    let built =
        if options.builds_image() { root.join(OF_IMAGE) } else { optimize::shipped_binary(root) };
    let built = built.to_string_lossy().into_owned();
    let runs = Runs {
        root,
        directory: format!("target/release-check/{}", options.seed),
        seed: options.seed.to_string(),
        release: options.binary.as_deref().unwrap_or(&built),
        with_hooks: options.chaos_binary.as_deref().unwrap_or(WITH_HOOKS),
    };
    let mut steps = Steps { options, report, has_run: options.builds_image() };
    if options.includes("figures") {
        for line in options.builds() {
            steps.report.run(line, || cargo_for_release(root, &Vec::from_iter(line.split(' '))));
        }
        let environment = [("ANCHORHOLD_BINARY", runs.release), ("ANCHORHOLD_LONG", "1")];
        for line in FIGURES {
            let words: Vec<String> = line.split(' ').map(|it| expand(it, runs.release)).collect();
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            steps.run(line, || command(root, words[0], &words[1..], &environment));
        }
        for (scenario, flags) in MEASURED_SCENARIOS {
            let name = format!("{scenario}-figures");
            steps.run(&name, || runs.measure(scenario, &name, flags));
        }
        steps.run("busy-figures", || runs.busy());
    }
    if options.includes("scenarios") {
        runs.scenarios(&mut steps)?;
    }
    if options.includes("soak") {
        let name = "soak-long";
        steps.run(name, || runs.one(runs.with_hooks, "soak", name, &["--minutes", SOAK_MINUTES]));
    }
    if options.includes("long") {
        steps.run("long tier", || command(root, ".ci/run", &[], &[("ANCHORHOLD_LONG", "1")]));
    }
    ensure!(steps.has_run, "--only and --skip leave no step to run");
    Ok(steps.report)
}

/// A report that takes only the selected steps.
struct Steps<'a> {
    options: &'a Options,
    report: Report,
    has_run: bool,
}

impl Steps<'_> {
    fn run(&mut self, name: &str, step: impl FnOnce() -> anyhow::Result<Done>) {
        if self.options.selects(name) {
            self.has_run = true;
            self.report.run(name, step);
        }
    }
}

/// Builds the binaries that the parts need and no flag names. `.ci/run` builds its own.
fn build(root: &Path, options: &Options) -> anyhow::Result<Report> {
    let mut report = Report::default();
    let has_scenarios = options.includes("scenarios");
    if options.builds_image() {
        report.run("image", || command(root, ".ci/check-image", &[], &[]));
        ensure!(!report.has_failed(), "the image has failed; `--skip image` checks the rest");
    } else if options.binary.is_none() && (has_scenarios || options.includes("figures")) {
        report = optimize::run(root, &optimize::Options::default());
        ensure!(!report.has_failed(), "there is no binary to check");
    }
    if options.chaos_binary.is_none() && (has_scenarios || options.includes("soak")) {
        // Optimized, because scenarios have budgets. The part `long` reuses it.
        cargo_for_release(
            root,
            &["build", "--locked", "--target-dir=target", "--profile", "chaos"],
        )?;
    }
    Ok(report)
}

/// Replaces the word `BINARY`, and `$NAME` at the start of a path by that environment variable.
fn expand(word: &str, binary: &str) -> String {
    if word == "BINARY" {
        return binary.to_owned();
    }
    let Some(path) = word.strip_prefix('$') else { return word.to_owned() };
    let (name, rest) = path.split_at(path.find('/').unwrap_or(path.len()));
    std::env::var(name).unwrap_or_default() + rest
}

/// The notes of a run's `report.json`, and the median and the maximum of each recovery measure.
fn figure_lines(report: &Value) -> Vec<String> {
    let notes = report["notes"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let mut lines: Vec<String> = notes.map(str::to_owned).collect();
    for row in report["recovery"].as_array().into_iter().flatten() {
        let names = ["fault", "extent"].into_iter().filter_map(|key| row[key].as_str());
        let fault = Vec::from_iter(names).join(", ");
        for measure in row["measures"].as_array().into_iter().flatten() {
            let (median, max) = (measure[1]["p50"].as_f64(), measure[1]["max"].as_f64());
            if let (Some(name), Some(median), Some(max)) = (measure[0].as_str(), median, max) {
                lines.push(format!("{fault}: {name}: median {median:.0}, maximum {max:.0}"));
            }
        }
    }
    lines
}

/// Renames an earlier run with the same seed to `NAME.earlier`: a run needs an empty directory.
fn set_aside(run: &Path) -> std::io::Result<()> {
    if !run.exists() {
        return Ok(());
    }
    let earlier = run.with_extension("earlier");
    if earlier.exists() {
        std::fs::remove_dir_all(&earlier)?;
    }
    std::fs::rename(run, earlier)
}

/// Where fault scenarios are run and kept.
struct Runs<'a> {
    root: &'a Path,
    directory: String,
    seed: String,
    release: &'a str,
    with_hooks: &'a str,
}

impl Runs<'_> {
    fn one(
        &self,
        binary: &str,
        scenario: &str,
        name: &str,
        flags: &[&str],
    ) -> anyhow::Result<Done> {
        let out = format!("{}/{name}", self.directory);
        set_aside(&self.root.join(&out))?;
        let line = ["chaos", "run", scenario, "--seed", &self.seed, "--out", &out];
        command(self.root, binary, &[&line[..], flags].concat(), &[])
    }

    /// Runs a scenario on the release build, and prints its figures even if it fails.
    fn measure(&self, scenario: &str, name: &str, flags: &str) -> anyhow::Result<Done> {
        let outcome = self.one(self.release, scenario, name, &Vec::from_iter(flags.split(' ')));
        let path = self.root.join(&self.directory).join(name).join("report.json");
        let report = std::fs::read(&path).with_context(|| format!("no {}", path.display()))?;
        println!("{}", figure_lines(&serde_json::from_slice(&report)?).join("\n"));
        outcome
    }

    fn busy(&self) -> anyhow::Result<Done> {
        let out = format!("{}/busy-figures", self.directory);
        std::fs::create_dir_all(self.root.join(&self.directory))?;
        set_aside(&self.root.join(&out))?;
        let line = ["chaos", "busy", "--accounts", "1000", "--seed", &self.seed, "--out", &out];
        command(self.root, self.release, &line, &[])
    }

    /// As `chaos run --all --rounds 1`, but with the release build wherever no hooks are needed.
    fn scenarios(&self, steps: &mut Steps<'_>) -> anyhow::Result<()> {
        let listed = output(self.root, self.release, &["chaos", "list", "-o", "json"])?;
        let previous = releases::previous_binary(self.root);
        let previous = previous.to_string_lossy();
        let mut sum = vec!["chaos".to_owned(), "sum".to_owned()];
        for scenario in serde_json::from_str::<Vec<Value>>(&listed)? {
            let name = scenario["name"].as_str().context("a scenario has no name")?;
            let binary =
                if scenario["needs_chaos_build"] == true { self.with_hooks } else { self.release };
            steps.run(name, || {
                let mut flags = vec!["--rounds", "1"];
                if name.starts_with("rolling-upgrade") {
                    releases::build_previous(self.root)?;
                    flags.extend(["--previous-binary", &previous]);
                }
                self.one(binary, name, name, &flags)
            });
            let out = format!("{}/{name}", self.directory);
            if self.root.join(&out).exists() {
                sum.push(out);
            }
        }
        let sum: Vec<&str> = sum.iter().map(String::as_str).collect();
        steps.run("totals", || command(self.root, self.release, &sum, &[]));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    fn parse(line: &str) -> anyhow::Result<Options> {
        Options::parse(line.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn all_parts_run_unless_some_are_named() {
        assert_eq!(PARTS.map(|part| parse("").unwrap().includes(part)), [true; 5]);
        let named = parse("soak --seed 7").unwrap();
        assert_eq!((named.seed, named.includes("soak"), named.includes("long")), (7, true, false));
        let lines = ["", "image", "soak", "--skip image", "--only zone"];
        assert_eq!(
            lines.map(|it| parse(it).unwrap().builds_image()),
            [true, true, false, false, false]
        );
        assert!(parse("soke").is_err() && parse("--seed soon").is_err());
    }

    #[test]
    fn steps_are_selected_by_text_and_bring_the_builds_that_they_need() {
        let options = parse("--only zone --only smoke --skip heavy").unwrap();
        let steps = ["zone-heal", "smoke", "zone-heal-heavy", "calm"];
        assert_eq!(steps.map(|step| options.selects(step)), [true, true, false, false]);
        assert!(options.builds().is_empty() && parse("--only").is_err());
        assert_eq!(parse("").unwrap().builds(), BUILDS.map(|(line, _)| line));
        assert_eq!(parse("--only aliked").unwrap().builds(), [BUILDS[1].0]);
        assert_eq!(parse("--skip --examples").unwrap().builds(), [BUILDS[0].0, BUILDS[2].0]);
    }

    #[test]
    fn a_step_is_repeated_with_a_named_binary_and_its_last_run_is_kept() {
        // Outside a workspace, so a build would fail.
        let root = std::env::temp_dir().join(format!("release-check-{}", std::process::id()));
        let out = root.join("target/release-check/7/soak-long");
        let line = "soak --seed 7 --chaos-binary /bin/echo";
        for attempt in ["first", "second"] {
            std::fs::create_dir_all(out.join(attempt)).unwrap();
            let report = run(&root, &parse(line).unwrap()).unwrap();
            assert_eq!(report.close(), std::process::ExitCode::SUCCESS);
            assert!(!out.exists() && out.with_extension("earlier").join(attempt).exists());
        }
        assert!(run(&root, &parse(&format!("{line} --only soke")).unwrap()).is_err());
        assert!(parse("--binary /no/such/file").is_err());
        std::fs::remove_dir_all(root).unwrap();
    }

    #[test]
    fn the_figures_name_only_inputs_that_are_checked_first() {
        let words = FIGURES.iter().flat_map(|line| line.split(' '));
        for name in words.filter_map(|word| word.strip_prefix('$')?.split('/').next()) {
            assert!(INPUTS.contains(&name), "{name}");
        }
        assert!(parse("--only resolve_peers").unwrap().needs_inputs());
        assert!(!parse("--only locate_peers --only growth").unwrap().needs_inputs());
        assert_eq!(expand("$CARGO_PKG_NAME/lund", "/a"), "xtask/lund");
        assert_eq!(expand("a/b", "/a"), "a/b");
        assert_eq!(expand("BINARY", "/a b"), "/a b");
    }

    #[test]
    fn recovery_times_that_were_not_measured_are_left_out() {
        let measures = serde_json::json!([["gap_ms", {"p50": 45.4, "max": 90.0}], ["moved", null]]);
        let recovery = serde_json::json!([{"fault": "kill", "measures": measures}]);
        let report = serde_json::json!({"notes": ["a flood"], "recovery": recovery});
        assert_eq!(figure_lines(&report), ["a flood", "kill: gap_ms: median 45, maximum 90"]);
    }

    #[test]
    fn every_script_of_the_figures_can_be_run() {
        let root = crate::root().unwrap();
        let programs = FIGURES.iter().filter_map(|line| line.split(' ').next());
        for script in programs.filter(|it| it.contains('/') && !it.starts_with("target/")) {
            assert_ne!(root.join(script).metadata().unwrap().mode() & 0o111, 0, "{script}");
        }
    }
}
