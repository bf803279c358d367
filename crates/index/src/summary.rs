//! What a node keeps of each anchor in memory, so that most queries read few rows.

use std::cmp::Ordering;
use std::f64::consts::PI;
use std::hash::{DefaultHasher, Hash, Hasher};

use anchorhold_geometry::geo_point::{HEIGHT_M_MAX, HEIGHT_M_MIN};
use anchorhold_geometry::{GeoPoint, Orientation};
use anchorhold_model::anchor::COORDINATE_M_MAX;
use anchorhold_model::{Anchor, AnchorId, LocalPosition, Pose, Space, Timestamp};
use anchorhold_proto::limits::EXPRESSION_LIST_VALUES_MAX;
use anchorhold_proto::query::Decimal;

/// A summary's position is nearer than this to its anchor's, in meters.
pub(crate) const POSITION_ERROR_M: f64 = 0.02;
/// The whole numbers that a comparison looks up one by one, in their usual spelling: priorities, ratings
/// and most floors.
pub(crate) const SMALL_NUMBERS: [&str; 16] =
    ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9", "10", "11", "12", "13", "14", "15"];
/// How many values a fixed-point coordinate has.
const STEPS: f64 = 4_294_967_296.0;

/// An anchor in 80 bytes. Summaries are equal and ordered by their ids alone.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Summary {
    /// The anchor's id.
    pub(crate) id: AnchorId,
    pub(crate) create_time: Timestamp,
    pub(crate) update_time: Timestamp,
    pub(crate) position: FixedPosition,
    pub(crate) terms: BloomFilter,
}

/// Longitude, latitude and height, or x, y and z in a local space, each by [`to_fixed`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FixedPosition {
    pub(crate) x: u32,
    pub(crate) y: u32,
    pub(crate) z: u32,
    /// Web Mercator's y, from the north. Its x is the longitude.
    pub(crate) mercator_y: u32,
}

