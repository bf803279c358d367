#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod memory;
mod world;
mod draw;
mod plain_scan;
mod notes;
mod cost;
mod shapes;

use std::cell::Cell;
use std::sync::Arc;

use anchorhold_geometry::{GeoPoint, Orientation};
use anchorhold_model::{AccountNumber, Anchor, AnchorId, Pose, RequestId, Timestamp};
use anchorhold_proto::convert::AnchorDraft;

const ACCOUNT: AccountNumber = AccountNumber(1);

thread_local! {
    /// How many boxes and summaries this thread has tested against a shape.
    pub(crate) static SHAPE_TESTS: Cell<usize> = const { Cell::new(0) };
}

pub(crate) fn anchor(item: u32, latitude_deg: f64, expire_time: Option<u64>) -> Arc<Anchor> {
    let point = GeoPoint::new(latitude_deg, 11.0, 0.0).unwrap();
    let home = GeoPoint::new(48.0, 11.0, 0.0).unwrap();
    let orientation = Orientation::IDENTITY;
    let home = Pose::Geo { point: home, orientation };
    let id = AnchorId::derive(ACCOUNT, &home, RequestId(1), item, 0);
    let draft = AnchorDraft {
        pose: Pose::Geo { point, orientation },
        accuracy: anchorhold_model::Accuracy::default(),
        properties: Default::default(),
        tags: Default::default(),
        expire_time: expire_time.map(Timestamp),
        creator: String::new(),
        quality: None,
        audience: [].into(),
        links: Vec::new(),
    };
    Arc::new(draft.into_anchor(id))
}
