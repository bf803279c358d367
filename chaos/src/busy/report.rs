//! What each stress did to a busy cluster, and whether that is within its budgets. Pure.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use crate::report::Verdict;

/// The share of the calls that must be served during a stress that kills no node.
const SERVED_PERCENT_MIN: u64 = 30;
/// Overload may cause one needless election for so many shards.
const SHARDS_PER_NEEDLESS_ELECTION: u64 = 100;
/// Elections for each hundred leaders that were killed.
const REPLACEMENT_PERCENT_MAX: u64 = 150;

/// Something that happens to a busy cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stress {
    /// All accounts call more often.
    Rush,
    /// The nodes' CPU quota is cut.
    Quota,
    /// Other threads keep all cores busy.
    Neighbors,
    /// One account floods the cluster with resolves and hostings.
    Resolves,
    /// The zone that leads the catalog is killed, and stays down.
    ZoneLoss,
    /// All nodes are killed and started at once.
    Restart,
}

impl Stress {
    /// All of them, in the order in which they run.
    pub const ALL: [Self; 6] =
        [Self::Rush, Self::Quota, Self::Neighbors, Self::Resolves, Self::ZoneLoss, Self::Restart];

    /// Its name on the command line and in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Rush => "rush",
            Self::Quota => "quota",
            Self::Neighbors => "neighbors",
            Self::Resolves => "resolves",
            Self::ZoneLoss => "zone-loss",
            Self::Restart => "restart",
        }
    }

    /// The share of its quota that the busiest node needs for the ordinary calls.
    pub(super) fn utilization(self) -> f64 {
        if self == Self::ZoneLoss { 0.85 } else { 2.0 / 3.0 }
    }
}

/// The result of a run.
#[derive(Clone, Debug, Default, Serialize)]
pub struct BusyReport {
    /// Accounts, of one shard each.
    pub accounts: u32,
    /// The stresses that ran.
    pub stresses: Vec<StressReport>,
    /// Those that did not, because the cluster had not recovered from the last one.
    pub skipped: Vec<Stress>,
    /// Nodes that exited by themselves.
    pub deaths: Vec<String>,
    /// Acknowledged writes that are missing; `None` if the cluster did not recover to be asked.
    pub lost_writes: Option<usize>,
}

impl BusyReport {
    /// Whether the run passed.
    pub fn verdict(&self) -> Verdict {
        if !self.deaths.is_empty() || self.lost_writes.is_some_and(|lost| lost != 0) {
            Verdict::InvariantBroken
        } else if self.stresses.iter().any(|it| !it.missed_budgets().is_empty()) {
            Verdict::BudgetMissed
        } else {
            Verdict::Pass
        }
    }

    /// Whether all shards have leaders again, so that the run can go on.
    pub(super) fn has_recovered(&self) -> bool {
        self.deaths.is_empty() && self.stresses.last().is_none_or(|it| it.elections.leaderless == 0)
    }
}

/// The result of one stress.
#[derive(Clone, Debug, Serialize)]
pub struct StressReport {
    /// Which one.
    pub stress: Stress,
    /// The quota of each node.
    pub quota_cores: f64,
    /// What the busiest node used of it after the time to recover.
    pub used_cores: f64,
    /// The calls during the stress.
    pub during: CallCounts,
    /// The calls in the time to recover, which have no budget.
    pub recovering: CallCounts,
    /// The calls after that.
    pub after: CallCounts,
    /// The elections in all of that time.
    pub elections: ElectionCounts,
}

impl StressReport {
    /// A sentence for each budget that was missed.
    pub fn missed_budgets(&self) -> Vec<String> {
        let Self { stress, during, after, .. } = self;
        let ElectionCounts { shards, lost_leaders, replacing, needless, leaderless } =
            self.elections;
        let needless_max =
            if *stress == Stress::ZoneLoss { 0 } else { shards / SHARDS_PER_NEEDLESS_ELECTION };
        let replacing_max = lost_leaders * REPLACEMENT_PERCENT_MAX / 100;
        let mut missed = Vec::new();
        if needless_max < needless {
            missed.push(format!("needless elections: {needless}, allowed are {needless_max}"));
        }
        if replacing_max < replacing {
            missed.push(format!(
                "elections for lost leaders: {replacing}, allowed are {replacing_max}"
            ));
        }
        if leaderless != 0 {
            missed.push(format!("shards without a leader: {leaderless}"));
        }
        let kills_nodes = matches!(stress, Stress::ZoneLoss | Stress::Restart);
        if !kills_nodes && during.served_percent() < SERVED_PERCENT_MIN {
            missed.push(format!("served meanwhile: {during}, required are {SERVED_PERCENT_MIN} %"));
        }
        if after.served_percent() < 100 {
            missed.push(format!("served afterwards: {after}, required are all"));
        }
        missed
    }
}

impl fmt::Display for StressReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { stress, during, after, elections, .. } = self;
        let (name, count) = (stress.name(), elections.replacing + elections.needless);
        write!(f, "{name}: {count} elections; served {during} meanwhile, {after} afterwards")
    }
}

