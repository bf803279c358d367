//! Notes each call of an account when it ends, and answers `GetCallStats`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::PeerTimeout;
use anchorhold_model::catalog::CatalogState;
use anchorhold_model::{AccountNumber, NodeId, ShardId};
use anchorhold_proto::convert::duration_to_wire;
use anchorhold_proto::{Failure, Reason, admin_v1 as wire};
use prost::Message as _;

use super::Call;
use crate::auth::AdminRole;
use crate::core::Core;
use crate::core::call_stats::{Counts, LATENCY_BOUNDS_US, Outcome, Snapshot};
use crate::core::slow_calls::SlowCall;
use crate::protocol::{NodeReply, NodeRequest};

/// Rows of each kind in a response.
const ROWS_MAX: usize = 1_000;

/// A call of an account that has ended.
pub(super) struct Ended {
    pub(super) method: &'static str,
    pub(super) account: AccountNumber,
    pub(super) subject: Option<Arc<str>>,
    /// Its longest request to a shard.
    pub(super) slowest: Option<(Duration, ShardId)>,
    pub(super) took: Duration,
    pub(super) failure: Option<Reason>,
}

impl Ended {
    /// Counts the call, and logs it if it was slow.
    pub(super) fn note(self, core: &Core, now: Duration) {
        let Self { method, account, subject, slowest, took, failure } = self;
        let outcome = match failure {
            None => Outcome::Ok,
            Some(Reason::Overloaded) => Outcome::Overloaded,
            Some(_) => Outcome::Error,
        };
        core.call_stats.note_call(account, outcome, took, now);
        core.call_stats.note_origin(method, subject.map(|it| (account, it)), outcome, took, now);
        let slow = Duration::from_millis(core.current_limits().slow_call_ms);
        if !slow.is_zero() && slow <= took {
            let catalog = core.catalog();
            let account_name = name_of(&catalog, account);
            let call = SlowCall { method, account, account_name, slowest, took, failure };
            core.slow_calls.log(&call, now);
        }
    }
}

pub(crate) async fn get(
    Call { core, caller, deadline, .. }: Call,
    request: wire::GetCallStatsRequest,
) -> Result<wire::GetCallStatsResponse, Failure> {
    // Subjects name users.
    let has_subjects = caller.admin_role() == Some(AdminRole::Admin);
    let node = NodeId(request.node_id);
    if request.node_id == 0 || node == core.place.node {
        return Ok(report(&core, has_subjects));
    }
    if !core.catalog().nodes.contains_key(&node) {
        return Err(Failure::new(Reason::NodeNotFound, format!("there is no node {node}")));
    }
    let question = NodeRequest::CallStats { has_subjects };
    let timeout = PeerTimeout::exact(deadline.remaining());
    let stats = core.ask_node(node, &question, timeout).await.and_then(|reply| {
        let NodeReply::CallStats(stats) = reply else { return Err("unexpected response".into()) };
        wire::GetCallStatsResponse::decode(&stats[..]).map_err(|error| error.to_string())
    });
    stats.map_err(|reason| Failure::new(Reason::ShardUnavailable, format!("node {node}: {reason}")))
}

/// The recent calls at this node.
pub(crate) fn report(core: &Core, has_subjects: bool) -> wire::GetCallStatsResponse {
    let Snapshot { window, accounts, shards, subjects, methods } =
        core.call_stats.snapshot(core.clock.monotonic());
    let catalog = core.catalog();
    let mut total = Counts::default();
    accounts.values().for_each(|counts| total.add(counts));
    let accounts = busiest(accounts).map(|(account, counts)| wire::AccountCalls {
        account: account.0,
        name: name_of(&catalog, account).to_owned(),
        counts: Some(counts),
    });
    let shards = busiest(shards)
        .map(|(shard, counts)| wire::ShardCalls { shard_id: shard.0, counts: Some(counts) });
    let subjects = busiest(subjects).filter(|_| has_subjects);
    let subjects = subjects.map(|((account, subject), counts)| wire::SubjectCalls {
        account: account.0,
        subject: subject.to_string(),
        counts: Some(counts),
    });
    let methods = busiest(methods).map(|(method, counts)| wire::MethodCalls {
        method: method.to_owned(),
        counts: Some(counts),
    });
    wire::GetCallStatsResponse {
        subjects: subjects.collect(),
        methods: methods.collect(),
        node_id: core.place.node.0,
        window: Some(duration_to_wire(window)),
        latency_bounds_us: LATENCY_BOUNDS_US.to_vec(),
        total: Some(to_wire(&total)),
        accounts: accounts.collect(),
        shards: shards.collect(),
        open_calls: core.admission.open_calls() as u64,
        limit: core.admission.limit() as u64,
    }
}

/// Empty for an account that was deleted.
fn name_of(catalog: &CatalogState, account: AccountNumber) -> &str {
    catalog.accounts.get(&account).map_or("", |record| &record.name)
}

fn busiest<Key>(rows: BTreeMap<Key, Counts>) -> impl Iterator<Item = (Key, wire::CallCounts)> {
    let mut rows: Vec<_> = rows.into_iter().collect();
    rows.sort_by_key(|(_, counts)| Reverse(counts.calls));
    rows.into_iter().take(ROWS_MAX).map(|(key, counts)| (key, to_wire(&counts)))
}

fn to_wire(counts: &Counts) -> wire::CallCounts {
    let Counts { calls, errors, overloaded, latencies } = *counts;
    wire::CallCounts { calls, errors, overloaded, latency_counts: latencies.to_vec() }
}
