//! Resume tokens: how far a watch has come, range by range.
//!
//! A token names keys and revisions, not shards or nodes, so it stays valid through splits, merges
//! and moves. It is opaque, checksummed and bound to its query. It grants nothing.

use anchorhold_model::{Anchor, Key, KeyRange, Timestamp};
use bytes::{Buf, BufMut, BytesMut};
use serde::{Deserialize, Serialize};

use crate::session_token::{get_key, get_varint, put_key, put_varint};
use crate::{FieldError, QueryHash, Reason, text};

/// How far a watch has come.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResumeToken {
    /// Sorted and disjoint. Neighbors that touch have different positions.
    spans: Vec<(KeyRange, WatchPosition)>,
    /// The first key whose existing anchor has yet to be sent; `None` if there is none.
    pub unlisted: Option<Key>,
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
    /// The ranges with their positions, in key order.
    pub fn spans(&self) -> &[(KeyRange, WatchPosition)] {
        &self.spans
    }

    /// The spans that overlap a range.
    pub fn overlapping(&self, range: &KeyRange) -> &[(KeyRange, WatchPosition)] {
        &self.spans[self.indexes(range)]
    }

    /// Whether every key of a range has a position.
    pub fn covers(&self, range: &KeyRange) -> bool {
        let mut next = Some(range.start);
        for (span, _) in self.overlapping(range) {
            if next.is_some_and(|next| next < span.start) {
                return false;
            }
            next = span.end;
        }
        next.is_none_or(|start| KeyRange { start, end: range.end }.is_empty())
    }

    /// Gives the keys of a range a position; `None` forgets them.
    pub fn set(&mut self, range: KeyRange, position: Option<WatchPosition>) {
        if range.is_empty() {
            return;
        }
        let indexes = self.indexes(&range);
        let old = &self.spans[indexes.clone()];
        let before =
            old.first().map(|(old, at)| (KeyRange { end: Some(range.start), ..*old }, *at));
        let after =
            old.last().zip(range.end).map(|((old, at), start)| (KeyRange { start, ..*old }, *at));
        let new = [before, position.map(|position| (range, position)), after];
        self.spans.splice(indexes, new.into_iter().flatten().filter(|(it, _)| !it.is_empty()));
        self.spans.dedup_by(|(next, next_at), (before, before_at)| {
            let is_one = before.end == Some(next.start) && before_at == next_at;
            if is_one {
                before.end = next.end;
            }
            is_one
        });
    }

    fn indexes(&self, range: &KeyRange) -> std::ops::Range<usize> {
        let spans = &self.spans;
        let first = spans.partition_point(|(it, _)| it.end.is_some_and(|end| end <= range.start));
        let end = spans.partition_point(|(it, _)| range.end.is_none_or(|end| it.start < end));
        first..end.max(first)
    }

    /// The token's text for a query.
    pub fn encode(&self, query: QueryHash) -> String {
        let mut bytes = BytesMut::with_capacity(64 + 24 * self.spans.len());
        bytes.put_u8(FORMAT);
        bytes.put_u64(query.0);
        bytes.put_u8(self.unlisted.is_some().into());
        if let Some(key) = self.unlisted {
            put_key(&mut bytes, key.0);
        }
        let mut end_before = None;
        for (range, position) in &self.spans {
            let touches = end_before == Some(range.start);
            let endless = if range.end.is_none() { ENDLESS } else { 0 };
            bytes.put_u8(if touches { TOUCHES } else { 0 } | endless);
            if !touches {
                put_key(&mut bytes, range.start.0);
            }
            if let Some(end) = range.end {
                put_key(&mut bytes, end.0);
            }
            put_varint(&mut bytes, position.incarnation.into());
            put_varint(&mut bytes, position.revision);
            put_varint(&mut bytes, position.expired.time.0);
            // Nearly always the last key, whose complement takes one byte.
            put_key(&mut bytes, !position.expired.key.0);
            end_before = range.end;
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
        if u64::from_be_bytes(*checksum) != text::fnv1a(body) || body.try_get_u8().ok()? != FORMAT {
            return None;
        }
        let query = body.try_get_u64().ok()?;
        let has_unlisted = body.try_get_u8().ok()? != 0;
        let unlisted = if has_unlisted { Some(Key(get_key(&mut body)?)) } else { None };
        let (mut spans, mut end_before) = (Vec::new(), Some(Key::FIRST));
        while !body.is_empty() {
            let flags = body.try_get_u8().ok()?;
            let start = if flags & TOUCHES != 0 { end_before? } else { Key(get_key(&mut body)?) };
            let end = if flags & ENDLESS != 0 { None } else { Some(Key(get_key(&mut body)?)) };
            let range = KeyRange { start, end };
            if start < end_before? || range.is_empty() {
                return None;
            }
            let incarnation = u32::try_from(get_varint(&mut body)?).ok()?;
            let revision = get_varint(&mut body)?;
            let time = Timestamp(get_varint(&mut body)?);
            let expired = ExpiryCursor { time, key: Key(!get_key(&mut body)?) };
            spans.push((range, WatchPosition { incarnation, revision, expired }));
            end_before = end;
        }
        Some((query, Self { spans, unlisted }))
    }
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
            unlisted: Option<u128>,
        ) {
            let mut token = ResumeToken { unlisted: unlisted.map(Key), ..ResumeToken::default() };
            let mut keys = std::collections::BTreeMap::new();
            for (start, end, revision) in steps {
                token.set(range(start, end), revision.map(position));
                keys.extend((start..end).map(|key| (key, revision)));
            }
            let expected = |key| keys.get(&key).copied().flatten();
            for start in 0..KEYS {
                let found = token.overlapping(&range(start, start + 1)).first();
                prop_assert_eq!(found.map(|(_, at)| at.revision), expected(start));
                for end in start + 1..=KEYS {
                    let is_covered = (start..end).all(|key| expected(key).is_some());
                    prop_assert_eq!(token.covers(&range(start, end)), is_covered);
                }
            }
            for pair in token.spans().windows(2) {
                prop_assert!(pair[0].0.end != Some(pair[1].0.start) || pair[0].1 != pair[1].1);
            }
            let text = token.encode(query(1));
            prop_assert_eq!(ResumeToken::decode(&text, query(1)).unwrap(), Some(token));
        }

        #[test]
        fn any_bytes_behind_a_valid_checksum_are_read_without_a_panic(mut bytes: Vec<u8>) {
            bytes.insert(0, FORMAT);
            bytes.extend(text::fnv1a(&bytes).to_be_bytes());
            prop_assert!(ResumeToken::decode(&text::to_hex(&bytes), query(1)).is_err());
        }
    }

    #[test]
    fn a_damaged_token_and_one_of_another_query_are_refused() {
        let mut token = ResumeToken::default();
        token.set(range(1, 5), Some(position(7)));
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
