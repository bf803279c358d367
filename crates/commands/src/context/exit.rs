//! Exit codes, and the errors that carry one.

use std::fmt;
use std::process::ExitCode;

use anchorhold_client::{ClientError, Reason};
use anchorhold_proto::failure::{METADATA_FENCED, METADATA_PAIR, METADATA_QUORUM};
use tonic::Code;

/// What an exit code says; documented in `--help`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// Something failed.
    Failed = 1,
    /// The command line or a file given by it is wrong.
    Usage = 2,
    /// The cluster answers and is not healthy, or could not lose a zone now.
    Unhealthy = 3,
    /// What was asked for is not there.
    NotFound = 4,
    /// It is there already, or has changed since.
    Conflict = 5,
    /// Nobody answered in time.
    Unavailable = 6,
    /// What was inspected is damaged.
    Damaged = 7,
}

/// The exit codes, for `--help`.
pub const HELP: &str = "\
Exit codes:
  0  done
  1  failed
  2  wrong usage
  3  `status --check`: the cluster is unhealthy or lacks headroom, or a backup is stale
  4  not found
  5  conflict: it exists already, or has changed since
  6  unavailable: no node responded in time
  7  damaged: `debug`, `backup` or `export` found corrupt data
 70  `start`: the node stopped itself rather than risk a guarantee; restart it
`chaos` has codes of its own: `anchorhold chaos --help`";

/// An error that knows its exit code, and what to do next.
#[derive(Debug)]
pub struct Failure {
    exit: Exit,
    problem: String,
    next: String,
}

impl Failure {
    /// An error; `next` says what to do about it and may be empty.
    pub fn new(exit: Exit, problem: impl Into<String>, next: impl Into<String>) -> Self {
        Self { exit, problem: problem.into(), next: next.into() }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.problem)?;
        if self.next.is_empty() { Ok(()) } else { write!(formatter, "\n  next: {}", self.next) }
    }
}

impl std::error::Error for Failure {}

/// The exit code of an error: the first one that a link of its chain knows.
pub fn of(error: &anyhow::Error) -> ExitCode {
    let exit = error.chain().find_map(|link| {
        link.downcast_ref::<Failure>()
            .map(|failure| failure.exit)
            .or_else(|| link.downcast_ref::<ClientError>().map(of_client))
    });
    ExitCode::from(exit.unwrap_or(Exit::Failed) as u8)
}

/// The exit code of an error of `chaos`. 1 to 3 are verdicts there: whatever kept a run from one is 4.
pub fn of_chaos(error: &anyhow::Error) -> ExitCode {
    let failure = error.chain().find_map(|link| link.downcast_ref::<Failure>());
    let is_verdict = failure.is_some_and(|failure| failure.exit == Exit::Failed);
    ExitCode::from(if is_verdict { 1 } else { HARNESS_ERROR })
}

/// The exit code of a command line that was not understood, or that asked for help only.
pub fn of_usage(error: &clap::Error, is_chaos: bool) -> ExitCode {
    match error.exit_code() {
        0 => ExitCode::SUCCESS,
        _ if is_chaos => ExitCode::from(HARNESS_ERROR),
        _ => ExitCode::from(Exit::Usage as u8),
    }
}

/// What `chaos` ends with where nothing is proved.
const HARNESS_ERROR: u8 = 4;

/// The exit code for a failed call. A call that never left because of wrong arguments is usage.
pub fn of_client(error: &ClientError) -> Exit {
    of_code(error.code())
}

/// Where the SDK says why TLS could not be set up: `certificate` or `protocol`.
const METADATA_TLS: &str = "tls_failure";

/// What to do about a failed call, if its own message does not say enough.
pub fn next_move(error: &anyhow::Error) -> Option<&'static str> {
    let call = error.chain().find_map(|link| link.downcast_ref::<ClientError>())?;
    match call.metadata().get(METADATA_TLS).map(String::as_str) {
        Some("certificate") => {
            return Some(
                "give the cluster's CA by --ca-file or ANCHORHOLD_CA_FILE; `anchorhold cert show \
                 FILE` lists the hosts and the expiry of a node's certificate",
            );
        }
        Some(_) => {
            return Some(
                "check that --endpoint names a client port; for one without TLS leave out \
                 https://, --ca-file and ANCHORHOLD_CA_FILE",
            );
        }
        None => {}
    }
    if call.reason() == Some(Reason::TlsRequired) {
        return Some("pass --ca-file with the cluster's CA, or write --endpoint https://HOST:PORT");
    }
    if call.reason() == Some(Reason::QuotaExceeded) {
        return Some("`anchorhold account quota show ACCOUNT` shows the limits and the usage");
    }
    if call.reason() == Some(Reason::DecommissionImpossible) {
        return Some("add a node first, or pass --force to let the decommission wait for one");
    }
    if call.reason() == Some(Reason::WrongCluster) {
        return Some(
            "`anchorhold cluster status --endpoint NODE` shows each node's cluster; give only the \
             endpoints of one",
        );
    }
    if call.reason() == Some(Reason::NodeFenced) {
        return Some(
            "give a surviving node as an endpoint; only `export --changed-since` reads fenced nodes",
        );
    }
    if call.metadata().contains_key(METADATA_FENCED) {
        return Some(
            "start all old nodes with --salvage; if they elect no leader, add `--consistency local`",
        );
    }
    if call.metadata().contains_key(METADATA_PAIR) {
        return Some("`anchorhold region failover REGION` shows what a failover would lose");
    }
    if call.reason() == Some(Reason::RegionUnavailable) {
        return Some("`anchorhold region status` shows which regions answer");
    }
    if call.metadata().contains_key(METADATA_QUORUM) {
        return Some(
            "restart those nodes on their data directories, or restore the network; \
             `anchorhold cluster status` shows all that are missing",
        );
    }
    if call.code() == Code::Unimplemented {
        return Some(
            "a node of an earlier release lacks this feature: upgrade all nodes, then run \
             `anchorhold cluster finalize`",
        );
    }
    next_move_by_code(call)
}

