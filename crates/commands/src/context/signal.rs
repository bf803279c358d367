//! Waits for a signal that asks a command to stop.

/// Completes when the command shall end: at Ctrl-C, SIGTERM, or when its terminal is closed. Heard from
/// this call on: these signals no longer end the process.
///
/// # Errors
/// If they cannot be listened to.
pub fn stop_signal() -> anyhow::Result<impl Future<Output = ()>> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hang_up = signal(SignalKind::hangup())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hang_up.recv() => {}
        }
    })
}
