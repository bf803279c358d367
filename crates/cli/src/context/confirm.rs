//! Asks before something is deleted.

use std::io::{self, IsTerminal as _};

use crate::context::exit::{Exit, Failure};
use crate::context::output::tell;

/// Says what is about to happen and waits for `answer` to be typed.
///
/// # Errors
/// If something else is typed, or standard input is no terminal.
pub(crate) async fn confirm(action: &str, answer: &str) -> anyhow::Result<()> {
    if !io::stdin().is_terminal() {
        let problem = format!("this would {action}; nothing was deleted");
        return Err(Failure::new(Exit::Usage, problem, "add --yes to confirm").into());
    }
    tell(&format!("This will {action}. It cannot be undone. Type {answer} to confirm:"));
    let typed = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await?.transpose()?;
    if typed.is_some_and(|typed| typed.trim() == answer) {
        return Ok(());
    }
    Err(Failure::new(Exit::Failed, "not confirmed; nothing was deleted", "").into())
}
