//! The digest of what a replica holds at one applied index, to compare replicas.
//!
//! It is read beside a running apply, as a snapshot is: from a [`Cut`]. The cut begins when exactly
//! the wanted entry has been applied, so replicas that are asked for the same index have digested
//! the same state, or one of them is wrong.

use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::digest::{StateDigest, StateDigester};
use anchorhold_model::{AnchorId, FeatureMapSummary};
use anchorhold_storage::snapshot::SnapshotRow;
use anchorhold_storage::{Glance, StateError};
use tokio::sync::oneshot;

use crate::format::damaged;
use crate::format::header::{Header, Record, read_record};
use crate::format::keys::{self, Place};
use crate::format::map_row::{self, Reference};
use crate::format::wire;
use crate::state_machine::MachineShared;
use crate::state_machine::snapshot::{Cut, CutMark};

/// What a replica held at one applied position. Every row of it means something, and it holds as many
/// anchors as it says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaDigest {
    /// Last log index applied.
    pub applied_index: u64,
    /// The shard's count of changes; 0 for the catalog.
    pub revision: u64,
    /// Anchors; 0 for the catalog.
    pub anchors: u64,
    /// Operations that are remembered; 0 for the catalog.
    pub operations: u64,
    /// Bytes of keys and values.
    pub bytes: u64,
    /// Of all its rows, and of the shard's own state.
    pub digest: StateDigest,
}

/// Why there is no digest.
#[derive(Debug, thiserror::Error)]
pub enum DigestError {
    /// A snapshot or another digest of the replica is under way, or it was given a new state.
    #[error("a snapshot or another digest of the replica is under way")]
    Busy,
    /// It has applied more than that already.
    #[error("the replica has applied more than that: up to {applied}")]
    Passed {
        /// The last index that it has applied.
        applied: u64,
    },
    /// It has not come as far in time.
    #[error("the replica has not applied that much")]
    NotReached,
    /// The state cannot be read, or means nothing.
    #[error("the replica's state cannot be read")]
    State(#[source] StateError),
}

/// Someone who waits for a cut at an index.
pub(crate) struct Wanted {
    index: u64,
    begun: oneshot::Sender<Option<CutOwner>>,
    owner: CutOwner,
}

/// Ends the replica's cut when it is dropped, if it owns it.
pub(crate) struct CutOwner {
    shared: Arc<MachineShared>,
    /// `None`: it owns none yet.
    pub(crate) mark: Option<CutMark>,
}

impl Drop for CutOwner {
    fn drop(&mut self) {
        let Some(mark) = &self.mark else { return };
        self.shared.offload.in_place(&mut || Cut::end(&mut self.shared.cut.lock(), mark));
    }
}

impl MachineShared {
    /// Begins the cut that is wanted, if the state has just come to its index. Called under the
    /// lock of the cut.
    pub(crate) fn begin_wanted(&self, cut: &mut Option<Cut>, header: &Header) {
        let applied = header.applied.map_or(0, |(_, index)| index);
        let mut wanted = self.wanted.lock();
        if wanted.as_ref().is_none_or(|wanted| applied < wanted.index) {
            return;
        }
        let Some(Wanted { index, begun, mut owner }) = wanted.take() else { return };
        let begins = applied == index && cut.is_none();
        if begins {
            let new = cut.insert(Cut::new(self.shard_id, header.clone(), self.maps.store.pins()));
            owner.mark = Some(new.mark.clone());
        }
        if let Err(Some(mut owner)) = begun.send(begins.then_some(owner)) {
            // Nobody waits any more. The lock is held: its drop must not take it again.
            owner.mark = None;
            *cut = None;
        }
    }
}

/// Begins a cut, or leaves word that it is wanted.
pub(crate) fn begin(
    shared: &Arc<MachineShared>,
    index: Option<u64>,
) -> Result<oneshot::Receiver<Option<CutOwner>>, DigestError> {
    let mut cut = shared.cut.lock();
    let mut wanted = shared.wanted.lock();
    if wanted.as_ref().is_some_and(|wanted| !wanted.begun.is_closed()) || cut.is_some() {
        return Err(DigestError::Busy);
    }
    // As committed: what others see of the header may be a moment behind the rows.
    let stored = shared.state.get(&keys::header(shared.shard_id)).map_err(DigestError::State)?;
    let stored = stored.ok_or(DigestError::NotReached)?;
    let header: Header = wire::decode_stored("header", &stored)
        .map_err(|error| DigestError::State(damaged(error)))?;
    let applied = header.applied.map_or(0, |(_, index)| index);
    let index = index.unwrap_or(applied);
    if index < applied {
        return Err(DigestError::Passed { applied });
    }
    let (begun, waiting) = oneshot::channel();
    let owner = CutOwner { shared: Arc::clone(shared), mark: None };
    *wanted = Some(Wanted { index, begun, owner });
    drop(wanted);
    if index == applied {
        shared.begin_wanted(&mut cut, &header);
    }
    Ok(waiting)
}

/// What a replica's rows are.
#[derive(Default)]
struct RowCounts {
    anchors: u64,
    operations: u64,
    bytes: u64,
    /// The feature map that an anchor has named and that is still to come: rows are in key order.
    map_due: Option<(AnchorId, FeatureMapSummary)>,
}

impl RowCounts {
    fn note(&mut self, key: &[u8], value: &[u8]) -> Result<(), StateError> {
        self.bytes += (key.len() + map_row::inline_bytes(Glance::of(value))) as u64;
        match keys::place(key) {
            Some(Place::Catalog) => {}
            Some(Place::Record(record)) => match read_record(record, value)? {
                Record::Anchor(anchor) => {
                    self.check_maps()?;
                    self.anchors += 1;
                    self.map_due = anchor.feature_map.map(|map| (anchor.id, map));
                }
                Record::Operation => self.operations += 1,
                Record::Claim => {}
                Record::FeatureMap(id, map) => {
                    if self.map_due.take() != Some((id, map)) {
                        return Err(damaged("a feature map is not the one that its anchor names"));
                    }
                }
            },
            Some(Place::Header(_) | Place::Installing(_) | Place::Birth(_) | Place::Remains(_))
            | None => return Err(damaged("a row lies where none belongs")),
        }
        Ok(())
    }

