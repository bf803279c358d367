//! What a client should do about an error. Nodes send it with each error, and the Python SDK's table is
//! generated from it, so that no client keeps a list of reasons.

use std::time::Duration;

use tonic::Code;

use crate::Reason;

/// Whether and where to send the same request again. A write keeps its request id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Retry {
    /// The same request would fail again.
    Never,
    /// After a pause. Another node is no better.
    SameNode,
    /// After a pause, at any node.
    AnyNode,
    /// This node has a problem: at another one at once, or here after a pause.
    OtherNode,
    /// This node will never serve the request, but one of another region may.
    OtherRegion,
    /// With another key or token.
    NewCredential,
}

/// What an error says about the effect of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// This attempt may have been applied.
    Unknown,
    /// This attempt was not applied. An earlier one with the same request id may have been: the node has
    /// not looked.
    NotApplied,
    /// The error is the result of the request, whatever became of earlier attempts.
    Final,
}

impl Retry {
    /// The advice for a reason.
    pub fn of(reason: Reason) -> Self {
        use Reason as R;
        if reason.code() == Code::Unauthenticated {
            Self::NewCredential
        } else if matches!(reason, R::WrongRegion | R::NodeFenced) {
            Self::OtherRegion
        } else if matches!(
            reason,
            R::NodeStarting | R::NodeStopping | R::IssuerUnavailable | R::WrongCluster
        ) {
            Self::OtherNode
        } else if reason == R::RateLimited {
            Self::SameNode
        } else if reason.is_transient() {
            Self::AnyNode
        } else {
            Self::Never
        }
    }

    /// Its text on the wire.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Never => "never",
            Self::SameNode => "same_node",
            Self::AnyNode => "any_node",
            Self::OtherNode => "other_node",
            Self::OtherRegion => "other_region",
            Self::NewCredential => "new_credential",
        }
    }
}

impl Outcome {
    /// The outcome that a reason implies.
    pub fn of(reason: Reason) -> Self {
        use Reason as R;
        // A shard gives these after it has looked up the request id.
        const AFTER_LOOKUP: [Reason; 10] = [
            R::AnchorNotFound,
            R::AnchorDeleted,
            R::FeatureMapNotFound,
            R::RequestIdReused,
            R::AnchorExists,
            R::AliasExists,
            R::EtagMismatch,
            R::DriftTooFar,
            R::SpaceChanged,
            R::AlreadyExpired,
        ];
        if matches!(reason, R::CommitUnknown | R::Internal) {
            Self::Unknown
        } else if reason.code() == Code::InvalidArgument
            || AFTER_LOOKUP.contains(&reason)
            || matches!(reason, R::ErasureNotCopied | R::AccessUnconfirmed)
        {
            // An invalid request was invalid in every attempt. An unconfirmed change has taken effect.
            Self::Final
        } else {
            Self::NotApplied
        }
    }

    /// Its text on the wire.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::NotApplied => "not_applied",
            Self::Final => "final",
        }
    }
}

/// A retry time in milliseconds, rounded up: a client must not come back too early.
pub fn whole_ms(delay: Duration) -> u64 {
    u64::try_from(delay.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_the_transient_reasons_are_retried_after_a_pause() {
        for reason in Reason::ALL {
            let waits = [Retry::SameNode, Retry::AnyNode, Retry::OtherNode];
            assert_eq!(waits.contains(&Retry::of(*reason)), reason.is_transient(), "{reason}");
        }
    }

    #[test]
    fn a_refusal_before_the_request_id_is_looked_up_says_nothing_about_earlier_attempts() {
        use Reason as R;
        let early = [
            R::CredentialExpired,
            R::PermissionDenied,
            R::OutsideScope,
            R::AccountNotFound,
            R::NotFinalized,
            R::WrongRegion,
            R::NodeFenced,
            R::StaleEpoch,
            R::QuotaExceeded,
            R::DiskFull,
            R::MessageTooLarge,
            R::Overloaded,
        ];
        for reason in early {
            assert_eq!(Outcome::of(reason), Outcome::NotApplied, "{reason}");
        }
        for reason in Reason::ALL.iter().filter(|it| Outcome::of(**it) == Outcome::Final) {
            assert_eq!(Retry::of(*reason), Retry::Never, "{reason}");
        }
    }
}
