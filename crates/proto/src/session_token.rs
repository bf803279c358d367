//! Session tokens: what a session has seen, range by range.
//!
//! A token is a map from keys to the latest moment that the session saw or wrote there, kept as
//! disjoint ranges in key order. A shard that serves a read must have reached the latest moment of
//! all ranges that overlap its own: shards may have been split or merged since, ranges still match.
//! A moment has the shard's time beside its revision: what expires changes no revision.
//!
//! On the wire a token is a sequence of self-delimiting segments, each with its checksum, so that a
//! client may put two tokens one after the other to demand both. It is opaque and grants nothing.

use anchorhold_model::{Key, KeyRange, Timestamp, Version};
use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::limits::{SESSION_ENTRIES_MAX, SESSION_TOKEN_BYTES_MAX};
use crate::{FieldError, Reason, text};

/// What a session has seen. Empty for a session that demands nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionToken {
    /// Sorted, disjoint, no neighbours of equal moment that touch.
    spans: Vec<Span>,
}

/// How far a shard had come when a session saw it. Who has seen two moments has seen the later one: a later
/// revision has a later time, but for an account that is laid out anew, whose time begins anew.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment {
    /// The last change.
    pub version: Version,
    /// The shard's time, by which anchors expire.
    pub shard_time: Timestamp,
}

/// A change whose time says nothing.
impl From<Version> for Moment {
    fn from(version: Version) -> Self {
        Self { version, shard_time: Timestamp(0) }
    }
}

/// What a session demands of a replica of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Demand {
    /// The replica must be at a later revision, or at this one and this time; zeros demand nothing.
    Reached {
        /// The shard's revision.
        revision: u64,
        /// The shard's time.
        shard_time: Timestamp,
    },
    /// The session saw a later incarnation of the shard: this replica must not serve it.
    LaterIncarnation,
    /// The session saw an earlier incarnation: the shard was re-founded since, and what the
    /// session saw may be lost.
    EarlierIncarnation,
}

/// Keys from `start` to `last`, both included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Span {
    start: u128,
    last: u128,
    moment: Moment,
}

const FORMAT: u8 = 2;
/// Entry flags: the range begins where the one before ended; the range reaches the last key.
const TOUCHES: u8 = 1;
const ENDLESS: u8 = 2;
/// Entries that one read takes, of all tokens that were put together: a client's own and its session's.
/// Each is laid over those before it.
const ENTRIES_READ_MAX: usize = 2 * SESSION_ENTRIES_MAX;

impl SessionToken {
    /// Whether it demands nothing.
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// Ranges that it tells apart.
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// Notes that the session saw, or wrote, this moment of a shard with this range.
    pub fn note(&mut self, range: &KeyRange, moment: impl Into<Moment>) {
        if range.is_empty() {
            return;
        }
        let last = range.end.map_or(u128::MAX, |end| end.0 - 1);
        self.insert(Span { start: range.start.0, last, moment: moment.into() });
    }

    /// Notes all that another token notes.
    pub fn merge(&mut self, other: &Self) {
        for span in &other.spans {
            self.insert(*span);
        }
    }

    /// Whether it saw an earlier incarnation of some keys than `other` did.
    pub fn predates(&self, other: &Self) -> bool {
        other.spans.iter().any(|later| {
            let first = self.spans.partition_point(|span| span.last < later.start);
            let mut overlapping =
                self.spans[first..].iter().take_while(|it| it.start <= later.last);
            overlapping.any(|it| it.moment.version.incarnation < later.moment.version.incarnation)
        })
    }

    /// What it demands of a replica of a shard with this range and incarnation.
    pub fn demand(&self, range: &KeyRange, incarnation: u32) -> Demand {
        let (mut revision, mut shard_time, mut is_earlier) = (0, Timestamp(0), false);
        if range.is_empty() {
            return Demand::Reached { revision, shard_time };
        }
        let last = range.end.map_or(u128::MAX, |end| end.0 - 1);
        let first = self.spans.partition_point(|span| span.last < range.start.0);
        let overlapping = self.spans[first..].iter().take_while(|span| span.start <= last);
        for Span { moment: Moment { version, shard_time: seen }, .. } in overlapping {
            if incarnation < version.incarnation {
                return Demand::LaterIncarnation;
            }
            if version.incarnation < incarnation {
                is_earlier = true;
            } else {
                (revision, shard_time) = (revision, shard_time).max((version.revision, *seen));
            }
        }
        if is_earlier {
            Demand::EarlierIncarnation
        } else {
            Demand::Reached { revision, shard_time }
        }
    }

