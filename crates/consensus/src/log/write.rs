//! Submits one write to the shared log, outside Raft, and waits until it is durable.

use std::sync::Arc;

use anchorhold_storage::{LogError, LogStore, LogWrite, StateError};
use tokio::sync::oneshot;

use crate::format::damaged;

type Written = oneshot::Receiver<Result<(), LogError>>;

pub(crate) fn submit(log: &Arc<dyn LogStore>, write: LogWrite) -> Written {
    let (done, waiting) = oneshot::channel();
    log.submit(write, Box::new(move |result| drop(done.send(result))));
    waiting
}

pub(crate) async fn finish(written: Written) -> Result<(), StateError> {
    match written.await {
        Ok(Err(LogError::NoSpace)) => Err(StateError::NoSpace),
        Ok(result) => result.map_err(damaged),
        Err(_) => Err(damaged("the log's writer has stopped")),
    }
}

/// Has the log written, and waits for it.
///
/// # Errors
/// [`StateError::NoSpace`] if it has no room for that now; any other if it cannot be.
pub(crate) async fn write(log: &Arc<dyn LogStore>, write: LogWrite) -> Result<(), StateError> {
    finish(submit(log, write)).await
}
