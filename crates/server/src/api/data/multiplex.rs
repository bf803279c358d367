//! `MultiplexService`: many small calls over one stream.
//!
//! Each call goes the way of its unary method from the gate on, in a task of its own. Invariants: every
//! call that is read is answered once, unless the client leaves; calls are read only while answers are
//! asked for and few enough are open; an answer counts as unread from the moment when it is made.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use anchorhold_proto::limits::MULTIPLEXED_REQUEST_BYTES_MAX;
use anchorhold_proto::v1::multiplex_response::Result as CallResult;
use anchorhold_proto::v1::multiplex_service_server::MultiplexService;
use anchorhold_proto::v1::{MultiplexRequest, MultiplexResponse, MultiplexedMethod};
use anchorhold_proto::{Failure, FieldError, Reason};
use bytes::Bytes;
use futures::stream::{BoxStream, Fuse};
use futures::{Stream, StreamExt};
use prost::Message;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Response, Status, Streaming};

use super::{anchor, locate};
use crate::api::middleware::authorize::Attempt;
use crate::api::middleware::service::service;
use crate::api::middleware::{
    Call, CallOptions, Door, authorization_of, count_failure, response_limit,
};
use crate::auth::policy;
use crate::limits::OVERLOAD_PAUSE;
use crate::limits::fair_budget::{FairBudget, Holder, Share};
use crate::limits::response_budget;
use crate::telemetry::spans::CallSpan;

/// Open streams of a node, shared as a [`FairBudget`]: a token's subject may have an eighth.
const STREAMS_MAX: usize = 8_192;

/// The service.
#[derive(Clone)]
pub struct Multiplexing {
    door: Door,
    streams: Arc<FairBudget>,
    stopping: watch::Receiver<bool>,
}

impl Multiplexing {
    /// The service behind a door. Its streams take no more calls once `stopping` says so.
    pub fn new(door: Door, stopping: watch::Receiver<bool>) -> Self {
        Self { door, streams: Arc::default(), stopping }
    }

    async fn open(
        &self,
        request: Request<Streaming<MultiplexRequest>>,
    ) -> Result<Response<Answers>, Status> {
        let (caller, Attempt { rule, remote }) = authorization_of(&request)?;
        let holder = Holder::of(&caller);
        let place = self.streams.try_take(&holder, 1, STREAMS_MAX).ok_or_else(|| {
            let message = "this caller has as many multiplexed streams open as it may";
            let failure = Failure::new(Reason::Overloaded, message).retry_after(OVERLOAD_PAUSE);
            count_failure(rule.method, failure)
        })?;
        let (metadata, _, calls) = request.into_parts();
        let mut stopping = self.stopping.clone();
        let stopped = async move { drop(stopping.wait_for(|stopping| *stopping).await) };
        Ok(Response::new(Answers {
            line: Arc::new(Line { door: self.door.clone(), metadata, holder, remote }),
            calls: calls.take_until(stopped).boxed().fuse(),
            open: JoinSet::new(),
            _place: place,
        }))
    }
}

service! {
    impl MultiplexService for Multiplexing where MultiplexStream = Answers {
        multiplex(Streaming<MultiplexRequest>) -> Answers = raw(Multiplexing::open);
    }
}

/// The answers of one stream. Dropping it ends the calls that are open.
pub struct Answers {
    line: Arc<Line>,
    calls: Fuse<BoxStream<'static, Result<MultiplexRequest, Status>>>,
    open: JoinSet<(MultiplexResponse, Share)>,
    _place: Share,
}

impl Answers {
    /// Whether another call is read. An account that leaves too much unread has one at a time, as on a unary
    /// stream: refusals take memory, too.
    fn takes_more(&self) -> bool {
        let core = &self.line.door.core;
        self.open.is_empty()
            || self.open.len() < core.limits.connection_requests_max
                && core
                    .limiters
                    .unsent
                    .has_room(&self.line.holder, core.current_limits().unsent_bytes_max)
    }
}

impl Stream for Answers {
    type Item = Result<MultiplexResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while self.takes_more() {
            let Poll::Ready(Some(call)) = self.calls.poll_next_unpin(context)? else { break };
            let line = Arc::clone(&self.line);
            self.open.spawn(line.answer(call));
        }
        match self.open.poll_join_next(context) {
            // From here on the gate counts it.
            Poll::Ready(Some(Ok((answer, _unsent)))) => Poll::Ready(Some(Ok(answer))),
            Poll::Ready(Some(Err(_))) => Poll::Ready(Some(Err(Status::internal("a call broke")))),
            Poll::Ready(None) if self.calls.is_done() => Poll::Ready(None),
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        }
    }
}

