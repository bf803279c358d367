//! How much a write adds to an account.
//!
//! Not counted: the record of a request id, which goes after 15 minutes, and the few bytes of an
//! accuracy, a quality or an expiry that an update sets. A measurement includes both.

use anchorhold_model::link::LINK_BYTES;
use anchorhold_model::{
    Anchor, AnchorPatch, FeatureMapSummary, FieldEdit, Properties, Write, edit, row,
};

use crate::core::quota::Usage;

/// Bytes that `apply` adds to an anchor's row at most: times, version and creator, or a map's summary.
const APPLIED_BYTES: u64 = 64;
/// Bytes of an alias's claim, at most.
const CLAIM_BYTES: u64 = 128;
/// Bytes that encode the length of a text, at most.
const LENGTH_BYTES: u64 = 2;

/// What a write adds to the stored anchor. Without one, the most that it can add.
pub(super) fn growth(write: &Write, stored: Option<&Anchor>) -> Usage {
    let (new, old) = match write {
        Write::Create(anchor) if stored.is_none() => {
            return Usage { anchors: 1, bytes: anchor_bytes(anchor) };
        }
        Write::CreateMapped { anchor, map } if stored.is_none() => {
            return Usage { anchors: 1, bytes: anchor_bytes(anchor) + map_bytes(&map.summary()) };
        }
        Write::SetFeatureMap { map: Some(map), .. } | Write::SetHostedMap { map, .. } => {
            let old = stored.and_then(|stored| stored.feature_map.as_ref());
            (map_bytes(&map.summary()), old.map_or(0, map_bytes))
        }
        Write::Update { patch, .. } => replaced_text(patch, &[], stored),
        Write::Edit { patch, edits, .. } => replaced_text(patch, edits, stored),
        Write::Guarded { write, .. } => return growth(write, stored),
        // An administrator's restore is not limited, and a claimed write was counted before its claim.
        Write::Restore(_)
        | Write::Claimed { .. }
        | Write::Create(_)
        | Write::CreateMapped { .. }
        | Write::SetFeatureMap { map: None, .. }
        | Write::Delete { .. }
        | Write::Erase { .. }
        | Write::Alias(_)
        | Write::Tick
        | Write::Retire { .. }
        | Write::Sweep { .. }
        | Write::PrepareSplit { .. }
        | Write::Split { .. }
        | Write::Merge(_)
        | Write::Incarnate { .. } => (0, 0),
    };
    Usage { anchors: 0, bytes: new.saturating_sub(old) }
}

fn anchor_bytes(anchor: &Anchor) -> u64 {
    let claim = anchor.alias.as_ref().map_or(0, |_| CLAIM_BYTES);
    row::anchor_row_bytes(anchor) + APPLIED_BYTES + claim
}

fn map_bytes(summary: &FeatureMapSummary) -> u64 {
    row::feature_map_row_bytes(summary) + summary.format.len() as u64 + APPLIED_BYTES
}

/// Bytes of an anchor's properties, tags, audience and links after an update, and before it.
fn replaced_text(patch: &AnchorPatch, edits: &[FieldEdit], stored: Option<&Anchor>) -> (u64, u64) {
    let (properties, tags) = (stored.map(|it| &it.properties), stored.map(|it| &it.tags));
    let old_properties = properties.into_iter().flatten().flat_map(|(key, value)| [key, value]);
    let old = text_bytes(old_properties.chain(tags.into_iter().flatten()));
    let mut properties =
        patch.properties.clone().or_else(|| properties.map(Properties::to_map)).unwrap_or_default();
    for edit in edits {
        if let FieldEdit::Property { key, value } = edit {
            match value {
                Some(value) => properties.insert(key.clone(), value.clone()),
                None => properties.remove(key),
            };
        }
    }
    let new_properties = properties.iter().flat_map(|(key, value)| [key, value]);
    let new_tags = patch
        .tags
        .as_ref()
        .map_or_else(|| text_bytes(tags.into_iter().flatten()), |it| text_bytes(it.iter()));
    let new = text_bytes(new_properties) + new_tags;
    let audience = stored.map(|it| &it.audience);
    let [new_audience, old_audience] = [edit::audience(edits).or(audience), audience]
        .map(|it| text_bytes(it.into_iter().flatten()));
    let links = stored.map(|it| it.links.as_slice());
    let [new_links, old_links] = [edit::links(edits).or(links), links]
        .map(|it| (it.unwrap_or_default().len() * LINK_BYTES) as u64);
    (new + new_audience + new_links, old + old_audience + old_links)
}

fn text_bytes(texts: impl Iterator<Item = impl AsRef<str>>) -> u64 {
    texts.map(|text| text.as_ref().len() as u64 + LENGTH_BYTES).sum()
}
