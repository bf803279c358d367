//! What a resolver does differently if it has a device.
//!
//! Invariant: no call to a node keeps the device from correcting the anchors whose maps it holds.

use std::fmt::Debug;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::Notify;

use super::exchange::{Calls, InFlight};
use super::track::Track;
use super::{LOCALIZE_IDS_MAX, Prior, Resolver, SMALL_SIDE_PX, isometry, shrink_frame};
use crate::{ClientError, v1};

/// Anchors whose maps the device holds are corrected this often.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);
/// The same while a result contradicts a drawn pose.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(500);
/// How long a frame waits for a node if the device follows an anchor, and if it only holds maps.
const FOLLOWING_WAIT: Duration = Duration::from_millis(500);
const HOLDING_WAIT: Duration = Duration::from_secs(5);

/// Why a frame is localized.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose {
    Search,
    Refresh,
    /// It never goes to a node.
    Correct,
}

/// A device as one resolver sees it. It is a trait so that only the feature `device` builds the algorithms.
pub(crate) trait Local: Debug + Send + Sync {
    /// Rises when a search or a refresh would give something else.
    fn news(&self) -> u64;

    /// Rises when the user signs out or is blocked.
    fn clears(&self) -> u64;

    /// Whether it corrects this anchor by itself.
    fn follows(&self, id: &str) -> bool;

    /// Whether it asks nodes, but has maps to go on with if they fail.
    fn can_replace_node(&self) -> bool;

    fn note_error(&self, error: ClientError);

    /// Takes out the ids that no node has to be asked for, and returns those of them that are gone.
    fn take_known(&self, ids: &mut Vec<String>) -> Vec<String>;

    /// Answers on the device, or asks a node, as the device's mode says.
    fn localize<'a>(
        &'a self,
        request: v1::LocalizeRequest,
        purpose: Purpose,
        asks_node: &'a Notify,
    ) -> BoxFuture<'a, Result<v1::LocalizeResponse, ClientError>>;
}

impl Resolver {
    /// Resolves on a device, as its mode says.
    #[cfg(feature = "device")]
    #[must_use]
    pub fn with_device(self, device: &crate::Device) -> Self {
        let (news, clears) = (device.news(), device.clears());
        Self { local: Some(std::sync::Arc::new(device.clone())), news, clears, ..self }
    }

    pub(super) fn take_news(&mut self) {
        let Some((news, clears)) = self.local.as_ref().map(|it| (it.news(), it.clears())) else {
            return;
        };
        if std::mem::replace(&mut self.clears, clears) != clears {
            self.reset();
        }
        if std::mem::replace(&mut self.news, news) != news {
            self.schedule.ask();
            self.session.is_asked = true;
        }
    }

    /// Makes the calls, and those that follow. With maps on the device, slow ones go on in a task.
    pub(super) async fn run(&mut self, mut calls: Calls) -> Result<(), ClientError> {
        if self.local.as_ref().is_some_and(|it| it.can_replace_node()) {
            self.session.in_flight = Some(InFlight::spawn(calls));
            return self.wait().await;
        }
        while let Some(next) = self.finish(calls.future.await)? {
            calls = next;
        }
        Ok(())
    }

    /// Takes in the results of the task, unless a node takes too long.
    pub(super) async fn wait(&mut self) -> Result<(), ClientError> {
        let limit = if self.followed_ids().is_empty() { HOLDING_WAIT } else { FOLLOWING_WAIT };
        let limit = (!self.schedule.searches_every_frame()).then_some(limit);
        let mut deadline = None;
        while let Some(mut in_flight) = self.session.in_flight.take() {
            let Some(finished) = in_flight.wait(limit, &mut deadline).await? else {
                self.session.in_flight = Some(in_flight);
                break;
            };
            match (self.finish(finished), &self.local) {
                (Err(error), Some(local)) if in_flight.has_asked_node => local.note_error(error),
                (next, _) => self.session.in_flight = next?.map(InFlight::spawn),
            }
        }
        Ok(())
    }

    fn followed_ids(&self) -> Vec<String> {
        let follows = |id: &&String| self.local.as_ref().is_some_and(|it| it.follows(id));
        self.session.found.tracks.keys().filter(follows).take(LOCALIZE_IDS_MAX).cloned().collect()
    }

