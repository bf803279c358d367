//! Finds the feature maps that the cluster cannot read, and writes them again.
//!
//! It reads every map of an account, because a node may not know of the damage yet. A map is taken from the
//! location by its checksum, whichever point has brought it there.

use std::time::Duration;

use anchorhold_client::{Reason, admin_v1, v1};
use anchorhold_model::{AccountNumber, AnchorId, Key, KeyRange};
use anchorhold_proto::convert::{anchor_from_wire, key_from_wire, range_to_wire};
use anchorhold_proto::limits::BACKUP_FORMAT_3;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;

use super::plan::Planned;
use super::send::{Sender, prepare_map_repair};
use super::{AccountReport, Counts, Fate, Restored};
use crate::cluster::{failed, patiently};
use crate::verify::{map_of, read_map};
use crate::{BackupError, Event};

/// Maps that are read before the unreadable ones among them are written.
const BATCH_MAPS_MAX: usize = 64;
/// Maps that are read or written at once.
const MAPS_MAX: usize = 16;
/// Views that may be lost in a row without progress.
const VIEWS_LOST_MAX: u32 = 20;
/// The pause after the first lost view; it grows by as much with each.
const PAUSE: Duration = Duration::from_millis(100);

/// Counts a readable map as unchanged, a repaired one as overwritten, and one without a copy as kept.
pub(super) struct Repair<'a>(pub(super) &'a Sender<'a>);

impl Repair<'_> {
    pub(super) async fn accounts(&self, planned: &[Planned]) -> Result<Restored, BackupError> {
        let files = planned.iter().flat_map(|it| self.0.backup.manifest.accounts[it.index].files());
        let total = files.map(|file| file.feature_maps).sum();
        (self.0.observer)(Event::Begin { what: "feature maps checked", total });
        let mut accounts = Vec::new();
        for one in planned {
            accounts.push(AccountReport {
                counts: self.account(one).await?,
                ..AccountReport::new(one)
            });
        }
        Ok(Restored { accounts })
    }

    async fn account(&self, account: &Planned) -> Result<Counts, BackupError> {
        let mut rest = KeyRange::of_account(AccountNumber(account.account.number));
        let (mut counts, mut lost) = (Counts::default(), 0);
        loop {
            let start = rest.start;
            match self.shard(account, &mut rest, &mut counts).await {
                Ok(Some(next)) if start < next => (rest.start, lost) = (next, 0),
                Ok(Some(_)) => return Err(BackupError::InvalidAnswer("a view of no keys")),
                Ok(None) => return Ok(counts),
                Err(BackupError::Cluster { source, .. })
                    if source.reason() == Some(Reason::ViewLost) && lost < VIEWS_LOST_MAX =>
                {
                    lost = if start == rest.start { lost + 1 } else { 0 };
                    tokio::time::sleep(PAUSE * lost).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Repairs the maps in the first shard of `rest`, whose start follows the progress. Returns where the
    /// next shard begins.
    async fn shard(
        &self,
        account: &Planned,
        rest: &mut KeyRange,
        counts: &mut Counts,
    ) -> Result<Option<Key>, BackupError> {
        let Sender { admin, observer, options, .. } = *self.0;
        let (v1::KeyRange { start, end }, format) = (range_to_wire(rest), BACKUP_FORMAT_3);
        let mut request = admin_v1::ReadShardRequest { start, end, format, ..Default::default() };
        let mut next = None;
        loop {
            let page = patiently(observer, || admin.read_shard(request.clone())).await;
            let page = page.map_err(failed(format!("read anchors of {}", account.account.name)))?;
            if request.cursor.is_empty() {
                next = key_from_wire(&page.end).ok().filter(|end| Some(*end) != rest.end);
            }
            request.cursor = page.next_cursor;
            let decoded = admin_v1::BackupAnchors::decode(page.anchors);
            let mut anchors =
                decoded.map_err(|_| BackupError::InvalidAnswer("an unreadable page"))?.anchors;
            anchors.retain(|anchor| {
                anchor.feature_map.is_some()
                    && anchor_from_wire(anchor.clone()).is_ok_and(|it| options.selection.holds(&it))
            });
            for batch in anchors.chunks(BATCH_MAPS_MAX) {
                counts.add(self.batch(account, batch, &request.cursor).await?);
                if let Some(id) = batch.last().and_then(|it| it.id.parse::<AnchorId>().ok()) {
                    rest.start = Key(id.key().0.saturating_add(1));
                }
            }
            if request.cursor.is_empty() {
                return Ok(next);
            }
        }
    }

    async fn batch(
        &self,
        account: &Planned,
        anchors: &[v1::Anchor],
        cursor: &Bytes,
    ) -> Result<Counts, BackupError> {
        let reads = stream::iter(anchors).map(|anchor| self.is_readable(&anchor.id, cursor));
        let readable: Vec<bool> = reads.buffered(MAPS_MAX).try_collect().await?;
        let (mut counts, mut lost) = (Counts::default(), Vec::new());
        for (anchor, is_readable) in anchors.iter().zip(readable) {
            if is_readable {
                counts.note(&anchor.id, Fate::Unchanged);
            } else {
                lost.push(anchor.clone());
            }
        }
        if !lost.is_empty() {
            // The view may be minutes old. An anchor that has another map by now needs no repair.
            let stored = self.0.stored(account, &lost).await?;
            lost.retain_mut(|anchor| {
                let stored = stored.get(&anchor.id);
                prepare_map_repair(anchor, stored) == Fate::Overwritten
            });
        }
        (self.0.observer)(Event::Advance((anchors.len() - lost.len()) as u64));
        let writes = stream::iter(lost).map(|anchor| self.write(account, anchor));
        let mut writes = writes.buffer_unordered(MAPS_MAX);
        while let Some(written) = writes.try_next().await? {
            counts.add(written);
        }
        Ok(counts)
    }

    async fn is_readable(&self, id: &str, cursor: &Bytes) -> Result<bool, BackupError> {
        let read = || async {
            let (cursor, id) = (cursor.clone(), id.to_owned());
            let request = admin_v1::ReadShardFeatureMapRequest { cursor, id };
            // The second says that only a node that is down may still have the map.
            let unreadable = [Some(Reason::ReplicaDamaged), Some(Reason::ShardUnavailable)];
            match self.0.admin.read_shard_feature_map(request).await {
                Err(error) if unreadable.contains(&error.reason()) => Ok(false),
                read => read.map(|_| true),
            }
        };
        let is_readable = patiently(self.0.observer, read).await;
        is_readable.map_err(failed(format!("read the feature map of {id}")))
    }

    async fn write(&self, account: &Planned, anchor: v1::Anchor) -> Result<Counts, BackupError> {
        let (id, etag, mut counts) = (anchor.id.clone(), anchor.etag.clone(), Counts::default());
        let written = match map_of(&anchor).filter(|_| self.0.options.dry_run) {
            Some(map) => {
                read_map(self.0.location, map).await.map(|_| counts.note(&id, Fate::Overwritten))
            }
            None => self.0.write(account, vec![(anchor, etag)], &mut counts).await,
        };
        let Err(BackupError::Damaged(problems)) = written else { return written.map(|()| counts) };
        for problem in problems {
            (self.0.observer)(Event::Note(format!(
                "{id}: its feature map is not repaired: {problem}"
            )));
        }
        counts.note(&id, Fate::Kept);
        Ok(counts)
    }
}
