//! Resume tokens: how far a watch has come, range by range.
//!
//! A token names keys and revisions, not shards or nodes, so it stays valid through splits, merges
//! and moves. It is opaque, checksummed and bound to its query. It grants nothing.

use anchorhold_model::{Anchor, Key, KeyRange, Timestamp};
use bytes::{Buf, BufMut, BytesMut};
use serde::{Deserialize, Serialize};

use crate::session_token::{get_key, get_varint, put_key, put_varint};
use crate::{FieldError, QueryHash, RangeMap, Reason, text};

/// How far a watch has come.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResumeToken {
    /// From where changes are followed.
    pub positions: RangeMap<WatchPosition>,
    /// The first key whose existing anchor has yet to be sent; `None` if there is none.
    pub unlisted: Option<Key>,
    /// The keys that a watch with `catch_up` has yet to list, each with the revision up to which the
    /// client has their changes.
    pub outdated: RangeMap<u64>,
}

/// How far a watch has come for some keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WatchPosition {
    /// The incarnation of the shard.
    pub incarnation: u32,
    /// Every change up to this revision was delivered.
    pub revision: u64,
    /// Every expiry up to here was delivered. An expiry changes no revision.
    pub expired: ExpiryCursor,
}

/// A place in the order of expiries: by time, then by key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ExpiryCursor {
    /// The time of the last expiry.
    pub time: Timestamp,
    /// The last key among the expiries of that time.
    pub key: Key,
}

const FORMAT: u8 = 1;
/// The format of a token with outdated keys, which come before the positions.
const FORMAT_OUTDATED: u8 = 2;
/// Characters of a token, at most: room for 20,000 ranges.
const TEXT_BYTES_MAX: usize = 2 << 20;
/// Entry flags: the range begins where the one before ended; the range reaches the last key.
const TOUCHES: u8 = 1;
const ENDLESS: u8 = 2;

impl ExpiryCursor {
    /// The place after all expiries up to a time.
    pub fn through(time: Timestamp) -> Self {
        Self { time, key: Key(u128::MAX) }
    }

    /// Whether an anchor's expiry lies at or before this place.
    pub fn has_passed(self, anchor: &Anchor) -> bool {
        anchor.expire_time.is_some_and(|time| Self { time, key: anchor.id.key() } <= self)
    }
}

impl ResumeToken {
    /// Whether some keys have yet to be listed.
    pub fn is_listing(&self) -> bool {
        self.unlisted.is_some() || !self.outdated.spans.is_empty()
    }

    /// Whether no page is to come for a key.
    pub fn has_listed(&self, key: Key) -> bool {
        self.unlisted.is_none_or(|first| key < first) && self.outdated.get(key).is_none()
    }

    /// The token's text for a query.
    pub fn encode(&self, query: QueryHash) -> String {
        let (positions, outdated) = (self.positions.spans(), self.outdated.spans());
        let mut bytes = BytesMut::with_capacity(64 + 24 * (positions.len() + outdated.len()));
        bytes.put_u8(if outdated.is_empty() { FORMAT } else { FORMAT_OUTDATED });
        bytes.put_u64(query.0);
        bytes.put_u8(self.unlisted.is_some().into());
        if let Some(key) = self.unlisted {
            put_key(&mut bytes, key.0);
        }
        if !outdated.is_empty() {
            put_varint(&mut bytes, outdated.len() as u64);
        }
        let mut end_before = None;
        for (range, revision) in outdated {
            put_range(&mut bytes, range, &mut end_before);
            put_varint(&mut bytes, *revision);
        }
        end_before = None;
        for (range, position) in positions {
            put_range(&mut bytes, range, &mut end_before);
            put_varint(&mut bytes, position.incarnation.into());
            put_varint(&mut bytes, position.revision);
            put_varint(&mut bytes, position.expired.time.0);
            // Nearly always the last key, whose complement takes one byte.
            put_key(&mut bytes, !position.expired.key.0);
        }
        let checksum = text::fnv1a(&bytes);
        bytes.put_u64(checksum);
        text::to_hex(&bytes)
    }

    /// Reads a token that must belong to `query`; `None` for the empty one.
    ///
    /// # Errors
    /// RESUME_TOKEN_INVALID, on the field `resume_token`.
    pub fn decode(token: &str, query: QueryHash) -> Result<Option<Self>, FieldError> {
        if token.is_empty() {
            return Ok(None);
        }
        let invalid = |problem: &str| {
            FieldError::because(Reason::ResumeTokenInvalid, "resume_token", problem)
        };
        match Self::parse(token) {
            Some((hash, token)) if hash == query.0 => Ok(Some(token)),
            Some(_) => Err(invalid("belongs to another area, filter, scope, account or cluster")),
            None => Err(invalid("damaged, or not made by this service")),
        }
    }

