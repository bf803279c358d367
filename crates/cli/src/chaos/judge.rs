//! `anchorhold chaos check` and `report`: what a run showed, again.

use std::path::PathBuf;
use std::process::ExitCode;

use anchorhold_chaos::judge;
use anchorhold_chaos::report::{ErrorCount, InvariantState, RegionReport, Report};
use anchorhold_chaos::run_directory::RunDirectory;
use anchorhold_commands::context::output::{self, Format};
use clap::Args;

/// Flags of `chaos check`.
#[derive(Args, Debug)]
pub(super) struct CheckArgs {
    /// The run's directory
    directory: PathBuf,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// Flags of `chaos report`.
#[derive(Args, Debug)]
pub(super) struct ReportArgs {
    /// The run's directory
    directory: PathBuf,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// Judges a run again, from its record alone. Returns the verdict's exit code.
///
/// # Errors
/// If the directory holds no readable run.
pub(super) fn check(args: &CheckArgs) -> anyhow::Result<ExitCode> {
    let directory = RunDirectory::open(&args.directory)?;
    let report = judge::check(&directory)?;
    judge::write(&report, &directory)?;
    output::print(args.output, &report, || summary(&report))?;
    output::tell(&directory.report_html().display().to_string());
    Ok(ExitCode::from(report.verdict.exit_code()))
}

/// Writes the page again, out of `report.json`.
///
/// # Errors
/// If the run was never judged, or the disk fails.
pub(super) fn report(args: &ReportArgs) -> anyhow::Result<()> {
    let directory = RunDirectory::open(&args.directory)?;
    let report = super::sum::read(&directory)?;
    judge::write(&report, &directory)?;
    let page = directory.report_html().display().to_string();
    output::print(args.output, &serde_json::json!({ "page": page }), || page.clone())
}

/// The verdict for a terminal: what was found, and why.
pub(super) fn summary(report: &Report) -> String {
    let header = ["INVARIANT", "STATE", "TESTS", "VIOLATIONS"];
    let tested = report.invariants.iter().filter(|one| one.state != InvariantState::Untested);
    let rows = tested.map(|one| {
        let state = match one.state {
            InvariantState::Kept => "kept",
            InvariantState::Broken => "BROKEN",
            InvariantState::Undecided => "undecided",
            InvariantState::Untested => "not tested",
        };
        let (checked, broken) = (one.checked.to_string(), one.broken.to_string());
        [one.invariant.name().to_owned(), state.to_owned(), checked, broken]
    });
    let totals = &report.totals;
    let mut facts = vec![
        ("verdict", report.verdict.text().to_owned()),
        (
            "operations",
            format!(
                "{} acknowledged ({}), {} failed, {} unanswered, {} of them found out",
                totals.acknowledged,
                output::counted(totals.acknowledged_writes, "write"),
                totals.failed,
                totals.unknown,
                totals.resolved
            ),
        ),
        ("faults", totals.faults.to_string()),
        ("seed", report.run.seed.to_string()),
    ];
    facts.extend(errors(report).map(|line| ("errors", line)));
    facts.extend(report.reasons.iter().map(|reason| ("because", reason.clone())));
    facts.extend(report.notes.iter().map(|note| ("note", note.clone())));
    facts.push(("summary", report.summary.clone()));
    let (invariants, regions) = (output::table(header, rows), regions(report));
    format!("{invariants}{}{regions}\n\n{}", budgets(report), output::facts(&facts))
}

/// The table of budgets after an empty line; nothing if there are none.
pub(super) fn budgets(report: &Report) -> String {
    let budgets = report.budgets.iter().map(|budget| {
        let value = budget.value.map_or("–".to_owned(), |value| budget.amount(value));
        let is_met = match budget.is_met() {
            Some(true) => "met",
            Some(false) => "MISSED",
            None => "not measured",
        };
        let name = format!("{}_{}", budget.name, budget.statistic.suffix());
        [name, value, budget.amount(budget.bound), is_met.to_owned()]
    });
    let budgets: Vec<[String; 4]> = budgets.collect();
    if budgets.is_empty() {
        String::new()
    } else {
        format!("\n\n{}", output::table(["BUDGET", "FOUND", "AT MOST", ""], budgets.into_iter()))
    }
}

/// A line for each kind of operation that failed: how often, why, and why that is allowed.
pub(super) fn errors(report: &Report) -> impl Iterator<Item = String> {
    let errors = ErrorCount::of_all(&report.workloads);
    let lines = errors.chunk_by(|one, other| one.kind == other.kind).map(|of_kind| {
        let reason = |it: &ErrorCount| format!("{} {}", output::thousands(it.count), it.reason);
        let (kind, reasons) = (of_kind[0].kind, of_kind.iter().map(reason).collect::<Vec<_>>());
        format!("{}: {}. {}", kind.name(), reasons.join(", "), kind.explanation())
    });
    lines.collect::<Vec<_>>().into_iter()
}

/// The tables on regions, each after an empty line; nothing for a cluster of one region.
pub(super) fn regions(report: &Report) -> String {
    let tables = report.regions.iter().flat_map(RegionReport::tables);
    tables.map(|table| format!("\n\n{}", table.text())).collect()
}
