//! The `evidence` of Localize: the rays that a resolver carries from one frame to the next.
//!
//! Nodes keep no state, so the client holds it. It has an entry for each of the likeliest maps, and for each
//! earlier map of an extended one. A search replaces the entries of the maps that it tries, and passes the
//! others on, whether their anchors exist or not.
//!
//! Invariants: it holds landmark indexes, and no position. Rays are authenticated and encrypted with a key
//! from the map's content. So a caller without the map learns only their number, and a replaced map voids them.
//!
//! Not here: solving (`localization::sequence`), and using the solution (`search`).

use std::cell::LazyCell;
use std::cmp::Reverse;

use anchorhold_localization::sequence::{
    CHANCE_PLACES, NEW_INLIERS_MIN, PLACES_MIN, RAY_AGE_S_MAX, Ray,
};
use anchorhold_localization::{PreparedMap, Votes, visit};
use anchorhold_model::{Anchor, AnchorId};
use anchorhold_proto::v1::{self, ResolveHint};
use bytes::Bytes;
use nalgebra::Vector3;
use prost::Message as _;
use sha2::{Digest as _, Sha256};

/// Anchors and bytes of a response, at most. A phone sends and receives them once a second.
const ANCHORS_MAX: usize = 8;
const RESPONSE_BYTES_MAX: usize = 4_096;
/// Frames of an entry, at most, which keeps it below 2,100 bytes.
const FRAMES_MAX: usize = 32;
/// The landmark's index as `u16`, and the direction as three `i16`, all little-endian.
const RAY_BYTES: usize = 8;
/// The positions of this many landmarks are the secret of a key.
const SECRET_LANDMARKS: usize = 128;
const TAG_BYTES: usize = 16;
/// The progress of a pose that has enough places, and fails another test.
const PROGRESS_MAX: f64 = 0.9;

#[derive(Clone, prost::Message)]
struct Entries {
    #[prost(message, repeated, tag = "1")]
    entries: Vec<Entry>,
}

#[derive(Clone, prost::Message)]
struct Entry {
    #[prost(string, tag = "1")]
    anchor_id: String,
    #[prost(uint32, tag = "2")]
    places: u32,
    /// The oldest first.
    #[prost(message, repeated, tag = "3")]
    frames: Vec<FrameRays>,
    #[prost(bytes = "vec", tag = "4")]
    tag: Vec<u8>,
}

#[derive(Clone, prost::Message)]
struct FrameRays {
    #[prost(double, tag = "1")]
    time_s: f64,
    #[prost(float, repeated, tag = "2")]
    origin: Vec<f32>,
    #[prost(bytes = "vec", tag = "3")]
    rays: Vec<u8>,
}

/// The evidence of one request.
#[derive(Clone, Debug)]
pub struct Evidence {
    time_s: f64,
    given: Vec<Entry>,
}

impl Evidence {
    /// Reads what a request for a frame at `time_s` has. What cannot be read counts as nothing: it may be
    /// another release's, and a resolver would send it again after an error.
    pub fn decode(time_s: f64, bytes: &[u8]) -> Self {
        let mut given = Entries::decode(bytes).unwrap_or_default().entries;
        let is_recent = |frame: &FrameRays| (0.0..RAY_AGE_S_MAX).contains(&(time_s - frame.time_s));
        given.retain(|entry| entry.frames.last().is_some_and(is_recent));
        Self { time_s, given: of_first_anchors(given) }
    }

    /// The time of the frame.
    pub fn time_s(&self) -> f64 {
        self.time_s
    }

    /// The part that a shard with these candidates needs.
    pub fn part_for(&self, ids: &[AnchorId]) -> Bytes {
        let is_meant = |entry: &&Entry| entry.anchor_id.parse().is_ok_and(|id| ids.contains(&id));
        encode(self.given.iter().filter(is_meant).cloned().collect())
    }

