//! What a failover may lose, and what it lost.
//!
//! An answer is *in doubt* if a node that the failover removed gave it after the account's last sync
//! time. The other checkers treat such a write as unanswered and ignore such a read; everything else
//! is held to the usual promises. An answer that names no node, such as a refusal or a list, is in
//! doubt as long as a removed node may have given it.
//!
//! A recovery from a lost quorum has a time for each shard that it forces. An answer about any other
//! key is never in doubt.
//!
//! Checked here: surviving anchors keep their etags, fenced nodes answer nothing, and every lost
//! create is in the salvage export.
//!
//! Not here: finding the windows in a run's events (`judge::regions`).

use std::collections::{BTreeMap, BTreeSet};

use anchorhold_client::Reason;
use anchorhold_model::{Key, KeyRange, Version};

use super::version_order::{id_text, version_text};
use super::{Evidence, Findings};
use crate::history::{Action, Operation, Outcome, Row};
use crate::judge::Invariant;

/// The time in which one failover may have lost an account's writes. Nanoseconds since the run's start.
#[derive(Clone, Debug, Default)]
pub struct LossWindow {
    /// The failover's epoch.
    pub epoch: u32,
    /// Everything acknowledged until then must survive.
    pub last_sync_ns: u64,
    /// No removed node serves what is asked from then on.
    pub silent_ns: u64,
    /// The nodes that the failover removed.
    pub removed_node_ids: BTreeSet<u64>,
    /// The ids in the salvage export, if one was made.
    pub salvaged: Option<BTreeSet<u128>>,
}

/// A node that is known to have had contact with the side that fenced it.
#[derive(Clone, Copy, Debug)]
pub struct FencedNode {
    /// Its id.
    pub node_id: u64,
    /// It must answer nothing that is asked from then on.
    pub since_ns: u64,
    /// From then on it may run with `--salvage`, and answer reads.
    pub salvage_ns: u64,
}

/// What one failover cost one workload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Loss {
    /// Writes that removed nodes acknowledged after the last sync time.
    pub at_risk: u64,
    /// When the last of them was acknowledged.
    pub last_ack_ns: Option<u64>,
    /// Creates and deletes among them that the pair does not have. A lost update leaves no trace
    /// once the anchor is written again, so updates are not counted.
    pub lost: u64,
    /// When the first lost one was acknowledged.
    pub first_lost_ns: Option<u64>,
    /// Lost creates that are in the salvage export.
    pub salvaged: u64,
}

/// Takes the operations of one workload.
#[derive(Debug, Default)]
pub struct Failovers {
    windows: Vec<(LossWindow, Loss)>,
    /// Of each recovery, by epoch: the keys that may lose writes, and from when on.
    ranges: BTreeMap<u32, Vec<(KeyRange, u64)>>,
    fenced: Vec<FencedNode>,
    anchors: BTreeMap<u128, Anchor>,
    findings: Findings,
}

/// An anchor whose create was acknowledged.
#[derive(Debug)]
struct Anchor {
    created: Acknowledged,
    /// `None` if it is not known, or the anchor was updated.
    version: Option<Version>,
    /// When a delete was first sent.
    delete_sent_ns: Option<u64>,
    deleted: Option<Acknowledged>,
}

#[derive(Clone, Copy, Debug)]
struct Acknowledged {
    client: u32,
    start_ns: u64,
    end_ns: u64,
    /// The window that puts it in doubt.
    window: Option<usize>,
}

impl LossWindow {
    fn puts_in_doubt(&self, operation: &Operation) -> bool {
        // These are answered by several shards, and the record names the first only.
        let is_of_many = matches!(
            operation.action,
            Action::List { .. } | Action::Count | Action::Nearest { .. } | Action::View { .. }
        );
        let may_be_old = match operation.served.node {
            node if node == 0 || is_of_many => operation.start_ns < self.silent_ns,
            node => self.removed_node_ids.contains(&node),
        };
        may_be_old && operation.outcome.is_answer() && self.last_sync_ns < operation.end_ns
    }
}

