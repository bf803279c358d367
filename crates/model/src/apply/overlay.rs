use std::collections::BTreeMap;
use std::sync::Arc;

use super::{AnchorChange, Changes, EncodedChange, OperationRecord, Records};
use crate::{
    AliasClaim, Anchor, AnchorId, KeyRange, OperationId, RowTotals, ShardState, Timestamp, Version,
    row,
};

/// What the shard holds after the commands so far: their changes, and the records beneath.
pub(super) struct Overlay<'a, R> {
    records: &'a R,
    /// Dedup entries that the shard may hold.
    pub(super) operations_max: u64,
    pub(super) changes: Changes,
    /// Every change of an anchor's row, in order.
    pub(super) journal: Vec<AnchorChange>,
    /// The values of each change in `journal`.
    pub(super) encoded: Vec<EncodedChange>,
}

impl<'a, R: Records> Overlay<'a, R> {
    pub(super) fn new(records: &'a R, operations_max: u64) -> Self {
        let shard = records.shard().clone();
        let changes = Changes {
            anchors: BTreeMap::new(),
            operations: BTreeMap::new(),
            feature_maps: BTreeMap::new(),
            claims: BTreeMap::new(),
            shard,
            child: None,
            absorbed: None,
        };
        Self { records, operations_max, changes, journal: Vec::new(), encoded: Vec::new() }
    }

    pub(super) fn shard(&self) -> &ShardState {
        &self.changes.shard
    }

    pub(super) fn advance_time(&mut self, time: Timestamp) {
        let shard = &mut self.changes.shard;
        // What a merge has stopped is the same at any later position, its clock included.
        if !shard.is_frozen() {
            shard.shard_time = shard.shard_time.max(time);
        }
    }

    pub(super) fn set_retired(&mut self) {
        self.changes.shard.retired = true;
    }

    /// Counts one more change, and names it.
    pub(super) fn next_version(&mut self) -> Version {
        let shard = &mut self.changes.shard;
        shard.revision = shard.revision.saturating_add(1);
        Version { incarnation: shard.descriptor.epoch.incarnation, revision: shard.revision }
    }

    /// A stored anchor, visible or not.
    pub(super) fn anchor(&self, id: AnchorId) -> Result<Option<Arc<Anchor>>, R::Error> {
        match self.changes.anchors.get(&id) {
            Some(changed) => Ok(changed.clone()),
            None => self.records.anchor(id),
        }
    }

    /// A stored anchor, unless it has expired.
    pub(super) fn visible(&self, stored: Option<Arc<Anchor>>) -> Option<Arc<Anchor>> {
        let shard_time = self.shard().shard_time;
        stored.filter(|anchor| anchor.is_visible(shard_time))
    }

    pub(super) fn operation(
        &self,
        id: AnchorId,
        operation: OperationId,
    ) -> Result<Option<OperationRecord>, R::Error> {
        match self.changes.operations.get(&(id, operation)) {
            Some(changed) => Ok(changed.clone()),
            // A shard that only ever took creates holds none: not worth a look at the store.
            None if self.records.shard().operations == 0 => Ok(None),
            None => self.records.operation(id, operation),
        }
    }

    pub(super) fn claim(&self, slot: AnchorId) -> Result<Option<AliasClaim>, R::Error> {
        match self.changes.claims.get(&slot) {
            Some(changed) => Ok(*changed),
            None => self.records.claim(slot),
        }
    }

    /// Puts a claim in the place of `old`, or removes it.
    pub(super) fn replace_claim(
        &mut self,
        slot: AnchorId,
        old: Option<AliasClaim>,
        new: Option<AliasClaim>,
    ) {
        let shard = &mut self.changes.shard;
        shard.bytes = shard.bytes.saturating_sub(claim_bytes(old)).saturating_add(claim_bytes(new));
        self.changes.claims.insert(slot, new);
    }

