//! The time limits of BuildMap, and the call that `host` makes.

use std::time::Duration;

use anchorhold_proto::v1::localization_service_server::LocalizationService;
use tonic::{Request, Response, Status};

use super::fake::{self, Answer, MAP_BYTES, Node};
use super::{anchor, config, connect, fail};
use crate::{Axes, Client, Reason, v1};

#[tonic::async_trait]
impl LocalizationService for Node {
    async fn localize(
        &self,
        request: Request<v1::LocalizeRequest>,
    ) -> Result<Response<v1::LocalizeResponse>, Status> {
        let camera = request.get_ref().observation.as_ref().and_then(|it| it.camera.as_ref());
        self.take(&request, &camera.map_or(0, |it| it.width * it.height).to_string()).await?;
        let reason = v1::MissReason::TooFewInliers.into();
        let misses = vec![v1::LocalizeMiss { reason, inliers: 12, ..Default::default() }];
        // The evidence lists the times of the requests that have handed it on.
        let v1::LocalizeRequest { evidence, time_s, .. } = request.into_inner();
        let evidence = format!("{}{:.0} ", evidence.escape_ascii(), time_s.unwrap()).into();
        Ok(Response::new(v1::LocalizeResponse { misses, evidence, ..Default::default() }))
    }

    async fn host_anchor(
        &self,
        request: Request<v1::HostAnchorRequest>,
    ) -> Result<Response<v1::HostAnchorResponse>, Status> {
        self.take(&request, "host").await?;
        let anchor = request.into_inner().anchor;
        Ok(Response::new(v1::HostAnchorResponse { anchor, ..Default::default() }))
    }

    async fn build_map(
        &self,
        request: Request<v1::BuildMapRequest>,
    ) -> Result<Response<v1::BuildMapResponse>, Status> {
        self.take(&request, "build").await?;
        let feature_map =
            Some(v1::FeatureMap { format: "orb/1".into(), content: vec![7; MAP_BYTES].into() });
        Ok(Response::new(v1::BuildMapResponse { feature_map, ..Default::default() }))
    }
}

#[tokio::test]
async fn build_map_gets_one_attempt_with_the_whole_deadline() {
    let nodes = fake::start(2).await;
    let mut config = config(&nodes);
    config.retry.hedge_after = Duration::from_millis(1);
    config.retry.attempt_timeout = Duration::from_millis(1);
    nodes.iter().for_each(|node| node.script([Answer::Hang]));
    let client = Client::connect(crate::ClientConfig { direct: false, ..config }).await.unwrap();
    let hurried = client.with_deadline(Duration::from_millis(300));
    assert_eq!(hurried.build_map(v1::BuildMapRequest::default()).await.unwrap_err().attempts(), 1);
}

#[tokio::test]
async fn host_makes_one_call_whether_it_succeeds_or_fails() {
    let nodes = fake::start(1).await;
    let (client, node) = (connect(&nodes).await, &nodes[0]);
    let at = v1::RigidTransform::default();
    let host = || client.host(Vec::new(), Axes::OpenGl, at, anchor(), None);
    assert_eq!(host().await.unwrap().anchor, anchor());
    node.script([fail(Reason::FeatureMapTooLarge)]);
    assert_eq!(host().await.unwrap_err().reason(), Some(Reason::FeatureMapTooLarge));
    assert_eq!(*node.received.lock(), ["host", "host"]);
}

#[tokio::test]
async fn host_stores_its_floor_as_a_tag_and_refuses_a_bad_one_without_a_call() {
    let nodes = fake::start(1).await;
    let client = connect(&nodes).await;
    let host = async |tags: &[&str], floor: Option<&str>| {
        let anchor = v1::Anchor { tags: tags.iter().map(|&it| it.into()).collect(), ..anchor() };
        let hosted = client.host(Vec::new(), Axes::OpenGl, Default::default(), anchor, floor).await;
        hosted.map(|it| it.anchor.tags).map_err(|error| error.to_string())
    };
    assert!(host(&[], Some(" ")).await.unwrap_err().contains("such as \"3\""));
    assert!(host(&["floor:3"], None).await.unwrap_err().contains("Some(\"3\")"));
    assert!(nodes[0].received.lock().is_empty());
    assert_eq!(host(&["door"], Some(" B1 ")).await.unwrap(), ["door", "floor:b1"]);
    assert_eq!(host(&["floor:B1"], Some("b1")).await.unwrap(), ["floor:B1"]);
    assert_eq!(host(&["floor:4"], Some("3")).await.unwrap(), ["floor:4", "floor:3"]);
}
