//! What a resolver has found. Linked anchors are placed from their links, so they move with their neighbor.
//!
//! An anchor whose floor is not named yet has a track like any other, but is not shown and places nothing.

use std::collections::{BTreeMap, BTreeSet};

use nalgebra::{Isometry3, Vector3};

use super::floor::{Floor, has_floor};
use super::schedule::Outcome;
use super::track::{Change, Track, pose};
use crate::frame::{isometry, rotation, transform};
use crate::v1;

/// An untrusted pose with this many inliers shows that the anchor is close.
const SIGHTED_INLIERS_MIN: u32 = 25;
/// A first pose with fewer inliers may be several percent off.
const STRONG_INLIERS_MIN: u32 = 100;

#[derive(Debug, Default)]
pub(super) struct Found {
    pub(super) tracks: BTreeMap<String, Track>,
    /// The latest state of the tracks' anchors and of their neighbors, by id.
    latest: BTreeMap<String, v1::Anchor>,
    pub(super) linked: Vec<v1::LinkedAnchor>,
    /// The ids that have had such a pose.
    sighted: BTreeSet<String>,
    frames: u64,
    pub(super) floor: Floor,
}

impl Found {
    pub(super) fn new(floor: Floor) -> Self {
        Self { floor, ..Self::default() }
    }

    /// Stores the trusted results and the linked anchors of a frame that was taken at `camera`.
    pub(super) fn keep(
        &mut self,
        response: &v1::LocalizeResponse,
        camera: &Isometry3<f64>,
    ) -> Outcome {
        self.frames += 1;
        let mut outcome = Outcome::default();
        for result in response.anchors.iter().filter(|it| is_sure(it)) {
            let Some(anchor) = result.anchor.as_ref().filter(|it| !self.floor.excludes(it)) else {
                continue;
            };
            let (trusted, needs_floor, warning) = (true, false, String::new());
            let result = v1::LocalizedAnchor { trusted, needs_floor, warning, ..result.clone() };
            let distance_m = camera.inv_mul(&pose(&result)).translation.vector.norm();
            outcome.has_trusted = true;
            if let Some(track) = self.tracks.get_mut(&anchor.id) {
                let change = track.add(result, self.frames, distance_m);
                outcome.has_jumped |= change == Change::Jumped;
                outcome.has_new_doubt |= change == Change::Doubted;
            } else {
                outcome.has_added = true;
                outcome.is_weak |= result.inliers < STRONG_INLIERS_MIN;
                self.tracks.insert(anchor.id.clone(), Track::new(result, self.frames, distance_m));
            }
        }
        let good = response.anchors.iter().filter(|it| SIGHTED_INLIERS_MIN <= it.inliers);
        for v1::Anchor { id, .. } in good.filter_map(|it| it.anchor.as_ref()) {
            outcome.has_sighted |= !self.tracks.contains_key(id) && self.sighted.insert(id.clone());
        }
        for track in self.tracks.values_mut() {
            track.is_stale |= outcome.has_jumped && track.frame < self.frames;
        }
        self.latest.extend(anchors_of(response).map(|it| (it.id.clone(), it.clone())));
        self.place_linked();
        outcome
    }

    /// The anchors of which the response does not tell whether they still exist.
    pub(super) fn ids_missing_from(&self, response: &v1::LocalizeResponse) -> Vec<String> {
        let present = BTreeSet::from_iter(anchors_of(response).map(|it| &it.id));
        self.latest.keys().filter(|id| !present.contains(id)).cloned().collect()
    }

    /// Drops the anchors that are gone, which are `None`, and neighbors that have lost their link.
    pub(super) fn update(&mut self, read: BTreeMap<String, Option<v1::Anchor>>) {
        for (id, anchor) in read {
            if let Some(anchor) = anchor {
                self.latest.insert(id, anchor);
            } else {
                self.latest.remove(&id);
                self.tracks.remove(&id);
            }
        }
        let ranked = self.ranked(self.tracks.iter());
        let linked = self.latest.values().filter(|it| place(it, &ranked).is_some());
        let linked = BTreeSet::from_iter(linked.map(|it| it.id.clone()));
        self.latest.retain(|id, _| self.tracks.contains_key(id) || linked.contains(id));
        self.place_linked();
    }

    /// The tracks that may be drawn.
    pub(super) fn shown(&self) -> impl Iterator<Item = (&String, &Track)> {
        self.tracks.iter().filter(|(id, _)| self.shows(id))
    }

    fn shows(&self, id: &str) -> bool {
        self.tracks.contains_key(id) && self.latest.get(id).is_some_and(|it| self.floor.shows(it))
    }

    /// Whether a pose waits for the user's floor.
    pub(super) fn needs_floor(&self) -> bool {
        self.floor.name.is_none() && self.tracks.keys().any(|id| !self.shows(id))
    }

    /// Names the floor, or none. Only a first name keeps the poses of its anchors: after another name, they
    /// may have been seen on another floor.
    pub(super) fn set_floor(&mut self, name: Option<String>) {
        if self.floor.name != name {
            let was_named = std::mem::replace(&mut self.floor.name, name).is_some();
            self.drop_floors(was_named);
        }
    }

