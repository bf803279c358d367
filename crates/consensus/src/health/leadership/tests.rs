use super::Action::{Abstain, Campaign, Confirm, Reject, Resign, Stay, Transfer, WaitUntil};
use super::ElectionCause::{LeaderLost, LeaderResigned, NoLeader};
use super::Leader::{Denied, Live, Lost, Own, Unknown};
use super::Rejection::{HasLeader, OtherCandidate, ShortLog};
use super::Resignation::{QuorumLost, Stalled, Stuck};
use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// Replica 2 in term 5, which replica 1 leads unless `leader` is `Own` or `Unknown`. Each letter is a
/// voter, counted from 1: `.` is well, `u` unhealthy, `f` full, `l` lost, `d` down, and `-` not in that set.
fn view(leader: Leader, sets: &str) -> View {
    let voter = |(id, letter)| {
        let (is_lost, is_down) = ("ld".contains(letter), letter == 'd');
        let (is_healthy, has_disk_space) = (!"uf".contains(letter), letter != 'f');
        (letter != '-').then_some(Voter { id, is_lost, is_down, is_healthy, has_disk_space })
    };
    let set = |set: &str| (1..).zip(set.chars()).filter_map(voter).collect();
    let voted_for = match leader {
        Own => Some(2),
        Unknown => None,
        Live | Lost | Denied => Some(1),
    };
    let (voter_sets, last_log) = (sets.split(' ').map(set).collect(), Some((5, 9)));
    let own = View { id: 2, term: 5, last_log, is_eligible: true, ..View::default() };
    View { voter_sets, leader, voted_for, ..own }
}

fn grant(candidate: u64, is_pre_vote: bool) -> Option<Grant> {
    Some(Grant { candidate, is_pre_vote, until: SECOND })
}

#[test]
fn a_voter_campaigns_in_its_turn_once_the_leader_is_gone() {
    let lost = || view(Lost, "l..");
    let table = [
        (View { now: 3_600 * SECOND, ..view(Live, "...") }, Stay),
        (view(Live, "u.d"), Stay),
        (lost(), Campaign(LeaderLost)),
        (View { shard: 1, ..lost() }, WaitUntil(TURN)),
        (View { shard: 1, now: TURN, ..lost() }, Campaign(LeaderLost)),
        (View { shard: 1, is_preferred: true, ..lost() }, Campaign(LeaderLost)),
        // A leader that has restarted comes first.
        (View { voted_for: Some(2), ..view(Unknown, "...") }, Campaign(NoLeader)),
        (View { shard: 1, ..view(Denied, "...") }, WaitUntil(TURN)),
        (view(Denied, "u.."), Campaign(LeaderResigned)),
        // Unhealthy voters come last, but somebody always campaigns.
        (View { shard: 1, ..view(Lost, "l.u") }, Campaign(LeaderLost)),
        (view(Lost, "lu."), WaitUntil(UNHEALTHY_DELAY)),
        (View { now: UNHEALTHY_DELAY, ..view(Lost, "lu.") }, Campaign(LeaderLost)),
        (View { is_preferred: true, ..view(Lost, "lu.") }, Campaign(LeaderLost)),
        (
            View { is_preferred: true, is_impaired: true, ..view(Lost, "lu...") },
            WaitUntil(UNHEALTHY_DELAY),
        ),
        (view(Lost, "luu"), Campaign(LeaderLost)),
        // Five voters.
        (view(Lost, "l..l."), Campaign(LeaderLost)),
        (View { shard: 1, ..view(Lost, "l....") }, WaitUntil(3 * TURN)),
        (View { shard: 2, ..view(Lost, "l....") }, WaitUntil(2 * TURN)),
        // It cannot win.
        (view(Lost, "l."), Abstain),
        (view(Lost, "l..l"), Abstain),
        (view(Lost, "l.l"), Abstain),
        (view(Lost, "l.. l.-l"), Abstain),
        (View { is_eligible: false, ..lost() }, Abstain),
        (View { is_stalled: true, ..lost() }, Abstain),
        // An election is in progress, or has just failed.
        (View { backoff_until: SECOND, ..lost() }, WaitUntil(SECOND)),
        (View { grant: grant(3, true), ..lost() }, WaitUntil(SECOND)),
        (View { grant: grant(3, false), now: SECOND, ..lost() }, Campaign(LeaderLost)),
        (View { grant: grant(1, false), ..lost() }, Campaign(LeaderLost)),
    ];
    for (view, expected) in table {
        assert_eq!(decide(&view, None), expected, "{view:#?}");
    }
}

