//! Judges one workload's record, and what was read back of it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::collect::{FinalNode, is_read_back};
use super::traffic::{Share, Traffic};
use crate::checker::app::App;
use crate::checker::expiry::Expiry;
use crate::checker::failover::{Failovers, Loss};
use crate::checker::sessions::Sessions;
use crate::checker::watch::Watches;
use crate::checker::wgl::{Limits, Sampler};
use crate::checker::{Findings, Presence, ReadBack, VersionOrder, revocation};
use crate::history::watch::read_watched;
use crate::history::{Action, End, HistoryReader, Level, Operation, Outcome, Row, Served};
use crate::judge::Invariant;
use crate::workload::WorkloadConfig;

/// What one workload showed.
#[derive(Debug)]
pub(super) struct Judged {
    pub(super) name: String,
    pub(super) findings: Findings,
    pub(super) share: Share,
    pub(super) end: End,
    /// What each failover lost, by epoch.
    pub(super) losses: BTreeMap<u32, Loss>,
}

/// The checkers that a workload needs.
#[derive(Default)]
struct Checkers {
    order: Option<VersionOrder>,
    sampler: Option<Sampler>,
    sessions: Option<Sessions>,
    presence: Option<Presence>,
    expiry: Option<Expiry>,
    watches: Option<Watches>,
    app: Option<App>,
}

impl Checkers {
    fn new(config: &WorkloadConfig, shards_merge: bool) -> Self {
        let mut checkers = Self::default();
        match config {
            WorkloadConfig::Register(_) => {
                checkers.order = Some(VersionOrder::new(shards_merge));
                checkers.sampler = Some(Sampler::new(Limits::default()));
            }
            WorkloadConfig::Session(_) => {
                checkers.order = Some(VersionOrder::new(shards_merge));
                checkers.sessions = Some(Sessions::default());
            }
            WorkloadConfig::Set(_) | WorkloadConfig::Nearest(_) | WorkloadConfig::List(_) => {
                checkers.presence = Some(Presence::default());
            }
            WorkloadConfig::Expiry(config) => {
                let off_ns = config.clock_off_ms_max.saturating_mul(1_000_000);
                checkers.expiry = Some(Expiry::new(off_ns));
            }
            WorkloadConfig::Watch(_) => checkers.watches = Some(Watches::default()),
            WorkloadConfig::App(_) => {
                checkers.presence = Some(Presence::default());
                checkers.app = Some(App::default());
            }
        }
        checkers
    }

    fn add(&mut self, operation: &Operation) {
        if let Some(order) = &mut self.order {
            order.add(operation);
        }
        if let Some(sampler) = &mut self.sampler {
            sampler.add(operation);
        }
        if let Some(sessions) = &mut self.sessions {
            sessions.add(operation);
        }
        if let Some(presence) = &mut self.presence {
            presence.add(operation);
        }
        if let Some(expiry) = &mut self.expiry {
            expiry.add(operation);
        }
        if let Some(watches) = &mut self.watches {
            watches.add(operation);
        }
        if let Some(app) = &mut self.app {
            app.add(operation, false);
        }
    }

    fn add_in_doubt(&mut self, operation: &Operation) {
        if let Some(order) = &mut self.order {
            order.add_in_doubt(operation);
        }
        if let Some(sampler) = &mut self.sampler {
            sampler.add_in_doubt(operation);
        }
        if let Some(sessions) = &mut self.sessions {
            sessions.forget(operation);
        }
        if let Some(presence) = &mut self.presence {
            presence.add_in_doubt(operation);
        }
        // A failover ends every watch that may have lost the write.
        if let Some(watches) = &mut self.watches {
            watches.add(operation);
        }
        if let Some(app) = &mut self.app {
            app.add(operation, true);
        }
    }

    fn finish(self) -> Findings {
        let mut findings = Findings::default();
        let all = [
            self.order.map(VersionOrder::finish),
            self.sampler.map(Sampler::finish),
            self.sessions.map(Sessions::finish),
            self.presence.map(Presence::finish),
            self.expiry.map(Expiry::finish),
            self.watches.map(Watches::finish),
            self.app.map(App::finish),
        ];
        all.into_iter().flatten().for_each(|one| findings.extend(one));
        findings
    }
}