    /// Whether each feature map has come that an anchor has named.
    fn check_maps(&self) -> Result<(), StateError> {
        match self.map_due {
            Some(_) => Err(damaged("an anchor names a feature map that is not there")),
            None => Ok(()),
        }
    }
}

/// Reads the cut to its end.
pub(crate) async fn read(
    shared: &Arc<MachineShared>,
    mark: &CutMark,
    bytes_per_second: u64,
) -> Result<ReplicaDigest, DigestError> {
    let mut header = None;
    shared.offload.in_place(&mut || {
        header = Cut::marked(&mut shared.cut.lock(), mark).map(|cut| cut.header().clone());
    });
    let header = header.ok_or(DigestError::Busy)?;
    let prefix = keys::content_prefix(shared.shard_id).len();
    let mut digester = StateDigester::default();
    let mut found = RowCounts::default();
    loop {
        let (done, chunk) = oneshot::channel();
        let (worker, mark) = (Arc::clone(shared), mark.clone());
        let work = Box::new(move || drop(done.send(next_chunk(&worker, &mark))));
        shared.offload.spawn(work).await;
        let rows = chunk.await.map_err(|_| DigestError::Busy)??;
        if rows.is_empty() {
            break;
        }
        for (key, value) in &rows {
            found.note(key, value).map_err(DigestError::State)?;
            let is_map = map_row::anchor_of(key).is_some();
            let reference = is_map.then(|| Reference::split(value)).flatten();
            let reference = reference.map(|(reference, _)| reference.encode());
            digester.add_row(
                key.get(prefix..).unwrap_or_default(),
                reference.as_ref().unwrap_or(value),
            );
        }
        let read: u64 = rows.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum();
        let micros = read.saturating_mul(1_000_000) / bytes_per_second.max(1);
        tokio::time::sleep(Duration::from_micros(micros)).await;
    }
    found.check_maps().map_err(DigestError::State)?;
    let shard = header.shard.as_ref();
    let promised = shard.map_or(0, |shard| shard.anchors);
    if promised != found.anchors {
        let shard_id = shared.shard_id;
        let anchors = found.anchors;
        let reason =
            format!("{shard_id} says that it holds {promised} anchors, {anchors} lie there");
        return Err(DigestError::State(damaged(reason)));
    }
    Ok(ReplicaDigest {
        operations: found.operations,
        bytes: found.bytes,
        applied_index: header.applied.map_or(0, |(_, index)| index),
        revision: shard.map_or(0, |shard| shard.revision),
        anchors: found.anchors,
        digest: match shard {
            Some(shard) => digester.finish(shard),
            None => digester.finish_rows(),
        },
    })
}

fn next_chunk(shared: &MachineShared, mark: &CutMark) -> Result<Vec<SnapshotRow>, DigestError> {
    match Cut::marked(&mut shared.cut.lock(), mark) {
        Some(cut) => cut.next_chunk(&*shared.state).map_err(DigestError::State),
        // A new state was loaded meanwhile.
        None => Err(DigestError::Busy),
    }
}
