use std::sync::Arc;

use super::overlay::Overlay;
use super::{OperationRecord, Records, is_anchor_due, is_operation_due};
use crate::cover::DRIFT_M_MAX;
use crate::{
    Anchor, AnchorId, AnchorPatch, Command, FeatureMap, FieldEdit, OperationId, Outcome, Pose,
    Rejection, Timestamp, Version, Write, digest, edit,
};

/// What a write does unless the store fails: it takes effect, or it is rejected.
type Effect = Result<Outcome, Rejection>;

impl<R: Records> Overlay<'_, R> {
    /// Runs one command.
    pub(super) fn run(&mut self, command: &Command) -> Result<Outcome, R::Error> {
        match &command.write {
            Write::Create(anchor) | Write::CreateMapped { anchor, .. } => {
                self.run_keyed(command, anchor.id)
            }
            Write::Restore(restore) => self.run_keyed(command, restore.anchor.id),
            Write::Update { id, .. }
            | Write::Edit { id, .. }
            | Write::Delete { id, .. }
            | Write::Erase { id, .. }
            | Write::SetHostedMap { id, .. }
            | Write::SetFeatureMap { id, .. } => self.run_keyed(command, *id),
            Write::Alias(step) => self.alias_step(command, step),
            Write::Claimed { id, write_before, write } => {
                self.run_claimed(command, (*id, *write_before), write)
            }
            Write::Guarded { id, guard, write } => self.run_guarded(command, (*id, guard), write),
            // Time has moved on already, whoever asked for it.
            Write::Tick => Ok(Outcome::Ticked),
            Write::Retire { only_asks } => Ok(self.retire(command, *only_asks)),
            Write::Sweep { anchors, operations } => self.sweep(anchors, operations),
            Write::PrepareSplit { at } => Ok(self.prepare_split(command, *at)),
            Write::Split { at, child } => self.split(command, *at, *child),
            Write::Merge(step) => Ok(self.merge(command, step)),
            Write::Incarnate { incarnation } => {
                let epoch = &mut self.changes.shard.descriptor.epoch;
                epoch.incarnation = epoch.incarnation.max(u32::from(*incarnation));
                Ok(Outcome::Ticked)
            }
        }
    }

    /// Runs a write to one anchor, once.
    fn run_keyed(&mut self, command: &Command, id: AnchorId) -> Result<Outcome, R::Error> {
        let descriptor = &self.shard().descriptor;
        if !command.epoch.routes_to(descriptor.epoch) || !descriptor.range.contains_id(id) {
            return Ok(self.stale_epoch());
        }
        let write_digest = || write_digest(&command.write);
        if let Some(record) = self.operation(id, command.operation)? {
            return Ok(self.repeat(self.anchor(id)?, &record, write_digest()));
        }
        // Read once: a look at the store costs more than the rest of a create.
        let stored = self.anchor(id)?;
        let created = stored.as_ref().filter(|old| old.created_by == Some(command.operation));
        if let Some(record) = created.map(|old| creation_record(old)) {
            return Ok(self.repeat(stored, &record, write_digest()));
        }
        if self.shard().is_frozen() {
            return Ok(Outcome::Rejected(Rejection::Merging));
        }
        if self.shard().retired {
            return Ok(Outcome::Rejected(Rejection::Retired));
        }
        let has_entry = needs_dedup_entry(&command.write);
        let operations = self.shard().operations;
        // A change keeps its own entry and, the first time, its anchor's create.
        if has_entry && self.operations_max < operations.saturating_add(2) {
            return Ok(Outcome::Rejected(Rejection::OperationsFull { operations }));
        }
        let effect = match &command.write {
            Write::Create(anchor) => self.create(stored, command.operation, anchor, None),
            Write::CreateMapped { anchor, map } => {
                self.create(stored, command.operation, anchor, Some(map))
            }
            Write::Update { patch, if_version, .. } => self.update(stored, patch, &[], *if_version),
            Write::Edit { patch, edits, if_version, .. } => {
                self.edit(stored, patch, edits, *if_version)
            }
            Write::Delete { if_version, .. } => self.delete(self.visible(stored), *if_version),
            Write::Erase { version, .. } => self.delete(stored, Some(*version)),
            Write::Restore(restore) => self.restore(stored, restore),
            Write::SetFeatureMap { map, if_version, .. } => {
                self.set_feature_map(stored, map.as_ref(), None, *if_version)
            }
            Write::SetHostedMap { map, quality, if_version, .. } => {
                self.set_feature_map(stored, Some(map), Some(*quality), *if_version)
            }
            Write::Tick
            | Write::Retire { .. }
            | Write::Sweep { .. }
            | Write::PrepareSplit { .. }
            | Write::Split { .. }
            | Write::Incarnate { .. }
            | Write::Alias(_)
            | Write::Claimed { .. }
            | Write::Guarded { .. }
            | Write::Merge(_) => Ok(Outcome::Ticked),
        };
        match effect {
            Ok(outcome) if !has_entry => Ok(outcome),
            Ok(outcome) => {
                let time = self.shard().shard_time;
                let outcome_kept = without_anchor(&outcome);
                let kept =
                    OperationRecord { time, write_digest: write_digest(), outcome: outcome_kept };
                self.put_operation(id, command.operation, kept);
                Ok(outcome)
            }
            Err(rejection) => Ok(Outcome::Rejected(rejection)),
        }
    }

    /// Closes an empty shard for good. Decided here, in the log's order: whatever was written
    /// before keeps the shard open, whatever comes after is refused. A create that was delayed until
    /// its anchor was deleted would take effect in the shard that comes next, which knows nothing of
    /// it: so dedup entries keep the shard open, too.
    fn retire(&mut self, command: &Command, only_asks: bool) -> Outcome {
        let shard = self.shard();
        if !command.epoch.routes_to(shard.descriptor.epoch) {
            return self.stale_epoch();
        }
        let revision = shard.revision;
        if shard.retired {
            return Outcome::Retired { revision };
        }
        let (anchors, operations) = (shard.anchors, shard.operations);
        // Claims of aliases are counted in the bytes only.
        if 0 < anchors + operations || 0 < shard.bytes {
            return Outcome::Rejected(Rejection::NotEmpty { anchors, operations });
        }
        if shard.merging.is_some() {
            return Outcome::Rejected(Rejection::Merging);
        }
        if !only_asks {
            self.set_retired();
        }
        Outcome::Retired { revision }
    }

    /// Answers an operation that has taken effect before, with the anchor as it is now.
    pub(super) fn repeat(
        &self,
        stored: Option<Arc<Anchor>>,
        record: &OperationRecord,
        write_digest: u64,
    ) -> Outcome {
        // An abandoned attempt has no digest of its own.
        let is_abandoned = record.outcome == Outcome::Rejected(Rejection::Abandoned);
        if record.write_digest != write_digest && !is_abandoned {
            return Outcome::Rejected(Rejection::RequestIdReused);
        }
        match &record.outcome {
            Outcome::Written { version, time, anchor: _ } => {
                let anchor = self.visible(stored);
                Outcome::Written { version: *version, time: *time, anchor }
            }
            outcome @ (Outcome::Deleted { .. }
            | Outcome::Ticked
            | Outcome::Retired { .. }
            | Outcome::Swept { .. }
            | Outcome::SplitPrepared
            | Outcome::Split { .. }
            | Outcome::Merged(_)
            | Outcome::Alias(_)
            | Outcome::Rejected(_)) => outcome.clone(),
        }
    }

    /// Keeps an anchor's create as a dedup entry, before the row that names it is changed. It is
    /// kept from now on, not from when it was applied: so entries come in the order of their time.
    pub(super) fn keep_creation(&mut self, anchor: &Anchor) {
        let Some(operation) = anchor.created_by else { return };
        let record = creation_record(anchor);
        let now = self.shard().shard_time;
        if !is_operation_due(&record, now) {
            self.put_operation(anchor.id, operation, OperationRecord { time: now, ..record });
        }
    }

    fn create(
        &mut self,
        stored: Option<Arc<Anchor>>,
        operation: OperationId,
        anchor: &Anchor,
        map: Option<&FeatureMap>,
    ) -> Effect {
        let time = self.shard().shard_time;
        // An expired row counts as well: versions of one id must never go back.
        if stored.is_some() {
            return Err(Rejection::AnchorExists);
        }
        check_home(anchor.id, &anchor.pose)?;
        check_expiry(anchor.expire_time, time)?;
        anchor.check_links(None)?;
        let version = self.next_version();
        let anchor = Anchor {
            create_time: time,
            update_time: time,
            version,
            created_by: Some(operation),
            feature_map: map.map(FeatureMap::summary),
            map_quality: map.and(anchor.map_quality),
            ..anchor.clone()
        };
        if let Some(map) = map {
            self.changes.feature_maps.insert(anchor.id, Some(map.clone()));
        }
        Ok(self.write(None, anchor))
    }

    fn update(
        &mut self,
        stored: Option<Arc<Anchor>>,
        patch: &AnchorPatch,
        edits: &[FieldEdit],
        if_version: Option<Version>,
    ) -> Effect {
        let old = self.visible(stored).ok_or(Rejection::AnchorNotFound)?;
        check_version(&old, if_version)?;
        patch.pose.as_ref().map_or(Ok(()), |pose| check_home(old.id, pose))?;
        check_expiry(patch.expire_time.flatten(), self.shard().shard_time)?;
        let mut anchor = patched(&old, patch, edits);
        anchor.check_links(Some(&old))?;
        self.keep_creation(&old);
        let version = self.next_version();
        anchor.update_time = self.shard().shard_time;
        anchor.version = version;
        anchor.created_by = None;
        Ok(self.write(Some(old), anchor))
    }

    fn edit(
        &mut self,
        stored: Option<Arc<Anchor>>,
        patch: &AnchorPatch,
        edits: &[FieldEdit],
        if_version: Option<Version>,
    ) -> Effect {
        let old = self.visible(stored).ok_or(Rejection::AnchorNotFound)?;
        check_version(&old, if_version)?;
        let patch = edit::resolve(&old, patch, edits)?;
        self.update(Some(old), &patch, edits, None)
    }

    fn set_feature_map(
        &mut self,
        stored: Option<Arc<Anchor>>,
        map: Option<&FeatureMap>,
        map_quality: Option<crate::MapQuality>,
        if_version: Option<Version>,
    ) -> Effect {
        let old = self.visible(stored).ok_or(Rejection::AnchorNotFound)?;
        check_version(&old, if_version)?;
        if map.is_none() && old.feature_map.is_none() {
            return Err(Rejection::FeatureMapNotFound);
        }
        self.keep_creation(&old);
        let anchor = Anchor {
            update_time: self.shard().shard_time,
            version: self.next_version(),
            created_by: None,
            feature_map: map.map(FeatureMap::summary),
            map_quality,
            ..Anchor::clone(&old)
        };
        if let Some(map) = map {
            self.changes.feature_maps.insert(old.id, Some(map.clone()));
        }
        Ok(self.write(Some(old), anchor))
    }

    fn write(&mut self, old: Option<Arc<Anchor>>, anchor: Anchor) -> Outcome {
        let (version, time) = (anchor.version, anchor.update_time);
        let anchor = Arc::new(anchor);
        self.replace_anchor(anchor.id, old, Some(anchor.clone()));
        Outcome::Written { version, time, anchor: Some(anchor) }
    }

    fn delete(&mut self, found: Option<Arc<Anchor>>, if_version: Option<Version>) -> Effect {
        let old = found.ok_or(Rejection::AnchorNotFound)?;
        check_version(&old, if_version)?;
        self.keep_creation(&old);
        let version = self.next_version();
        self.replace_anchor(old.id, Some(old), None);
        Ok(Outcome::Deleted { version })
    }

    /// Erases what is due. No epoch is checked: what is not this shard's is left alone.
    fn sweep(
        &mut self,
        ids: &[AnchorId],
        operation_ids: &[(AnchorId, OperationId)],
    ) -> Result<Outcome, R::Error> {
        let (range, time) = (self.shard().descriptor.range, self.shard().shard_time);
        if self.shard().is_frozen() {
            return Ok(Outcome::Rejected(Rejection::Merging));
        }
        let (mut anchors, mut operations) = (0_u32, 0_u32);
        for id in ids.iter().copied().filter(|id| range.contains_id(*id)) {
            if let Some(old) = self.anchor(id)?.filter(|old| is_anchor_due(old, time)) {
                self.replace_anchor(id, Some(old), None);
                anchors = anchors.saturating_add(1);
            }
        }
        for (id, operation) in operation_ids.iter().filter(|(id, _)| range.contains_id(*id)) {
            let record = self.operation(*id, *operation)?;
            if let Some(record) = record.filter(|record| is_operation_due(record, time)) {
                self.remove_operation(*id, *operation, &record);
                operations = operations.saturating_add(1);
            }
        }
        if 0 < anchors {
            self.next_version();
        }
        Ok(Outcome::Swept { anchors, operations })
    }
}