impl Failovers {
    /// Of an account that these failovers took over, in their order.
    pub fn new(windows: Vec<LossWindow>, fenced: Vec<FencedNode>) -> Self {
        let windows = windows.into_iter().map(|window| (window, Loss::default())).collect();
        Self { windows, fenced, ..Self::default() }
    }

    /// Narrows the window of an epoch to some keys, each range with its own last sync time.
    pub fn limit_to(&mut self, epoch: u32, ranges: Vec<(KeyRange, u64)>) {
        self.ranges.insert(epoch, ranges);
    }

    fn is_in_doubt(&self, window: &LossWindow, operation: &Operation) -> bool {
        let is_after_its_time = |(ranges, key): (&Vec<(KeyRange, u64)>, Key)| {
            ranges.iter().any(|(range, ns)| range.contains(key) && *ns < operation.end_ns)
        };
        let limits = self.ranges.get(&window.epoch).zip(key_of(operation));
        window.puts_in_doubt(operation) && limits.is_none_or(is_after_its_time)
    }

    /// Takes the next operation, in the order of the record. Returns whether it is in doubt.
    pub fn add(&mut self, operation: &Operation) -> bool {
        self.check_fence(operation);
        self.check_session_lost(operation);
        if self.windows.is_empty() {
            return false;
        }
        let window =
            self.windows.iter().position(|(window, _)| self.is_in_doubt(window, operation));
        let Operation { client, start_ns, end_ns, .. } = *operation;
        if let Some(window) = window.filter(|_| operation.outcome.is_acknowledged()) {
            let loss = &mut self.windows[window].1;
            loss.at_risk += 1;
            loss.last_ack_ns = loss.last_ack_ns.max(Some(end_ns));
        }
        self.track(operation, Acknowledged { client, start_ns, end_ns, window });
        window.is_some()
    }

    fn track(&mut self, operation: &Operation, answer: Acknowledged) {
        if let (Action::Create { .. }, Outcome::Written { id, version }) =
            (&operation.action, &operation.outcome)
        {
            let anchor =
                Anchor { created: answer, version: *version, delete_sent_ns: None, deleted: None };
            self.anchors.insert(*id, anchor);
        } else if let Action::Update { id, .. } = &operation.action
            && let Some(anchor) = self.anchors.get_mut(id)
        {
            anchor.version = None;
        } else if let Action::Delete { id, .. } = &operation.action
            && let Some(anchor) = self.anchors.get_mut(id)
        {
            anchor.delete_sent_ns.get_or_insert(answer.start_ns);
            anchor.deleted = (operation.outcome == Outcome::Deleted).then_some(answer);
        }
    }

    fn check_fence(&mut self, operation: &Operation) {
        let node_id = operation.served.node;
        let is_forbidden = |node: &FencedNode| {
            node.node_id == node_id
                && node.since_ns <= operation.start_ns
                && (operation.action.is_write() || operation.end_ns < node.salvage_ns)
        };
        if operation.outcome.is_answer() && self.fenced.iter().any(is_forbidden) {
            let node = anchorhold_model::NodeId(node_id);
            self.findings.violate(
                Invariant::FencedNodesSilent,
                || format!("node {node} answered a client after its first contact with the pair"),
                || vec![evidence(operation)],
            );
        }
    }

    fn check_session_lost(&mut self, operation: &Operation) {
        let is_expected = |(window, _): &(LossWindow, Loss)| window.last_sync_ns < operation.end_ns;
        if is_session_lost(&operation.outcome) && !self.windows.iter().any(is_expected) {
            self.findings.violate(
                Invariant::SessionsKept,
                || "a session was lost although its account was not failed over".to_owned(),
                || vec![evidence(operation)],
            );
        }
    }

    /// Says what was found, and what each failover lost, by epoch. `last` is what the API held in
    /// the end, if it could be read.
    pub fn finish(mut self, last: Option<&[Row]>) -> (Findings, BTreeMap<u32, Loss>) {
        if let Some(rows) = last.filter(|_| !self.windows.is_empty()) {
            let versions: BTreeMap<u128, Version> =
                rows.iter().map(|row| (row.id, row.version)).collect();
            for (id, anchor) in std::mem::take(&mut self.anchors) {
                match versions.get(&id) {
                    Some(version) => self.survived(id, &anchor, *version),
                    None => self.gone(id, &anchor),
                }
            }
        }
        let losses = self.windows.into_iter().map(|(window, loss)| (window.epoch, loss));
        (self.findings, losses.collect())
    }