/// Reads a record and what was read back, and judges both.
///
/// # Errors
/// If a file is damaged. A record that was never read back is no error, and leaves open what is lost.
pub(super) fn judge(
    number: u16,
    history: &Path,
    back: &Path,
    nodes: &[FinalNode],
    shards_merge: bool,
    mut failovers: Failovers,
    traffic: &mut Traffic,
) -> anyhow::Result<Judged> {
    let mut reader = HistoryReader::open(history)?;
    let header = reader.header().clone();
    let config: WorkloadConfig = serde_json::from_str(&header.config)?;
    let mut checkers = Checkers::new(&config, shards_merge);
    let mut share = Share::default();
    let mut keys = BTreeSet::new();
    let mut last_ns = 0;
    while let Some(operation) = reader.next()? {
        if let WorkloadConfig::App(app) = &config {
            traffic.add_of_app(&operation, &mut share, app.is_loader(operation.client));
        } else {
            traffic.add(number, &operation, &mut share);
        }
        last_ns = last_ns.max(operation.end_ns);
        if checkers.order.is_some()
            && let (Action::Create { .. }, Outcome::Written { id, .. }) =
                (&operation.action, &operation.outcome)
        {
            keys.insert(*id);
        }
        if failovers.add(&operation) {
            checkers.add_in_doubt(&operation);
        } else {
            checkers.add(&operation);
        }
    }
    if let Some(watches) = &mut checkers.watches {
        read_watched(history, |watched| watches.add_watched(watched))?;
    }
    let end = reader.end().unwrap_or(End::Torn);
    let sources = if back.exists() {
        read_back(back, nodes, last_ns)?
    } else if is_read_back(&config) {
        vec![Source::unread(last_ns, &format!("the run has no final read of {}", header.name))]
    } else {
        Vec::new()
    };
    let api = sources.iter().find(|source| source.node.is_none());
    let (mut findings, losses) = failovers.finish(api.and_then(|api| api.rows.as_deref().ok()));
    add_back(&mut checkers, &keys, sources, &mut findings);
    findings.extend(checkers.finish());
    // A failover or a recovery may lose a revocation.
    if losses.is_empty() {
        for calls in crate::history::revocation::read(history)? {
            revocation::check(&calls, &mut findings);
        }
    }
    Ok(Judged {
        findings: findings.of_workload(&header.name),
        name: header.name,
        share,
        end,
        losses,
    })
}

/// What one source held in the end, or why it said nothing.
struct Source {
    node: Option<String>,
    start_ns: u64,
    end_ns: u64,
    rows: Result<Vec<Row>, String>,
}

impl Source {
    /// The API, of which nothing is known.
    fn unread(at_ns: u64, why: &str) -> Self {
        Self { node: None, start_ns: at_ns, end_ns: at_ns, rows: Err(why.to_owned()) }
    }
}

/// Reads what was read back; it counts as asked right after the last operation. Of a part of it nothing
/// is taken: all that is not in it would count as lost.
fn read_back(path: &Path, nodes: &[FinalNode], last_ns: u64) -> anyhow::Result<Vec<Source>> {
    let mut reader = HistoryReader::open(path)?;
    let mut sources: BTreeMap<u32, Source> = BTreeMap::new();
    while let Some(operation) = reader.next()? {
        let node = (operation.client != 0).then(|| {
            let known = nodes.iter().find(|node| node.node_id == operation.served.node);
            known.map_or_else(|| operation.served.node.to_string(), |node| node.name.clone())
        });
        let source = sources.entry(operation.client).or_insert_with(|| Source {
            node,
            start_ns: last_ns + 1,
            end_ns: last_ns + 1,
            rows: Ok(Vec::new()),
        });
        source.end_ns = last_ns + 1 + operation.end_ns;
        match operation.outcome {
            Outcome::Rows { rows, .. } => {
                if let Ok(all) = &mut source.rows {
                    all.extend(rows);
                }
            }
            Outcome::Failed { reason } => source.rows = Err(reason),
            Outcome::Written { .. }
            | Outcome::Deleted
            | Outcome::Found { .. }
            | Outcome::Absent
            | Outcome::Mismatch { .. }
            | Outcome::Unknown { .. } => source.rows = Err("another kind of record".to_owned()),
        }
    }
    if reader.end() != Some(End::Whole) {
        return Ok(vec![Source::unread(
            last_ns,
            "the harness ended before it had read everything",
        )]);
    }
    Ok(sources.into_values().collect())
}

