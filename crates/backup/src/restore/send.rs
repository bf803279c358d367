//! Sends the anchors of one file that the cluster lacks, with their feature maps.
//!
//! Invariant: a stored anchor is replaced only under the etag at which it was compared.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};

use anchorhold_client::admin_v1::{self, AnchorToRestore, RestoreResult};
use anchorhold_client::{AdminClient, v1};
use anchorhold_model::Timestamp;
use anchorhold_proto::convert::{anchor_from_wire, time_to_wire};
use anchorhold_proto::limits::BATCH_ITEMS_MAX;
use anchorhold_proto::text::uuid_text;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;

use super::plan::{Planned, Target};
use super::{Counts, Existing, Fate, NAMED_MAX, Omissions, RestoreOptions};
use crate::cluster::{failed, patiently, random, time};
use crate::manifest::{AnchorFile, Sha256};
use crate::verify::{map_of, read_anchors, read_map};
use crate::{Backup, BackupError, Event, Location, Observer};

/// Bytes of anchors and maps in one request, about.
const REQUEST_BYTES_MAX: u64 = 2 << 20;
/// Feature maps of one request that are read at once.
const MAPS_MAX: usize = 4;

/// What all files of one restore share.
pub(super) struct Sender<'a> {
    pub(super) admin: &'a AdminClient,
    pub(super) location: &'a Location,
    pub(super) backup: &'a Backup,
    pub(super) options: &'a RestoreOptions,
    pub(super) observer: Observer<'a>,
    /// When the restore began, by the cluster's clock.
    pub(super) begun: Timestamp,
    /// The ids of anchors whose alias a later anchor of the backup has.
    pub(super) superseded: BTreeSet<String>,
    /// The feature maps whose files are missing or damaged.
    pub(super) lost_maps: BTreeSet<Sha256>,
    pub(super) omissions: Mutex<Omissions>,
}

/// An anchor to write, and the etag that it replaces, or an empty one.
type Item = (v1::Anchor, String);

