//! Aliases, and the two ways to name an anchor.

use std::fmt;

use anchorhold_model::{Alias, AnchorId};

use super::anchor_id_from_wire;
use crate::FieldError;

/// Marks an alias in a field that takes an anchor's id. No id begins like this, so an alias may itself
/// be a UUID.
pub const ALIAS_PREFIX: &str = "alias:";

/// How a request names an existing anchor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AnchorRef {
    /// By its id.
    Id(AnchorId),
    /// By its alias.
    Alias(Alias),
}

impl AnchorRef {
    /// Checks an id or a prefixed alias; the error has no path of its own.
    ///
    /// # Errors
    /// FIELD_INVALID if the text is neither.
    pub fn from_wire(text: &str) -> Result<Self, FieldError> {
        match text.strip_prefix(ALIAS_PREFIX) {
            Some(alias) => {
                alias.parse().map(Self::Alias).map_err(|error| FieldError::invalid("", error))
            }
            None if text.is_empty() => anchor_id_from_wire(text).map(Self::Id),
            None => text.parse().map(Self::Id).map_err(|error| {
                FieldError::invalid(
                    "",
                    format_args!("{error}; write an alias as {ALIAS_PREFIX}TEXT"),
                )
            }),
        }
    }
}

/// As [`AnchorRef::from_wire`] reads it.
impl fmt::Display for AnchorRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id(id) => id.fmt(f),
            Self::Alias(alias) => write!(f, "{ALIAS_PREFIX}{alias}"),
        }
    }
}

/// The text that names an anchor by its alias, for any field that takes an id.
pub fn alias_ref(alias: &str) -> String {
    format!("{ALIAS_PREFIX}{alias}")
}

/// Checks the field `alias` of an anchor; `None` if it is empty.
///
/// # Errors
/// FIELD_INVALID on `alias`.
pub fn alias_from_wire(alias: &str) -> Result<Option<Alias>, FieldError> {
    let parsed = (!alias.is_empty()).then(|| alias.parse());
    parsed.transpose().map_err(|error| FieldError::invalid("alias", error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_prefix_makes_an_alias() {
        let id = "00000001-0000-8000-8400-000000000000";
        assert_eq!(AnchorRef::from_wire(id), Ok(AnchorRef::Id(id.parse().unwrap())));
        assert_eq!(AnchorRef::from_wire(&alias_ref(id)), Ok(AnchorRef::Alias(id.parse().unwrap())));
        let foreign = AnchorRef::from_wire("3f2504e0-4f89-41d3-9a0c-0305e82c3301").unwrap_err();
        assert!(foreign.to_string().contains("alias:TEXT"), "{foreign}");
        assert!(AnchorRef::from_wire("alias:").is_err());
    }
}
