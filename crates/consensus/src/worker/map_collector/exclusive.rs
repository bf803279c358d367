//! Counts the map files that only one replica keeps, and that its removal would therefore free.

use std::collections::BTreeMap;

use anchorhold_model::{AnchorId, ShardId};
use anchorhold_storage::map_store::{MapHash, MapRef};
use anchorhold_storage::snapshot::{SnapshotDigest, SnapshotFile};

use crate::host::Host;

/// The bytes of those files, for each open replica. It keeps the files of its `rows`, those that its
/// `snapshots` have `named`, and those of its deletes that no checkpoint covers.
pub(super) fn count(
    host: &Host,
    rows: &[(AnchorId, MapRef)],
    snapshots: &[SnapshotFile],
    named: &BTreeMap<SnapshotDigest, Vec<MapRef>>,
) -> BTreeMap<ShardId, u64> {
    let replicas = host.replicas();
    let ranges = replicas.iter().map(|it| (it.state().descriptor.range, it.shard_id()));
    let mut ranges = Vec::from_iter(ranges);
    ranges.sort_unstable_by_key(|(range, _)| range.start);
    let owner = |id: AnchorId| {
        let (range, shard) =
            ranges[..ranges.partition_point(|(it, _)| it.start <= id.key())].last()?;
        range.contains_id(id).then_some(*shard)
    };
    let deleted = host.parts().maps.dropped.uncheckpointed();
    let of_rows = rows.iter().chain(&deleted).map(|(id, file)| (owner(*id), file));
    let of_snapshots = snapshots.iter().flat_map(|snapshot| {
        let files = named.get(&snapshot.digest).into_iter().flatten();
        // A stale copy stays when the replica that has left it goes.
        let shard = host.replica_of_group(snapshot.header.group).map(|it| it.shard_id());
        files.map(move |file| (shard, file))
    });
    // Each file's length, and its replica if there is only one.
    let mut files = BTreeMap::<MapHash, (u32, Option<ShardId>)>::new();
    for (shard, file) in of_rows.chain(of_snapshots) {
        let (_, only) = files.entry(file.hash).or_insert((file.bytes, shard));
        only.take_if(|only| Some(*only) != shard);
    }
    let mut totals = BTreeMap::from_iter(ranges.iter().map(|(_, shard)| (*shard, 0)));
    for (bytes, only) in files.into_values() {
        if let Some(total) = only.and_then(|shard| totals.get_mut(&shard)) {
            *total += u64::from(bytes);
        }
    }
    totals
}
