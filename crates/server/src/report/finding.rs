//! Builds findings.
//!
//! Not here: what is found (`core::status` for one node, `scheduler::cluster_status` for all).

use anchorhold_model::{NodeId, ShardId};
pub use anchorhold_proto::admin_v1::{
    Finding, FindingCode as Code, FindingSeverity as Severity, FindingSubject as Subject,
};

pub(crate) fn new(severity: Severity, code: Code, subject: Subject, message: String) -> Finding {
    Finding { code: code.into(), severity: severity.into(), subject: Some(subject), message }
}

/// A finding that makes the cluster degraded.
pub(crate) fn problem(code: Code, subject: Subject, message: String) -> Finding {
    new(Severity::Degraded, code, subject, message)
}

/// A finding that leaves the cluster healthy.
pub(crate) fn notice(code: Code, subject: Subject, message: String) -> Finding {
    new(Severity::Notice, code, subject, message)
}

pub(crate) fn on_nodes(nodes: &[NodeId]) -> Subject {
    Subject { node_ids: nodes.iter().map(|node| node.0).collect(), ..Subject::default() }
}

pub(crate) fn on_shards(shards: &[ShardId]) -> Subject {
    Subject { shard_ids: shards.iter().map(|shard| shard.0).collect(), ..Subject::default() }
}

pub(crate) fn on_region(region: &str) -> Subject {
    Subject { region: region.to_owned(), ..Subject::default() }
}

pub(crate) fn on_issuer(url: &str, audience: &str) -> Subject {
    let (issuer_url, issuer_audience) = (url.to_owned(), audience.to_owned());
    Subject { issuer_url, issuer_audience, ..Subject::default() }
}

/// Whether a finding makes the cluster unhealthy.
pub fn is_problem(finding: &Finding) -> bool {
    finding.severity() != Severity::Notice
}

/// The messages of the problems, and those of the notices.
pub(crate) fn to_sentences(findings: &[Finding]) -> (Vec<String>, Vec<String>) {
    let messages = |problems: bool| {
        let meant = findings.iter().filter(|it| is_problem(it) == problems);
        meant.map(|it| it.message.clone()).collect()
    };
    (messages(true), messages(false))
}