    fn insert(&mut self, new: Span) {
        let first = self.spans.partition_point(|span| span.last < new.start);
        let end = self.spans.partition_point(|span| span.start <= new.last);
        // A session mostly meets the same shards with the same bounds.
        if let [old] = &mut self.spans[first..end]
            && old.start == new.start
            && old.last == new.last
        {
            old.moment = old.moment.max(new.moment);
            self.coalesce(first);
            return;
        }
        let mut pieces = Vec::with_capacity(end - first + 2);
        let mut rest = Some(new.start);
        for old in &self.spans[first..end] {
            if old.start < new.start {
                pieces.push(Span { last: new.start - 1, ..*old });
            }
            if let Some(cursor) = rest.filter(|cursor| *cursor < old.start) {
                pieces.push(Span { start: cursor, last: old.start - 1, moment: new.moment });
            }
            let (start, last) = (old.start.max(new.start), old.last.min(new.last));
            pieces.push(Span { start, last, moment: old.moment.max(new.moment) });
            rest = if last < new.last { Some(last + 1) } else { None };
            if new.last < old.last {
                pieces.push(Span { start: new.last + 1, ..*old });
            }
        }
        if let Some(start) = rest {
            pieces.push(Span { start, ..new });
        }
        self.spans.splice(first..end, pieces);
        self.coalesce(first);
    }

    /// Joins neighbours of equal moment that touch, from the one before `first` on.
    fn coalesce(&mut self, first: usize) {
        let mut tail = self.spans.split_off(first.saturating_sub(1));
        tail.dedup_by(|next, before| {
            let is_one =
                next.moment == before.moment && before.last.checked_add(1) == Some(next.start);
            if is_one {
                before.last = next.last;
            }
            is_one
        });
        self.spans.append(&mut tail);
    }

    /// The token's bytes: empty if it demands nothing; `None` if it tells more than
    /// [`SESSION_ENTRIES_MAX`] ranges apart, and then only LINEARIZABLE reads keep the session's
    /// promise.
    pub fn encode(&self) -> Option<Bytes> {
        if SESSION_ENTRIES_MAX < self.spans.len() {
            return None;
        }
        if self.spans.is_empty() {
            return Some(Bytes::new());
        }
        let mut body = BytesMut::with_capacity(16 + 32 * self.spans.len());
        let mut last_before = None;
        for span in &self.spans {
            let touches =
                last_before.is_some_and(|last: u128| last.checked_add(1) == Some(span.start));
            let is_endless = span.last == u128::MAX;
            body.put_u8(if touches { TOUCHES } else { 0 } | if is_endless { ENDLESS } else { 0 });
            if !touches {
                put_key(&mut body, span.start);
            }
            if !is_endless {
                put_key(&mut body, span.last + 1);
            }
            let Moment { version, shard_time } = span.moment;
            put_varint(&mut body, u64::from(version.incarnation));
            put_varint(&mut body, version.revision);
            put_varint(&mut body, shard_time.0);
            last_before = Some(span.last);
        }
        let mut token = BytesMut::with_capacity(body.len() + 16);
        token.put_u8(FORMAT);
        put_varint(&mut token, body.len() as u64);
        token.put_slice(&body);
        let checksum = text::fnv1a(&token);
        token.put_u64(checksum);
        Some(token.freeze())
    }

    /// Reads a token, or several that were put one after the other.
    ///
    /// # Errors
    /// SESSION_TOKEN_INVALID, on the field `session_token`, if it is damaged or too large.
    pub fn decode(bytes: &[u8]) -> Result<Self, FieldError> {
        Self::decode_segments(bytes).map(|(token, _)| token)
    }