    /// What the rows of a range add up to, after the changes so far.
    pub(super) fn totals(&self, range: KeyRange) -> Result<RowTotals, R::Error> {
        let mut totals = self.records.totals(range)?;
        let is_inside = |id: &AnchorId| range.contains_id(*id);
        for (id, anchor) in self.changes.anchors.iter().filter(|(id, _)| is_inside(id)) {
            if let Some(old) = self.records.anchor(*id)? {
                totals.anchors = totals.anchors.saturating_sub(1);
                totals.bytes = totals.bytes.saturating_sub(anchor_bytes(&old));
            }
            if let Some(new) = anchor {
                totals.anchors = totals.anchors.saturating_add(1);
                totals.bytes = totals.bytes.saturating_add(anchor_bytes(new));
            }
        }
        let operations = self.changes.operations.iter();
        for ((id, operation), record) in operations.filter(|((id, _), _)| is_inside(id)) {
            if let Some(old) = self.records.operation(*id, *operation)? {
                totals.operations = totals.operations.saturating_sub(1);
                totals.bytes = totals.bytes.saturating_sub(row::operation_row_bytes(&old));
            }
            if let Some(new) = record {
                totals.operations = totals.operations.saturating_add(1);
                totals.bytes = totals.bytes.saturating_add(row::operation_row_bytes(new));
            }
        }
        for (slot, new) in self.changes.claims.iter().filter(|(slot, _)| is_inside(slot)) {
            let old = claim_bytes(self.records.claim(*slot)?);
            totals.bytes = totals.bytes.saturating_sub(old).saturating_add(claim_bytes(*new));
        }
        Ok(totals)
    }

    /// Puts an anchor's row in the place of `old`, or removes it. The row of a feature map that is
    /// not named any more goes with it; one that is named anew is the caller's to put.
    pub(super) fn replace_anchor(
        &mut self,
        id: AnchorId,
        old: Option<Arc<Anchor>>,
        new: Option<Arc<Anchor>>,
    ) {
        let encode = |anchor: &Anchor| Arc::<[u8]>::from(row::encode_anchor(anchor));
        let (before, after) = (old.as_deref().map(encode), new.as_deref().map(encode));
        let shard = &mut self.changes.shard;
        if let Some((old, value)) = old.as_ref().zip(before.as_ref()) {
            shard.anchors = shard.anchors.saturating_sub(1);
            shard.bytes = shard.bytes.saturating_sub(encoded_anchor_bytes(old, value));
        }
        if let Some((new, value)) = new.as_ref().zip(after.as_ref()) {
            shard.anchors = shard.anchors.saturating_add(1);
            shard.bytes = shard.bytes.saturating_add(encoded_anchor_bytes(new, value));
        }
        let has_map = |anchor: &Anchor| anchor.feature_map.is_some();
        if old.as_deref().is_some_and(has_map) && !new.as_deref().is_some_and(has_map) {
            self.changes.feature_maps.insert(id, None);
        }
        let revision = self.shard().revision;
        self.journal.push(AnchorChange { id, revision, before: old, after: new.clone() });
        self.encoded.push(EncodedChange { before, after });
        self.changes.anchors.insert(id, new);
    }

    /// Keeps a dedup entry where there was none.
    pub(super) fn put_operation(
        &mut self,
        id: AnchorId,
        operation: OperationId,
        record: OperationRecord,
    ) {
        let shard = &mut self.changes.shard;
        shard.operations = shard.operations.saturating_add(1);
        shard.bytes = shard.bytes.saturating_add(row::operation_row_bytes(&record));
        self.changes.operations.insert((id, operation), Some(record));
    }

    /// Erases a dedup entry that is there.
    pub(super) fn remove_operation(
        &mut self,
        id: AnchorId,
        operation: OperationId,
        record: &OperationRecord,
    ) {
        let shard = &mut self.changes.shard;
        shard.operations = shard.operations.saturating_sub(1);
        shard.bytes = shard.bytes.saturating_sub(row::operation_row_bytes(record));
        self.changes.operations.insert((id, operation), None);
    }
}

/// Bytes of an anchor's row and of its feature map's.
fn anchor_bytes(anchor: &Anchor) -> u64 {
    row::anchor_row_bytes(anchor).saturating_add(map_bytes(anchor))
}

/// As [`anchor_bytes`], from the row's value.
fn encoded_anchor_bytes(anchor: &Anchor, value: &[u8]) -> u64 {
    ((row::ANCHOR_KEY_LENGTH + value.len()) as u64).saturating_add(map_bytes(anchor))
}

fn map_bytes(anchor: &Anchor) -> u64 {
    anchor.feature_map.as_ref().map_or(0, row::feature_map_row_bytes)
}

fn claim_bytes(claim: Option<AliasClaim>) -> u64 {
    claim.as_ref().map_or(0, row::claim_row_bytes)
}
