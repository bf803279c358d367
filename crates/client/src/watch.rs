//! A watch that reconnects and resumes by itself.

use std::fmt;
use std::time::Duration;

use anchorhold_proto::{Failure, Reason, ReceivedFailure, v1};
use prost::Message as _;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::Status;

use crate::routes::Target;
use crate::transport::Call;
use crate::transport::stream::OpenStream;
use crate::{Client, ClientError, method};

/// Silence after which a stream counts as broken. A node sends a progress mark after 5 s.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Two streams that break within this time are one problem.
const REPEAT_TIME: Duration = Duration::from_secs(30);

/// The changes of an account's anchors, from [`Client::watch`](crate::Client::watch).
///
/// When its node stops or its connection breaks it resumes at another node: no event is lost or repeated.
/// With `sparse_resume_tokens`, the events since the last token are repeated. With `catch_up`, it also goes on
/// after a gap in which changes were not kept; it fails with NOT_FINALIZED in a cluster without format 10.
///
/// ```no_run
/// use std::collections::BTreeMap;
///
/// use anchorhold_client::v1::WatchEventType::{Deleted, Expired, Left};
/// use anchorhold_client::{Client, ClientError, v1};
///
/// # async fn example(client: Client) -> Result<(), ClientError> {
/// let mut mirror = BTreeMap::<String, v1::Anchor>::new();
/// let request = v1::WatchRequest { include_existing: true, catch_up: true, ..Default::default() };
/// let mut watch = client.watch(request);
/// loop {
///     let response = match watch.next().await {
///         Err(error) if error.needs_watch_restart() => {
///             mirror.clear();
///             watch.restart();
///             continue;
///         }
///         response => response?,
///     };
///     if let Some(listed) = &response.listed {
///         mirror.retain(|id, _| !listed.removes(id));
///     }
///     for event in response.events {
///         let is_removed = matches!(event.r#type(), Deleted | Expired | Left);
///         let anchor = event.anchor.unwrap_or_default();
///         if is_removed {
///             mirror.remove(&anchor.id);
///         } else {
///             mirror.insert(anchor.id.clone(), anchor);
///         }
///     }
/// }
/// # }
/// ```
pub struct Watch {
    client: Client,
    /// With the token of the last response that was returned.
    request: v1::WatchRequest,
    stream: Option<OpenStream<v1::WatchResponse>>,
    /// When the last stream broke, and the reason that its node gave.
    broken: Option<(Instant, Option<Reason>)>,
    open_at: Instant,
}

impl Watch {
    pub(crate) fn new(client: Client, request: v1::WatchRequest) -> Self {
        Self { client, request, stream: None, broken: None, open_at: Instant::now() }
    }

    /// The next response; one without events is a progress mark. The first call connects, and every change
    /// acknowledged after it has returned will be delivered.
    ///
    /// Dropping the future loses nothing. After an error it can be called again, and resumes.
    ///
    /// # Errors
    /// One for which [`ClientError::needs_watch_restart`] holds, if changes are missing. Otherwise as any
    /// call: if no node takes the watch within the client's deadline, or if two nodes in a row end it for
    /// the same reason, such as a shard without a majority.
    pub async fn next(&mut self) -> Result<v1::WatchResponse, ClientError> {
        let response = loop {
            let Some(stream) = &mut self.stream else { break self.open().await? };
            let status = match timeout(SILENCE_MAX, stream.replies.message()).await {
                Ok(Ok(Some(response))) => break response,
                Ok(Err(status)) => status,
                Ok(Ok(None)) | Err(_) => Status::unavailable("the stream has ended or is silent"),
            };
            self.close(&status)?;
        };
        if !response.resume_token.is_empty() {
            self.request.resume_token.clone_from(&response.resume_token);
        }
        Ok(response)
    }

    /// The token of the last response, with which another watch can go on; at first that of the request.
    pub fn resume_token(&self) -> &str {
        &self.request.resume_token
    }

    /// Starts again with the existing anchors. Discard what was built from the responses so far.
    pub fn restart(&mut self) {
        self.request.resume_token.clear();
        self.request.include_existing = true;
        self.stream = None;
    }

    async fn open(&mut self) -> Result<v1::WatchResponse, ClientError> {
        sleep_until(self.open_at).await;
        // A node of the previous release would ignore the field.
        if self.request.catch_up && !Box::pin(self.client.has_format(10)).await? {
            let message = "a watch cannot catch up until the upgrade is finalized: upgrade all nodes, \
                           then run `anchorhold cluster finalize`";
            return Err(ClientError::refused(Failure::new(Reason::NotFinalized, message)));
        }
        let call = Call {
            method: method::WATCH,
            target: Target::Any,
            body: self.request.encode_to_vec().into(),
            request_id: None,
            deadline: self.client.deadline,
        };
        let (first, stream) = Box::pin(self.client.transport.open_stream(call)).await?;
        self.stream = Some(stream);
        Ok(first)
    }

    /// Gives up a stream that broke. An error that lasts, such as a revoked key, comes from opening the next.
    fn close(&mut self, status: &Status) -> Result<(), ClientError> {
        let error = ClientError::of(ReceivedFailure::of_status(status), 1);
        let stream = self.stream.take();
        if error.needs_watch_restart() {
            return Err(error);
        }
        if let Some(stream) = stream {
            self.client.transport.note_broken(&stream.node);
        }
        let (now, reason) = (Instant::now(), error.reason());
        let before = self.broken.replace((now, reason));
        let Some((_, reason_before)) = before.filter(|(at, _)| now < *at + REPEAT_TIME) else {
            return Ok(());
        };
        self.open_at = now + self.client.transport.config().retry.pause_max.min(REPEAT_TIME);
        let is_of_cluster = reason.is_some_and(|reason| reason != Reason::NodeStopping)
            && error.code() != tonic::Code::Unauthenticated;
        if is_of_cluster && reason == reason_before { Err(error) } else { Ok(()) }
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = self.stream.as_ref().map(|stream| &stream.node.address);
        f.debug_struct("Watch").field("node", &node).finish_non_exhaustive()
    }
}
