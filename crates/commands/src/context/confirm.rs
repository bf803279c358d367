//! Asks before something is deleted, or is hard to undo.

use std::io::{self, IsTerminal as _};

use crate::context::exit::{Exit, Failure};
use crate::context::output::tell;

/// Says what is about to happen and waits for `answer` to be typed.
///
/// # Errors
/// If something else is typed, or standard input is no terminal.
pub async fn confirm(action: &str, answer: &str) -> anyhow::Result<()> {
    if !io::stdin().is_terminal() {
        let problem = format!("this would {action}; nothing was deleted");
        return Err(Failure::new(Exit::Usage, problem, "add --yes to confirm").into());
    }
    let warning = format!("This will {action}. It cannot be undone.");
    if is_typed(&warning, answer).await? {
        return Ok(());
    }
    Err(Failure::new(Exit::Failed, "not confirmed; nothing was deleted", "").into())
}

/// Shows a warning. On a terminal it waits for `answer` to be typed; a script goes on.
///
/// # Errors
/// If something else is typed.
pub async fn confirm_on_terminal(warning: &str, answer: &str) -> anyhow::Result<()> {
    if !io::stdin().is_terminal() {
        tell(warning);
    } else if !is_typed(warning, answer).await? {
        return Err(Failure::new(Exit::Failed, "not confirmed; nothing was changed", "").into());
    }
    Ok(())
}

async fn is_typed(warning: &str, answer: &str) -> anyhow::Result<bool> {
    tell(&format!("{warning} Type {answer} to confirm:"));
    let typed = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await?.transpose()?;
    Ok(typed.is_some_and(|typed| typed.trim() == answer))
}