    fn parse(token: &str) -> Option<(u64, Self)> {
        if TEXT_BYTES_MAX < token.len() {
            return None;
        }
        let bytes = text::from_hex(token)?;
        let (mut body, checksum) = bytes.split_last_chunk::<8>()?;
        if u64::from_be_bytes(*checksum) != text::fnv1a(body) {
            return None;
        }
        let (format, query) = (body.try_get_u8().ok()?, body.try_get_u64().ok()?);
        let has_unlisted = body.try_get_u8().ok()? != 0;
        let unlisted = if has_unlisted { Some(Key(get_key(&mut body)?)) } else { None };
        let mut token = Self { unlisted, ..Self::default() };
        let outdated = match format {
            FORMAT => 0,
            FORMAT_OUTDATED => get_varint(&mut body)?,
            _ => return None,
        };
        let mut end_before = Some(Key::FIRST);
        for _ in 0..outdated {
            let range = get_range(&mut body, &mut end_before)?;
            token.outdated.spans.push((range, get_varint(&mut body)?));
        }
        end_before = Some(Key::FIRST);
        while !body.is_empty() {
            let range = get_range(&mut body, &mut end_before)?;
            let incarnation = u32::try_from(get_varint(&mut body)?).ok()?;
            let revision = get_varint(&mut body)?;
            let time = Timestamp(get_varint(&mut body)?);
            let expired = ExpiryCursor { time, key: Key(!get_key(&mut body)?) };
            token.positions.spans.push((range, WatchPosition { incarnation, revision, expired }));
        }
        Some((query, token))
    }
}

/// Writes a range, and moves `end_before` to its end.
fn put_range(bytes: &mut BytesMut, range: &KeyRange, end_before: &mut Option<Key>) {
    let touches = *end_before == Some(range.start);
    let endless = if range.end.is_none() { ENDLESS } else { 0 };
    bytes.put_u8(if touches { TOUCHES } else { 0 } | endless);
    if !touches {
        put_key(bytes, range.start.0);
    }
    if let Some(end) = range.end {
        put_key(bytes, end.0);
    }
    *end_before = range.end;
}

/// Reads a range that begins at `end_before` or later, and moves that to its end.
fn get_range(body: &mut &[u8], end_before: &mut Option<Key>) -> Option<KeyRange> {
    let (flags, first) = (body.try_get_u8().ok()?, (*end_before)?);
    let start = if flags & TOUCHES != 0 { first } else { Key(get_key(body)?) };
    let end = if flags & ENDLESS != 0 { None } else { Some(Key(get_key(body)?)) };
    *end_before = end;
    Some(KeyRange { start, end }).filter(|range| first <= start && !range.is_empty())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Keys from here on stand for "no end".
    const KEYS: u128 = 12;

    fn range(start: u128, end: u128) -> KeyRange {
        KeyRange { start: Key(start), end: (end < KEYS).then_some(Key(end)) }
    }

    fn position(revision: u64) -> WatchPosition {
        let expired = ExpiryCursor { time: Timestamp(revision << 40), key: Key(revision.into()) };
        WatchPosition { incarnation: 1, revision, expired }
    }

    fn query(account: u32) -> QueryHash {
        QueryHash::of("Watch", account, &[])
    }

    proptest! {
        #[test]
        fn a_token_equals_a_map_of_single_keys_and_comes_back_from_its_text(
            steps in prop::collection::vec((0..KEYS, 0..=KEYS, prop::option::of(0..3_u64)), 0..12),
            outdated in prop::collection::vec((0..KEYS, 0..=KEYS, 0..3_u64), 0..3),
            unlisted: Option<u128>,
        ) {
            let mut token = ResumeToken { unlisted: unlisted.map(Key), ..ResumeToken::default() };
            for (start, end, revision) in outdated {
                token.outdated.set(range(start, end), Some(revision));
            }
            let mut keys = std::collections::BTreeMap::new();
            for (start, end, revision) in steps {
                token.positions.set(range(start, end), revision.map(position));
                keys.extend((start..end).map(|key| (key, revision)));
            }
            let expected = |key| keys.get(&key).copied().flatten();
            for start in 0..KEYS {
                let found = token.positions.get(Key(start));
                prop_assert_eq!(found.map(|at| at.revision), expected(start));
                for end in start + 1..=KEYS {
                    let is_covered = (start..end).all(|key| expected(key).is_some());
                    prop_assert_eq!(token.positions.covers(&range(start, end)), is_covered);
                }
            }
            for pair in token.positions.spans().windows(2) {
                prop_assert!(pair[0].0.end != Some(pair[1].0.start) || pair[0].1 != pair[1].1);
            }
            let text = token.encode(query(1));
            prop_assert_eq!(ResumeToken::decode(&text, query(1)).unwrap(), Some(token));
        }

        #[test]
        fn any_bytes_behind_a_valid_checksum_are_read_without_a_panic(
            format in FORMAT..=FORMAT_OUTDATED,
            mut bytes: Vec<u8>,
        ) {
            bytes.insert(0, format);
            bytes.extend(text::fnv1a(&bytes).to_be_bytes());
            prop_assert!(ResumeToken::decode(&text::to_hex(&bytes), query(1)).is_err());
        }
    }

    #[test]
    fn a_damaged_token_and_one_of_another_query_are_refused() {
        let mut token = ResumeToken::default();
        token.positions.set(range(1, 5), Some(position(7)));
        let text = token.encode(query(1));
        let problem = |text: &str, account| {
            let error = ResumeToken::decode(text, query(account)).unwrap_err();
            assert_eq!(error.reason, Reason::ResumeTokenInvalid);
            error.problem
        };
        assert!(problem(&text, 2).starts_with("belongs to another"));
        assert!(problem(&text[..text.len() - 2], 1).starts_with("damaged"));
        assert!(problem("é", 1).starts_with("damaged"));
    }
}
