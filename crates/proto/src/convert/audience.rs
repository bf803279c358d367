//! Audiences of anchors, and groups of tokens.

use std::collections::BTreeSet;

use anchorhold_model::audience::{CREATOR_ENTRY, GROUP_PREFIX};

use crate::FieldError;
use crate::field::check_length;
use crate::limits::{AUDIENCE_MAX, GROUP_BYTES_MAX, GROUPS_MAX};

/// Whether a text may be a group's name.
pub fn is_group_name(name: &str) -> bool {
    (1..=GROUP_BYTES_MAX).contains(&name.len())
}

/// Why a name that a person typed is probably not the group that was meant. The API takes such names.
pub fn group_name_mistake(name: &str) -> Option<&'static str> {
    if name.to_ascii_lowercase().contains(GROUP_PREFIX) {
        Some("a group's name cannot hold `group:`; give each group by itself")
    } else if name.contains(['\r', '\n']) {
        Some("a group's name cannot hold a line break")
    } else {
        (name.trim() != name).then_some("a group's name cannot begin or end with a space")
    }
}

/// Checks an anchor's audience.
///
/// # Errors
/// [`FieldError`] on `audience`, or on one of its entries.
pub fn audience_from_wire(entries: &[String]) -> Result<BTreeSet<String>, FieldError> {
    check_length("audience", entries.len(), AUDIENCE_MAX, "entries")?;
    let is_entry = |entry: &String| {
        entry == CREATOR_ENTRY || entry.strip_prefix(GROUP_PREFIX).is_some_and(is_group_name)
    };
    match entries.iter().position(|entry| !is_entry(entry)) {
        None => Ok(entries.iter().cloned().collect()),
        Some(item) => Err(FieldError::invalid(
            format!("audience[{item}]"),
            "must be `creator`, or `group:NAME` with a name of 1 to 64 bytes",
        )),
    }
}

/// Checks the groups of a new token.
///
/// # Errors
/// [`FieldError`] on `groups`, or on one of them.
pub fn groups_from_wire(names: Vec<String>) -> Result<BTreeSet<String>, FieldError> {
    check_length("groups", names.len(), GROUPS_MAX, "names")?;
    match names.iter().position(|name| !is_group_name(name)) {
        None => Ok(names.into_iter().collect()),
        Some(item) => {
            Err(FieldError::invalid(format!("groups[{item}]"), "must have 1 to 64 bytes"))
        }
    }
}