fn add_back(
    checkers: &mut Checkers,
    keys: &BTreeSet<u128>,
    sources: Vec<Source>,
    findings: &mut Findings,
) {
    let mut api: Option<BTreeMap<u128, Row>> = None;
    for source in sources {
        let Source { node, start_ns, end_ns, rows } = source;
        let invariant =
            if node.is_some() { Invariant::ReplicasComplete } else { Invariant::NothingLost };
        let rows = match rows {
            Ok(rows) => rows,
            Err(reason) => {
                let who = node.as_deref().unwrap_or("the API");
                findings
                    .leave_open(invariant, || format!("{who} could not be read back: {reason}"));
                continue;
            }
        };
        if let Some(presence) = &mut checkers.presence {
            presence.add_read_back(ReadBack { node, start_ns, end_ns, rows });
            continue;
        }
        let found: BTreeMap<u128, Row> = rows.into_iter().map(|row| (row.id, row)).collect();
        match (node, &api) {
            (None, _) => {
                for id in keys {
                    checkers.add(&final_read(*id, found.get(id), start_ns, end_ns));
                }
                api = Some(found);
            }
            (Some(node), Some(api)) => compare(&node, api, &found, findings),
            (Some(_), None) => {}
        }
    }
}

/// What the API held of an anchor in the end, as a read like any other.
fn final_read(id: u128, row: Option<&Row>, start_ns: u64, end_ns: u64) -> Operation {
    let outcome = match row {
        Some(row) => Outcome::Found { version: row.version, value: row.value },
        None => Outcome::Absent,
    };
    Operation {
        client: u32::MAX,
        start_ns,
        end_ns,
        resolved: false,
        served: Served::default(),
        action: Action::Get { id, level: Level::Linearizable },
        outcome,
    }
}

/// A replica holds what the API holds: nothing was written in between.
fn compare(
    node: &str,
    api: &BTreeMap<u128, Row>,
    found: &BTreeMap<u128, Row>,
    findings: &mut Findings,
) {
    findings.check(Invariant::ReplicasComplete, api.len() as u64);
    for (id, row) in api {
        if found.get(id) == Some(row) {
            continue;
        }
        findings.violate(
            Invariant::ReplicasComplete,
            || {
                let of = |row: &Row| {
                    let version = row.version;
                    format!("value {} of version {}-{}", row.value, version.incarnation, version.revision)
                };
                let (there, here) = (found.get(id).map_or("nothing".to_owned(), of), of(row));
                format!("after the heal node {node} holds {there} under {id:032x} where the API holds {here}")
            },
            Vec::new,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Header, Position, Recorder};

    fn record(path: &Path, action: Action, outcome: Outcome, is_whole: bool) {
        let config = r#"{"kind": "set"}"#.to_owned();
        let header = Header { name: "set-1".to_owned(), config, account: 1, seed: 1 };
        let recorder = Recorder::create(path, &header).unwrap();
        let (served, resolved) = (Served::default(), false);
        let (client, start_ns, end_ns) = (0, 1, 2);
        let operation = Operation { client, start_ns, end_ns, resolved, served, action, outcome };
        recorder.record(&operation).unwrap();
        if is_whole {
            recorder.finish().unwrap();
        }
    }

    #[test]
    fn what_was_not_read_back_to_its_end_leaves_open_what_is_lost() {
        let directory = tempfile::tempdir().unwrap();
        let [history, whole, cut] = ["history", "whole", "cut"].map(|it| directory.path().join(it));
        let position = Position { latitude_deg: 0.0, longitude_deg: 0.0, height_m: 0.0 };
        let create = Action::Create { request: 1, item: 0, value: 1, position, expire_ns: None };
        record(&history, create, Outcome::Written { id: 1, version: None }, true);
        for (back, is_whole) in [(whole, true), (cut, false)] {
            let nothing = Outcome::Rows { rows: Vec::new(), complete: true };
            record(&back, Action::List { level: Level::Linearizable }, nothing, is_whole);
            let judged = judge(
                0,
                &history,
                &back,
                &[],
                false,
                Failovers::default(),
                &mut Traffic::default(),
            )
            .unwrap();
            assert_eq!(judged.findings.count(Invariant::NothingLost), u64::from(is_whole));
            assert_eq!(judged.findings.open.is_empty(), is_whole, "{:?}", judged.findings.open);
        }
    }
}

#[cfg(test)]
mod failover_tests;