    /// Corrects the anchors whose maps the device holds, between the frames of the schedule. While nodes are
    /// slow or fail, it searches all held maps of the query.
    pub(super) async fn follow(
        &mut self,
        frame: v1::Observation,
        time: Duration,
    ) -> Result<(), ClientError> {
        let has_doubts = self.session.found.tracks.values().any(Track::has_doubt);
        let interval = if has_doubts { CONFIRM_INTERVAL } else { FOLLOW_INTERVAL };
        let is_due = interval <= time.saturating_sub(self.last_time);
        let Some(local) = self.local.clone().filter(|_| is_due) else { return Ok(()) };
        let is_stalled = self.session.in_flight.is_some() || self.schedule.is_failing();
        let (searches, ids) = (is_stalled && local.can_replace_node(), self.followed_ids());
        let Some(pose) = frame.tracking_from_camera.filter(|_| searches || !ids.is_empty()) else {
            return Ok(());
        };
        self.last_time = time;
        let mut request = v1::LocalizeRequest {
            observation: Some(shrink_frame(self.axes.prepare(frame), SMALL_SIDE_PX)),
            time_s: Some(time.as_secs_f64()),
            evidence: self.session.search.take_evidence(),
            ..self.query()
        };
        if !searches {
            request.prior = Some(Prior::Anchors(v1::AnchorIds { ids }));
        }
        let response = local.localize(request, Purpose::Correct, &Notify::new()).await?;
        self.session.search.keep_evidence(&response);
        let outcome = self.session.found.keep(&response, &isometry(pose));
        if outcome.has_jumped || outcome.has_added {
            self.refresh();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use nalgebra::Isometry3;
    use tokio::time::Instant;

    use super::*;
    use crate::frame::transform;
    use crate::{Axes, Client, ClientConfig};

    /// Finds the anchor `a` at the camera. Any other search goes to a node, which fails after this time.
    #[derive(Debug)]
    struct HoldsOne(Duration, AtomicUsize);

    impl Local for HoldsOne {
        fn news(&self) -> u64 {
            0
        }

        fn clears(&self) -> u64 {
            0
        }

        fn follows(&self, id: &str) -> bool {
            id == "a"
        }

        fn can_replace_node(&self) -> bool {
            true
        }

        fn note_error(&self, _: ClientError) {
            self.1.fetch_add(1, Ordering::Relaxed);
        }

        fn take_known(&self, ids: &mut Vec<String>) -> Vec<String> {
            std::mem::take(ids)
        }

        fn localize<'a>(
            &'a self,
            request: v1::LocalizeRequest,
            _: Purpose,
            asks_node: &'a Notify,
        ) -> BoxFuture<'a, Result<v1::LocalizeResponse, ClientError>> {
            Box::pin(async move {
                if matches!(request.prior, Some(Prior::Anchors(named)) if named.ids == ["b"]) {
                    asks_node.notify_one();
                    tokio::time::sleep(self.0).await;
                    return Err(ClientError::local(tonic::Code::Unavailable, "no node"));
                }
                let found = v1::LocalizedAnchor {
                    anchor: Some(v1::Anchor { id: "a".to_owned(), ..Default::default() }),
                    tracking_from_anchor: request.observation.unwrap().tracking_from_camera,
                    trusted: true,
                    ..Default::default()
                };
                Ok(v1::LocalizeResponse { anchors: vec![found], ..Default::default() })
            })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_jump_is_corrected_within_three_seconds_however_long_a_node_takes_to_fail() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (endpoints, api_key) = (vec![silent.local_addr().unwrap().to_string()], "key".into());
        let config = ClientConfig { endpoints, api_key, direct: false, ..Default::default() };
        let client = Client::connect(config).await.unwrap();
        for failure_ms in [0, 400, 900, 2_000, 30_000] {
            let local = Arc::new(HoldsOne(Duration::from_millis(failure_ms), AtomicUsize::new(0)));
            let prior = Prior::Anchors(v1::AnchorIds { ids: vec!["a".into(), "b".into()] });
            let request = v1::LocalizeRequest { prior: Some(prior), ..Default::default() };
            let mut resolver = Resolver::new(&client, request, Axes::OpenCv);
            resolver.local = Some(local.clone());
            for jump in 0..12 {
                let pose =
                    Some(transform(&Isometry3::translation(0.3 * f64::from(jump), 0.0, 0.0)));
                let (start, mut drawn) = (Instant::now(), None);
                // The clock is simulated.
                while start.elapsed() < Duration::from_secs(3) {
                    drawn = resolver.best().and_then(|it| it.tracking_from_anchor);
                    let frame =
                        v1::Observation { tracking_from_camera: pose, ..Default::default() };
                    resolver.add(frame).await.unwrap();
                    tokio::time::sleep(Duration::from_millis(30)).await;
                }
                assert_eq!(drawn, pose, "{failure_ms} ms, jump {jump}");
            }
            assert!(0 < local.1.load(Ordering::Relaxed));
        }
    }
}
