//! The version of everything that nodes send each other, and how two nodes agree on one.
//!
//! One number covers Raft messages, peer calls, forwarded requests, and the entries and snapshots
//! that they carry. A build supports a range of versions; two nodes use the highest one in both
//! ranges. `docs/internals/formats.md` says when to raise it.

use anchorhold_proto::peer_v1::ProtocolRange;

/// The protocol versions that this build speaks. Version 1 has no fence, so a node that speaks it
/// would let a failed-over region back in. A node offers those from its format stamp on, so one
/// with the data of release 0.1.0 offers 2. A peer must also offer [`PREVIOUS`] or a later one.
pub(crate) const SUPPORTED: ProtocolRange = ProtocolRange { min: 2, max: FORMAT_10 };
/// The newest version of the previous release, which is the oldest that may be a peer.
const PREVIOUS: u32 = FORMAT_9;

/// The format of release 0.2.0. A feature names the format that brought it, never the newest one: it
/// must go on working while a later upgrade is not finalized.
pub const FORMAT_3: u32 = 3;
/// The format of release 0.3.0.
pub const FORMAT_4: u32 = 4;
/// The format of release 0.4.0.
pub const FORMAT_5: u32 = 5;
/// The format of release 0.5.0.
pub const FORMAT_6: u32 = 6;
/// The format of release 0.6.0.
pub const FORMAT_7: u32 = 7;
/// The format of release 0.7.0.
pub const FORMAT_8: u32 = 8;
/// The format of release 0.8.0.
pub const FORMAT_9: u32 = 9;
/// The format of release 0.9.0.
pub const FORMAT_10: u32 = 10;

/// Why two nodes cannot talk. The text reads the same in the logs of both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProtocolError {
    /// The peer sent no range.
    #[error(
        "a node runs a release without protocol versions (c85054f or older), which cannot be in \
         one cluster with a newer one: stop all nodes, replace the binary, and start all nodes"
    )]
    Unversioned,
    /// The peer is older than the previous release.
    #[error(
        "a node runs a release older than 0.8.0, which cannot be in one cluster with 0.9.0: \
         upgrade all nodes to 0.8.0 first, one release at a time, or stop all nodes, replace the \
         binary, and start all nodes"
    )]
    TooOld,
    /// The ranges do not overlap.
    #[error(
        "the nodes have no protocol version in common (one speaks {}-{}, the other {}-{}): \
         upgrade one release at a time, and do not roll back after `anchorhold cluster finalize`",
        own.min, own.max, peer.min, peer.max
    )]
    Disjoint { own: ProtocolRange, peer: ProtocolRange },
}

/// The highest version that both this node and a peer offer.
///
/// # Errors
/// [`ProtocolError`] if there is none, or the peer is older than the previous release.
pub(crate) fn negotiate(
    own: ProtocolRange,
    peer: Option<ProtocolRange>,
) -> Result<u32, ProtocolError> {
    let peer = peer.ok_or(ProtocolError::Unversioned)?;
    if peer.max < PREVIOUS { Err(ProtocolError::TooOld) } else { highest_common(own, peer) }
}

fn highest_common(own: ProtocolRange, peer: ProtocolRange) -> Result<u32, ProtocolError> {
    let version = own.max.min(peer.max);
    if own.min.max(peer.min) <= version {
        Ok(version)
    } else {
        Err(ProtocolError::Disjoint { own, peer })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sides_choose_the_highest_version_in_common() {
        let cases = [
            ((1, 1), (1, 1), Some(1)),
            ((1, 1), (1, 2), Some(1)),
            ((2, 4), (1, 3), Some(3)),
            ((1, 2), (3, 4), None),
            ((1, 3), (3, 2), None),
        ];
        for (one, other, expected) in cases {
            let [one, other] = [one, other].map(|(min, max)| ProtocolRange { min, max });
            assert_eq!(highest_common(one, other).ok(), expected, "{one:?} {other:?}");
            assert_eq!(highest_common(other, one).ok(), expected, "{other:?} {one:?}");
        }
    }

    #[test]
    fn releases_before_the_previous_one_are_refused_with_the_upgrade_path() {
        for stamp in SUPPORTED.min..=SUPPORTED.max {
            let own = ProtocolRange { min: stamp, ..SUPPORTED };
            for max in 2..=8 {
                let error = negotiate(own, Some(ProtocolRange { min: 2, max })).unwrap_err();
                assert!(error.to_string().contains("upgrade all nodes to 0.8.0 first"), "{error}");
            }
        }
    }

    #[test]
    fn the_previous_release_and_this_one_are_accepted_with_data_of_any_earlier_format() {
        for stamp in 2..=9 {
            let own = ProtocolRange { min: stamp, ..SUPPORTED };
            assert_eq!(negotiate(own, Some(ProtocolRange { min: stamp, max: 9 })), Ok(9));
            assert_eq!(negotiate(own, Some(own)), Ok(SUPPORTED.max));
        }
    }
}
