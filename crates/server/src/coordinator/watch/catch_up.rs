//! How a watch catches up on keys whose changes no replica keeps. Pure.
//!
//! Their position jumps to the present. The old revision stays in the token as *outdated* until a page has
//! listed them: the client has every anchor whose revision is not above it, because revisions rise along
//! the owners of a key.
//!
//! Not here: reading the present and the pages (`watch`), a page's contents (`events`).

use anchorhold_model::{Anchor, Key, KeyRange};
use anchorhold_proto::{Failure, RangeMap, ResumeToken, WatchPosition};

use crate::shard::follow::{Cursor, token_lost};

/// The outdated revision of keys whose anchors are all sent whole.
const NOTHING: u64 = 0;

/// Has all anchors of some keys listed whole.
pub(super) fn relist(token: &mut ResumeToken, keys: KeyRange) {
    token.outdated.set(keys, Some(NOTHING));
}

/// Moves a cursor's keys to the present. `founded_at` is the revision at which their shards began.
///
/// # Errors
/// As [`check_incarnation`].
pub(super) fn skip(
    token: &mut ResumeToken,
    cursor: Cursor,
    present: &RangeMap<WatchPosition>,
    founded_at: u64,
) -> Result<(), Failure> {
    check_incarnation(cursor, present)?;
    let (keys, old) = cursor;
    if old.revision < founded_at {
        // The account may have been restored since, and its anchors then have the backup's revisions.
        relist(token, keys);
    } else {
        let earlier = token.outdated.overlapping(&keys).to_vec();
        token.outdated.set(keys, Some(old.revision));
        for (range, revision) in earlier {
            token.outdated.set(range.intersect(&keys), Some(revision));
        }
    }
    token.positions.set(keys, None);
    for (range, position) in present.overlapping(&keys) {
        token.positions.set(range.intersect(&keys), Some(*position));
    }
    Ok(())
}

/// Checks that a cursor's revision can be compared with those of the present.
///
/// # Errors
/// RESUME_TOKEN_LOST after a failover, which reuses revisions.
pub(super) fn check_incarnation(
    (keys, old): Cursor,
    present: &RangeMap<WatchPosition>,
) -> Result<(), Failure> {
    let is_same =
        present.overlapping(&keys).iter().all(|(_, at)| at.incarnation == old.incarnation);
    if is_same { Ok(()) } else { Err(token_lost()) }
}

/// Whether the client has this state of an anchor of the outdated keys.
pub(super) fn is_unchanged(outdated: &RangeMap<u64>, anchor: &Anchor) -> bool {
    let known = outdated.get(anchor.id.key()).filter(|known| *known != NOTHING);
    known.is_some_and(|known| anchor.version.revision <= known)
}

/// The next outdated keys without a gap, from a key on or else from the first. So a stream that keeps
/// falling behind still lists every key in turn.
pub(super) fn next_keys(outdated: &RangeMap<u64>, from: Key) -> Option<KeyRange> {
    [KeyRange { start: from, end: None }, KeyRange::FULL].into_iter().find_map(|rest| {
        let ((first, _), later) = outdated.overlapping(&rest).split_first()?;
        let mut keys = first.intersect(&rest);
        for (next, _) in later {
            if keys.end != Some(next.start) {
                break;
            }
            keys.end = next.end;
        }
        Some(keys)
    })
}

/// Whether the positions have passed every change and expiry up to a goal.
pub(super) fn has_reached(
    positions: &RangeMap<WatchPosition>,
    goal: &RangeMap<WatchPosition>,
) -> bool {
    goal.spans().iter().all(|(keys, goal)| {
        positions.overlapping(keys).iter().all(|(_, at)| {
            at.incarnation == goal.incarnation
                && goal.revision <= at.revision
                && goal.expired <= at.expired
        })
    })
}

#[cfg(test)]
mod tests {
    use anchorhold_model::Timestamp;
    use anchorhold_proto::{ExpiryCursor, Reason};

    use super::*;

    fn keys(start: u128, end: u128) -> KeyRange {
        KeyRange { start: Key(start), end: Some(Key(end)) }
    }

    fn at(revision: u64) -> WatchPosition {
        WatchPosition { incarnation: 1, revision, expired: ExpiryCursor::through(Timestamp(0)) }
    }

    fn everywhere(position: WatchPosition) -> RangeMap<WatchPosition> {
        let mut positions = RangeMap::default();
        positions.set(KeyRange::FULL, Some(position));
        positions
    }

    #[test]
    fn keys_that_fall_behind_twice_keep_their_older_revision_unless_they_were_restored() {
        let mut token = ResumeToken::default();
        skip(&mut token, (keys(0, 9), at(5)), &everywhere(at(20)), 0).unwrap();
        token.outdated.set(keys(0, 4), None);
        skip(&mut token, (keys(0, 9), at(20)), &everywhere(at(30)), 0).unwrap();
        assert_eq!(token.outdated.spans(), [(keys(0, 4), 20), (keys(4, 9), 5)]);
        assert_eq!(token.positions.spans(), [(keys(0, 9), at(30))]);
        skip(&mut token, (keys(0, 9), at(30)), &everywhere(at(99)), 31).unwrap();
        assert_eq!(token.outdated.spans(), [(keys(0, 9), NOTHING)]);
    }

    #[test]
    fn a_position_from_before_a_failover_neither_skips_nor_counts_as_caught_up() {
        let later = everywhere(WatchPosition { incarnation: 2, ..at(3) });
        let skipped = skip(&mut ResumeToken::default(), (keys(0, 9), at(5)), &later, 0);
        assert_eq!(skipped.unwrap_err().reason, Reason::ResumeTokenLost);
        assert!(!has_reached(&everywhere(at(5)), &later));
        assert!(!has_reached(&everywhere(at(2)), &everywhere(at(3))));
        assert!(has_reached(&everywhere(at(3)), &everywhere(at(3))));
    }

    #[test]
    fn pages_go_round_the_outdated_keys() {
        let mut outdated = RangeMap::default();
        assert_eq!(next_keys(&outdated, Key(0)), None);
        for (range, revision) in [(keys(1, 3), 7), (keys(3, 5), 8), (keys(6, 9), 7)] {
            outdated.set(range, Some(revision));
        }
        let next = [0, 2, 5, 9].map(|from| next_keys(&outdated, Key(from)).unwrap());
        assert_eq!(next, [keys(1, 5), keys(2, 5), keys(6, 9), keys(1, 5)]);
    }
}
