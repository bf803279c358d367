//! The orders of a listing by time.

use anchorhold_model::{Anchor, Key, Timestamp};
use serde::{Deserialize, Serialize};

use crate::FieldError;

/// A checked `order_by`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    is_by_update: bool,
    is_descending: bool,
}

/// An anchor's place in an order. Every order ascends by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SortKey {
    /// A time in milliseconds, or its complement in a descending order.
    pub rank: u64,
    /// The anchor's key, which breaks ties.
    pub key: Key,
}

impl Order {
    /// Checks `order_by`; `None` is the order of ids.
    ///
    /// # Errors
    /// [`FieldError`] on `order_by`.
    pub fn from_wire(text: &str) -> Result<Option<Self>, FieldError> {
        let mut words = text.split_whitespace();
        let Some(field) = words.next() else { return Ok(None) };
        let is_by_update = matches!(field, "update_time" | "updateTime");
        let direction = words.next().unwrap_or("asc");
        let is_descending = direction.eq_ignore_ascii_case("desc");
        if (is_by_update || matches!(field, "create_time" | "createTime"))
            && (is_descending || direction.eq_ignore_ascii_case("asc"))
            && words.next().is_none()
        {
            return Ok(Some(Self { is_by_update, is_descending }));
        }
        let problem = "must be `create_time` or `update_time`, optionally with ` desc`";
        Err(FieldError::invalid("order_by", problem))
    }

    /// An anchor's place.
    pub fn key(self, anchor: &Anchor) -> SortKey {
        SortKey { rank: self.rank(anchor.create_time, anchor.update_time), key: anchor.id.key() }
    }

    /// The [`SortKey::rank`] of an anchor with these times.
    pub fn rank(self, create_time: Timestamp, update_time: Timestamp) -> u64 {
        let time = if self.is_by_update { update_time } else { create_time };
        if self.is_descending { !time.0 } else { time.0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_takes_json_names_and_directions_in_any_case() {
        for (text, is_by_update, is_descending) in [
            ("create_time", false, false),
            ("create_time DESC", false, true),
            ("createTime desc", false, true),
            (" updateTime  Asc ", true, false),
            ("update_time Desc", true, true),
        ] {
            assert_eq!(Order::from_wire(text), Ok(Some(Order { is_by_update, is_descending })));
        }
        assert_eq!(Order::from_wire(" "), Ok(None));
        for text in ["desc", "expireTime", "CREATE_TIME", "createTime down", "createTime desc id"] {
            assert!(Order::from_wire(text).is_err(), "{text}");
        }
    }
}
