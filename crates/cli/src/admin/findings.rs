//! The findings of the cluster's survey, as the commands show them.

use std::collections::BTreeSet;

use anchorhold_client::{AdminClient, admin_v1};
use anchorhold_commands::context::output;
use anchorhold_server::report::finding::{Code, Finding, is_problem};
use serde::Serialize;

/// A finding in JSON.
#[derive(Serialize)]
pub(super) struct FindingView {
    code: String,
    severity: String,
    subject: SubjectView,
    pub(super) message: String,
    /// "problem" or "notice".
    #[serde(skip)]
    pub(super) label: &'static str,
}

#[derive(Serialize)]
struct SubjectView {
    node_ids: Vec<u64>,
    shard_ids: Vec<u64>,
    region: Option<String>,
    setting: Option<String>,
    issuer_url: Option<String>,
    issuer_audience: Option<String>,
}

pub(super) fn views(findings: &[Finding]) -> Vec<FindingView> {
    let set = |text: String| Some(text).filter(|text| !text.is_empty());
    let word = |name: &str, prefix: &str| name.trim_start_matches(prefix).to_lowercase();
    let view = |finding: &Finding| {
        let subject = finding.subject.clone().unwrap_or_default();
        let code = Code::try_from(finding.code).unwrap_or(Code::Other);
        FindingView {
            code: word(code.as_str_name(), "FINDING_CODE_"),
            severity: word(finding.severity().as_str_name(), "FINDING_SEVERITY_"),
            subject: SubjectView {
                node_ids: subject.node_ids,
                shard_ids: subject.shard_ids,
                region: set(subject.region),
                setting: set(subject.setting),
                issuer_url: set(subject.issuer_url),
                issuer_audience: set(subject.issuer_audience),
            },
            message: finding.message.clone(),
            label: if is_problem(finding) { "problem" } else { "notice" },
        }
    };
    findings.iter().map(view).collect()
}

/// Prints each finding once, below a table whose rows may share them.
pub(super) fn tell<'a>(findings: impl Iterator<Item = &'a FindingView>) {
    let mut told = BTreeSet::new();
    for finding in findings.filter(|finding| told.insert(finding.message.as_str())) {
        output::tell(&format!("{}: {}", finding.label, finding.message));
    }
}

/// The findings of one kind, for a command that has succeeded already. There are none if the status
/// cannot be read.
pub(super) async fn fetch(admin: &AdminClient, code: Code) -> Vec<Finding> {
    let status = admin.get_cluster_status(admin_v1::GetClusterStatusRequest {}).await;
    let all = status.map(|status| status.findings).unwrap_or_default();
    all.into_iter().filter(|finding| finding.code() == code).collect()
}

/// Awaits a response that has no findings, and says so if the node's view is partial.
pub(super) async fn with_view<T>(admin: &AdminClient, call: impl Future<Output = T>) -> T {
    let (response, partial) = tokio::join!(call, fetch(admin, Code::PartialView));
    tell(views(&partial).iter());
    response
}
