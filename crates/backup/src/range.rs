//! Selects the anchors of a backup by key range, as after a recovery from a lost quorum.

use std::collections::BTreeSet;

use anchorhold_model::{AnchorId, KeyRange};

use crate::verify::read_anchors;
use crate::{Backup, BackupError, Location};

/// The ids of a backup's anchors within some ranges, for [`Selection::ids`](crate::Selection::ids).
/// Reads only the files of the shards that overlap them.
///
/// # Errors
/// [`BackupError::NotFound`] if there is none, because no ids would select everything;
/// [`BackupError::Damaged`], and what the location fails with.
pub async fn ids_in_ranges(
    location: &Location,
    backup: &Backup,
    ranges: &[KeyRange],
) -> Result<BTreeSet<AnchorId>, BackupError> {
    let shards = backup.manifest.accounts.iter().flat_map(|account| &account.shards);
    let shards = shards.filter(|shard| ranges.iter().any(|range| range.overlaps(&shard.range())));
    let files: Vec<_> = shards.flat_map(|shard| &shard.files).collect();
    let mut ids = BTreeSet::new();
    for file in files {
        let anchors = read_anchors(location, &backup.name, file).await?;
        // An invalid id is damage, which the restore's own check reports.
        let found = anchors.iter().filter_map(|anchor| anchor.id.parse::<AnchorId>().ok());
        ids.extend(found.filter(|id| ranges.iter().any(|range| range.contains_id(*id))));
    }
    if ids.is_empty() {
        return Err(BackupError::NotFound("the backup holds no anchor in these ranges".to_owned()));
    }
    Ok(ids)
}
