//! Repeats requests to an object store through throttling, outages and broken connections.
//!
//! The retries of `object_store` are off. They leave out conditional writes and the bodies of listings, and
//! cannot tell an outage from a mistyped endpoint or an untrusted certificate.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use object_store::client::{HttpError, HttpErrorKind};
use tokio::time::Instant;

use crate::cluster::random;

/// How long one request is repeated.
const RETRY_TIME: Duration = Duration::from_secs(600);
/// The same while no connection to the store has been made yet.
const FIRST_CONNECT_TIME: Duration = Duration::from_secs(5);
/// The first pause. It doubles, and each is shortened by up to a half at random.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(8);

/// Remembers whether the store was ever reached.
#[derive(Clone, Default)]
pub(super) struct Retries {
    has_connected: Arc<AtomicBool>,
}

impl Retries {
    pub(super) async fn run<T, Request: Future<Output = object_store::Result<T>>>(
        &self,
        request: impl Fn() -> Request,
    ) -> object_store::Result<T> {
        let (began, mut pause) = (Instant::now(), PAUSE_MIN);
        loop {
            let result = request().await;
            let error = result.as_ref().err();
            if error.and_then(transport_failure) != Some(HttpErrorKind::Connect) {
                self.has_connected.store(true, Ordering::Relaxed);
            }
            let has_connected = self.has_connected.load(Ordering::Relaxed);
            let time_max = if has_connected { RETRY_TIME } else { FIRST_CONNECT_TIME };
            if !error.is_some_and(is_transient) || time_max <= began.elapsed() {
                return result;
            }
            tokio::time::sleep(pause.mul_f64(1.0 - random::<f64>() / 2.0)).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }
}

/// Whether the same request may succeed later.
pub(super) fn is_transient(error: &object_store::Error) -> bool {
    if !matches!(error, object_store::Error::Generic { .. }) {
        return false;
    }
    let text = text_of(error);
    if transport_failure(error).is_some() {
        return !["invalid peer certificate", "builder error"].iter().any(|it| text.contains(it));
    }
    // The library gives the status of a response only as text.
    let status = text.split_once("status code: ").and_then(|(_, rest)| rest.get(..3)?.parse().ok());
    // S3 sends these with the status 200 or 400, too.
    let codes = [">SlowDown<", ">InternalError<", ">RequestTimeout<"];
    matches!(status, Some(408_u16 | 429 | 500 | 502..=599))
        || codes.iter().any(|it| text.contains(it))
}

/// An error with its causes. Each repeats the text of its cause, but for the innermost ones.
pub(super) fn text_of(error: &object_store::Error) -> String {
    let text = causes(error).map(ToString::to_string).fold(String::new(), |text, cause| {
        if text.contains(&cause) { text } else { format!("{text}: {cause}") }
    });
    text.trim_start_matches(": ").to_owned()
}

fn transport_failure(error: &object_store::Error) -> Option<HttpErrorKind> {
    causes(error).find_map(|cause| cause.downcast_ref::<HttpError>()).map(HttpError::kind)
}

fn causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(Some(error as &(dyn Error + 'static)), |&cause| cause.source())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How long a request is repeated that always fails like this.
    async fn repeated_for(retries: &Retries, kind: HttpErrorKind, text: &str) -> Duration {
        let began = Instant::now();
        let fail = || async {
            let source = Box::new(HttpError::new(kind, std::io::Error::other(text)));
            Err::<(), _>(object_store::Error::Generic { store: "S3", source })
        };
        retries.run(fail).await.unwrap_err();
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_is_waited_for_and_a_wrong_endpoint_or_certificate_is_not() {
        let (retries, connect) = (Retries::default(), HttpErrorKind::Connect);
        assert!(repeated_for(&retries, connect, "refused").await < RETRY_TIME / 10);
        assert!(RETRY_TIME <= repeated_for(&retries, HttpErrorKind::Timeout, "silent").await);
        assert!(RETRY_TIME <= repeated_for(&retries, connect, "refused").await);
        assert!(repeated_for(&retries, connect, "invalid peer certificate").await.is_zero());
    }
}
