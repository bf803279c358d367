//! Repeats requests to an object store through throttling, outages and broken connections.
//!
//! The retries of `object_store` are off. They leave out conditional writes and the bodies of listings, and
//! cannot tell an outage from a mistyped endpoint or an untrusted certificate.

use std::error::Error;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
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
/// A request that takes this long is told of.
const SLOW_TIME: Duration = Duration::from_secs(4);
/// The least time between two lines about slow requests, and between two about repeated ones.
const TELL_INTERVAL: Duration = Duration::from_secs(20);

/// Remembers whether the store was ever reached, and tells people what it waits for.
#[derive(Clone, Default)]
pub(super) struct Retries {
    has_connected: Arc<AtomicBool>,
    location: Arc<str>,
    tell: Option<fn(&str)>,
    slow_told: Arc<Mutex<Option<Instant>>>,
    retry_told: Arc<Mutex<Option<Instant>>>,
}

impl Retries {
    pub(super) fn new(location: &str, tell: Option<fn(&str)>) -> Self {
        Self { location: location.into(), tell, ..Self::default() }
    }

    pub(super) async fn run<T, Request: Future<Output = object_store::Result<T>>>(
        &self,
        request: impl Fn() -> Request,
    ) -> object_store::Result<T> {
        let (began, mut pause) = (Instant::now(), PAUSE_MIN);
        loop {
            let result = self.wait_for(request()).await;
            let error = result.as_ref().err();
            if !error.is_some_and(is_connect_failure) {
                self.has_connected.store(true, Ordering::Relaxed);
            }
            let has_connected = self.has_connected.load(Ordering::Relaxed);
            let time_max = if has_connected { RETRY_TIME } else { FIRST_CONNECT_TIME };
            let Some(error) = error.filter(|it| is_transient(it) && began.elapsed() < time_max)
            else {
                return result;
            };
            let line = format!("repeating a request to {}: {}", self.location, text_of(error));
            self.tell(&self.retry_told, &line);
            tokio::time::sleep(pause.mul_f64(1.0 - random::<f64>() / 2.0)).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    async fn wait_for<T>(&self, request: impl Future<Output = T>) -> T {
        if self.tell.is_none() {
            return request.await;
        }
        let (began, mut request) = (Instant::now(), std::pin::pin!(request));
        loop {
            if let Ok(result) = tokio::time::timeout(SLOW_TIME, &mut request).await {
                return result;
            }
            let (location, seconds) = (&self.location, began.elapsed().as_secs());
            let line = format!("waiting for {location} or its name server, for {seconds} s so far");
            self.tell(&self.slow_told, &line);
        }
    }

    fn tell(&self, last: &Mutex<Option<Instant>>, line: &str) {
        let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(tell) = self.tell
            && last.is_none_or(|last| TELL_INTERVAL <= last.elapsed())
        {
            *last = Some(Instant::now());
            tell(line);
        }
    }
}

/// The library calls a connection that timed out a timeout, as it does a response that did.
fn is_connect_failure(error: &object_store::Error) -> bool {
    transport_failure(error) == Some(HttpErrorKind::Connect)
        || causes(error).filter_map(|it| it.downcast_ref()).any(reqwest::Error::is_connect)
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
    // The library gives the status of a response only as text. The second form is that of one delete in
    // a batch of Azure.
    let status = ["status code: ", "(code: "].iter().find_map(|label| text.split_once(label));
    let status = status.and_then(|(_, rest)| rest.get(..3)?.parse().ok());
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

    #[test]
    fn a_throttled_delete_in_a_batch_of_azure_is_repeated_and_a_forbidden_one_is_not() {
        let failed = |code: u16| object_store::Error::Generic {
            store: "MicrosoftAzure",
            source: format!("Bulk delete request failed for key a: Busy (code: {code})").into(),
        };
        assert_eq!([503, 500, 403].map(|code| is_transient(&failed(code))), [true, true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_wait_is_told_at_once_and_then_seldom() {
        static LINES: Mutex<Vec<String>> = Mutex::new(Vec::new());
        let retries = Retries::new("s3://a", Some(|line| LINES.lock().unwrap().push(line.into())));
        let answer_after = |time| async move {
            tokio::time::sleep(time).await;
            Ok(())
        };
        retries.run(|| answer_after(SLOW_TIME / 2)).await.unwrap();
        retries.run(|| answer_after(Duration::from_secs(30))).await.unwrap();
        let waiting = |s| format!("waiting for s3://a or its name server, for {s} s so far");
        assert_eq!(std::mem::take(&mut *LINES.lock().unwrap()), [waiting(4), waiting(24)]);
        repeated_for(&retries, HttpErrorKind::Connect, "refused").await;
        let lines = LINES.lock().unwrap();
        assert!((20..=31).contains(&lines.len()), "{lines:?}");
        assert!(
            lines[0].starts_with("repeating a request to s3://a") && lines[0].ends_with("refused")
        );
    }
}