impl Sender<'_> {
    pub(super) async fn file(
        &self,
        account: &Planned,
        file: &AnchorFile,
    ) -> Result<Counts, BackupError> {
        let mut anchors = read_anchors(self.location, &self.backup.name, file).await?;
        let selection = &self.options.selection;
        if !selection.is_everything() {
            anchors.retain(|it| anchor_from_wire(it.clone()).is_ok_and(|it| selection.holds(&it)));
        }
        let (mut anchors, mut counts) = (anchors.into_iter().peekable(), Counts::default());
        while anchors.peek().is_some() {
            let batch: Vec<_> = anchors.by_ref().take(BATCH_ITEMS_MAX).collect();
            let stored = self.stored(account, &batch).await?;
            let (mut items, mut bytes, mut settled) = (Vec::new(), 0, 0);
            let mut without_alias = Vec::new();
            for mut anchor in batch {
                let stored = stored.get(&anchor.id);
                let fate = self.prepare(account, &mut anchor, stored);
                if fate == Fate::Restored && self.superseded.contains(&anchor.id) {
                    counts.note(&anchor.id, Fate::AliasTaken);
                    self.note_taken_alias(&anchor);
                    if self.options.dry_run || account.target == Target::InUse {
                        settled += 1;
                    } else {
                        without_alias.push(v1::Anchor { alias: String::new(), ..anchor });
                    }
                    continue;
                }
                if self.options.dry_run || !matches!(fate, Fate::Restored | Fate::Overwritten) {
                    counts.note(&anchor.id, fate);
                    settled += 1;
                    continue;
                }
                bytes += anchor.encoded_len() as u64 + map_of(&anchor).map_or(0, |map| map.1);
                items.push((anchor, stored.map(|stored| stored.etag.clone()).unwrap_or_default()));
                if REQUEST_BYTES_MAX <= bytes {
                    self.write(account, std::mem::take(&mut items), &mut counts).await?;
                    bytes = 0;
                }
            }
            (self.observer)(Event::Advance(settled));
            self.write(account, items, &mut counts).await?;
            for anchor in without_alias {
                self.write(account, vec![(anchor, String::new())], &mut Counts::default()).await?;
            }
        }
        Ok(counts)
    }

    /// Decides an anchor's fate, and takes a lost feature map from it, and on request a past expiry.
    fn prepare(
        &self,
        account: &Planned,
        anchor: &mut v1::Anchor,
        stored: Option<&v1::Anchor>,
    ) -> Fate {
        if self.options.existing == Existing::MapsOnly {
            return prepare_map_repair(anchor, stored);
        }
        if self.options.clear_expire_time && has_expired(anchor, self.begun) {
            anchor.expire_time = None;
        }
        let is_map_lost = map_of(anchor).is_some_and(|map| self.lost_maps.contains(&map.0));
        if is_map_lost && stored.is_some_and(|stored| stored.feature_map.is_some()) {
            // The cluster's map may be the last copy.
            return decide(anchor, stored, Existing::MissingOnly, self.begun);
        }
        if is_map_lost {
            anchor.feature_map = None;
        }
        let fate = decide(anchor, stored, self.options.existing, self.begun);
        let is_written = matches!(fate, Fate::Restored | Fate::Overwritten);
        let create_time = time(anchor.create_time).unwrap_or_default();
        if is_written
            && !self.options.include_erased
            && account.subjects.is_erased(&anchor.creator, create_time)
        {
            return Fate::Erased;
        }
        // A resumed restore also lists those that its first run has written.
        if is_map_lost && (is_written || fate == Fate::Unchanged) {
            (self.observer)(Event::Note(format!(
                "{}: its feature map is lost or archived",
                anchor.id
            )));
            let mut omissions = self.omissions.lock().unwrap_or_else(PoisonError::into_inner);
            omissions.without_map += 1;
            if omissions.without_map_ids.len() < NAMED_MAX {
                omissions.without_map_ids.push(anchor.id.clone());
            }
        }
        fate
    }

    /// What the cluster holds under the ids of some anchors.
    pub(super) async fn stored(
        &self,
        account: &Planned,
        anchors: &[v1::Anchor],
    ) -> Result<BTreeMap<String, v1::Anchor>, BackupError> {
        if account.target == Target::New {
            return Ok(BTreeMap::new());
        }
        let ids = anchors.iter().map(|anchor| anchor.id.clone()).collect();
        let request = admin_v1::GetStoredAnchorsRequest { ids };
        let read =
            patiently(self.observer, || self.admin.get_stored_anchors(request.clone())).await;
        let stored = read.map_err(failed(format!("read anchors of {}", account.account.name)))?;
        Ok(stored.anchors.into_iter().map(|anchor| (anchor.id.clone(), anchor)).collect())
    }

    pub(super) async fn write(
        &self,
        account: &Planned,
        items: Vec<Item>,
        counts: &mut Counts,
    ) -> Result<(), BackupError> {
        if items.is_empty() {
            return Ok(());
        }
        let with_maps = stream::iter(items).map(|(anchor, replaces_etag)| async move {
            let feature_map = match map_of(&anchor) {
                Some(map) => read_map(self.location, map).await?,
                None => bytes::Bytes::new(),
            };
            Ok::<_, BackupError>(AnchorToRestore {
                anchor: Some(anchor),
                feature_map,
                replaces_etag,
            })
        });
        let backup_time = time_to_wire(Timestamp(self.backup.manifest.header.begin_time_ms));
        let request = admin_v1::RestoreAnchorsRequest {
            anchors: with_maps.buffered(MAPS_MAX).try_collect().await?,
            backup_time: (account.target != Target::InUse).then_some(backup_time),
            request_id: uuid_text(random()),
            include_erased: Some(self.options.include_erased),
        };
        let written =
            patiently(self.observer, || self.admin.restore_anchors(request.clone())).await;
        let written =
            written.map_err(failed(format!("write anchors of {}", account.account.name)))?;
        if let Some(ahead) = time(written.shard_time) {
            self.omissions.lock().unwrap_or_else(PoisonError::into_inner).shard_time = Some(ahead);
        }
        // An anchor may expire during the restore. One that only a wrong clock hides keeps its expiry.
        let clears_expiry = self.options.clear_expire_time && written.shard_time.is_none();
        let (mut results, mut without_alias) = (written.results(), Vec::new());
        let mut without_expiry = Vec::new();
        for item in &request.anchors {
            let fate = fate_of(results.next(), item)?;
            if let Some(anchor) = item.anchor.as_ref().filter(|it| it.expire_time.is_some())
                && fate == Fate::Expired
                && clears_expiry
            {
                let anchor = v1::Anchor { expire_time: None, ..anchor.clone() };
                without_expiry.push((anchor, item.replaces_etag.clone()));
                continue;
            }
            counts.note(item.anchor.as_ref().map_or("", |anchor| &anchor.id), fate);
            if let (Fate::AliasTaken, Some(anchor)) = (fate, &item.anchor) {
                self.note_taken_alias(anchor);
            }
            // An interrupted restore by an earlier release may have given the alias to the older anchor.
            if fate == Fate::AliasTaken && account.target != Target::InUse {
                let anchor = item.anchor.iter().filter(|anchor| !anchor.alias.is_empty());
                let anchor = anchor.map(|it| v1::Anchor { alias: String::new(), ..it.clone() });
                without_alias.extend(anchor.map(|anchor| (anchor, item.replaces_etag.clone())));
            }
        }
        let settled = request.anchors.len() - without_alias.len() - without_expiry.len();
        (self.observer)(Event::Advance(settled as u64));
        Box::pin(self.write(account, without_expiry, counts)).await?;
        Box::pin(self.write(account, without_alias, &mut Counts::default())).await
    }

    fn note_taken_alias(&self, anchor: &v1::Anchor) {
        let mut omissions = self.omissions.lock().unwrap_or_else(PoisonError::into_inner);
        if omissions.taken_aliases.len() < NAMED_MAX {
            omissions.taken_aliases.insert(anchor.id.clone(), anchor.alias.clone());
        }
    }
}

