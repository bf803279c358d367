//! Many seeds, each a whole cluster's life; some of them twice; and bugs put in on purpose.
//!
//! Only where tokio's random numbers follow the seed (`.cargo/config.toml`): what another build
//! finds cannot be run again.
#![cfg(all(tokio_unstable, debug_assertions))]

use std::ops::Range;
use std::process::Command;

use anchorhold_sim::{Options, Summary, run};

/// Every test run has the seeds below this one. Further ones begin here, or at `ANCHORHOLD_SIM_FIRST`.
const FIRST: u64 = 6;
/// Further seeds on each of two threads, unless `ANCHORHOLD_SIM_SEEDS` says how many: by default, and
/// with `ANCHORHOLD_LONG=1`.
const SEEDS: u64 = 12;
const SEEDS_LONG: u64 = 98;
/// A seed that runs the directed schedule.
const DEPOSED_LEADER: u64 = 43;
/// A seed with a paired region.
const MISSED_SPLIT: u64 = 13;

fn is_long() -> bool {
    std::env::var_os("ANCHORHOLD_LONG").is_some()
}

fn from_environment(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// Runs all the seeds, also after one has failed.
fn survive(seeds: Range<u64>) -> Vec<Summary> {
    let (mut summaries, mut failures) = (Vec::new(), Vec::new());
    for seed in seeds {
        match run(seed, Options::default()) {
            Ok(summary) => {
                println!("seed {seed}: {summary:?}");
                summaries.push(summary);
            }
            Err(failure) => failures.push(failure.to_string()),
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    assert!(!summaries.is_empty(), "no seed was run");
    summaries
}

#[test]
#[ignore = "long: simulates more clusters"]
fn further_clusters_keep_every_promise_under_faults_and_recover_after_them() {
    let first = from_environment("ANCHORHOLD_SIM_FIRST", FIRST);
    let count =
        from_environment("ANCHORHOLD_SIM_SEEDS", if is_long() { SEEDS_LONG } else { SEEDS });
    std::thread::scope(|scope| {
        scope.spawn(|| survive(first..first + count));
        survive(first + count..first + 2 * count);
    });
}

#[test]
fn clusters_keep_every_promise_under_faults_and_recover_after_them() {
    let summaries = survive(0..FIRST);
    // The runs must have done what they are meant to do.
    for (seed, summary) in summaries.iter().enumerate() {
        assert!(100 < summary.operations, "seed {seed}: {summary:?}");
        assert!(10 < summary.anchors, "seed {seed}: {summary:?}");
        assert!(5 <= summary.elections, "seed {seed}: {summary:?}");
        assert!(100 < summary.committed, "seed {seed}: {summary:?}");
        assert!(10 <= summary.compared, "seed {seed}: {summary:?}");
        assert!(0 < summary.changes, "seed {seed}: {summary:?}");
        assert!(4 <= summary.shards + summary.merged, "seed {seed}: {summary:?}");
    }
    let total = |count: fn(&Summary) -> usize| summaries.iter().map(count).sum::<usize>();
    let rounds = total(|summary| summary.round_requests);
    assert!(0 < rounds && rounds < total(|summary| summary.term_requests), "{summaries:?}");
    assert!(0 < total(|summary| summary.unchanged), "the consumer never met a gap: {summaries:?}");
    // The account begins with four.
    let splits: usize = summaries.iter().map(|summary| summary.shards + summary.merged - 4).sum();
    assert!(3 <= splits, "{splits} splits in six runs");
    assert!(summaries.iter().any(|summary| 0 < summary.rebuilt), "{summaries:?}");
    assert!(summaries.iter().any(|summary| 64 << 10 < summary.map_bytes_max), "{summaries:?}");
}

#[test]
fn a_deposed_leader_and_its_learner_serve_no_stale_read() {
    let summary = run(DEPOSED_LEADER, Options::default());
    let summary = summary.unwrap_or_else(|failure| panic!("{failure}"));
    assert!(10 <= summary.operations && 10 <= summary.term_requests, "{summary:?}");
}

#[test]
#[ignore = "slow: simulates two regions"]
fn a_pair_that_has_missed_splits_fails_over_with_every_synced_write() {
    survive(MISSED_SPLIT..MISSED_SPLIT + 1);
}

#[test]
#[ignore = "long: waits until a node no longer takes its link for slow"]
fn a_node_between_two_starved_ones_gets_its_removed_replica_back() {
    survive(8621..8622);
}

#[test]
#[ignore = "long: runs until the clocks have drifted apart"]
fn a_node_whose_clock_has_drifted_is_healthy_once_it_is_set() {
    survive(5009..5010);
}

/// Exact only where tokio's own random numbers are seeded.
#[test]
#[cfg_attr(target_os = "linux", ignore = "slow: simulates each cluster twice")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux, for the simulated clock")]
fn a_seed_gives_the_same_run_every_time() {
    let count = if is_long() { 20 } else { 1 };
    for seed in (0..count).map(|number| number * 7) {
        let one = run(seed, Options::default()).unwrap_or_else(|failure| panic!("{failure}"));
        let other = run(seed, Options::default()).unwrap_or_else(|failure| panic!("{failure}"));
        assert_eq!(one, other, "seed {seed}");
    }
}

/// Runs seeds with a bug put in, each in a process of its own, because a node may end it, until one
/// fails with one of the signs. The seed that found it last is tried first.
fn find(mutant: anchorhold_sim::Mutant, first: u64, signs: &[&str]) {
    for seed in std::iter::once(first).chain(0..SEEDS_MAX) {
        let ran = Command::new(env!("CARGO_BIN_EXE_anchorhold-sim"))
            .args(["--seed", &seed.to_string(), "--mutant", mutant.name()])
            .output()
            .expect("the simulation runs");
        if !ran.status.success() {
            let said = [ran.stdout, ran.stderr].concat();
            let said = String::from_utf8_lossy(&said).into_owned();
            println!("{}: {}", mutant.name(), said.lines().take(3).collect::<Vec<_>>().join("\n"));
            assert!(said.contains(&format!("--seed {seed} --events")), "{said}");
            if signs.iter().any(|sign| said.contains(sign)) {
                return;
            }
        }
    }
    panic!("{SEEDS_MAX} seeds did not find {}", mutant.name());
}

/// Seeds of a mutant until it counts as not found: several times what the rarest takes on average.
const SEEDS_MAX: u64 = 200;

#[test]
#[ignore = "long: simulates a cluster for each mutant"]
fn every_bug_that_is_put_in_is_found_by_what_it_breaks() {
    find_mutants(false);
}

#[test]
#[ignore = "long: tries dozens of seeds after any change to the nodes' timing"]
fn the_bugs_that_few_seeds_meet_are_found_too() {
    find_mutants(true);
}

/// What finds each mutant. A panic counts only if its place is named here.
fn find_mutants(rare: bool) {
    use anchorhold_sim::Mutant;

    let expected = |mutant: Mutant| -> (u64, &[&str]) {
        match mutant {
            Mutant::AcknowledgeBeforeSync => {
                (8, &["election safety", "leader completeness", "log matching", "promises kept"])
            }
            Mutant::ApplyBeforeSync => (0, &["sync before apply"]),
            Mutant::ReadWithoutQuorum | Mutant::ReadCountsLearner | Mutant::ReadIgnoresTerm => {
                (DEPOSED_LEADER, &["linearizability"])
            }
            Mutant::ApplySkipped => (0, &["state equality"]),
            Mutant::EpochUnchecked => (0, &["old routes"]),
            Mutant::OperationsForgotten => (1, &["state equality"]),
            Mutant::StateTrusted => (4, &["state equality"]),
            Mutant::VoteNotPersisted => (29, &["election safety", "promises kept"]),
            Mutant::SnapshotHalf => (3, &["state equality"]),
            Mutant::StalenessUnchecked => (0, &["staleness"]),
            // openraft finds no membership in the response to its change.
            Mutant::MembershipPlaceholder => (53, &["src/raft/api/management.rs"]),
            Mutant::MapCountedTwice => (165, &["a loss that headroom accepted"]),
            Mutant::StaleCopyDropped => (MISSED_SPLIT, &["synced write"]),
            Mutant::LostReplicaRecreated => (3, &["promises kept", "election safety"]),
            Mutant::LostLogIgnored => (0, &["promises kept", "state machine safety"]),
            // The simulation has no third region, and its learners lag alike; the host tests of `consensus` find these.
            Mutant::FailoverKeepsTerm | Mutant::FailoverShortestLog => (0, &[]),
            // The simulation runs one release.
            Mutant::StampAtStart => (0, &[]),
            // The simulation loses no quorum for good; the host tests of `consensus` find this.
            Mutant::ForceBeforeFence => (0, &[]),
            // Peers repair the damage; the host tests of `consensus` find these on a single node.
            Mutant::MapRemovedEarly | Mutant::MapNamedBeforeSync => (0, &[]),
        }
    };
    for mutant in Mutant::ALL {
        let (first, signs) = expected(*mutant);
        let is_rare = matches!(
            mutant,
            Mutant::VoteNotPersisted | Mutant::MembershipPlaceholder | Mutant::MapCountedTwice
        );
        if signs.is_empty() || is_rare != rare {
            continue;
        }
        find(*mutant, first, signs);
    }
}
