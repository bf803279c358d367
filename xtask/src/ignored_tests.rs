//! Runs the tests that `cargo test --workspace` leaves out.
//!
//! The reason in a test's `#[ignore = "…"]` decides whether it runs. `docs/internals/testing.md` lists
//! the forms of a reason. Any other form is an error, so that no test is left out by a typing mistake.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, bail, ensure};

use crate::step::{Done, output, without_package_variables};

const CARGO_TEST: [&str; 6] =
    ["test", "--workspace", "--locked", "--tests", "--no-fail-fast", "--"];

/// Runs the ignored tests that match one of `filters`, or all, and names those that cannot run here.
///
/// # Errors
/// If a test fails or has no valid reason, or if none runs.
pub(crate) fn run(root: &Path, filters: &[&str]) -> anyhow::Result<Done> {
    let list = [&CARGO_TEST[..], &["--list", "--ignored"], filters].concat();
    let listing = output(root, "cargo", &list)?;
    let names = Vec::from_iter(listing.lines().filter_map(|line| line.strip_suffix(": test")));
    for filter in filters.iter().chain(&[""]) {
        ensure!(
            names.iter().any(|name| name.contains(filter)),
            "no ignored test matches `{filter}`"
        );
    }
    let cargo_test = |flags: &[&str], names: &[&str]| {
        let mut command = without_package_variables("cargo");
        command.current_dir(root).args(CARGO_TEST).arg("--exact").args(flags).args(names);
        command
    };
    // Only a run that passes over a test prints its reason.
    let report =
        cargo_test(&["--format=pretty"], &names).output().context("cargo did not start")?;
    let report = String::from_utf8_lossy(&report.stdout);
    let mut selected = Vec::new();
    for name in names {
        let reason = reason_of(name, &report).with_context(|| format!("{name} gives no reason"))?;
        if can_run(reason, is_available).with_context(|| name.to_owned())? {
            selected.push(name);
        } else {
            println!("SKIPPED: {name}: {reason}");
        }
    }
    ensure!(!selected.is_empty(), "none of these tests can run here");
    let status = cargo_test(&["--ignored"], &selected).status().context("cargo did not start")?;
    ensure!(status.success(), "cargo test: {status}");
    Ok(Done::Passed)
}

fn reason_of<'a>(name: &str, report: &'a str) -> Option<&'a str> {
    let prefix = format!("test {name} ... ignored, ");
    report.lines().find_map(|line| line.strip_prefix(&prefix))
}

fn can_run(reason: &str, is_available: fn(&str) -> anyhow::Result<bool>) -> anyhow::Result<bool> {
    match reason.split_once(' ') {
        Some(("slow:", _)) => Ok(true),
        Some(("long:", _)) => is_available("ANCHORHOLD_LONG"),
        Some(("manual:", _)) => Ok(false),
        Some(("needs", needs)) => {
            let needs = needs.split_once(", ").map_or(needs, |(needs, _why)| needs);
            needs.split(" and ").try_fold(true, |has_all, need| Ok(is_available(need)? && has_all))
        }
        _ => bail!("`{reason}` must begin with `slow:`, `long:`, `manual:` or `needs`"),
    }
}

fn is_available(need: &str) -> anyhow::Result<bool> {
    match need {
        "Linux" => Ok(cfg!(target_os = "linux")),
        "user namespaces" => {
            let mut unshare = Command::new("unshare");
            unshare.args(["--user", "--map-root-user", "--net", "--mount", "true"]);
            Ok(unshare.output().is_ok_and(|output| output.status.success()))
        }
        "network tools" => Ok(["ip", "ss", "nft", "nsenter", "curl"]
            .iter()
            .all(|tool| Command::new(tool).arg("-V").output().is_ok())),
        _ if need.starts_with("ANCHORHOLD_") && !need.contains(' ') => {
            Ok(std::env::var_os(need).is_some())
        }
        _ => bail!("`{need}` is no need that docs/internals/testing.md lists"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_runs_only_with_all_that_it_needs() {
        let runs = |reason| can_run(reason, |need| Ok(need == "ANCHORHOLD_WALK")).unwrap();
        assert!(runs("slow: kills nodes") && runs("needs ANCHORHOLD_WALK, to play it"));
        assert!(!runs("long: kills many nodes") && !runs("manual: a measurement"));
        assert!(!runs("needs ANCHORHOLD_REVISIT and ANCHORHOLD_WALK"));
    }

    #[test]
    fn a_reason_in_another_form_is_an_error() {
        for reason in ["flaky", "slow:", "Slow: kills nodes", "needs Linux and a phone"] {
            assert!(can_run(reason, is_available).is_err(), "{reason}");
        }
        let report = "test a::b ... ignored\ntest a::bc ... ignored, slow: one, two\n";
        assert_eq!(reason_of("a::b", report), None);
        assert_eq!(reason_of("a::bc", report), Some("slow: one, two"));
    }
}
