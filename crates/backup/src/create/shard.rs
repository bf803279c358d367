//! Copies a range of keys to a location, each shard of it from one point-in-time view.
//!
//! A view that is lost is read again from its beginning: pages of two moments are never mixed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anchorhold_client::{AdminClient, ClientError, Reason, admin_v1};
use anchorhold_model::KeyRange;
use anchorhold_proto::convert::{key_from_wire, range_to_wire};
use anchorhold_proto::limits::BACKUP_FORMAT_3;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;
use tonic::Code;

use crate::chain::Layer;
use crate::cluster::{self, failed, patiently};
use crate::manifest::{self, AnchorFile, HexKey, PROGRESS, Sha256, Shard};
use crate::verify::{map_of, read_map};
use crate::{BackupError, Event, Location, Observer};

/// Views of one shard that may be lost in a row. Each leaves fewer feature maps to be copied.
const VIEWS_LOST_MAX: u32 = 20;
/// The same for an increment, whose other accounts wait meanwhile.
const INCREMENT_VIEWS_LOST_MAX: u32 = 4;
/// The pause after the first lost view; it grows by as much with each.
const PAUSE: Duration = Duration::from_millis(100);
/// Feature maps of one shard that are copied at once.
const MAPS_MAX: usize = 4;

/// What all shards of one backup or increment share.
#[derive(Clone, Copy)]
pub(crate) struct Copier<'a> {
    pub(crate) admin: &'a AdminClient,
    pub(crate) location: &'a Location,
    /// Nodes of an earlier one refuse.
    pub(crate) cluster_epoch: u32,
    /// Where the pages go.
    pub(crate) directory: &'a str,
    pub(crate) purpose: Purpose,
    pub(crate) observer: Observer<'a>,
    pub(crate) maps_written: &'a AtomicU64,
}

/// What the shards are copied for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// It records its progress, and outlasts failures.
    Full,
    /// It gives up soon: the next round tries again.
    Increment,
}

/// Counts each anchor of a range once, however often it is read.
#[derive(Default)]
struct Tally {
    read: u64,
    told: u64,
}