    /// Has the maps whose evidence is no accident tried, whatever their rank. `chosen` holds indexes into
    /// `ids`, and gets those that it lacks at its end.
    pub fn add_likely(&self, ids: &[AnchorId], chosen: &mut Vec<(usize, Votes)>) {
        let likely = self.given.iter().filter(|entry| CHANCE_PLACES < entry.places as usize);
        for id in likely.filter_map(|entry| entry.anchor_id.parse::<AnchorId>().ok()) {
            let Some(at) = ids.iter().position(|it| *it == id) else { continue };
            match chosen.iter().position(|(other, _)| *other == at) {
                Some(index) => chosen[index].1 = Votes::ALWAYS_TRIED,
                None => chosen.push((at, Votes::ALWAYS_TRIED)),
            }
        }
    }

    /// The rays of an anchor, if they were made from this map.
    pub(crate) fn rays(&self, anchor: &Anchor, map: &PreparedMap) -> Vec<Ray> {
        let (id, key) = (anchor.id.to_string(), LazyCell::new(|| Key::new(anchor, map)));
        let mut entries = self.given.iter().filter(|it| it.anchor_id == id).cloned();
        let entry = entries.find_map(|mut entry| {
            key.apply_keystream(&mut entry);
            // Comparing hashes of the tags takes a time that says nothing about the right tag.
            (Sha256::digest(&entry.tag) == Sha256::digest(key.tag(&entry.frames))).then_some(entry)
        });
        entry.iter().flat_map(|entry| &entry.frames).flat_map(FrameRays::rays).collect()
    }

    /// Sets `evidence`, `progress` and `hint`. `updates` are the `evidence` of all searches, one after the other.
    pub fn finish(self, updates: &[u8], response: &mut v1::LocalizeResponse) {
        let trusted = response.anchors.iter().filter(|found| found.trusted);
        let trusted = Vec::from_iter(trusted.filter_map(|found| Some(&found.anchor.as_ref()?.id)));
        let mut entries = Entries::decode(updates).unwrap_or_default().entries;
        entries.retain(|entry| !trusted.contains(&&entry.anchor_id));
        if let Some(best) = entries.iter().max_by_key(|entry| entry.places) {
            (response.progress, response.hint) = (best.progress(), best.hint(self.time_s).into());
        }
        let updated = entries.len();
        for entry in self.given {
            let id = &entry.anchor_id;
            if !trusted.contains(&id) && entries[..updated].iter().all(|it| it.anchor_id != *id) {
                entries.push(entry);
            }
        }
        entries.retain(|entry| !entry.frames.is_empty());
        entries.sort_by_cached_key(|entry| (Reverse(entry.places), entry.anchor_id.clone()));
        let mut bytes = Vec::new();
        for entry in of_first_anchors(entries).into_iter().map(|entry| encode(vec![entry])) {
            if bytes.len() + entry.len() <= RESPONSE_BYTES_MAX {
                bytes.extend_from_slice(&entry);
            }
        }
        response.evidence = bytes.into();
    }
}

/// The entries of the first [`ANCHORS_MAX`] anchors, and of each no more than it can have maps.
fn of_first_anchors(entries: Vec<Entry>) -> Vec<Entry> {
    let (mut kept, mut anchors) = (Vec::<Entry>::new(), 0);
    for entry in entries {
        let others = kept.iter().filter(|it| it.anchor_id == entry.anchor_id).count();
        if others <= visit::EARLIER_MAX && (0 < others || anchors < ANCHORS_MAX) {
            anchors += usize::from(others == 0);
            kept.push(entry);
        }
    }
    kept
}

/// The new entry of a map that was tried. Entries are joined by appending their bytes.
pub(crate) fn update(anchor: &Anchor, map: &PreparedMap, rays: &[Ray], places: usize) -> Bytes {
    let frames = rays.chunk_by(|a, b| (a.time_s, a.origin) == (b.time_s, b.origin));
    let mut frames = Vec::from_iter(frames.map(FrameRays::new));
    frames.drain(..frames.len().saturating_sub(FRAMES_MAX));
    let (anchor_id, places) = (anchor.id.to_string(), u32::try_from(places).unwrap_or(0));
    let key = Key::new(anchor, map);
    let mut entry = Entry { anchor_id, places, tag: key.tag(&frames), frames };
    key.apply_keystream(&mut entry);
    encode(vec![entry])
}