fn fate_of(result: Option<RestoreResult>, item: &AnchorToRestore) -> Result<Fate, BackupError> {
    match result {
        Some(RestoreResult::Restored) if item.replaces_etag.is_empty() => Ok(Fate::Restored),
        Some(RestoreResult::Restored) => Ok(Fate::Overwritten),
        Some(RestoreResult::Changed) => Ok(Fate::Changed),
        Some(RestoreResult::Expired) => Ok(Fate::Expired),
        Some(RestoreResult::Erased) => Ok(Fate::Erased),
        Some(RestoreResult::AliasTaken) => Ok(Fate::AliasTaken),
        Some(RestoreResult::Unspecified) | None => {
            Err(BackupError::InvalidAnswer("no result for an anchor"))
        }
    }
}

/// Puts the stored anchor in the place of the backup's if both name the same map, so that the write undoes
/// no later change.
pub(crate) fn prepare_map_repair(anchor: &mut v1::Anchor, stored: Option<&v1::Anchor>) -> Fate {
    let map = map_of(anchor);
    let Some(stored) = stored.filter(|stored| map.is_some() && map_of(stored) == map) else {
        return Fate::Kept;
    };
    anchor.clone_from(stored);
    Fate::Overwritten
}

fn has_expired(anchor: &v1::Anchor, now: Timestamp) -> bool {
    time(anchor.expire_time).is_some_and(|expiry| expiry <= now)
}

/// What is to become of an anchor of the backup, if nothing changes until it is written.
pub(crate) fn decide(
    anchor: &v1::Anchor,
    stored: Option<&v1::Anchor>,
    existing: Existing,
    begun: Timestamp,
) -> Fate {
    let is_same = |stored: &v1::Anchor| {
        // An earlier restore may have given it another version.
        let (etag, revision) = (anchor.etag.clone(), anchor.revision);
        *anchor == v1::Anchor { etag, revision, ..stored.clone() }
    };
    match stored {
        Some(stored) if is_same(stored) => Fate::Unchanged,
        Some(_) if existing != Existing::Overwrite => Fate::Kept,
        _ if has_expired(anchor, begun) => Fate::Expired,
        Some(stored) if Some(begun) < time(stored.update_time) => Fate::Changed,
        Some(_) => Fate::Overwritten,
        None => Fate::Restored,
    }
}
