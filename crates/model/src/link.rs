//! Links: an anchor's pose in the frame of another anchor.
//!
//! A link is checked against its target's id alone, which tells the account and the place. So a write reads
//! no other shard, and a link outlives its target.

use anchorhold_geometry::Orientation;
use serde::{Deserialize, Serialize};

use crate::cover::DRIFT_M_MAX;
use crate::{Anchor, AnchorId, Rejection};

/// From an anchor to the home cell of a link's target when the link is written, at most.
pub const TARGET_M_MAX: f64 = 200.0;
/// A covering of this radius around an anchor holds the ids of all anchors that link to it.
pub const SOURCES_RADIUS_M: f64 = TARGET_M_MAX + DRIFT_M_MAX;
/// Bytes of an encoded link, at most.
pub const LINK_BYTES: usize = 80;

/// The pose of the anchor that stores it, in the frame of `target`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Link {
    /// The other anchor.
    pub target: AnchorId,
    /// x, y, z in meters.
    pub position_m: [f64; 3],
    /// From the anchor's frame to the target's.
    pub orientation: Orientation,
}

impl Anchor {
    /// Its link to an anchor.
    pub fn link_to(&self, target: AnchorId) -> Option<&Link> {
        self.links.iter().find(|link| link.target == target)
    }

    /// Checks the links that it did not have before.
    pub(crate) fn check_links(&self, old: Option<&Self>) -> Result<(), Rejection> {
        let is_allowed = |target: AnchorId| {
            let distance_m = target.home_distance_m(&self.pose);
            old.is_some_and(|old| old.link_to(target).is_some())
                || target != self.id
                    && target.account() == self.id.account()
                    && distance_m.is_some_and(|distance_m| distance_m <= TARGET_M_MAX)
        };
        match self.links.iter().find(|link| !is_allowed(link.target)) {
            Some(link) => Err(Rejection::InvalidLink { target: link.target }),
            None => Ok(()),
        }
    }
}
