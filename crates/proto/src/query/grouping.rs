//! What a count groups by.

use serde::{Deserialize, Serialize};

use super::parser::unquote;
use crate::FieldError;
use crate::limits::{PROPERTY_KEY_BYTES_MAX, TILE_ZOOM_MAX};

/// What a count groups by.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Grouping {
    /// Nothing.
    Total,
    /// The tiles of this zoom.
    Tile(u32),
    /// The creator.
    Creator,
    /// The value of the property with this key.
    Property(String),
}

impl Grouping {
    pub(crate) fn from_wire(group_by: &str, tile_zoom: Option<u32>) -> Result<Self, FieldError> {
        let unquoted = Self::quoted_key(group_by);
        let key = unquoted.as_deref().or(group_by.strip_prefix("properties."));
        let key = key.filter(|key| (1..=PROPERTY_KEY_BYTES_MAX).contains(&key.len()));
        match (group_by, tile_zoom) {
            ("", None) => Ok(Self::Total),
            ("", Some(zoom @ 0..=TILE_ZOOM_MAX)) => Ok(Self::Tile(zoom)),
            ("", Some(_)) => Err(FieldError::invalid(
                "tile_zoom",
                format_args!("must be at most {TILE_ZOOM_MAX}"),
            )),
            (_, Some(_)) => Err(FieldError::invalid("tile_zoom", "must be unset with `group_by`")),
            ("creator", None) => Ok(Self::Creator),
            (_, None) => key.map(|key| Self::Property(key.to_owned())).ok_or_else(|| {
                FieldError::invalid("group_by", "must be `creator` or `properties.KEY`")
            }),
        }
    }

    /// The key of a `group_by` that has it in quotes.
    pub fn quoted_key(group_by: &str) -> Option<String> {
        unquote(group_by.strip_prefix("properties.")?).filter(|key| !key.is_empty())
    }

    /// Whether only a row tells an anchor's group.
    pub fn needs_rows(&self) -> bool {
        matches!(self, Self::Creator | Self::Property(_))
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::convert::count_from_wire;
    use crate::{QueryHash, v1};

    #[test]
    fn a_key_to_group_by_may_be_in_quotes() {
        let long = "k".repeat(PROPERTY_KEY_BYTES_MAX);
        let grouping = |written| Grouping::from_wire(&format!("properties.{written}"), None);
        let quoted = [
            ("\"Asset Type\"", "Asset Type"),
            ("'addr:city'", "addr:city"),
            (r#""caf\u00e9 \"a\"""#, "café \"a\""),
            ("'\"a\"'", "\"a\""),
            (&format!("'{long}'"), &long),
        ];
        let plain = ["Asset Type", "a.b", "5\"", "'s", "'a' or 'b'", "'a' ", " 'a'", "''", r"'\d'"];
        for (written, key) in quoted.into_iter().chain(plain.map(|key| (key, key))) {
            assert_eq!(grouping(written.to_owned()), Ok(Grouping::Property(key.to_owned())));
        }
        assert!(grouping(format!("'{long}k'")).is_err() && grouping(String::new()).is_err());
    }

    #[test]
    fn a_count_by_a_quoted_key_has_the_page_tokens_of_the_plain_key() {
        let request = |group_by: &str| v1::CountAnchorsRequest {
            group_by: group_by.to_owned(),
            ..Default::default()
        };
        let hash = |group_by| count_from_wire(1, request(group_by)).unwrap().0.query;
        let in_0_7 =
            |group_by| QueryHash::of("CountAnchors", 1, &request(group_by).encode_to_vec());
        assert_eq!(hash("properties.a b"), in_0_7("properties.a b"));
        assert_eq!(hash("properties.'a b'"), in_0_7("properties.a b"));
        assert_ne!(hash("properties.'a b'"), in_0_7("properties.'a b'"));
    }
}