/// What the calls of one stream share.
struct Line {
    door: Door,
    /// Holds the key, which may be revoked while the stream lasts.
    metadata: MetadataMap,
    /// Who has opened it.
    holder: Holder,
    remote: Option<SocketAddr>,
}

impl Line {
    async fn answer(self: Arc<Self>, call: MultiplexRequest) -> (MultiplexResponse, Share) {
        let call_id = call.call_id;
        let result = match self.dispatch(call).await {
            Ok(response) => CallResult::Response(response),
            Err(status) => CallResult::Status(status.into()),
        };
        let answer = MultiplexResponse { call_id, result: Some(result) };
        let unsent = response_budget::hold(
            &self.door.core.limiters.unsent,
            &self.holder,
            answer.encoded_len(),
        );
        (answer, unsent)
    }

    /// The methods' futures are boxed: a task would be as large as the largest, and is moved more than once.
    async fn dispatch(&self, call: MultiplexRequest) -> Result<Bytes, Status> {
        match call.method() {
            MultiplexedMethod::CreateAnchor => {
                Box::pin(self.call(
                    "/anchorhold.v1.AnchorService/CreateAnchor",
                    call,
                    anchor::create,
                ))
                .await
            }
            MultiplexedMethod::GetAnchor => {
                Box::pin(self.call("/anchorhold.v1.AnchorService/GetAnchor", call, anchor::get))
                    .await
            }
            MultiplexedMethod::UpdateAnchor => {
                Box::pin(self.call(
                    "/anchorhold.v1.AnchorService/UpdateAnchor",
                    call,
                    anchor::update,
                ))
                .await
            }
            MultiplexedMethod::DeleteAnchor => {
                Box::pin(self.call(
                    "/anchorhold.v1.AnchorService/DeleteAnchor",
                    call,
                    anchor::delete,
                ))
                .await
            }
            MultiplexedMethod::Locate => {
                Box::pin(self.call("/anchorhold.v1.LocateService/Locate", call, locate::locate))
                    .await
            }
            MultiplexedMethod::Unspecified => {
                Err(FieldError::invalid("method", "is none that this node knows").into())
            }
        }
    }

    async fn call<Question, Answer, Work>(
        &self,
        path: &'static str,
        call: MultiplexRequest,
        work: impl FnOnce(Call, Question) -> Work,
    ) -> Result<Bytes, Status>
    where
        Question: Message + Default,
        Answer: Message,
        Work: Future<Output = Result<Answer, Failure>>,
    {
        let span = CallSpan::begin(path, self.metadata.as_ref(), |_| true);
        let result = self.authorize_and_answer(path, call, work).await;
        if let Some(span) = span {
            span.end(result.as_ref().map_or_else(Status::code, |_| Code::Ok));
        }
        result
    }

    async fn authorize_and_answer<Question, Answer, Work>(
        &self,
        path: &'static str,
        call: MultiplexRequest,
        work: impl FnOnce(Call, Question) -> Work,
    ) -> Result<Bytes, Status>
    where
        Question: Message + Default,
        Answer: Message,
        Work: Future<Output = Result<Answer, Failure>>,
    {
        let rule = policy::rule(path).ok_or_else(|| Status::unimplemented(path))?;
        let (method, attempt) = (rule.method, Attempt { rule, remote: self.remote });
        let refuse = |failure| count_failure(method, failure);
        let caller = self.door.authorize(attempt, &self.metadata).await.map_err(refuse)?;
        let response_bytes_max = response_limit::from_metadata(&self.metadata).map_err(refuse)?;
        let bytes_max = MULTIPLEXED_REQUEST_BYTES_MAX.min(self.door.core.limits.message_bytes_max);
        if bytes_max < call.request.len() {
            let problem = format!("has more than {bytes_max} bytes");
            return Err(FieldError::invalid("request", problem).into());
        }
        let question = Question::decode(call.request).map_err(|_| {
            FieldError::invalid("request", format!("is no request message of {method}"))
        })?;
        let timeout = (call.timeout_ms != 0).then(|| Duration::from_millis(call.timeout_ms.into()));
        let options = CallOptions {
            attempt,
            timeout,
            elapsed: Duration::ZERO,
            response_bytes_max,
            is_in_url: false,
            cost: 1,
        };
        let work = |call| work(call, question);
        let answer = self.door.answer(caller, options, work).await?;
        Ok(answer.encode_to_vec().into())
    }
}
