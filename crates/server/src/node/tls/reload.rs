//! Follows the certificate files, and reports on the certificates in use: as gauges, in the log,
//! and in the node's report for `cluster status`.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anchorhold_tls::{Certificate, NodeCertificates, NodeTls, TlsError};
use metrics::gauge;
use tokio::sync::oneshot;

use crate::config::TlsMode;
use crate::core::Core;
use crate::report::finding::{Code, Finding, Subject, is_problem, notice, problem};
use crate::telemetry::name;

/// A change is in use after two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn run(tls: NodeTls, mode: TlsMode, core: Arc<Core>) {
    core.tls.get_or_init(|| tls.clone());
    let mut failure = None;
    loop {
        let certificates = tls.certificates();
        publish(&certificates, failure.is_some());
        let now = SystemTime::UNIX_EPOCH + Duration::from_millis(core.clock.wall().0);
        let report = report(&certificates, mode, failure.as_ref(), now);
        let before = std::mem::replace(&mut *core.tls_report.lock(), report.clone());
        for finding in report.iter().filter(|finding| !before.contains(finding)) {
            match is_problem(finding) {
                true => tracing::error!("{}", finding.message),
                false => tracing::warn!("{}", finding.message),
            }
        }

        tokio::time::sleep(POLL_INTERVAL).await;
        let ((done, reloaded), tls) = (oneshot::channel(), tls.clone());
        core.offload.spawn(Box::new(move || drop(done.send(tls.reload())))).await;
        let Ok(reloaded) = reloaded.await else { return };
        if reloaded == Ok(true) {
            tracing::info!("reloaded the TLS certificates");
        }
        failure = reloaded.err();
    }
}

/// Each certificate with its label, and its name for people.
fn named(
    all: &NodeCertificates,
) -> impl Iterator<Item = (&'static str, &'static str, &Certificate)> {
    let client_port =
        all.client_port.iter().map(|it| ("client_port", "client port certificate", it));
    [("node", "node certificate", &all.node), ("ca", "CA certificate", &all.ca)]
        .into_iter()
        .chain(client_port)
}

fn publish(certificates: &NodeCertificates, is_failing: bool) {
    for (label, _, certificate) in named(certificates) {
        let expiry = certificate.not_after.duration_since(SystemTime::UNIX_EPOCH);
        gauge!(name::TLS_EXPIRY, "certificate" => label).set(expiry.unwrap_or_default());
        let renewal = certificate.renewal_time().duration_since(SystemTime::UNIX_EPOCH);
        gauge!(name::TLS_RENEWAL, "certificate" => label).set(renewal.unwrap_or_default());
    }
    gauge!(name::TLS_RELOAD_FAILING).set(u8::from(is_failing));
}

fn report(
    certificates: &NodeCertificates,
    mode: TlsMode,
    failure: Option<&TlsError>,
    now: SystemTime,
) -> Vec<Finding> {
    let mut report = Vec::new();
    for (_, name, certificate) in named(certificates) {
        let subject = certificate.subject.escape_debug();
        let time = prost_types::Timestamp::from(certificate.not_after);
        if certificate.not_after < now {
            let message = format!("the {name} ({subject}) expired at {time}: replace it");
            report.push(problem(Code::CertificateExpiry, Subject::default(), message));
        } else if certificate.expires_soon(now) {
            let message = format!("the {name} ({subject}) expires at {time}: renew it");
            report.push(notice(Code::CertificateExpiry, Subject::default(), message));
        }
    }
    report.extend(failure.map(|error| {
        let message =
            format!("the TLS files cannot be reloaded, so the last good ones stay in use: {error}");
        notice(Code::ReloadFailing, Subject::default(), message)
    }));
    if mode != TlsMode::Required {
        let warning = "all ports accept plaintext, the peer port without a certificate: set \
                       tls.mode to \"required\" once all nodes and clients use TLS";
        report.push(notice(Code::PlaintextAccepted, Subject::default(), warning.to_owned()));
    }
    report
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_a_warning_before_it_expires_and_a_problem_after() {
        let day = |day: u64| SystemTime::UNIX_EPOCH + Duration::from_secs(day * 86_400);
        let until = |last| Certificate {
            subject: "CN=x".to_owned(),
            hosts: Vec::new(),
            not_before: day(0),
            not_after: day(last),
            is_ca: false,
            is_node: true,
        };
        let all = NodeCertificates { node: until(365), ca: until(380), client_port: None };
        let at = |now| report(&all, TlsMode::Required, None, day(now));
        assert_eq!(at(334), Vec::new());
        let (problems, notices) = crate::report::finding::to_sentences(&at(366));
        assert_eq!(
            problems,
            ["the node certificate (CN=x) expired at 1971-01-01T00:00:00Z: replace it"]
        );
        assert_eq!(
            notices,
            ["the CA certificate (CN=x) expires at 1971-01-16T00:00:00Z: renew it"]
        );
    }
}
