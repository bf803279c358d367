//! Decides, by the failover records, which nodes this one may talk to.
//!
//! Two nodes talk only if the same failover fenced both, or none fenced either. All work for a peer
//! holds a [`Permit`], so that a new record can end that work and wait until it has ended.
//!
//! Invariants: records are only added or merged; no handshake succeeds while a record is not
//! durable; the records of a peer that this node's own records exclude are never read.
//!
//! Not here: replicas with a damaged log (`log::fence`), what a fenced node tells clients (`server`).
//! The design is in `docs/internals/fencing.md`.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use anchorhold_model::catalog::Failover;
use anchorhold_model::{NodeId, Timestamp};
use anchorhold_proto::peer_v1::FailoverRecord;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::error::FailoverError;
use crate::seams::{Offload, StoredFailovers};

/// The failover records of a node, and the permits that they allow.
pub(crate) struct Fencing {
    own: NodeId,
    state: Mutex<State>,
    /// Held while records are merged and saved. Has the records that are durable.
    stored: Mutex<StoredFailovers>,
    offload: Arc<dyn Offload>,
    fenced_by: watch::Sender<Option<Failover>>,
}

struct State {
    /// Ordered by epoch.
    records: Vec<Failover>,
    is_durable: bool,
    /// Counts the changes of `records`, and other reasons to close all links.
    revision: u64,
    /// As the catalog says, or else the node itself.
    regions: BTreeMap<NodeId, String>,
    /// Each permit is a receiver of its peer's channel.
    verdicts: BTreeMap<NodeId, watch::Sender<Verdict>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Verdict {
    revision: u64,
    is_excluded: bool,
}

/// Held by all work for one peer. The work must end when the permit is revoked.
#[derive(Clone)]
pub(crate) struct Permit {
    verdict: watch::Receiver<Verdict>,
    revision: u64,
}

/// A failover separates this node from a peer.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("a region failover has fenced nodes {0} and {1} off from each other")]
pub(crate) struct Excluded(NodeId, NodeId);

/// Why a peer's handshake is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error(transparent)]
    Excluded(#[from] Excluded),
    #[error(transparent)]
    Records(#[from] FailoverError),
}

impl Fencing {
    pub(crate) fn new(
        own: NodeId,
        region: String,
        mut stored: StoredFailovers,
        offload: Arc<dyn Offload>,
    ) -> Self {
        stored.records.sort_by_key(|record| record.epoch);
        let state = State {
            records: stored.records.clone(),
            is_durable: true,
            revision: 0,
            regions: [(own, region)].into(),
            verdicts: BTreeMap::new(),
        };
        let fenced_by = watch::Sender::new(state.first_naming(own).cloned());
        Self { own, state: Mutex::new(state), stored: Mutex::new(stored), offload, fenced_by }
    }

    /// All records, ordered by epoch.
    pub(crate) fn records(&self) -> Vec<Failover> {
        self.state.lock().records.clone()
    }

    /// This node's region and records, for a handshake.
    pub(crate) fn to_wire(&self) -> (String, Vec<FailoverRecord>) {
        let state = self.state.lock();
        let region = state.regions.get(&self.own).cloned().unwrap_or_default();
        (region, state.records.iter().map(to_wire).collect())
    }

    /// The first record that names this node, and its changes.
    pub(crate) fn fenced_by(&self) -> watch::Receiver<Option<Failover>> {
        self.fenced_by.subscribe()
    }

    pub(crate) fn is_fenced(&self) -> bool {
        self.fenced_by.borrow().is_some()
    }

    /// Takes a node's region from the catalog, so that a restart with another `--region` does not
    /// get a node past the fence.
    pub(crate) fn set_region(&self, node: NodeId, region: &str) {
        let mut state = self.state.lock();
        if state.regions.get(&node).is_none_or(|known| known != region) {
            state.regions.insert(node, region.to_owned());
            self.publish(&state);
        }
    }

    /// A permit to work for a peer.
    ///
    /// # Errors
    /// If the records exclude it.
    pub(crate) fn permit(&self, peer: NodeId) -> Result<Permit, Excluded> {
        let mut state = self.state.lock();
        let verdict = state.verdict(self.own, peer);
        if verdict.is_excluded {
            return Err(Excluded(self.own, peer));
        }
        let sender = state.verdicts.entry(peer).or_insert_with(|| watch::Sender::new(verdict));
        Ok(Permit { verdict: sender.subscribe(), revision: verdict.revision })
    }

    /// Judges a peer by this node's records, stores the peer's records, and judges again.
    ///
    /// # Errors
    /// [`Refusal`].
    pub(crate) fn admit(
        &self,
        peer: NodeId,
        region: &str,
        records: &[FailoverRecord],
    ) -> Result<Permit, Refusal> {
        {
            let mut state = self.state.lock();
            if let Entry::Vacant(unknown) = state.regions.entry(peer) {
                if !region.is_empty() {
                    unknown.insert(region.to_owned());
                    self.publish(&state);
                } else if !state.records.is_empty() {
                    // A release without failovers, in an unknown region: it may be named.
                    return Err(Excluded(self.own, peer).into());
                }
            }
        }
        self.permit(peer)?;
        self.add(&from_wire(records)?, Some(peer))?;
        Ok(self.permit(peer)?)
    }

    /// Adds a record of this node's own.
    ///
    /// # Errors
    /// [`FailoverError`].
    pub(crate) fn record(&self, failover: Failover) -> Result<(), FailoverError> {
        let is_new = self.records().iter().all(|known| known.epoch != failover.epoch);
        if is_new && self.is_fenced() {
            return Err(FailoverError::Fenced);
        }
        self.add(&[failover], None)
    }

    /// Merges records and saves them. They take effect even if they cannot be saved: a node with a
    /// full disk must stop acknowledging writes too.
    fn add(&self, new: &[Failover], from: Option<NodeId>) -> Result<(), FailoverError> {
        {
            let state = self.state.lock();
            if state.is_durable && merged(&state.records, new)? == state.records {
                return Ok(());
            }
        }
        self.offload.blocking(|| {
            let mut stored = self.stored.lock();
            // A record that was added during the wait for the lock may exclude the sender.
            if from.is_some_and(|peer| self.permit(peer).is_err()) {
                return Ok(());
            }
            let records = merged(&self.records(), new)?;
            let saved =
                if records == stored.records { Ok(()) } else { stored.store.save(&records) };
            if saved.is_ok() {
                stored.records.clone_from(&records);
            }
            let mut state = self.state.lock();
            state.is_durable = saved.is_ok();
            if state.records != records {
                match &saved {
                    Ok(()) => tracing::info!(?records, "recorded a region failover"),
                    Err(error) => tracing::error!(
                        error,
                        "cannot save a region failover: this node refuses all peers until it can"
                    ),
                }
                state.records = records;
                state.revision += 1;
                self.publish(&state);
            }
            saved.map_err(|reason| FailoverError::NotSaved { reason })
        })
    }

    /// Outdates all permits, so that every link makes a new handshake.
    pub(crate) fn close_links(&self) {
        let mut state = self.state.lock();
        state.revision += 1;
        self.publish(&state);
    }

    fn publish(&self, state: &State) {
        replace(&self.fenced_by, state.first_naming(self.own).cloned());
        for (peer, sender) in &state.verdicts {
            replace(sender, state.verdict(self.own, *peer));
        }
    }

    /// Waits until no permit of an excluded peer is left.
    pub(crate) async fn drained(&self) {
        let senders: Vec<_> = self.state.lock().verdicts.values().cloned().collect();
        for sender in senders {
            if sender.borrow().is_excluded {
                sender.closed().await;
            }
        }
    }
}

impl State {
    fn first_naming(&self, node: NodeId) -> Option<&Failover> {
        let region = self.regions.get(&node).map_or("", String::as_str);
        self.records.iter().find(|record| record.names(node, region))
    }

    /// Nodes that different failovers fenced hold different histories, so they do not talk either.
    /// A peer in an unknown region may be dialled: the handshake says where it is.
    fn verdict(&self, own: NodeId, peer: NodeId) -> Verdict {
        let epoch = |node| self.first_naming(node).map(|record| record.epoch);
        let is_known = self.regions.contains_key(&peer) || epoch(peer).is_some();
        Verdict { revision: self.revision, is_excluded: is_known && epoch(own) != epoch(peer) }
    }
}

impl Permit {
    /// Runs `work` unless or until a failover excludes the peer.
    pub(crate) async fn unless_revoked<T>(mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            _ = self.verdict.wait_for(|verdict| verdict.is_excluded) => None,
            done = work => Some(done),
        }
    }

    /// Runs `work` unless or until the records change. Links end then, whoever the peer is, and
    /// their next handshake passes the record on.
    pub(crate) async fn unless_outdated<T>(mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.outdated() => None,
            done = work => Some(done),
        }
    }

