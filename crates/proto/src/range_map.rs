//! A map from ranges of keys to values.

use anchorhold_model::{Key, KeyRange};

/// Gives some keys a value, range by range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeMap<T> {
    /// Sorted and disjoint. Neighbors that touch have different values.
    pub(crate) spans: Vec<(KeyRange, T)>,
}

impl<T> Default for RangeMap<T> {
    fn default() -> Self {
        Self { spans: Vec::new() }
    }
}

impl<T: Copy + PartialEq> RangeMap<T> {
    /// The ranges with their values, in key order.
    pub fn spans(&self) -> &[(KeyRange, T)] {
        &self.spans
    }

    /// The value of a key.
    pub fn get(&self, key: Key) -> Option<T> {
        let keys = KeyRange { start: key, end: key.next() };
        self.overlapping(&keys).first().map(|(_, value)| *value)
    }

    /// The spans that overlap a range.
    pub fn overlapping(&self, range: &KeyRange) -> &[(KeyRange, T)] {
        &self.spans[self.indexes(range)]
    }

    /// Whether every key of a range has a value.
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

    /// Gives the keys of a range a value; `None` forgets them.
    pub fn set(&mut self, range: KeyRange, value: Option<T>) {
        if range.is_empty() {
            return;
        }
        let indexes = self.indexes(&range);
        let old = &self.spans[indexes.clone()];
        let before =
            old.first().map(|(old, at)| (KeyRange { end: Some(range.start), ..*old }, *at));
        let after =
            old.last().zip(range.end).map(|((old, at), start)| (KeyRange { start, ..*old }, *at));
        let new = [before, value.map(|value| (range, value)), after];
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
}