/// Whether a write that takes effect leaves a dedup entry. The anchor's row names its create.
fn needs_dedup_entry(write: &Write) -> bool {
    if let Write::Restore(restore) = write {
        return restore.is_deduplicated();
    }
    !matches!(write, Write::Create(_) | Write::CreateMapped { .. })
}

/// What the create of an anchor did, read from the anchor as it was created.
pub(super) fn creation_record(anchor: &Anchor) -> OperationRecord {
    let (version, time) = (anchor.version, anchor.create_time);
    let outcome = Outcome::Written { version, time, anchor: None };
    OperationRecord { time, write_digest: create_digest(anchor), outcome }
}

/// Digest of what the client asked for, to tell a retry from another write under its name.
pub(super) fn write_digest(write: &Write) -> u64 {
    match write {
        // A retry may have built another map.
        Write::Create(anchor) | Write::CreateMapped { anchor, .. } => create_digest(anchor),
        // The map's own hash stands for its content.
        Write::SetFeatureMap { id, map, if_version } => {
            digest::content_digest(&(id, map.as_ref().map(FeatureMap::summary), if_version))
        }
        // A retry may come after the cluster was finalized, and must be the same write.
        Write::SetHostedMap { id, map, if_version, .. } => {
            digest::content_digest(&(id, Some(map.summary()), if_version))
        }
        Write::Restore(restore) => digest::content_digest(&(&restore.anchor, restore.mode)),
        Write::Update { .. }
        | Write::Edit { .. }
        | Write::Delete { .. }
        | Write::Erase { .. }
        | Write::Tick
        | Write::Retire { .. }
        | Write::Sweep { .. }
        | Write::PrepareSplit { .. }
        | Write::Merge(_)
        | Write::Incarnate { .. }
        | Write::Alias(_)
        | Write::Claimed { .. }
        | Write::Guarded { .. }
        | Write::Split { .. } => digest::content_digest(write),
    }
}