#[test]
fn a_leader_resigns_only_without_a_quorum_of_nodes_or_without_progress() {
    let well = || view(Own, "...");
    let stuck = |sets| View { waited: STUCK_AFTER, backoff_until: SECOND, ..view(Own, sets) };
    let table = [
        (well(), Stay),
        (view(Own, "d.."), Stay),
        (view(Own, "l.l"), Stay),
        (view(Own, "d.d"), Resign(QuorumLost)),
        (view(Own, "d.. d.-d"), Resign(QuorumLost)),
        (View { is_stalled: true, ..well() }, Stay),
        (View { is_stalled: true, waited: SECOND, ..well() }, Resign(Stalled)),
        (View { is_stalled: true, waited: SECOND, ..view(Own, "-.") }, Confirm),
        (View { waited: SECOND, ..well() }, Confirm),
        (View { waited: SECOND, slack: SECOND, ..well() }, Stay),
        (stuck("..."), Resign(Stuck)),
        (stuck("u.d"), Resign(Stuck)),
        (View { now: SECOND, ..stuck("...") }, Confirm),
        (View { waited: 9 * SECOND, ..stuck("...") }, WaitUntil(SECOND)),
        (View { slack: SECOND, ..stuck("...") }, WaitUntil(SECOND)),
        (stuck("f.d"), WaitUntil(SECOND)),
        (stuck("-."), WaitUntil(SECOND)),
        (View { is_unconfirmed: true, ..well() }, Confirm),
        (View { transfer_to: Some(3), ..well() }, Transfer(3)),
        (View { transfer_to: Some(3), backoff_until: SECOND, ..well() }, WaitUntil(SECOND)),
    ];
    for (view, expected) in table {
        assert_eq!(decide(&view, None), expected, "{view:#?}");
    }
}

#[test]
fn a_pre_vote_is_granted_only_if_the_leader_is_gone_here_too() {
    let from = |candidate, term, index| PreVote { candidate, term, last_log: Some((5, index)) };
    let (usual, lost) = (from(3, 6, 9), || view(Lost, "l..."));
    let campaigning = || View { is_campaigning: true, ..view(Unknown, "...") };
    let table = [
        (view(Live, "..."), usual, Reject(HasLeader)),
        (view(Own, "..."), usual, Reject(HasLeader)),
        (lost(), usual, Action::Grant),
        (view(Denied, "..."), usual, Action::Grant),
        (view(Unknown, "..."), usual, Action::Grant),
        (View { waited: STUCK_AFTER, ..view(Own, "...") }, usual, Action::Grant),
        (lost(), from(3, 6, 8), Reject(ShortLog)),
        // The leader campaigns again, or a request from before its election is late.
        (view(Live, "..."), from(1, 6, 9), Action::Grant),
        (view(Live, "..."), from(1, 5, 9), Reject(HasLeader)),
        // A later term has begun elsewhere.
        (view(Live, "..."), from(3, 7, 9), Action::Grant),
        (view(Own, "..."), from(3, 7, 9), Action::Grant),
        // An unhealthy candidate wins only if the healthy voter cannot.
        (view(Lost, "l.u"), usual, Reject(OtherCandidate)),
        (view(Lost, "l.u"), from(3, 6, 10), Action::Grant),
        (View { backoff_until: SECOND, ..view(Lost, "l.u") }, usual, Action::Grant),
        // Two candidates meet.
        (campaigning(), usual, Reject(OtherCandidate)),
        (campaigning(), from(1, 6, 9), Action::Grant),
        (campaigning(), from(3, 6, 10), Action::Grant),
        (View { grant: grant(4, false), ..lost() }, usual, Reject(OtherCandidate)),
        (View { grant: grant(4, true), ..lost() }, usual, Action::Grant),
        (View { grant: grant(3, false), ..lost() }, usual, Action::Grant),
    ];
    for (view, request, expected) in table {
        assert_eq!(decide(&view, Some(request)), expected, "{request:?} {view:#?}");
    }
}

#[test]
fn a_leader_whose_entries_wait_in_a_narrow_link_is_not_stuck() {
    let waiting = |congested| View { waited: 30 * SECOND, congested, ..view(Own, "...") };
    assert_eq!(resignation(&waiting(vec![1, 3])), None);
    assert_eq!(resignation(&waiting(vec![3])), Some(Stuck), "a quorum has good links");
}
