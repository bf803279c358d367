//! Maps the error or rejection of a shard to the failure that a client receives, with its retry delay.

use std::time::Duration;

use anchorhold_model::{Key, NodeId, Rejection};
use anchorhold_proto::failure::{
    METADATA_CURRENT_ETAG, METADATA_FENCED, METADATA_LEADER, METADATA_LEADER_NODE_ID,
};
use anchorhold_proto::limits::{PROPERTIES_BYTES_MAX, PROPERTIES_MAX};
use anchorhold_proto::{Failure, FieldError, Reason, etag};

use crate::core::Core;
use crate::core::quorum::QuorumLoss;
use crate::limits::{OVERLOAD_PAUSE, overloaded, refusal};
use crate::protocol::{Level, Read, ShardError};

/// When a client may try again while a leader is elected.
const ELECTION_PAUSE: Duration = Duration::from_millis(200);
/// When a client may try again while a region is down.
const REGION_PAUSE: Duration = Duration::from_millis(500);

impl Core {
    /// What a client is told when a shard gave no answer. `read` is how it was read, unless it was
    /// written.
    pub fn failure(&self, error: &ShardError, read: Option<Read>) -> Failure {
        match error {
            // Try again, here or at another node: nothing was done.
            ShardError::NoReplica | ShardError::Unreachable | ShardError::Failed { .. } => {
                Failure::new(Reason::ShardUnavailable, "no replica of the shard could answer")
                    .retry_after(ELECTION_PAUSE)
            }
            ShardError::NoLeader | ShardError::NotLeader { leader: None } => {
                let message = "the shard has no leader; it may be electing one";
                Failure::new(Reason::NoLeader, message).retry_after(ELECTION_PAUSE)
            }
            // Try again at the leader that is named.
            ShardError::NotLeader { leader: Some(leader) } => self.not_leader(*leader),
            // Refresh the routes first.
            ShardError::StaleEpoch { .. } => Failure::new(Reason::StaleEpoch, error.to_string()),
            // Try again later.
            ShardError::Busy => overloaded("shard_busy", &error.to_string(), OVERLOAD_PAUSE),
            // Try again soon.
            ShardError::Merging
            | ShardError::NotMerged { .. }
            | ShardError::SearchGaveUp { .. } => {
                Failure::new(Reason::ShardUnavailable, error.to_string())
                    .retry_after(OVERLOAD_PAUSE)
            }
            // Delete something, or give the nodes more room.
            ShardError::DiskFull => refusal(Reason::DiskFull, "disk_full", &error.to_string()),
            // Try again later, or not at all.
            ShardError::NotSplit { is_early: true, .. } => {
                Failure::new(Reason::ShardUnavailable, error.to_string())
                    .retry_after(Duration::from_millis(500))
            }
            ShardError::NotSplit { is_early: false, .. } => {
                Failure::new(Reason::SplitImpossible, error.to_string())
            }
            // Try again with the same request id.
            ShardError::OutcomeUnknown => {
                Failure::new(Reason::CommitUnknown, error.to_string()).retry_after(ELECTION_PAUSE)
            }
            // Try again, or ask for less.
            ShardError::Behind => {
                let is_session = read.is_some_and(|read| read.at_least.is_some());
                let is_bounded =
                    read.is_some_and(|read| matches!(read.level, Level::BoundedStaleness { .. }));
                let reason = match (is_bounded, is_session) {
                    (true, _) => Reason::StalenessUnmet,
                    (false, true) => Reason::SessionBehind,
                    (false, false) => Reason::ShardUnavailable,
                };
                Failure::new(reason, error.to_string()).retry_after(OVERLOAD_PAUSE)
            }
            // Restore the map.
            ShardError::MapLost => Failure::new(Reason::ReplicaDamaged, error.to_string()),
            // Give it more time.
            ShardError::TimeUp => Failure::new(Reason::DeadlineExceeded, error.to_string()),
            // A bug, or nodes of releases that do not fit.
            ShardError::Misunderstood { .. } => {
                tracing::error!(%error, "unexpected peer message; check the nodes' versions");
                Failure::new(Reason::Internal, "nodes do not understand each other")
            }
        }
    }

    /// As [`Core::failure`] for the shard of a key, but REGION_UNAVAILABLE if the shard is out of
    /// reach because its whole region is, and with a lost quorum named as the cause.
    pub(crate) fn failure_at(&self, key: Key, error: &ShardError, read: Option<Read>) -> Failure {
        let failure = self.failure(error, read);
        // A learner names the last leader that it heard of, however long ago.
        let is_unled = matches!(
            failure.reason,
            Reason::NoLeader | Reason::NotLeader | Reason::ShardUnavailable
        );
        // A LOCAL read needs no quorum.
        let needs_quorum = read.is_none_or(|read| read.level != Level::Local);
        let is_late = matches!(failure.reason, Reason::CommitUnknown | Reason::DeadlineExceeded);
        if self.host.is_fenced() && needs_quorum && (is_unled || is_late) {
            let message = "this node is fenced, and the shard has no leader among the fenced nodes. \
                           LOCAL reads need none: export with `--consistency local`";
            return Failure { message: message.to_owned(), ..failure }.with(METADATA_FENCED, true);
        }
        if is_unled && let Some(failure) = self.home_unavailable(key) {
            return failure.retry_after(REGION_PAUSE);
        }
        match self.routes.table().of_key(key).filter(|_| needs_quorum && (is_unled || is_late)) {
            Some(shard) => QuorumLoss::of_shard(&self.host, shard).explain(failure),
            None => failure,
        }
    }