fn next_move_by_code(call: &ClientError) -> Option<&'static str> {
    Some(match call.code() {
        // Only a node gives a reason.
        Code::Unavailable | Code::DeadlineExceeded if call.reason().is_some() => {
            "try again; if it keeps failing, `anchorhold cluster status` says what is wrong"
        }
        Code::Unavailable | Code::DeadlineExceeded => {
            "check that the nodes run and that --endpoint names them; `anchorhold cluster status` \
             shows which ones answer"
        }
        Code::Unauthenticated if call.reason() == Some(Reason::CredentialExpired) => {
            "get a new token: `anchorhold token create` with the account's key"
        }
        Code::Unauthenticated => {
            "give the account's key by --api-key or ANCHORHOLD_API_KEY, for operators' commands \
             the admin key by --admin-key-file"
        }
        Code::Ok
        | Code::Cancelled
        | Code::Unknown
        | Code::InvalidArgument
        | Code::NotFound
        | Code::AlreadyExists
        | Code::PermissionDenied
        | Code::ResourceExhausted
        | Code::FailedPrecondition
        | Code::Aborted
        | Code::OutOfRange
        | Code::Unimplemented
        | Code::Internal
        | Code::DataLoss => return None,
    })
}

/// The exit code for a gRPC code.
fn of_code(code: Code) -> Exit {
    match code {
        Code::NotFound => Exit::NotFound,
        Code::AlreadyExists | Code::Aborted | Code::FailedPrecondition => Exit::Conflict,
        Code::Unavailable | Code::DeadlineExceeded | Code::ResourceExhausted => Exit::Unavailable,
        Code::InvalidArgument | Code::OutOfRange => Exit::Usage,
        Code::Ok
        | Code::Cancelled
        | Code::Unknown
        | Code::PermissionDenied
        | Code::Unimplemented
        | Code::Internal
        | Code::DataLoss
        | Code::Unauthenticated => Exit::Failed,
    }
}

#[cfg(test)]
mod tests {
    use anchorhold_proto::v1::ItemError;
    use anyhow::Context as _;

    use super::*;

    #[test]
    fn an_error_keeps_its_exit_code_under_any_context() {
        let error = Err::<(), _>(Failure::new(Exit::Unhealthy, "two zones are down", ""))
            .context("while looking")
            .unwrap_err();
        assert_eq!(format!("{:?}", of(&error)), format!("{:?}", ExitCode::from(3)));
        let item = ItemError { code: Code::NotFound as i32, ..ItemError::default() };
        let error = anyhow::Error::new(ClientError::from(&item)).context("cannot read it");
        assert_eq!(format!("{:?}", of(&error)), format!("{:?}", ExitCode::from(4)));
        assert_eq!(
            format!("{:?}", of(&anyhow::anyhow!("odd"))),
            format!("{:?}", ExitCode::from(1))
        );
    }

    #[test]
    fn a_feature_that_an_earlier_release_lacks_points_to_the_upgrade() {
        let item = ItemError { code: Code::Unimplemented as i32, ..Default::default() };
        let error = anyhow::Error::new(ClientError::from(&item));
        assert!(next_move(&error).unwrap().contains("cluster finalize"));
    }

    #[test]
    fn no_error_of_chaos_passes_for_a_verdict() {
        let code = |error: anyhow::Error| format!("{:?}", of_chaos(&error));
        let failure = |exit| anyhow::Error::new(Failure::new(exit, "it", "")).context("a run");
        let four = format!("{:?}", ExitCode::from(4));
        assert_eq!(code(failure(Exit::Failed)), format!("{:?}", ExitCode::from(1)));
        assert_eq!(code(failure(Exit::Usage)), four);
        assert_eq!(code(failure(Exit::Unhealthy)), four);
        assert_eq!(code(anyhow::anyhow!("no such scenario")), four);
    }

    #[test]
    fn the_next_step_stands_below_the_problem() {
        let failure = Failure::new(Exit::Usage, "no position", "give --lat and --lon");
        assert_eq!(failure.to_string(), "no position\n  next: give --lat and --lon");
        assert_eq!(Failure::new(Exit::Usage, "no position", "").to_string(), "no position");
    }
}
