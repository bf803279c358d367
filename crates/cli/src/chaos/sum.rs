//! `anchorhold chaos sum`: several runs added up.

use std::path::PathBuf;
use std::process::ExitCode;

use anchorhold_chaos::judge::Sums;
use anchorhold_chaos::report::Report;
use anchorhold_chaos::run_directory::RunDirectory;
use anchorhold_commands::context::output::{self, Format};
use anyhow::{Context as _, ensure};
use clap::Args;

/// Flags of `chaos sum`.
#[derive(Args, Debug)]
pub(super) struct SumArgs {
    /// Directories of checked runs; a directory without a run is skipped
    #[arg(required = true)]
    directories: Vec<PathBuf>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// Adds up what the reports of some runs say. Returns the worst run's exit code.
///
/// # Errors
/// If a run was not judged, or there is none.
pub(super) fn run(args: &SumArgs) -> anyhow::Result<ExitCode> {
    let runs = runs(&args.directories)?;
    let reports = runs.iter().map(read).collect::<anyhow::Result<Vec<_>>>()?;
    let sums = Sums::of(&reports);
    output::print(args.output, &sums, || render(&sums))?;
    Ok(ExitCode::from(sums.exit_code))
}

/// The runs among these directories. Others may lie beside them: `chaos mutants` keeps its runs in one.
///
/// # Errors
/// If one of them is not there, or none holds a run.
fn runs(directories: &[PathBuf]) -> anyhow::Result<Vec<RunDirectory>> {
    let mut runs = Vec::new();
    for path in directories {
        match RunDirectory::open(path) {
            Ok(run) => runs.push(run),
            Err(error) if path.is_dir() => output::tell(&format!("skipped: {error}")),
            Err(error) => return Err(error),
        }
    }
    ensure!(!runs.is_empty(), "there is no run to add up");
    Ok(runs)
}

/// The report of a judged run.
///
/// # Errors
/// If it was never judged, or by another version.
pub(super) fn read(directory: &RunDirectory) -> anyhow::Result<Report> {
    let path = directory.report_json();
    let text = std::fs::read(&path).with_context(|| {
        format!("{} cannot be read: judge the run first, with `chaos check`", path.display())
    })?;
    serde_json::from_slice(&text)
        .with_context(|| format!("{} is no report of this version", path.display()))
}

/// Sums for a terminal.
pub(super) fn render(sums: &Sums) -> String {
    let verdicts = sums.verdicts.iter().map(|(verdict, count)| format!("{count} {verdict}"));
    let verdicts: Vec<String> = verdicts.collect();
    let totals = &sums.totals;
    let facts = output::facts(&[
        ("runs", verdicts.join(", ")),
        ("faults", output::thousands(totals.faults)),
        ("operations acknowledged", output::thousands(totals.acknowledged)),
        ("writes among them", output::thousands(totals.acknowledged_writes)),
        ("lost", output::thousands(sums.lost)),
        ("violations", output::thousands(sums.violations)),
        ("undecided invariants", output::thousands(sums.undecided)),
        ("writes of unknown outcome left", output::thousands(totals.left_open())),
    ]);
    let hits = sums.hits.iter().map(|(name, count)| {
        let changes = sums.shard_changes.get(name).copied().unwrap_or_default();
        let [splits, merges, moves] = changes.map(output::thousands);
        [(*name).to_owned(), count.to_string(), splits, merges, moves]
    });
    let header = ["FAULT", "HIT WHILE WRITES WENT ON", "SPLITS MEANWHILE", "MERGES", "MOVES"];
    let hits = output::table(header, hits);
    let points = sums.failpoints.iter().map(|(name, count)| [name.clone(), count.to_string()]);
    let points = if sums.failpoints.is_empty() {
        String::new()
    } else {
        format!("\n\n{}", output::table(["FAILPOINT", "REACHED"], points))
    };
    format!("{facts}\n\n{hits}{points}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_lies_beside_runs_is_passed_over_and_no_run_at_all_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let of = |name: &str| directory.path().join(name);
        let run = RunDirectory::create(&of("calm-1")).unwrap();
        std::fs::write(run.run_file(), "{}").unwrap();
        std::fs::create_dir(of("mutants")).unwrap();
        let found = runs(&[of("calm-1"), of("mutants")]).unwrap();
        assert_eq!(found.iter().map(RunDirectory::path).collect::<Vec<_>>(), [of("calm-1")]);
        assert!(runs(&[of("mutants")]).is_err());
        assert!(runs(&[of("calm-1"), of("misspelt")]).is_err());
    }
}