/// Digest of a create: without what `apply` sets, which a retry over another node may carry
/// differently.
fn create_digest(anchor: &Anchor) -> u64 {
    let unset = Timestamp(0);
    let as_asked = Anchor {
        create_time: unset,
        update_time: unset,
        version: Version::default(),
        created_by: None,
        feature_map: None,
        map_quality: None,
        ..anchor.clone()
    };
    digest::content_digest(&Write::Create(Box::new(as_asked)))
}

fn without_anchor(outcome: &Outcome) -> Outcome {
    match outcome {
        Outcome::Written { version, time, anchor: _ } => {
            Outcome::Written { version: *version, time: *time, anchor: None }
        }
        Outcome::Deleted { .. }
        | Outcome::Ticked
        | Outcome::Retired { .. }
        | Outcome::Swept { .. }
        | Outcome::SplitPrepared
        | Outcome::Merged(_)
        | Outcome::Alias(_)
        | Outcome::Split { .. }
        | Outcome::Rejected(_) => outcome.clone(),
    }
}

pub(super) fn check_version(anchor: &Anchor, if_version: Option<Version>) -> Result<(), Rejection> {
    match if_version {
        Some(version) if version != anchor.version => {
            Err(Rejection::VersionMismatch { current: anchor.version })
        }
        Some(_) | None => Ok(()),
    }
}