fn encode(entries: Vec<Entry>) -> Bytes {
    Entries { entries }.encode_to_vec().into()
}

/// Deterministic authenticated encryption, in which the tag is also the nonce (SIV: Rogaway and Shrimpton,
/// EUROCRYPT 2006). It is built from SHA-256, which the device's module has already.
struct Key([u8; 32]);

impl Key {
    fn new(anchor: &Anchor, map: &PreparedMap) -> Self {
        let mut hash = Sha256::new();
        let secret = map.positions().iter().take(SECRET_LANDMARKS).flatten();
        secret.for_each(|coordinate| hash.update(coordinate.to_le_bytes()));
        hash.update(anchor.feature_map.as_ref().map_or([0; 32], |summary| summary.sha256));
        if map.is_part() {
            hash.update((map.len() as u64).to_le_bytes());
        }
        Self(hash.finalize().into())
    }

    /// The hash is truncated, so its message cannot be extended.
    fn tag(&self, frames: &[FrameRays]) -> Vec<u8> {
        let mut hash = Sha256::new_with_prefix(self.0).chain_update(b"tag");
        frames.iter().for_each(|frame| hash.update(frame.encode_length_delimited_to_vec()));
        hash.finalize()[..TAG_BYTES].to_vec()
    }

    /// Encrypts or decrypts the rays.
    fn apply_keystream(&self, entry: &mut Entry) {
        let hash = Sha256::new_with_prefix(self.0).chain_update(b"ray").chain_update(&entry.tag);
        let stream =
            (0_u32..).flat_map(|block| hash.clone().chain_update(block.to_le_bytes()).finalize());
        let bytes = entry.frames.iter_mut().flat_map(|frame| &mut frame.rays);
        bytes.zip(stream).for_each(|(byte, key)| *byte ^= key);
    }
}

impl Entry {
    fn progress(&self) -> f64 {
        let beyond_chance = (self.places as usize).clamp(CHANCE_PLACES, PLACES_MIN) - CHANCE_PLACES;
        PROGRESS_MAX * beyond_chance as f64 / (PLACES_MIN - CHANCE_PLACES) as f64
    }

    fn hint(&self, time_s: f64) -> ResolveHint {
        let newest = self.frames.iter().filter(|frame| frame.time_s == time_s);
        let inliers: usize = newest.map(|frame| frame.rays.len() / RAY_BYTES).sum();
        if self.places as usize <= CHANCE_PLACES || inliers < NEW_INLIERS_MIN {
            ResolveHint::LookAround
        } else if (self.places as usize) < PLACES_MIN {
            ResolveHint::MoveCloser
        } else {
            ResolveHint::MoveSideways
        }
    }
}

impl FrameRays {
    /// Of at least one ray, all of one frame.
    #[expect(clippy::cast_possible_truncation, reason = "the rounding is far below a ray's noise")]
    fn new(rays: &[Ray]) -> Self {
        let words = rays.iter().filter_map(|ray| {
            let unit: [f64; 3] = ray.direction.normalize().into();
            let [x, y, z] =
                unit.map(|it| ((it * f64::from(i16::MAX)).round() as i16).to_le_bytes());
            Some([u16::try_from(ray.landmark).ok()?.to_le_bytes(), x, y, z])
        });
        let origin = rays[0].origin.iter().map(|it| *it as f32).collect();
        Self { time_s: rays[0].time_s, origin, rays: words.flatten().flatten().collect() }
    }

    fn rays(&self) -> impl Iterator<Item = Ray> {
        self.rays.as_chunks::<2>().0.as_chunks().0.iter().filter_map(|&[landmark, x, y, z]| {
            Some(Ray {
                time_s: self.time_s,
                origin: Vector3::from(self.origin.first_chunk::<3>()?.map(f64::from)),
                direction: Vector3::from([x, y, z].map(|it| f64::from(i16::from_le_bytes(it)))),
                landmark: u16::from_le_bytes(landmark).into(),
            })
        })
    }
}
