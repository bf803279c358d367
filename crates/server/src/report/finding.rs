//! Builds findings, and converts them to and from the sentences that release 0.6.0 sends instead.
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

/// Decodes the sentences of release 0.6.0, which 0.7.0 also sends its peers before format 8. Only the
/// two kinds that its commands recognize get a code. Nothing else may read a message.
pub fn from_sentences(problems: &[String], notices: &[String]) -> Vec<Finding> {
    let issuer = |sentence: &str| {
        let (_, rest) = sentence.split_once("cannot fetch the signing keys of issuer ")?;
        let (url, rest) = rest.split_once(" (audience ")?;
        Some(on_issuer(url, rest.split_once("), so ")?.0))
    };
    let decode = |severity, sentence: &String| {
        let (code, subject) = match issuer(sentence) {
            Some(subject) => (Code::IssuerUnavailable, subject),
            None if sentence.starts_with("not replicated:") => {
                (Code::Unreplicated, Subject::default())
            }
            None => (Code::Other, Subject::default()),
        };
        new(severity, code, subject, sentence.clone())
    };
    let problems = problems.iter().map(|it| decode(Severity::Degraded, it));
    problems.chain(notices.iter().map(|it| decode(Severity::Notice, it))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sentences_that_released_commands_recognize_get_their_codes() {
        let issuer = "node n1: cannot fetch the signing keys of issuer https://id.example (audience \
                      my (app)), so its tokens are rejected: timed out";
        let single = "not replicated: anchors of 1 account (maps) are on a single disk.";
        let findings = [
            problem(
                Code::IssuerUnavailable,
                on_issuer("https://id.example", "my (app)"),
                issuer.to_owned(),
            ),
            notice(Code::Unreplicated, Subject::default(), single.to_owned()),
            notice(Code::Other, Subject::default(), "anything else".to_owned()),
        ];
        let (problems, notices) = to_sentences(&findings);
        assert_eq!(from_sentences(&problems, &notices), findings);
    }
}
