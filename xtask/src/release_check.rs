//! `cargo xtask release-check`: everything that is run once before a release, which takes hours.
//!
//! The runs and their reports are kept in `target/release-check/SEED`. What the parts `figures`,
//! `scenarios` and `soak` print is what `docs/reference/measurements.md` quotes.

use std::hash::{BuildHasher as _, RandomState};
use std::path::Path;

use anyhow::{Context as _, bail};
use serde_json::Value;

use crate::releases;
use crate::step::{Done, Report, cargo_for_release, command, output};

pub(crate) const USAGE: &str = "usage: cargo xtask release-check [--seed N] [PART...]

  figures    the benchmarks; benches/README.md says what they need. Leave the machine idle
  scenarios  one round of every fault scenario. Leave the machine idle
  soak       an hour of random faults
  long       .ci/run with the long tier

Without a part, all run. Without --seed, a random one is taken.";

const PARTS: [&str; 4] = ["figures", "scenarios", "soak", "long"];
/// The binaries: what a scenario can do with the first, it does.
const RELEASE: &str = "target/release/anchorhold";
const WITH_HOOKS: &str = "target/chaos/anchorhold";

/// What names the real captures and the weights. Without them tests would pass that measured nothing.
const INPUTS: [&str; 5] = [
    "ANCHORHOLD_SCENES",
    "ANCHORHOLD_ARKIT_FLOOR",
    "ANCHORHOLD_REVISIT",
    "ANCHORHOLD_WALK",
    "ANCHORHOLD_TEST_WEIGHTS",
];

/// The commands of the part `figures`. A word that starts with `$` begins with one of [`INPUTS`].
const FIGURES: [&str; 18] = [
    "cargo build --release --locked --manifest-path benches/etcd-writes/Cargo.toml",
    "cargo build --release --locked --features benchmarks --examples \
     -p anchorhold-localization -p anchorhold-mapping -p anchorhold-photos",
    "benches/write_peers.py --binary target/release/anchorhold --seconds 2",
    "benches/locate_peers.py --binary target/release/anchorhold --seconds 2 --clients 8",
    "benches/scale.py --binary target/release/anchorhold",
    "benches/node_recovery.py --binary target/release/anchorhold",
    "benches/node_recovery.py --binary target/release/anchorhold --anchors 10000000 --shards 64",
    "benches/memory.py --binary target/release/anchorhold --anchors 200000",
    "benches/heal.py --binary target/release/anchorhold --maps 200",
    "benches/heal.py --binary target/release/anchorhold",
    "benches/resolve_peers.py --rounds 3",
    "target/release/examples/forest_throughput",
    "target/release/examples/localize_speed",
    "target/release/examples/scenes $ANCHORHOLD_SCENES/herz-jesu $ANCHORHOLD_SCENES/lund",
    "target/release/examples/aliked_speed $ANCHORHOLD_TEST_WEIGHTS",
    "target/release/anchorhold plan simulate --nodes 90 --shards 90000 \
     --event kill-zone,return-zone,fail-rack,add-nodes",
    ".ci/check-clients phone_cost",
    "cargo test --workspace --locked --test black_box -- --nocapture real_photos arkit revisit",
];

/// The scenarios of the part `figures`, with their rounds.
const MEASURED_SCENARIOS: [(&str, &str); 7] = [
    ("leader-loss", "3"),
    ("zone-heal", "3"),
    ("zone-loss-overload", "1"),
    ("failback-under-load", "3"),
    ("region-loss", "3"),
    ("region-loss-200", "1"),
    ("region-heal", "3"),
];

/// The flags.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Options {
    seed: u32,
    parts: Vec<String>,
}

impl Options {
    /// Reads the flags.
    ///
    /// # Errors
    /// Names the argument that is unknown or has no valid value.
    pub(crate) fn parse(mut arguments: impl Iterator<Item = String>) -> anyhow::Result<Self> {
        let seed = u32::try_from(RandomState::new().hash_one(()) % 1_000_000)?;
        let mut options = Self { seed, parts: Vec::new() };
        while let Some(argument) = arguments.next() {
            if argument == "--seed" {
                let seed = arguments.next().and_then(|seed| seed.parse().ok());
                options.seed = seed.context("--seed takes a number")?;
            } else if PARTS.contains(&argument.as_str()) {
                options.parts.push(argument);
            } else {
                bail!("unknown argument {argument}");
            }
        }
        Ok(options)
    }

    fn includes(&self, part: &str) -> bool {
        self.parts.is_empty() || self.parts.iter().any(|named| named == part)
    }
}