/// A pose must stay near the home that the id tells: coverings rely on it.
pub(super) fn check_home(id: AnchorId, pose: &Pose) -> Result<(), Rejection> {
    let distance_m = id.home_distance_m(pose).ok_or(Rejection::SpaceChanged)?;
    if distance_m <= DRIFT_M_MAX { Ok(()) } else { Err(Rejection::DriftTooFar { distance_m }) }
}

pub(super) fn check_expiry(
    expire_time: Option<Timestamp>,
    shard_time: Timestamp,
) -> Result<(), Rejection> {
    match expire_time {
        Some(expire_time) if expire_time <= shard_time => Err(Rejection::AlreadyExpired),
        Some(_) | None => Ok(()),
    }
}

fn patched(old: &Anchor, patch: &AnchorPatch, edits: &[FieldEdit]) -> Anchor {
    Anchor {
        pose: patch.pose.unwrap_or(old.pose),
        accuracy: patch.accuracy.unwrap_or(old.accuracy),
        properties: patch.properties.as_ref().map_or_else(|| old.properties.clone(), Into::into),
        tags: patch.tags.as_ref().map_or_else(|| old.tags.clone(), Into::into),
        expire_time: patch.expire_time.unwrap_or(old.expire_time),
        quality: patch.quality.unwrap_or(old.quality),
        creator: old.creator.clone(),
        feature_map: old.feature_map.clone(),
        alias: old.alias.clone(),
        audience: edit::audience(edits).unwrap_or(&old.audience).clone(),
        links: edit::links(edits).unwrap_or(&old.links).to_vec(),
        ..*old
    }
}