    /// Follows the camera. After a climb it forgets the floor and the anchors that have one, and returns true.
    /// `is_waiting` says that a frame is in flight, whose result may have a floor.
    pub(super) fn move_to(&mut self, to: Vector3<f64>, up: Vector3<f64>, is_waiting: bool) -> bool {
        let has_climbed = self.floor.climbs(to, up);
        let matters = is_waiting || self.floor.name.is_some() || self.has_floors();
        if has_climbed && matters {
            self.floor.name = None;
            self.drop_floors(true);
        }
        if has_climbed || !matters {
            self.floor.restart_climb();
            self.floor.climbs(to, up);
        }
        has_climbed && matters
    }

    fn has_floors(&self) -> bool {
        self.tracks.keys().any(|id| self.latest.get(id).is_some_and(has_floor))
    }

    /// Drops the tracks of all floors, or only those of other floors.
    fn drop_floors(&mut self, of_all: bool) {
        let Self { tracks, latest, floor, .. } = self;
        let is_dropped = |it: &v1::Anchor| if of_all { has_floor(it) } else { floor.excludes(it) };
        tracks.retain(|id, _| !latest.get(id).is_some_and(is_dropped));
        if !self.has_floors() {
            self.floor.restart_climb();
        }
        self.update(BTreeMap::new());
    }

    pub(super) fn pose_of(&self, anchor: &v1::Anchor) -> Option<Isometry3<f64>> {
        let own = self.tracks.get(&anchor.id).filter(|_| self.shows(&anchor.id));
        let own = own.map(|track| pose(track.drawn()));
        own.or_else(|| Some(place(anchor, &self.ranked(self.shown()))?.1))
    }

    /// `tracking_from_space`.
    pub(super) fn space_pose(&self, space: u32) -> Option<Isometry3<f64>> {
        self.ranked(self.shown()).into_iter().find_map(|(anchor, at)| {
            let (own, space_from_anchor) = local_pose(anchor)?;
            (own == space).then(|| at * space_from_anchor.inverse())
        })
    }

    /// The anchors with their poses: the freshest first, and of those the nearest.
    fn ranked<'a>(
        &self,
        tracks: impl Iterator<Item = (&'a String, &'a Track)>,
    ) -> Vec<(&v1::Anchor, Isometry3<f64>)> {
        let mut tracks = Vec::from_iter(tracks);
        tracks.sort_by(|(_, a), (_, b)| {
            b.frame.cmp(&a.frame).then(a.distance_m.total_cmp(&b.distance_m))
        });
        let placed =
            |(id, track): (&String, &Track)| Some((self.latest.get(id)?, pose(track.drawn())));
        tracks.into_iter().filter_map(placed).collect()
    }

    fn place_linked(&mut self) {
        let ranked = self.ranked(self.shown());
        let others = self.latest.values().filter(|it| !self.shows(&it.id));
        let linked = others.filter_map(|anchor| {
            let (via_anchor_id, at) = place(anchor, &ranked)?;
            let (anchor, tracking_from_anchor) = (Some(anchor.clone()), Some(transform(&at)));
            Some(v1::LinkedAnchor { anchor, via_anchor_id, tracking_from_anchor })
        });
        self.linked = linked.collect();
    }
}

/// An anchor's local space, and its pose there.
pub(super) fn local_pose(anchor: &v1::Anchor) -> Option<(u32, Isometry3<f64>)> {
    let v1::pose::Frame::Local(it) = anchor.pose?.frame? else { return None };
    let position = Some(v1::Vector3 { x: it.x_m, y: it.y_m, z: it.z_m });
    Some((it.space, isometry(v1::RigidTransform { position, orientation: it.orientation })))
}

/// The first of `ranked` that an anchor is linked with, and the anchor's pose by that link.
fn place(
    anchor: &v1::Anchor,
    ranked: &[(&v1::Anchor, Isometry3<f64>)],
) -> Option<(String, Isometry3<f64>)> {
    let offset = |from: &v1::Anchor, to: &v1::Anchor| {
        let link = from.links.iter().find(|link| link.anchor_id == to.id)?;
        let position = [link.x_m, link.y_m, link.z_m].into();
        Some(Isometry3::from_parts(position, rotation(link.orientation)))
    };
    ranked.iter().find_map(|(via, at)| {
        let via_from_anchor =
            offset(anchor, via).or_else(|| Some(offset(via, anchor)?.inverse()))?;
        Some((via.id.clone(), at * via_from_anchor))
    })
}

/// Whether a pose is trusted, or would be on its anchor's floor.
pub(super) fn is_sure(result: &v1::LocalizedAnchor) -> bool {
    result.trusted || result.needs_floor
}

/// The anchors of such poses.
pub(super) fn trusted(response: &v1::LocalizeResponse) -> impl Iterator<Item = &v1::Anchor> {
    response.anchors.iter().filter(|it| is_sure(it)).filter_map(|it| it.anchor.as_ref())
}

fn anchors_of(response: &v1::LocalizeResponse) -> impl Iterator<Item = &v1::Anchor> {
    let linked = response.linked.iter().chain(&response.linked_needing_floor);
    trusted(response).chain(linked.filter_map(|it| it.anchor.as_ref()))
}