    fn survived(&mut self, id: u128, anchor: &Anchor, found: Version) {
        if let Some(deleted) = anchor.deleted {
            self.count_lost(deleted);
        }
        let is_salvaged = |window: usize| self.windows[window].0.salvaged.is_some();
        if anchor.created.window.is_some_and(is_salvaged) {
            self.findings.check(Invariant::SalvageComplete, 1);
        }
        let Some(version) = anchor.version else { return };
        self.findings.check(Invariant::EtagsKept, 1);
        // A create in doubt may have been lost, and sent to the pair as well.
        let is_made_anew =
            anchor.created.window.is_some() && version.incarnation < found.incarnation;
        // Or a deposed leader still held an earlier attempt, and a recovery committed its log.
        let is_recovery = |window: usize| self.ranges.contains_key(&self.windows[window].0.epoch);
        let is_earlier_attempt = anchor.created.window.is_some_and(is_recovery)
            && version.incarnation == found.incarnation;
        if found != version && !is_made_anew && !is_earlier_attempt {
            let [version, found] = [version, found].map(version_text);
            self.findings.violate(
                Invariant::EtagsKept,
                || {
                    format!(
                        "anchor {} was created as version {version} and is {found}",
                        id_text(id)
                    )
                },
                || vec![anchor.created.evidence(id)],
            );
        }
    }

    fn gone(&mut self, id: u128, anchor: &Anchor) {
        let (Some(index), None) = (anchor.created.window, anchor.deleted) else { return };
        self.count_lost(anchor.created);
        let (window, loss) = &mut self.windows[index];
        let Some(salvaged) = &window.salvaged else { return };
        self.findings.check(Invariant::SalvageComplete, 1);
        // The old region may have applied a delete whose answer never arrived.
        let may_be_deleted =
            anchor.delete_sent_ns.is_some_and(|sent_ns| sent_ns < window.silent_ns);
        if salvaged.contains(&id) {
            loss.salvaged += 1;
        } else if !may_be_deleted {
            self.findings.violate(
                Invariant::SalvageComplete,
                || {
                    format!(
                        "anchor {} is neither in the pair nor in the salvage export",
                        id_text(id)
                    )
                },
                || vec![anchor.created.evidence(id)],
            );
        }
    }

    fn count_lost(&mut self, write: Acknowledged) {
        let Some(window) = write.window else { return };
        let loss = &mut self.windows[window].1;
        loss.lost += 1;
        loss.first_lost_ns = loss.first_lost_ns.into_iter().chain([write.end_ns]).min();
    }
}

/// The one key that an operation is about, if it is known.
fn key_of(operation: &Operation) -> Option<Key> {
    match (&operation.action, &operation.outcome) {
        (
            Action::Update { id, .. }
            | Action::Delete { id, .. }
            | Action::Get { id, .. }
            | Action::GetMap { id },
            _,
        )
        | (Action::Create { .. }, Outcome::Written { id, .. }) => Some(Key(*id)),
        _ => None,
    }
}

/// Whether a read was refused because its session token is of an earlier incarnation.
pub(crate) fn is_session_lost(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Failed { reason } if reason == Reason::SessionLost.as_str())
}

impl Acknowledged {
    fn evidence(self, id: u128) -> Evidence {
        let Self { client, start_ns, end_ns, .. } = self;
        let text = format!("create {}: acknowledged", id_text(id));
        Evidence { client: Some(client), start_ns, end_ns, text }
    }
}

pub(super) fn evidence(operation: &Operation) -> Evidence {
    let Operation { client, start_ns, end_ns, .. } = *operation;
    let text = format!("{:?}: {:?}", operation.action, operation.outcome);
    Evidence { client: Some(client), start_ns, end_ns, text }
}