/// A value that a filter can ask for by equality.
#[derive(Hash)]
pub(crate) enum Term<'a> {
    /// With a value that is no number; see [`Term::property`].
    Property(&'a str, &'a str),
    Number(&'a str, &'a Decimal),
    /// The property with this key is a number, but none of [`SMALL_NUMBERS`].
    OtherNumber(&'a str),
    Tag(&'a str),
    Creator(&'a str),
    Alias(&'a str),
    Link(AnchorId),
    MapFormat(&'a str),
}

/// It never leaves its process, so the hash may change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TermHash(pub(crate) u64);

/// 256 bits, of which a term sets eight, or two.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BloomFilter([u64; 4]);

/// Up to 128 terms, against which a Bloom filter is tested at once.
///
/// For each byte of a filter's words and each value of that byte, it has the set of the terms with a bit in
/// this value. That takes 128 KiB. A term sets one bit in each half of a word, so a word takes eight
/// lookups, whatever the number of terms.
pub(crate) struct TermSet(Vec<[[u128; 256]; 8]>);

impl Summary {
    /// Summarizes an anchor.
    pub(crate) fn of(anchor: &Anchor) -> Self {
        Self::with_terms(anchor).0
    }

    /// The same, and the terms that are in its Bloom filter.
    pub(crate) fn with_terms(anchor: &Anchor) -> (Self, Vec<TermHash>) {
        let Anchor { id, create_time, update_time, .. } = *anchor;
        let mut hashes = Vec::with_capacity(2 * anchor.properties.len() + anchor.tags.len() + 1);
        let mut terms = BloomFilter::default();
        let mut add = |term: Term<'_>| {
            let (hash, bits) = term.hashed();
            hashes.push(hash);
            terms = terms.union(bits);
        };
        for (key, value) in &anchor.properties {
            let number = Decimal::parse(value);
            add(Term::property(key, value, number.as_ref()));
            if number.is_some() && !SMALL_NUMBERS.contains(&value) {
                add(Term::OtherNumber(key));
            }
        }
        (anchor.tags.iter().map(Term::Tag))
            .chain([Term::Creator(&anchor.creator)])
            .chain(anchor.alias.iter().map(|alias| Term::Alias(alias.as_str())))
            .chain(anchor.links.iter().map(|link| Term::Link(link.target)))
            .chain(anchor.feature_map.iter().map(|map| Term::MapFormat(&map.format)))
            .for_each(add);
        let position = FixedPosition::of(&anchor.pose);
        (Self { id, create_time, update_time, position, terms }, hashes)
    }

    /// A value that equals the summary of this id, to find that in a set.
    pub(crate) fn key(id: AnchorId) -> Self {
        let (create_time, update_time, position, terms) = Default::default();
        Self { id, create_time, update_time, position, terms }
    }

    /// The anchor's position within [`POSITION_ERROR_M`].
    pub(crate) fn pose(&self) -> Pose {
        let FixedPosition { x, y, z, .. } = self.position;
        let meters = |fixed: u32| from_fixed(fixed.into(), COORDINATE_M_MAX);
        let orientation = Orientation::IDENTITY;
        if let Some(Space::Local(space)) = self.id.space() {
            let position = LocalPosition::new([x, y, z].map(meters));
            let position = position.expect("the middle of a step is within the bounds");
            return Pose::Local { space, position, orientation };
        }
        // The limits of a height lie within a step, so its middle may be beyond them.
        let height_m = meters(z).clamp(HEIGHT_M_MIN, HEIGHT_M_MAX);
        let point =
            GeoPoint::new(from_fixed(y.into(), 90.0), from_fixed(x.into(), 180.0), height_m);
        Pose::Geo { point: point.expect("all three are within their bounds"), orientation }
    }
}

impl FixedPosition {
    pub(crate) fn of(pose: &Pose) -> Self {
        match pose {
            Pose::Geo { point, .. } => Self {
                x: to_fixed(point.longitude_deg(), 180.0),
                y: to_fixed(point.latitude_deg(), 90.0),
                z: to_fixed(point.height_m(), COORDINATE_M_MAX),
                mercator_y: to_fixed(-point.latitude_deg().to_radians().tan().asinh(), PI),
            },
            Pose::Local { position, .. } => {
                let [x, y, z] = position.xyz_m().map(|it| to_fixed(it, COORDINATE_M_MAX));
                Self { x, y, z, mercator_y: 0 }
            }
        }
    }
}

/// Maps `[-bound, bound]` onto all of `u32`. A larger value never gives a smaller result.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "it is meant to round down and to saturate"
)]
pub(crate) fn to_fixed(value: f64, bound: f64) -> u32 {
    ((value + bound) / (2.0 * bound) * STEPS) as u32
}

/// The middle of the values that [`to_fixed`] maps to `fixed`.
pub(crate) fn from_fixed(fixed: f64, bound: f64) -> f64 {
    (fixed + 0.5) / STEPS * (2.0 * bound) - bound
}

impl<'a> Term<'a> {
    /// `number` is what the value parses to. All spellings of a number are one term, so that a comparison
    /// with `4711` looks up as little as one with `"4711"`, and finds `04711` too.
    pub(crate) fn property(key: &'a str, value: &'a str, number: Option<&'a Decimal>) -> Self {
        number.map_or(Self::Property(key, value), |number| Self::Number(key, number))
    }

    /// Its hash, and the bits that it sets in a Bloom filter.
    pub(crate) fn hashed(&self) -> (TermHash, BloomFilter) {
        let (mut hasher, mut words) = (DefaultHasher::new(), [0; 4]);
        self.hash(&mut hasher);
        let hash = hasher.finish();
        let bytes = hash.to_le_bytes();
        // These come on top of a property's own term, and must not crowd the filter.
        let only_word = matches!(self, Self::OtherNumber(_)).then_some(usize::from(bytes[0] / 64));
        // One bit in each half of a word, so that a term's bits are distinct.
        for (half, byte) in bytes.into_iter().enumerate() {
            if only_word.is_none_or(|word| word == half / 2) {
                words[half / 2] |= 1 << (half % 2 * 32 + usize::from(byte % 32));
            }
        }
        (TermHash(hash), BloomFilter(words))
    }
}

impl BloomFilter {
    pub(crate) fn union(self, other: Self) -> Self {
        Self([0, 1, 2, 3].map(|at| self.0[at] | other.0[at]))
    }

    /// False only if it lacks one of the other's terms.
    pub(crate) fn may_include(&self, other: &Self) -> bool {
        (0..4).fold(0, |missing, at| missing | (other.0[at] & !self.0[at])) == 0
    }
}

impl TermSet {
    /// Takes the bits of each term. None may be a [`Term::OtherNumber`], which sets fewer bits.
    pub(crate) fn of(terms: impl IntoIterator<Item = BloomFilter>) -> Self {
        const { assert!(EXPRESSION_LIST_VALUES_MAX <= u128::BITS as usize) };
        let mut words = vec![[[0; 256]; 8]; 4];
        for (number, term) in terms.into_iter().enumerate() {
            let bytes = term.0.map(u64::to_le_bytes);
            for (table, &byte) in words.as_flattened_mut().iter_mut().zip(bytes.as_flattened()) {
                table[usize::from(byte)] |= u128::from(byte != 0) << number;
            }
        }
        for table in words.as_flattened_mut() {
            for value in 1..256 {
                let higher_bits = value & (value - 1);
                table[value] = table[higher_bits] | table[value ^ higher_bits];
            }
        }
        Self(words)
    }

    /// False only if the filter has none of the terms.
    pub(crate) fn may_meet(&self, filter: &BloomFilter) -> bool {
        let with_both_bits = |word: usize| {
            let (tables, bytes) = (&self.0[word], filter.0[word].to_le_bytes());
            let of = |byte: usize| tables[byte][usize::from(bytes[byte])];
            (of(0) | of(1) | of(2) | of(3)) & (of(4) | of(5) | of(6) | of(7))
        };
        let possible = with_both_bits(0) & with_both_bits(1);
        possible != 0 && possible & with_both_bits(2) & with_both_bits(3) != 0
    }
}

impl Ord for Summary {
    fn cmp(&self, other: &Self) -> Ordering {
        self.id.cmp(&other.id)
    }
}

impl PartialOrd for Summary {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Summary {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl Eq for Summary {}