    /// Waits until the records change or exclude the peer.
    pub(crate) async fn outdated(&mut self) {
        let current = Verdict { revision: self.revision, is_excluded: false };
        drop(self.verdict.wait_for(|verdict| *verdict != current).await);
    }
}

/// Wakes the receivers only if the value differs.
fn replace<T: PartialEq>(sender: &watch::Sender<T>, new: T) {
    sender.send_if_modified(|value| std::mem::replace(value, new) != *value);
}

/// The union of two lists of records, ordered by epoch.
fn merged(known: &[Failover], new: &[Failover]) -> Result<Vec<Failover>, FailoverError> {
    let mut records = known.to_vec();
    for failover in new {
        if failover.epoch < 2 || failover.region.is_empty() {
            return Err(FailoverError::Invalid);
        }
        match records.iter_mut().find(|record| record.epoch == failover.epoch) {
            Some(record) if record.region == failover.region => {
                record.without.extend(&failover.without);
                record.last_sync_time = record.last_sync_time.min(failover.last_sync_time);
            }
            Some(record) => {
                let (epoch, region) = (record.epoch, record.region.clone());
                return Err(FailoverError::Conflict { epoch, region });
            }
            None => records.push(failover.clone()),
        }
    }
    records.sort_by_key(|record| record.epoch);
    Ok(records)
}

fn to_wire(failover: &Failover) -> FailoverRecord {
    FailoverRecord {
        epoch: failover.epoch.into(),
        region: failover.region.clone(),
        without: failover.without.iter().map(|node| node.0).collect(),
        last_sync_time_ms: failover.last_sync_time.0,
    }
}

/// Decodes the records that a peer sent.
///
/// # Errors
/// If an epoch is out of range.
pub(crate) fn from_wire(records: &[FailoverRecord]) -> Result<Vec<Failover>, FailoverError> {
    let decode = |record: &FailoverRecord| {
        Ok(Failover {
            epoch: u16::try_from(record.epoch).map_err(|_| FailoverError::Invalid)?,
            region: record.region.clone(),
            without: record.without.iter().copied().map(NodeId).collect(),
            last_sync_time: Timestamp(record.last_sync_time_ms),
        })
    };
    records.iter().map(decode).collect()
}
