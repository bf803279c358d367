//! A watch against nodes that end its streams.

use anchorhold_proto::v1::watch_service_server::WatchService;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use tonic::{Request, Response, Status};

use super::*;

/// Each stream has two responses, whose tokens extend the request's, and ends as the script says.
#[tonic::async_trait]
impl WatchService for Node {
    type WatchStream = BoxStream<'static, Result<v1::WatchResponse, Status>>;

    async fn watch(
        &self,
        request: Request<v1::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let request = request.into_inner();
        let end = match self.script.lock().pop_front() {
            Some(Answer::Fail(failure)) => return Err(failure.into()),
            Some(Answer::Break(failure)) => Some(Err(Status::from(failure))),
            Some(Answer::Hang) | None => None,
        };
        let responses = ["a", "ab"].map(|more| v1::WatchResponse {
            resume_token: format!("{}{more}", request.resume_token),
            existing_pending: request.include_existing,
            ..Default::default()
        });
        let all = stream::iter(responses.into_iter().map(Ok).chain(end)).then(|item| async {
            // Or the error would overtake the responses.
            tokio::task::yield_now().await;
            item
        });
        Ok(Response::new(all.chain(stream::pending()).boxed()))
    }
}

fn ends(reason: Reason) -> Answer {
    Answer::Break(Failure::new(reason, "scripted"))
}

/// The tokens of the next responses, and the reasons of errors.
async fn next(watch: &mut crate::Watch, count: usize) -> Vec<String> {
    let mut seen = Vec::new();
    for _ in 0..count {
        let next = watch.next().await;
        seen.push(next.map_or_else(|error| error.reason_text().to_owned(), |it| it.resume_token));
    }
    seen
}

#[tokio::test]
async fn a_watch_resumes_after_its_last_response_and_reports_only_what_lasts() {
    let nodes = fake::start(1).await;
    let mut watch = connect(&nodes).await.watch(v1::WatchRequest::default());
    let unavailable = || ends(Reason::ShardUnavailable);
    nodes[0].script([ends(Reason::NodeStopping), fail(Reason::Overloaded), unavailable()]);
    nodes[0].script([unavailable(), ends(Reason::CredentialInvalid)]);
    nodes[0].script([fail(Reason::CredentialInvalid)]);
    assert_eq!(next(&mut watch, 4).await, ["a", "ab", "aba", "abab"]);
    assert_eq!(next(&mut watch, 3).await, ["ababa", "ababab", "SHARD_UNAVAILABLE"]);
    assert_eq!(next(&mut watch, 3).await, ["abababa", "abababab", "CREDENTIAL_INVALID"]);
}

#[tokio::test]
async fn a_watch_that_has_missed_changes_starts_again_only_when_told_to() {
    let nodes = fake::start(1).await;
    let mut watch = connect(&nodes).await.watch(v1::WatchRequest::default());
    nodes[0].script([ends(Reason::WatchFellBehind)]);
    assert_eq!(next(&mut watch, 2).await, ["a", "ab"]);
    assert!(watch.next().await.unwrap_err().needs_watch_restart());
    assert_eq!(watch.resume_token(), "ab");
    watch.restart();
    let first = watch.next().await.unwrap();
    assert_eq!((first.resume_token.as_str(), first.existing_pending), ("a", true));
}