impl Copier<'_> {
    /// The shards of the range as they are found; `None` if its account was deleted. With `after`, a shard
    /// may come as its changes since then.
    pub(crate) async fn copy_range(
        &self,
        mut range: KeyRange,
        after: Option<admin_v1::ShardPosition>,
    ) -> Result<Option<Vec<Layer>>, BackupError> {
        let (mut layers, mut lost, mut tally) = (Vec::new(), 0, Tally::default());
        let is_full = self.purpose == Purpose::Full;
        let lost_max = if is_full { VIEWS_LOST_MAX } else { INCREMENT_VIEWS_LOST_MAX };
        loop {
            let read_before = tally.read;
            let layer = match self.copy_shard(range, after, &mut tally).await {
                Ok(layer) => layer,
                Err(error) if is(&error, Reason::AccountNotFound) => return Ok(None),
                Err(error) if is(&error, Reason::ViewLost) && lost < lost_max => {
                    (lost, tally.read) = (lost + 1, read_before);
                    tokio::time::sleep(PAUSE * lost).await;
                    continue;
                }
                Err(error) => return Err(error),
            };
            let shard = &layer.shard;
            if is_full && !shard.files.is_empty() {
                let path =
                    format!("{}/{PROGRESS}/{}.json", self.directory, String::from(shard.start));
                manifest::write_json(self.location, &path, shard).await?;
            }
            let next = shard.range().end.filter(|end| range.contains(*end));
            layers.push(layer);
            let Some(next) = next else { return Ok(Some(layers)) };
            (range.start, lost) = (next, 0);
        }
    }

    /// Copies what the shard that owns the range's first key holds of the range.
    async fn copy_shard(
        &self,
        range: KeyRange,
        after: Option<admin_v1::ShardPosition>,
        tally: &mut Tally,
    ) -> Result<Layer, BackupError> {
        let (wire, cursor, format) = (range_to_wire(&range), Bytes::new(), BACKUP_FORMAT_3);
        let mut request = admin_v1::ReadShardRequest {
            start: wire.start,
            end: wire.end,
            cursor,
            after,
            format,
            cluster_epoch_min: self.cluster_epoch,
        };
        let mut page = self.read(&request, range).await?;
        let (mut shard, only_changes) = (shard_of(range, &page)?, page.only_changes);
        loop {
            request.cursor = page.next_cursor;
            if !page.anchors.is_empty() {
                shard.files.push(self.copy_page(page.anchors, &request.cursor, tally).await?);
            }
            if request.cursor.is_empty() {
                return Ok(Layer { shard, only_changes });
            }
            page = self.read(&request, range).await?;
        }
    }

    async fn read(
        &self,
        request: &admin_v1::ReadShardRequest,
        range: KeyRange,
    ) -> Result<admin_v1::ReadShardResponse, BackupError> {
        let page = self.call(|| self.admin.read_shard(request.clone())).await;
        page.map_err(failed(format!("read the keys {range}")))
    }

    async fn call<T, Call: Future<Output = Result<T, ClientError>>>(
        &self,
        call: impl Fn() -> Call,
    ) -> Result<T, ClientError> {
        match self.purpose {
            Purpose::Full => patiently(self.observer, call).await,
            Purpose::Increment => call().await,
        }
    }

    /// Writes the feature maps of a page that the location lacks, and then the page as it came.
    async fn copy_page(
        &self,
        content: Bytes,
        cursor: &Bytes,
        tally: &mut Tally,
    ) -> Result<AnchorFile, BackupError> {
        let page = admin_v1::BackupAnchors::decode(content.clone());
        let anchors = page.map_err(|_| BackupError::InvalidAnswer("an unreadable page"))?.anchors;
        let mapped = anchors.iter().filter_map(|anchor| Some((map_of(anchor)?, &anchor.id)));
        let file = AnchorFile::of(&content, &anchors);
        let maps: BTreeMap<_, _> = mapped.map(|(map, id)| (map, id.clone())).collect();
        let rest = (anchors.len() - maps.len()) as u64;
        drop(anchors);
        let copies = stream::iter(maps).map(|(map, id)| self.copy_map(map, id, cursor));
        let mut copies = copies.buffer_unordered(MAPS_MAX);
        while copies.try_next().await?.is_some() {
            self.count(tally, 1);
        }
        self.location.write(&file.path_in(self.directory), content).await?;
        self.count(tally, rest);
        Ok(file)
    }

    async fn copy_map(
        &self,
        (sha256, bytes): (Sha256, u64),
        id: String,
        cursor: &Bytes,
    ) -> Result<(), BackupError> {
        let path = manifest::map_path(sha256);
        if self.location.size(&path).await? == Some(bytes) {
            return Ok(());
        }
        let request = admin_v1::ReadShardFeatureMapRequest { cursor: cursor.clone(), id };
        let read = self.call(|| self.admin.read_shard_feature_map(request.clone()));
        let map = match read.await {
            Err(error) if error.code() == Code::DataLoss => {
                let note = keep_lost_map(self.location, (sha256, bytes), &request.id).await?;
                (self.observer)(Event::Note(note));
                return Ok(());
            }
            read => read.map_err(failed(format!("read the feature map of {}", request.id)))?,
        };
        if Sha256::of(&map.content) != sha256 {
            return Err(BackupError::InvalidAnswer("a feature map with a wrong checksum"));
        }
        self.location.write(&path, map.content).await?;
        self.maps_written.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn count(&self, tally: &mut Tally, anchors: u64) {
        tally.read += anchors;
        (self.observer)(Event::Advance(tally.read.saturating_sub(tally.told)));
        tally.told = tally.told.max(tally.read);
    }
}

/// Brings back the retired copy of a map that the cluster has lost, if there is one. Returns the warning.
///
/// The page names the map in either case, so checks report it, and a later copy completes the backup.
pub(crate) async fn keep_lost_map(
    location: &Location,
    map: (Sha256, u64),
    id: &str,
) -> Result<String, BackupError> {
    let lost = format!("warning: the cluster has lost the feature map of {id}");
    match read_map(location, map).await {
        Ok(content) => {
            location.write(&manifest::map_path(map.0), content).await?;
            let name = location.name();
            Ok(format!(
                "{lost}; `anchorhold backup restore {name} --maps-only --id {id}` repairs it"
            ))
        }
        Err(BackupError::Damaged(_)) => Ok(format!(
            "{lost}, and this location has no copy: host the anchor again or delete it; a restore \
             of this backup needs --allow-missing-maps"
        )),
        Err(error) => Err(error),
    }
}

/// What the first page of a view says about it.
fn shard_of(asked: KeyRange, page: &admin_v1::ReadShardResponse) -> Result<Shard, BackupError> {
    let shard = Shard {
        shard_id: page.shard_id,
        start: HexKey(asked.start),
        end: key_from_wire(&page.end).ok().map(HexKey),
        time_ms: cluster::time(page.time).unwrap_or_default().0,
        incarnation: page.incarnation,
        revision: page.revision,
        files: Vec::new(),
    };
    if shard.range().is_empty() || !asked.contains_range(&shard.range()) {
        return Err(BackupError::InvalidAnswer("a view of other keys than were asked for"));
    }
    Ok(shard)
}

fn is(error: &BackupError, reason: Reason) -> bool {
    matches!(error, BackupError::Cluster { source, .. } if source.reason() == Some(reason))
}