    /// Reads the token of a request. Merging keeps only the later incarnation of each key, so tokens that
    /// disagree are refused here: clients then need not look into them to notice a failover.
    ///
    /// # Errors
    /// As [`Self::decode`]; SESSION_LOST if its parts saw a key in two incarnations.
    pub(crate) fn decode_demand(bytes: &[u8]) -> Result<Self, FieldError> {
        let (token, spans_failover) = Self::decode_segments(bytes)?;
        if spans_failover {
            let problem = "a shard was failed over since the session saw it";
            return Err(FieldError::because(Reason::SessionLost, "session_token", problem));
        }
        Ok(token)
    }

    /// The merged token, and whether its parts saw a key in two incarnations.
    fn decode_segments(bytes: &[u8]) -> Result<(Self, bool), FieldError> {
        let invalid = |problem: &str| {
            FieldError::because(Reason::SessionTokenInvalid, "session_token", problem)
        };
        if SESSION_TOKEN_BYTES_MAX < bytes.len() {
            return Err(invalid("too large"));
        }
        let (mut token, mut spans_failover) = (Self::default(), false);
        let (mut rest, mut entries_left) = (bytes, ENTRIES_READ_MAX);
        while !rest.is_empty() {
            spans_failover |= token
                .read_segment(&mut rest, &mut entries_left)
                .ok_or_else(|| invalid("damaged, or not made by this service"))?;
            if SESSION_ENTRIES_MAX < token.spans.len() {
                return Err(invalid("tells too many ranges apart"));
            }
        }
        Ok((token, spans_failover))
    }

    /// Returns whether the segment has a key that was noted in another incarnation before.
    fn read_segment(&mut self, rest: &mut &[u8], entries_left: &mut usize) -> Option<bool> {
        let segment = *rest;
        if rest.try_get_u8().ok()? != FORMAT {
            return None;
        }
        let body_bytes = usize::try_from(get_varint(rest)?).ok()?;
        let (mut body, after) = rest.split_at_checked(body_bytes)?;
        let checked_bytes = segment.len() - after.len();
        *rest = after;
        if rest.try_get_u64().ok()? != text::fnv1a(&segment[..checked_bytes]) {
            return None;
        }
        let (mut end_before, mut disagrees) = (None, false);
        while !body.is_empty() {
            *entries_left = entries_left.checked_sub(1)?;
            let flags = body.try_get_u8().ok()?;
            let start = if flags & TOUCHES != 0 { end_before? } else { get_key(&mut body)? };
            let end = if flags & ENDLESS != 0 { None } else { Some(get_key(&mut body)?) };
            let incarnation = u32::try_from(get_varint(&mut body)?).ok()?;
            let version = Version { incarnation, revision: get_varint(&mut body)? };
            let shard_time = Timestamp(get_varint(&mut body)?);
            let range = KeyRange { start: Key(start), end: end.map(Key) };
            disagrees |= !matches!(self.demand(&range, incarnation), Demand::Reached { .. });
            self.note(&range, Moment { version, shard_time });
            end_before = end;
        }
        Some(disagrees)
    }
}

/// A key without its trailing zeros: most bounds are cells, whose low bytes are 0.
pub(crate) fn put_key(buffer: &mut BytesMut, key: u128) {
    let length = 16 - (key.trailing_zeros() / 8).min(16) as usize;
    buffer.put_u8(u8::try_from(length).unwrap_or(16));
    buffer.put_slice(&key.to_be_bytes()[..length]);
}

pub(crate) fn get_key(buffer: &mut &[u8]) -> Option<u128> {
    let length = usize::from(buffer.try_get_u8().ok()?);
    let mut bytes = [0; 16];
    buffer.try_copy_to_slice(bytes.get_mut(..length)?).ok()?;
    Some(u128::from_be_bytes(bytes))
}

pub(crate) fn put_varint(buffer: &mut BytesMut, value: u64) {
    prost::encoding::encode_varint(value, buffer);
}

pub(crate) fn get_varint(buffer: &mut &[u8]) -> Option<u64> {
    prost::encoding::decode_varint(buffer).ok()
}

const _: () = assert!(
    SESSION_ENTRIES_MAX * (1 + 17 + 17 + 5 + 10 + 10) + 32 <= SESSION_TOKEN_BYTES_MAX,
    "the largest token that is made must be one that is taken"
);

#[cfg(test)]
mod tests;