    fn not_leader(&self, leader: NodeId) -> Failure {
        let failure = Failure::new(Reason::NotLeader, "another node leads the shard")
            .retry_after(ELECTION_PAUSE)
            .with(METADATA_LEADER_NODE_ID, leader.0);
        // The addresses that a fenced node knows may belong to the live cluster.
        match self.catalog().nodes.get(&leader).filter(|_| !self.host.is_fenced()) {
            Some(node) => failure.with(METADATA_LEADER, &node.client_address),
            None => failure,
        }
    }
}

fn invalid_link(target: anchorhold_model::AnchorId) -> Failure {
    let problem =
        format!("{target} must be another anchor of the same account and space, within 200 m");
    FieldError::invalid("anchor.links", problem).into()
}

fn drift_too_far(distance_m: f64) -> Failure {
    let message = format!(
        "the new pose is {distance_m:.1} m from where the anchor was created, more than {} m; create a \
         new anchor",
        anchorhold_model::cover::DRIFT_M_MAX
    );
    Failure::new(Reason::DriftTooFar, message)
}

/// What a client is told when a shard refused a write.
pub(crate) fn refused(rejection: &Rejection) -> Failure {
    match rejection {
        // Refresh the routes first.
        Rejection::StaleEpoch { .. } => {
            Failure::new(Reason::StaleEpoch, "the shard has changed; nothing was written")
        }
        // Do not try again.
        Rejection::AnchorNotFound => {
            Failure::new(Reason::AnchorNotFound, "there is no anchor with this id")
        }
        Rejection::FeatureMapNotFound => {
            Failure::new(Reason::FeatureMapNotFound, "the anchor has no feature map")
        }
        Rejection::AnchorExists => {
            Failure::new(Reason::AnchorExists, "the id is taken; use a new request id")
        }
        // Read again first.
        Rejection::VersionMismatch { current } => {
            Failure::new(Reason::EtagMismatch, "the anchor has changed since")
                .with(METADATA_CURRENT_ETAG, etag::of_version(*current))
        }
        // Use a new request id.
        Rejection::RequestIdReused | Rejection::Abandoned => Failure::new(
            Reason::RequestIdReused,
            "the request id was used for another write; make a new one for each write",
        ),
        // Try again later.
        Rejection::OperationsFull { .. } => {
            Failure::new(Reason::OperationsFull, "the shard remembers as many requests as it may")
                .retry_after(Duration::from_secs(30))
        }
        // Try again soon.
        Rejection::Retired => Failure::new(
            Reason::ShardUnavailable,
            "the account is being laid out anew; nothing was written",
        )
        .retry_after(Duration::from_millis(200)),
        Rejection::Merging | Rejection::InvalidMerge => {
            Failure::new(Reason::ShardUnavailable, "the shard is being merged; nothing was written")
                .retry_after(Duration::from_millis(50))
        }
        Rejection::ClaimExpired { .. } => super::alias::busy(),
        // Use another credential.
        Rejection::OutsideScope => outside_scope("the anchor or its new position"),
        Rejection::NotCreator => {
            let message = "the token may change only anchors whose creator is its subject";
            Failure::new(Reason::PermissionDenied, message)
        }
        Rejection::AudienceOfOther => {
            Failure::new(Reason::PermissionDenied, "only the creator may change the audience")
        }
        Rejection::InvalidLink { target } => invalid_link(*target),
        // Name another key.
        Rejection::InvalidSplit => {
            Failure::new(Reason::SplitImpossible, "the shard cannot be split at this key")
        }
        // Import into another account, or without a new layout.
        Rejection::NotEmpty { anchors, operations: _ } => not_empty(*anchors),
        // Create a new anchor instead.
        Rejection::DriftTooFar { distance_m } => drift_too_far(*distance_m),
        Rejection::SpaceChanged => Failure::new(
            Reason::SpaceChanged,
            "the new pose lies in another space; create a new anchor",
        ),
        // Remove some first.
        Rejection::PropertiesTooLarge { entries, bytes } => Failure::new(
            Reason::PropertiesTooLarge,
            format!(
                "the anchor would have {entries} properties of {bytes} bytes; at most \
                 {PROPERTIES_MAX} of {PROPERTIES_BYTES_MAX} bytes are allowed"
            ),
        ),
        // Change the expiry.
        Rejection::AlreadyExpired => {
            Failure::new(Reason::AlreadyExpired, "the expiry lies in the past")
        }
    }
}

fn not_empty(anchors: u64) -> Failure {
    let message = match anchors {
        0 => format!(
            "the account was written to within the last {} minutes, and retries of that must be \
             answered: it can be laid out after that time",
            anchorhold_model::apply::OPERATION_KEEP_MS / 60_000
        ),
        1 => "a shard of the account holds 1 anchor: only an empty one can be laid out".to_owned(),
        _ => format!(
            "a shard of the account holds {anchors} anchors: only an empty one can be laid out"
        ),
    };
    Failure::new(Reason::AccountNotEmpty, message)
}

/// OUTSIDE_SCOPE.
pub(crate) fn outside_scope(what: &str) -> Failure {
    let message = format!("{what} lies outside the area or space that the token is confined to");
    Failure::new(Reason::OutsideScope, message)
}
