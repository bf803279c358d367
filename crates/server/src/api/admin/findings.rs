//! Takes the survey for a call, and selects the findings that each response shows.

use anchorhold_model::catalog::CatalogState;
use anchorhold_model::{NodeId, ShardId};
use anchorhold_proto::Failure;

use crate::api::middleware::Call;
use crate::report::finding::{Code, Finding, Subject, is_problem};
use crate::scheduler::cluster_status::{Survey, collect};

/// Problems, or notices, in one list, at most.
const LISTED_MAX: usize = 32;
/// Shards in a finding's subject, at most.
const SHARDS_MAX: usize = 100;

/// A survey of whatever this node knows. A stalled disk does not make the call miss its deadline.
pub(super) async fn survey_now(call: &Call) -> Survey {
    collect::survey(&call.core, call.deadline.remaining() * 2 / 3).await
}

/// A survey of all shards. A node that has just joined knows none, and waits for the catalog or fails.
pub(super) async fn survey(call: &Call) -> Result<Survey, Failure> {
    wait_for_catalog(call).await?;
    Ok(survey_now(call).await)
}

/// The same for the lists that a recovery or a failover reads, which must not need a quorum.
pub(super) async fn survey_without_quorum(call: &Call) -> Survey {
    drop(wait_for_catalog(call).await);
    survey_now(call).await
}

async fn wait_for_catalog(call: &Call) -> Result<(), Failure> {
    let has_joined = |catalog: &CatalogState| catalog.nodes.contains_key(&call.core.place.node);
    let deadline = call.core.deadline(call.deadline.remaining() / 2);
    call.core.catalog_with(has_joined, &deadline).await.map(drop)
}

pub(super) fn problems(all: &[Finding]) -> Vec<Finding> {
    select(all, &is_problem)
}

pub(super) fn notices(all: &[Finding]) -> Vec<Finding> {
    select(all, &|it| !is_problem(it))
}

pub(super) fn of_node(all: &[Finding], node: NodeId) -> Vec<Finding> {
    select(all, &|it| concerns(it, |subject| subject.node_ids.contains(&node.0)))
}

pub(super) fn of_shard(all: &[Finding], shard: ShardId) -> Vec<Finding> {
    let mut own = select(all, &|it| concerns(it, |subject| subject.shard_ids.contains(&shard.0)));
    let subjects = own.iter_mut().filter_map(|it| it.subject.as_mut());
    subjects.filter(|it| !it.shard_ids.is_empty()).for_each(|it| it.shard_ids = vec![shard.0]);
    own
}

/// A partial view concerns every node and shard.
fn concerns(finding: &Finding, is_meant: impl Fn(&Subject) -> bool) -> bool {
    finding.code() == Code::PartialView || finding.subject.as_ref().is_some_and(is_meant)
}

fn select(all: &[Finding], is_meant: &dyn Fn(&Finding) -> bool) -> Vec<Finding> {
    let mut meant = Vec::from_iter(all.iter().filter(|it| is_meant(it)).take(LISTED_MAX).cloned());
    for subject in meant.iter_mut().filter_map(|it| it.subject.as_mut()) {
        subject.shard_ids.truncate(SHARDS_MAX);
        subject.shard_ids.shrink_to_fit();
    }
    meant
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::finding::{notice, on_nodes, on_shards, problem};

    #[test]
    fn what_the_status_leaves_out_is_still_listed_with_its_shard_or_node() {
        let shards = Vec::from_iter((1..=101).map(ShardId));
        let about = |shards| problem(Code::UnderReplicated, on_shards(shards), String::new());
        let silent = |node| problem(Code::NodeSilent, on_nodes(&[NodeId(node)]), String::new());
        let mut all = vec![about(&shards)];
        all.extend((1..=32).map(silent));
        all.push(notice(Code::NotFinalized, Subject::default(), String::new()));
        assert_eq!((problems(&all).len(), notices(&all).len()), (32, 1));
        assert_eq!(problems(&all)[0], about(&shards[..100]));
        assert_eq!(of_shard(&all, ShardId(101)), [about(&shards[100..])]);
        assert_eq!(of_node(&all, NodeId(32)), [silent(32)]);
    }
}
