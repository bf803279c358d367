//! Aliases: the client's own ids for anchors, unique in an account.
//!
//! An anchor stores its alias. The reverse lookup is a row of its own, the [`AliasClaim`], under a
//! key that is a hash of the alias (the *slot*), so it usually lies in another shard than the anchor.
//! A claim permits one operation to write one anchor until a stated time of the anchor's shard.
//! Only that shard can tell whether the claim still matters ([`AliasStep::Check`]).
//!
//! Not here: what the steps do (`apply`), their order (the server's `coordinator::alias`).

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::{AccountNumber, Anchor, AnchorId, OperationId, Timestamp, Version, Write, digest};

/// Bytes of an alias, at most.
pub const ALIAS_BYTES_MAX: usize = 128;
/// How long a claim permits its write, in milliseconds. A claim whose write never arrives blocks the
/// alias for this long.
pub const CLAIM_MS: u64 = 15_000;

/// An alias: 1 to 128 bytes without control characters and without white space at either end.
/// Compared byte by byte.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Alias(Box<str>);

/// Why a text is not an alias.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AliasError {
    /// Empty or too long.
    #[error("an alias has 1 to {ALIAS_BYTES_MAX} bytes, not {bytes}")]
    Length {
        /// Bytes given.
        bytes: usize,
    },
    /// It holds a line break, a tab or another control character.
    #[error("an alias has no control characters")]
    Control,
    /// It begins or ends with white space.
    #[error("an alias has no white space at either end")]
    Padded,
}

/// The row of an alias: which anchor has it, or is about to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AliasClaim {
    /// The anchor. It may not exist yet, or any more.
    pub anchor: AnchorId,
    /// The operation that may write the anchor with this alias.
    pub operation: OperationId,
    /// That write is rejected once the time of the anchor's shard has reached this.
    pub write_before: Timestamp,
    /// Changes whenever the row does.
    pub version: Version,
}

/// A command about an alias. All but `Check` and `Abandon` go to the shard of the slot.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AliasStep {
    /// Claim a slot for the command's operation, or extend that operation's claim.
    Claim {
        /// See [`Alias::slot`].
        slot: AnchorId,
        /// The anchor that the operation writes.
        anchor: AnchorId,
        /// See [`AliasClaim::write_before`].
        write_before: Timestamp,
        /// The version of another claim that a `Check` has found replaceable.
        replaces: Option<Version>,
    },
    /// Ask the shard of the claim's anchor what became of the claim. Changes nothing but the time.
    Check {
        /// Where the claim is stored.
        slot: AnchorId,
        /// The claim.
        claim: AliasClaim,
    },
    /// Erase a claim that a `Check` has found stale, unless it has changed since.
    Release {
        /// Where it is stored.
        slot: AnchorId,
        /// Its version.
        version: Version,
    },
    /// Look up the anchor for a write by alias, and keep the answer as a dedup entry, so that a retry
    /// never reaches an anchor that got the alias later.
    Pin {
        /// See [`Alias::slot`].
        slot: AnchorId,
    },
    /// Keep the target of one attempt of an upsert as a dedup entry, unless the attempt has one. Every
    /// try of the attempt then sends the same write to the same anchor.
    PinUpsert {
        /// See [`Alias::slot`].
        slot: AnchorId,
        /// See [`upsert_digest`].
        digest: u64,
        /// The anchor to update; `None` to create one.
        anchor: Option<AnchorId>,
    },
    /// Reject the command's operation at an anchor for good, unless it has taken effect: then answer
    /// as to a retry. Only after [`Rejection::Abandoned`](crate::Rejection::Abandoned) may an upsert
    /// begin its next attempt.
    Abandon {
        /// The anchor that the attempt updates or creates.
        anchor: AnchorId,
    },
}

/// What an [`AliasStep`] did.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AliasOutcome {
    /// The operation has the claim.
    Claimed(Version),
    /// Another operation has it; nothing changed.
    Taken(AliasClaim),
    /// The answer to `Check`. A claim is stale if neither is true, and then stays so.
    Checked {
        /// The anchor is visible and has the alias.
        is_held: bool,
        /// The claim's write can still take effect.
        is_pending: bool,
    },
    /// The claim with that version is not stored any more.
    Released,
    /// The anchor that the claim named at the operation's first try; `None` if there is no claim.
    /// For `PinUpsert`, the target of the attempt's first try.
    Pinned(Option<AnchorId>),
}

impl Alias {
    /// Its text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The key of its claim in an account: an id with face code 7, which no anchor has, and 86 bits
    /// of the alias's SHA-256.
    pub fn slot(&self, account: AccountNumber) -> AnchorId {
        AnchorId::of_alias(account, self.0.as_bytes())
    }
}

impl AliasStep {
    /// The id whose shard takes the step.
    pub fn routed_by(&self) -> AnchorId {
        match self {
            Self::Claim { slot, .. }
            | Self::Release { slot, .. }
            | Self::Pin { slot }
            | Self::PinUpsert { slot, .. } => *slot,
            Self::Check { claim, .. } => claim.anchor,
            Self::Abandon { anchor } => *anchor,
        }
    }
}

/// Digest of both branches of an upsert, to tell a retry from another write under its request id.
/// Both have the slot in the place of an anchor's id.
pub fn upsert_digest(created: &Anchor, update: &Write) -> u64 {
    digest::content_digest(&(created, update))
}

impl FromStr for Alias {
    type Err = AliasError;

    fn from_str(text: &str) -> Result<Self, AliasError> {
        if !(1..=ALIAS_BYTES_MAX).contains(&text.len()) {
            Err(AliasError::Length { bytes: text.len() })
        } else if text.chars().any(char::is_control) {
            Err(AliasError::Control)
        } else if text.trim() != text {
            Err(AliasError::Padded)
        } else {
            Ok(Self(text.into()))
        }
    }
}

impl fmt::Display for Alias {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{KeyRange, SPACE_NUMBER_MAX, Space};

    #[test]
    fn an_alias_is_short_printable_and_not_padded() {
        let parse = |text: &str| text.parse::<Alias>().map(|alias| alias.to_string());
        for good in ["7", "Tür 4/b", "alias:x", "3F2504E0-4F89-41D3-9A0C-0305E82C3301"] {
            assert_eq!(parse(good).as_deref(), Ok(good));
        }
        assert_eq!(parse(""), Err(AliasError::Length { bytes: 0 }));
        assert_eq!(parse(&"é".repeat(65)), Err(AliasError::Length { bytes: 130 }));
        assert_eq!(parse("a\u{1b}[2J"), Err(AliasError::Control));
        assert_eq!(parse("a\u{a0}"), Err(AliasError::Padded));
    }

    #[test]
    fn slots_are_valid_ids_behind_all_anchors_of_their_account() {
        for account in [AccountNumber(1), AccountNumber(u32::MAX)] {
            let aliases = KeyRange::of_aliases(account);
            let last_space = KeyRange::of_space(account, Space::Local(SPACE_NUMBER_MAX));
            assert_eq!(last_space.end, Some(aliases.start));
            for number in 0..200 {
                let slot = number.to_string().parse::<Alias>().unwrap().slot(account);
                assert_eq!(AnchorId::from_key(slot.key()), Ok(slot));
                assert!(aliases.contains_id(slot) && slot.space().is_none(), "{slot}");
            }
        }
    }
}
