//! The flags of `chaos run --app`, the process that supervises the app, and the app's last lines.

use std::os::unix::process::ExitStatusExt as _;
use std::time::Duration;

use anchorhold_chaos::judge::Invariant;
use anchorhold_chaos::report::{InvariantState, Report};
use anchorhold_chaos::run::AppCommand;
use anchorhold_client::escape_controls;
use anchorhold_commands::context::duration::run_time;
use anchorhold_commands::context::output;
use anyhow::Context as _;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(120);
/// Lines of a failed app's output that the terminal shows.
const LINES_MAX: usize = 20;

/// The user's app.
#[derive(Args, Clone, Debug, Default)]
pub(super) struct AppArgs {
    /// Run your own test in `sh -c` during the faults. It gets ANCHORHOLD_ENDPOINTS and
    /// ANCHORHOLD_API_KEY, and must run until the file $CHAOS_DONE_FILE exists and then exit with 0
    #[arg(long, value_name = "COMMAND", value_parser = NonEmptyStringValueParser::new())]
    app: Option<String>,
    /// How long the app may take to store its first anchor, and to exit after the faults: seconds, or a
    /// duration such as 10m [default: 2m]
    #[arg(long, value_name = "SECONDS", requires = "app", value_parser = run_time)]
    app_timeout: Option<Duration>,
}

impl AppArgs {
    pub(super) fn is_given(&self) -> bool {
        self.app.is_some()
    }

    /// # Errors
    /// If this binary cannot be found.
    pub(super) fn command(&self) -> anyhow::Result<Option<AppCommand>> {
        let Some(command) = self.app.clone() else { return Ok(None) };
        Ok(Some(AppCommand {
            command,
            timeout: self.app_timeout.unwrap_or(TIMEOUT_DEFAULT),
            supervisor: std::env::current_exe().context("cannot find this binary")?,
            supervisor_arguments: ["chaos", "supervise", "--"].map(Into::into).into(),
        }))
    }

    /// These flags for a report. A command may hold a secret, so a placeholder stands for it.
    pub(super) fn flags(&self) -> String {
        let app = if self.is_given() { " --app COMMAND" } else { "" };
        let timeout = self.app_timeout.map(|it| format!(" --app-timeout {}", it.as_secs_f64()));
        format!("{app}{}", timeout.unwrap_or_default())
    }
}

/// Runs `chaos supervise`, which prints the command's wait status if it ends by itself.
///
/// # Errors
/// If the command cannot be started, or not all its processes can be ended.
pub(super) fn supervise(command: &str) -> anyhow::Result<()> {
    // The harness may be gone, and the processes must be ended all the same.
    let print = |status: std::process::ExitStatus| {
        drop(output::print_text(&status.into_raw().to_string()));
    };
    Ok(anchorhold_cluster::supervise(command, print)?)
}

/// The end of the output of an app that has not passed.
pub(super) fn last_lines(report: &Report) -> Option<String> {
    let judged = report.invariants.iter().find(|one| one.invariant == Invariant::AppPasses)?;
    let lines: Vec<&str> = report.app.as_ref()?.output.lines().collect();
    if judged.state == InvariantState::Kept || lines.is_empty() {
        return None;
    }
    let last = lines[lines.len().saturating_sub(LINES_MAX)..].iter();
    let last: Vec<String> = last.map(|line| format!("  {}", escape_controls(line))).collect();
    Some(format!("the app's last output:\n{}", last.join("\n")))
}
