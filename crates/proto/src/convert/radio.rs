//! The WiFi access points and BLE beacons by which anchors are found.

use std::collections::BTreeSet;

use super::anchor::check_tags;
use crate::limits::{RADIO_IDS_MAX, RADIO_TAG_PREFIX};
use crate::{FieldError, v1};

/// Checks radio ids. The error has a path within the message.
pub(super) fn radio_from_wire(radio: v1::RadioIds) -> Result<BTreeSet<String>, FieldError> {
    let count = radio.ids.len();
    if !(1..=RADIO_IDS_MAX).contains(&count) {
        let problem = format_args!("must have 1 to {RADIO_IDS_MAX} ids, not {count}");
        return Err(FieldError::invalid("ids", problem));
    }
    check_tags("ids", &radio.ids)?;
    if let Some(at) = radio.ids.iter().position(|id| !id.starts_with(RADIO_TAG_PREFIX)) {
        let problem =
            format_args!("must begin with `{RADIO_TAG_PREFIX}`, as the anchor's tag does");
        return Err(FieldError::invalid(format!("ids[{at}]"), problem));
    }
    Ok(radio.ids.into_iter().collect())
}
