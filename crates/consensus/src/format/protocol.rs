//! The version of everything that nodes send each other, and how two nodes agree on one.
//!
//! One number covers Raft messages, peer calls, forwarded requests, and the entries and snapshots
//! that they carry. A build supports a range of versions; two nodes use the highest one in both
//! ranges. `docs/internals/formats.md` says when to raise it.

use anchorhold_proto::peer_v1::ProtocolRange;

/// The protocol versions that this build speaks. A node offers those from its format stamp on.
pub(crate) const SUPPORTED: ProtocolRange = ProtocolRange { min: PREVIOUS_FORMAT, max: FORMAT_10 };

/// The format of the previous release, 0.8.0, and the oldest in which a node runs.
pub const PREVIOUS_FORMAT: u32 = 9;
/// The format of release 0.9.0. A feature names the format that brought it, never the newest one: it
/// must go on working while a later upgrade is not finalized.
pub const FORMAT_10: u32 = 10;

/// Why two nodes cannot talk. The text reads the same in the logs of both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProtocolError {
    /// The peer is older than the previous release, or sent no range.
    #[error(
        "a node runs a release older than 0.8.0, which cannot be in one cluster with this one: \
         stop all nodes, replace the binary, and start all nodes"
    )]
    TooOld,
    /// A new node would finalize the cluster by joining it.
    #[error(
        "the cluster has data format {format}, and this release joins only one of format \
         {PREVIOUS_FORMAT} or later: run `anchorhold cluster finalize` with release 0.8.0 first"
    )]
    OldFormat { format: u32 },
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
    let peer = peer.filter(|peer| PREVIOUS_FORMAT <= peer.max).ok_or(ProtocolError::TooOld)?;
    highest_common(own, peer)
}

/// The format stamp that a new node gets from a member which offers these versions.
///
/// # Errors
/// [`ProtocolError`] if the two cannot talk, or the cluster's format is one in which no node runs.
pub(crate) fn format_to_join(member: Option<ProtocolRange>) -> Result<u32, ProtocolError> {
    negotiate(SUPPORTED, member)?;
    let format = member.map_or(0, |range| range.min);
    if format < PREVIOUS_FORMAT { Err(ProtocolError::OldFormat { format }) } else { Ok(format) }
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
                assert!(
                    error.to_string().contains("stop all nodes, replace the binary"),
                    "{error}"
                );
            }
        }
    }

    #[test]
    fn the_previous_release_and_this_one_are_accepted_until_the_upgrade_is_finalized() {
        assert_eq!(negotiate(SUPPORTED, Some(ProtocolRange { min: 9, max: 9 })), Ok(9));
        assert_eq!(negotiate(SUPPORTED, Some(SUPPORTED)), Ok(10));
    }

    #[test]
    fn a_new_node_joins_no_cluster_below_the_previous_format() {
        let join = |min, max| format_to_join(Some(ProtocolRange { min, max }));
        assert_eq!([join(9, 9), join(9, 10), join(10, 10)], [Ok(9), Ok(9), Ok(10)]);
        assert_eq!(join(8, 9), Err(ProtocolError::OldFormat { format: 8 }));
        assert_eq!([join(8, 8), format_to_join(None)], [Err(ProtocolError::TooOld); 2]);
    }
}
