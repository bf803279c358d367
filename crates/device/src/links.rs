//! Places the anchors that are one link away from the trusted results of a frame.

use std::collections::BTreeMap;
use std::sync::Arc;

use anchorhold_model::{Anchor, AnchorId, Link};
use anchorhold_proto::convert::{
    anchor_from_wire, anchor_to_wire, transform_from_wire, transform_to_wire,
};
use anchorhold_proto::v1;
use nalgebra::{Isometry3, Quaternion, UnitQuaternion};

/// A trusted result, and its `tracking_from_anchor`.
pub type Resolved = (Anchor, Isometry3<f64>);

/// The trusted results of a tracked frame, and then those that only need their floor.
pub fn resolved(response: &v1::LocalizeResponse) -> Vec<Resolved> {
    let trusted = response.anchors.iter().filter(|found| found.trusted);
    let waiting = response.anchors.iter().filter(|found| found.needs_floor);
    let resolved = trusted.chain(waiting).filter_map(|found| {
        let pose = transform_from_wire(found.tracking_from_anchor?);
        Some((anchor_from_wire(found.anchor.clone()?).ok()?, pose))
    });
    resolved.collect()
}

/// Places each anchor by the first result that it is linked with, in `linked` or `linked_needing_floor`.
pub fn place(
    resolved: &[Resolved],
    mut open: BTreeMap<AnchorId, Arc<Anchor>>,
    response: &mut v1::LocalizeResponse,
) {
    let mut linked = Vec::new();
    for (via, tracking_from_via) in resolved {
        open.retain(|id, anchor| {
            let backward = || via.link_to(*id).map(|link| transform(link).inverse());
            let via_from_anchor = anchor.link_to(via.id).map(transform).or_else(backward);
            linked.extend(via_from_anchor.map(|via_from_anchor| v1::LinkedAnchor {
                anchor: Some(anchor_to_wire(anchor)),
                via_anchor_id: via.id.to_string(),
                tracking_from_anchor: Some(transform_to_wire(
                    &(tracking_from_via * via_from_anchor),
                )),
            }));
            via_from_anchor.is_none()
        });
    }
    let waiting = response.anchors.iter().filter(|found| found.needs_floor);
    let waiting = Vec::from_iter(waiting.filter_map(|found| Some(&found.anchor.as_ref()?.id)));
    (response.linked_needing_floor, response.linked) =
        linked.into_iter().partition(|it| waiting.contains(&&it.via_anchor_id));
}

/// `target_from_anchor`.
fn transform(link: &Link) -> Isometry3<f64> {
    let [x, y, z, w] = link.orientation.xyzw();
    let rotation = UnitQuaternion::new_normalize(Quaternion::new(w, x, y, z));
    Isometry3::from_parts(link.position_m.into(), rotation)
}
