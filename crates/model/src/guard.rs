//! Conditions on the anchor that a restricted credential changes.
//!
//! `apply` checks them against the stored anchor, so no other write comes between check and change.
//! Otherwise two edits of one coordinate each, both allowed alone, could leave a circle together.
//!
//! Not here: which credential has which guard (`server`).

use std::borrow::Cow;

use anchorhold_geometry::{GeoPoint, Meters};
use serde::ser::SerializeStruct as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{Anchor, AnchorId, Pose, Rejection, Space, Viewer, Write, edit};

/// What an anchor must be like before and after a change. `None` allows anything.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Guard {
    /// Its space.
    pub space: Option<Space>,
    /// A center at height 0, and the largest horizontal distance from it.
    pub circle: Option<(GeoPoint, Meters)>,
    /// Its creator.
    pub creator: Option<String>,
    /// Who must see it. The default viewer sees no restricted anchor.
    pub viewer: Viewer,
}

/// The last position of an encoded [`Guard`]. The first two variants have the bytes of an `Option`.
#[derive(Serialize, Deserialize)]
enum Tail<'a> {
    AnyCreator,
    Creator(Cow<'a, str>),
    Viewed(Cow<'a, Option<String>>, Cow<'a, Viewer>),
}

impl Serialize for Guard {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { space, circle, creator, viewer } = self;
        let mut fields = serializer.serialize_struct("Guard", 3)?;
        fields.serialize_field("space", space)?;
        fields.serialize_field("circle", circle)?;
        if viewer.is_nobody() {
            fields.serialize_field("creator", creator)?;
        } else {
            let tail = Tail::Viewed(Cow::Borrowed(creator), Cow::Borrowed(viewer));
            fields.serialize_field("creator", &tail)?;
        }
        fields.end()
    }
}

impl<'de> Deserialize<'de> for Guard {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (space, circle, tail) = Deserialize::deserialize(deserializer)?;
        let (creator, viewer) = match tail {
            Tail::AnyCreator => (None, Viewer::default()),
            Tail::Creator(creator) => (Some(creator.into_owned()), Viewer::default()),
            Tail::Viewed(creator, viewer) => (creator.into_owned(), viewer.into_owned()),
        };
        Ok(Self { space, circle, creator, viewer })
    }
}

impl Guard {
    /// Decides whether `write` may change `stored`.
    ///
    /// # Errors
    /// [`Rejection::AnchorNotFound`] for a hidden anchor, before any other: [`Rejection::OutsideScope`],
    /// [`Rejection::NotCreator`] or [`Rejection::AudienceOfOther`].
    pub fn check(&self, stored: &Anchor, write: &Write) -> Result<(), Rejection> {
        if !self.viewer.sees(stored) {
            return Err(Rejection::AnchorNotFound);
        }
        self.check_pose(&stored.pose)?;
        if self.creator.as_ref().is_some_and(|creator| *creator != stored.creator) {
            return Err(Rejection::NotCreator);
        }
        if let Write::Edit { edits, .. } = write
            && edit::audience(edits).is_some_and(|audience| *audience != stored.audience)
            && !self.viewer.has_created(stored)
        {
            return Err(Rejection::AudienceOfOther);
        }
        new_pose(stored, write).map_or(Ok(()), |pose| self.check_pose(&pose))
    }

    fn check_pose(&self, pose: &Pose) -> Result<(), Rejection> {
        let is_within = |(center, radius): (GeoPoint, Meters)| {
            center.to_ecef().distance_m(pose.projection()) <= radius.get()
        };
        let is_inside = self.space.is_none_or(|space| space == pose.space())
            && self.circle.is_none_or(is_within);
        if is_inside { Ok(()) } else { Err(Rejection::OutsideScope) }
    }
}

/// The pose that a write gives an anchor. Edits that cannot be resolved give none: `apply` rejects them.
fn new_pose(stored: &Anchor, write: &Write) -> Option<Pose> {
    match write {
        Write::Update { patch, .. } => patch.pose,
        Write::Edit { patch, edits, .. } => edit::resolve(stored, patch, edits).ok()?.pose,
        Write::Create(anchor) | Write::CreateMapped { anchor, .. } => Some(anchor.pose),
        Write::Restore(restore) => Some(restore.anchor.pose),
        Write::Claimed { write, .. } | Write::Guarded { write, .. } => new_pose(stored, write),
        Write::Delete { .. }
        | Write::Erase { .. }
        | Write::SetFeatureMap { .. }
        | Write::SetHostedMap { .. }
        | Write::Tick
        | Write::Retire { .. }
        | Write::Sweep { .. }
        | Write::PrepareSplit { .. }
        | Write::Split { .. }
        | Write::Merge(_)
        | Write::Incarnate { .. }
        | Write::Alias(_) => None,
    }
}

impl Write {
    /// The same change of the anchor `id`, under a guard.
    pub fn guarded(self, id: AnchorId, guard: Guard) -> Self {
        Self::Guarded { id, guard: Box::new(guard), write: Box::new(self) }
    }
}