/// The outcome of the calls that were due in some time.
#[derive(Clone, Debug, Default, Serialize)]
pub struct CallCounts {
    /// All of them.
    pub sent: u64,
    /// Those that succeeded within their deadline.
    pub served: u64,
    /// The others, by reason.
    pub failures: BTreeMap<String, u64>,
}

impl CallCounts {
    /// Rounded down, and 0 without calls.
    fn served_percent(&self) -> u64 {
        100 * self.served / self.sent.max(1)
    }
}

impl fmt::Display for CallCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} % of {}", self.served_percent(), self.sent)
    }
}

/// A shard's leader. Ordered by term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Leadership {
    pub(super) term: u64,
    pub(super) node_id: u64,
}

/// The leader of each shard, by the shard's id.
pub(super) type Leaderships = BTreeMap<u64, Option<Leadership>>;

/// Elections, as the rise of the shards' terms. A failed campaign and a transfer count too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ElectionCounts {
    /// All shards, the catalog included.
    pub shards: u64,
    /// Shards whose leader was killed.
    pub lost_leaders: u64,
    /// Elections in those shards.
    pub replacing: u64,
    /// Elections in the other shards.
    pub needless: u64,
    /// Shards without a leader before or afterwards. Their elections are not known.
    pub leaderless: u64,
}

impl ElectionCounts {
    pub(super) fn between(before: &Leaderships, after: &Leaderships, lost_nodes: &[u64]) -> Self {
        let mut counts = Self { shards: before.len() as u64, ..Self::default() };
        for (shard_id, old) in before {
            let is_lost = old.is_some_and(|old| lost_nodes.contains(&old.node_id));
            counts.lost_leaders += u64::from(is_lost);
            let (Some(old), Some(Some(new))) = (old, after.get(shard_id)) else {
                counts.leaderless += 1;
                continue;
            };
            let count = if is_lost { &mut counts.replacing } else { &mut counts.needless };
            *count += new.term.saturating_sub(old.term);
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A result of 500 shards, 100 lost leaders, and 1,000 calls in each window.
    fn result(stress: Stress, [replacing, needless]: [u64; 2], served: [u64; 2]) -> StressReport {
        let [during, after] =
            served.map(|served| CallCounts { sent: 1_000, served, ..CallCounts::default() });
        let elections =
            ElectionCounts { shards: 500, lost_leaders: 100, replacing, needless, leaderless: 0 };
        let (quota_cores, used_cores, recovering) = Default::default();
        StressReport { stress, quota_cores, used_cores, during, recovering, after, elections }
    }

    #[test]
    fn each_budget_holds_at_its_bound_and_is_missed_beyond_it() {
        use Stress::{Restart, Rush, ZoneLoss};
        for (stress, elections, served, expected) in [
            (Rush, [0, 5], [300, 1_000], ""),
            (Rush, [0, 6], [300, 1_000], "needless elections: 6, allowed are 5"),
            (Rush, [0, 0], [299, 1_000], "served meanwhile: 29 % of 1000, required are 30 %"),
            (Rush, [0, 0], [300, 999], "served afterwards: 99 % of 1000, required are all"),
            (ZoneLoss, [150, 0], [0, 1_000], ""),
            (ZoneLoss, [151, 0], [300, 1_000], "elections for lost leaders: 151, allowed are 150"),
            (ZoneLoss, [100, 1], [300, 1_000], "needless elections: 1, allowed are 0"),
            (Restart, [150, 0], [0, 1_000], ""),
            (Restart, [100, 0], [0, 0], "served afterwards: 0 % of 1000, required are all"),
        ] {
            assert_eq!(result(stress, elections, served).missed_budgets().join("; "), expected);
        }
    }

    #[test]
    fn every_term_is_an_election_and_is_charged_to_the_old_leader() {
        let led = |term, node_id| Some(Leadership { term, node_id });
        let before = [led(1, 7), led(4, 7), led(2, 8), led(2, 8), led(1, 7), None, led(1, 8)];
        let after = [led(2, 8), led(7, 9), led(2, 8), led(4, 8), None, led(5, 8)];
        let (before, after) = ((0..).zip(before).collect(), (0..).zip(after).collect());
        assert_eq!(
            ElectionCounts::between(&before, &after, &[7]),
            ElectionCounts { shards: 7, lost_leaders: 3, replacing: 4, needless: 2, leaderless: 3 }
        );
    }

    #[test]
    fn a_run_fails_without_calls_leaders_writes_or_nodes() {
        let verdict = |change: fn(&mut BusyReport)| {
            let stresses = vec![result(Stress::Rush, [0, 0], [1_000; 2])];
            let mut report = BusyReport { stresses, lost_writes: Some(0), ..BusyReport::default() };
            change(&mut report);
            report.verdict()
        };
        assert_eq!(verdict(|_| {}), Verdict::Pass);
        assert_eq!(verdict(|it| it.stresses[0].after = Default::default()), Verdict::BudgetMissed);
        assert_eq!(verdict(|it| it.stresses[0].elections.leaderless = 1), Verdict::BudgetMissed);
        assert_eq!(verdict(|it| it.lost_writes = Some(1)), Verdict::InvariantBroken);
        assert_eq!(verdict(|it| it.deaths.push("a1".to_owned())), Verdict::InvariantBroken);
    }
}
