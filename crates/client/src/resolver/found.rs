//! What a resolver has found. Linked anchors are placed from their links, so they move with their neighbor.

use std::collections::{BTreeMap, BTreeSet};

use nalgebra::Isometry3;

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
}

impl Found {
    /// Stores the trusted results and the linked anchors of a frame that was taken at `camera`.
    pub(super) fn keep(
        &mut self,
        response: &v1::LocalizeResponse,
        camera: &Isometry3<f64>,
    ) -> Outcome {
        self.frames += 1;
        let mut outcome = Outcome::default();
        for result in response.anchors.iter().filter(|it| it.trusted) {
            let Some(anchor) = &result.anchor else { continue };
            let distance_m = camera.inv_mul(&pose(result)).translation.vector.norm();
            outcome.has_trusted = true;
            if let Some(track) = self.tracks.get_mut(&anchor.id) {
                let change = track.add(result.clone(), self.frames, distance_m);
                outcome.has_jumped |= change == Change::Jumped;
                outcome.has_new_doubt |= change == Change::Doubted;
            } else {
                let track = Track::new(result.clone(), self.frames, distance_m);
                self.tracks.insert(anchor.id.clone(), track);
                outcome.has_added = true;
                outcome.is_weak |= result.inliers < STRONG_INLIERS_MIN;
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
        self.place_linked();
        let linked = self.linked.iter().filter_map(|it| it.anchor.as_ref());
        let linked = BTreeSet::from_iter(linked.map(|it| &it.id));
        self.latest.retain(|id, _| self.tracks.contains_key(id) || linked.contains(id));
    }

    pub(super) fn pose_of(&self, anchor: &v1::Anchor) -> Option<Isometry3<f64>> {
        let own = self.tracks.get(&anchor.id).map(|track| pose(track.drawn()));
        own.or_else(|| Some(place(anchor, &self.ranked())?.1))
    }

    /// `tracking_from_space`.
    pub(super) fn space_pose(&self, space: u32) -> Option<Isometry3<f64>> {
        self.ranked().into_iter().find_map(|(anchor, at)| {
            let (own, space_from_anchor) = local_pose(anchor)?;
            (own == space).then(|| at * space_from_anchor.inverse())
        })
    }

    /// The anchors with their poses: the freshest first, and of those the nearest.
    fn ranked(&self) -> Vec<(&v1::Anchor, Isometry3<f64>)> {
        let mut tracks = Vec::from_iter(&self.tracks);
        tracks.sort_by(|(_, a), (_, b)| {
            b.frame.cmp(&a.frame).then(a.distance_m.total_cmp(&b.distance_m))
        });
        let placed =
            |(id, track): (&String, &Track)| Some((self.latest.get(id)?, pose(track.drawn())));
        tracks.into_iter().filter_map(placed).collect()
    }

    fn place_linked(&mut self) {
        let ranked = self.ranked();
        let others = self.latest.values().filter(|it| !self.tracks.contains_key(&it.id));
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

pub(super) fn trusted(response: &v1::LocalizeResponse) -> impl Iterator<Item = &v1::Anchor> {
    response.anchors.iter().filter(|it| it.trusted).filter_map(|it| it.anchor.as_ref())
}

fn anchors_of(response: &v1::LocalizeResponse) -> impl Iterator<Item = &v1::Anchor> {
    trusted(response).chain(response.linked.iter().filter_map(|it| it.anchor.as_ref()))
}
