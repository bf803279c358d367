//! Frames of one tracking session through the search, with the evidence handed on as a resolver does.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on says where")]

mod evidence;
mod ranking;
mod rooms;

use anchorhold_device::convert::landmark_map_from_wire;
use anchorhold_device::evidence::Evidence;
use anchorhold_device::search;
use anchorhold_localization::{
    Candidate, Depth, Gravity, LocalizeConfig, PreparedMap, Query, Votes,
};
use anchorhold_model::{AccountNumber, Anchor, AnchorId, RequestId};
use anchorhold_proto::convert::{AnchorDraft, feature_map_from_wire, pose_from_wire};
use anchorhold_proto::v1;

struct Hosted {
    anchor: Anchor,
    map: PreparedMap,
    gravity: Option<Gravity>,
}

impl Hosted {
    fn new(number: u32, stored: v1::FeatureMap) -> Self {
        let pose = Some(v1::Pose::in_space(1, [0.0; 3]));
        let at = pose_from_wire(pose).unwrap();
        let id = AnchorId::derive(AccountNumber(1), &at, RequestId(number.into()), 0, 0);
        let draft = AnchorDraft::from_wire(v1::Anchor { pose, ..Default::default() }).unwrap();
        let (map, gravity) = landmark_map_from_wire(&stored.content).unwrap();
        let feature_map = Some(feature_map_from_wire(Some(stored)).unwrap().summary());
        let anchor = Anchor { feature_map, ..draft.into_anchor(id) };
        Self { anchor, map: PreparedMap::new(map), gravity }
    }

    fn localize(
        &self,
        query: &Query,
        time_s: Option<f64>,
        evidence: &[u8],
    ) -> v1::LocalizeResponse {
        let evidence = time_s.map(|time_s| Evidence::decode(time_s, evidence));
        let (config, map) =
            (LocalizeConfig::default(), Candidate { map: &self.map, gravity: self.gravity });
        let begun = search::begin(query, &config, Depth::Quick, &|| false);
        let maps = [(&self.anchor, map, Votes::default())];
        let mut response = search::run(&begun, query, &maps, evidence.as_ref(), &|| false).unwrap();
        if let Some(evidence) = evidence {
            evidence.finish(&std::mem::take(&mut response.evidence), &mut response);
        }
        for found in &mut response.anchors {
            search::finish(found, query.tracking_from_camera(), false);
        }
        response
    }
}