/// Runs the parts. A failure does not stop the later steps, unless it is that of a build.
///
/// # Errors
/// If an input is missing, or a binary cannot be built.
pub(crate) fn run(root: &Path, options: &Options) -> anyhow::Result<Report> {
    let missing = INPUTS.iter().find(|name| std::env::var_os(name).is_none());
    if let Some(name) = missing.filter(|_| options.includes("figures")) {
        bail!("the figures need {name}: see docs/internals/testing.md");
    }
    build(root, options)?;
    let (mut report, seed) = (Report::default(), options.seed.to_string());
    let runs = Runs { root, directory: format!("target/release-check/{seed}"), seed };
    if options.includes("figures") {
        let binary = root.join(RELEASE);
        let environment =
            [("ANCHORHOLD_BINARY", &*binary.to_string_lossy()), ("ANCHORHOLD_LONG", "1")];
        for line in FIGURES {
            let words: Vec<String> = line.split(' ').map(expand).collect();
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            report.run(line, || command(root, words[0], &words[1..], &environment));
        }
        for (scenario, rounds) in MEASURED_SCENARIOS {
            let name = format!("{scenario}-figures");
            report.run(&name, || runs.measure(scenario, &name, rounds));
        }
    }
    if options.includes("scenarios") {
        releases::build_previous(root)?;
        runs.scenarios(&mut report)?;
    }
    if options.includes("soak") {
        report.run("soak", || runs.one(WITH_HOOKS, "soak", "soak-hour", &["--minutes", "60"]));
    }
    if options.includes("long") {
        report.run("long tier", || command(root, ".ci/run", &[], &[("ANCHORHOLD_LONG", "1")]));
    }
    Ok(report)
}

/// Builds the binaries that the parts need. `.ci/run` builds its own.
fn build(root: &Path, options: &Options) -> anyhow::Result<()> {
    let build = |profile| {
        cargo_for_release(root, &["build", "--locked", "--target-dir=target", "--profile", profile])
    };
    if options.includes("figures") || options.includes("scenarios") {
        build("release")?;
    }
    if options.includes("scenarios") || options.includes("soak") {
        // Optimized, because scenarios have budgets. The part `long` reuses it.
        build("chaos")?;
    }
    Ok(())
}

/// Replaces `$NAME` at the start of a path by that environment variable.
fn expand(word: &str) -> String {
    let Some(path) = word.strip_prefix('$') else { return word.to_owned() };
    let (name, rest) = path.split_at(path.find('/').unwrap_or(path.len()));
    std::env::var(name).unwrap_or_default() + rest
}

/// The notes of a run's `report.json`, and the median and the maximum of each recovery measure.
fn figure_lines(report: &Value) -> Vec<String> {
    let notes = report["notes"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let mut lines: Vec<String> = notes.map(str::to_owned).collect();
    for row in report["recovery"].as_array().into_iter().flatten() {
        let fault = row["fault"].as_str().unwrap_or_default();
        for measure in row["measures"].as_array().into_iter().flatten() {
            let (median, max) = (measure[1]["p50"].as_f64(), measure[1]["max"].as_f64());
            if let (Some(name), Some(median), Some(max)) = (measure[0].as_str(), median, max) {
                lines.push(format!("{fault}: {name}: median {median:.0}, maximum {max:.0}"));
            }
        }
    }
    lines
}

/// Where fault scenarios are run and kept.
struct Runs<'a> {
    root: &'a Path,
    directory: String,
    seed: String,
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
        let line = ["chaos", "run", scenario, "--seed", &self.seed, "--out", &out];
        command(self.root, binary, &[&line[..], flags].concat(), &[])
    }

    /// Runs a scenario on the release build, and prints its figures even if it fails.
    fn measure(&self, scenario: &str, name: &str, rounds: &str) -> anyhow::Result<Done> {
        let outcome = self.one(RELEASE, scenario, name, &["--rounds", rounds]);
        let path = self.root.join(&self.directory).join(name).join("report.json");
        let report = std::fs::read(&path).with_context(|| format!("no {}", path.display()))?;
        println!("{}", figure_lines(&serde_json::from_slice(&report)?).join("\n"));
        outcome
    }

    /// As `chaos run --all --rounds 1`, but with the release build wherever no hooks are needed.
    fn scenarios(&self, report: &mut Report) -> anyhow::Result<()> {
        let listed = output(self.root, RELEASE, &["chaos", "list", "-o", "json"])?;
        let previous = releases::previous_binary(self.root);
        let previous = previous.to_string_lossy();
        let mut sum = vec!["chaos".to_owned(), "sum".to_owned()];
        for scenario in serde_json::from_str::<Vec<Value>>(&listed)? {
            let name = scenario["name"].as_str().context("a scenario has no name")?;
            let binary = if scenario["needs_chaos_build"] == true { WITH_HOOKS } else { RELEASE };
            let mut flags = vec!["--rounds", "1"];
            if name.starts_with("rolling-upgrade") {
                flags.extend(["--previous-binary", &previous]);
            }
            report.run(name, || self.one(binary, name, name, &flags));
            sum.push(format!("{}/{name}", self.directory));
        }
        let sum: Vec<&str> = sum.iter().map(String::as_str).collect();
        report.run("totals", || command(self.root, RELEASE, &sum, &[]));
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
        assert_eq!(PARTS.map(|part| parse("").unwrap().includes(part)), [true; 4]);
        let named = parse("soak --seed 7").unwrap();
        assert_eq!((named.seed, named.includes("soak"), named.includes("long")), (7, true, false));
        assert!(parse("soke").is_err() && parse("--seed soon").is_err());
    }

    #[test]
    fn the_figures_name_only_inputs_that_are_checked_first() {
        let words = FIGURES.iter().flat_map(|line| line.split(' '));
        for name in words.filter_map(|word| word.strip_prefix('$')?.split('/').next()) {
            assert!(INPUTS.contains(&name), "{name}");
        }
        assert_eq!(expand("$CARGO_PKG_NAME/lund"), "xtask/lund");
        assert_eq!(expand("a/b"), "a/b");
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
