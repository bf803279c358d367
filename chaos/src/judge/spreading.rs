//! Measures how leaders and replicas spread over the zones again after a fault.
//!
//! Input is the samples of one fault, or from its heal until the next. Not here: budgets (`budget`).

use crate::events::Sample;

/// A replica that moves for balance is missing for a moment, and its leader leaves until the next plan.
/// So a state that has lasted may be missed narrowly by this many samples in a row.
const LAPSE_SAMPLES_MAX: usize = 2;
/// How many replicas or leaders such moves explain.
const MOVING_MAX: u32 = 2;

/// The time from which the leaders stayed spread over so many zones; `None` if they are not in the end.
pub(super) fn even_since(samples: &[&(u64, Sample)], zones: usize) -> Option<u64> {
    steady_since(samples, |sample, moving| is_even(sample, zones, moving))
}

/// The time from which no replica stayed missing; `None` if one is in the end.
pub(super) fn whole_since(samples: &[&(u64, Sample)]) -> Option<u64> {
    steady_since(samples, |sample, moving| sample.replicas_missing <= moving)
}

/// `holds` says whether a sample shows the state, if so many replicas or leaders may be moving.
fn steady_since(samples: &[&(u64, Sample)], holds: impl Fn(&Sample, u32) -> bool) -> Option<u64> {
    let (mut since, mut held, mut missed, mut in_a_row) = (None, 0, 0, 0);
    for (at_ns, sample) in samples {
        if sample.answered && holds(sample, 0) {
            (since, held, in_a_row) = (since.or(Some(*at_ns)), held + 1, 0);
            continue;
        }
        (missed, in_a_row) = (missed + 1, in_a_row + 1);
        let has_lasted = LAPSE_SAMPLES_MAX.max(missed) < held;
        if !has_lasted || LAPSE_SAMPLES_MAX < in_a_row || !holds(sample, MOVING_MAX) {
            (since, held, missed) = (None, 0, 0);
        }
    }
    since
}

/// Whether each of so many zones leads its share: within a tenth, or as nearly as whole shards allow.
fn is_even(sample: &Sample, zones: usize, moving: u32) -> bool {
    // A drill has judged each sample itself.
    if let Some(is_spread) = sample.leaders_spread {
        return is_spread;
    }
    let led: u32 = sample.leaders_per_zone.values().sum();
    let share = f64::from(led) / zones.max(1) as f64;
    let is_near = |led: &u32| {
        let off = (f64::from(*led) - share).abs() - f64::from(moving);
        off <= share / 10.0 || off < 1.0
    };
    sample.leaders_per_zone.len() == zones && sample.leaders_per_zone.values().all(is_near)
}

/// The most shards that got their first replica in one zone within a second, in percent of all shards.
/// `None` if no two samples have counted replicas.
pub(super) fn pace_percent(samples: &[&(u64, Sample)]) -> Option<f64> {
    let counted = Vec::from_iter(samples.iter().filter(|(_, it)| !it.shards_per_zone.is_empty()));
    let paces = counted.windows(2).filter_map(|pair| {
        let ((from_ns, before), (until_ns, after)) = (pair[0], pair[1]);
        let gains = after.shards_per_zone.iter().map(|(zone, shards)| {
            shards.saturating_sub(before.shards_per_zone.get(zone).copied().unwrap_or(0))
        });
        let shards = after.leaders_per_zone.values().sum::<u32>() + after.shards_without_leader;
        let seconds = (until_ns.saturating_sub(*from_ns) as f64 / 1e9).max(1.0);
        Some(100.0 * f64::from(gains.max()?) / f64::from(shards.max(1)) / seconds)
    });
    paces.reduce(f64::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND_NS: u64 = 1_000_000_000;

    fn sample(at_s: u64, leaders: [u32; 3], shards: [u32; 3]) -> (u64, Sample) {
        let by_zone = |counts: [u32; 3]| {
            let zones = ["a", "b", "c"].map(str::to_owned).into_iter();
            zones.zip(counts).filter(|(_, count)| 0 < *count).collect()
        };
        let (leaders_per_zone, shards_per_zone) = (by_zone(leaders), by_zone(shards));
        let sample = Sample { leaders_per_zone, shards_per_zone, ..Sample::default() };
        (at_s * SECOND_NS, Sample { answered: true, ..sample })
    }

    #[test]
    fn a_balance_that_has_lasted_survives_a_move_but_not_a_lasting_loss() {
        let since_s = |seconds: &str| {
            let leaders = seconds.chars().map(|it| match it {
                '=' => [10, 9, 9],
                '.' => [10, 10, 8],
                _ => [20, 4, 4],
            });
            let samples =
                Vec::from_iter((0..).zip(leaders).map(|(at, it)| sample(at, it, [28; 3])));
            even_since(&Vec::from_iter(&samples), 3).map(|ns| ns / SECOND_NS)
        };
        assert_eq!(since_s("..===.==."), Some(2));
        assert_eq!(since_s("..===..."), None);
        assert_eq!(since_s("..===...="), Some(8));
        assert_eq!(since_s("..=.=.=."), None);
        assert_eq!(since_s(".."), None);
        assert_eq!(since_s("===..=..=.."), None);
        assert_eq!(since_s("=====!"), None);
    }

    #[test]
    fn a_replica_may_move_in_a_drill_too() {
        let samples =
            Vec::from_iter((0..).zip([9, 0, 0, 0, 1]).map(|(at_ns, replicas_missing)| {
                let leaders_spread = Some(true);
                (
                    at_ns,
                    Sample {
                        replicas_missing,
                        leaders_spread,
                        answered: true,
                        ..Sample::default()
                    },
                )
            }));
        assert_eq!(whole_since(&Vec::from_iter(&samples)), Some(1));
    }

    #[test]
    fn the_pace_is_that_of_the_fastest_second() {
        let pace = |counts: &[(u64, u32)]| {
            let samples = counts.iter().map(|(at, it)| sample(*at, [10, 10, 0], [20, 20, *it]));
            pace_percent(&Vec::from_iter(&Vec::from_iter(samples)))
        };
        assert_eq!(pace(&[(0, 20), (1, 20)]), Some(0.0));
        assert_eq!(pace(&[(0, 0), (1, 2), (2, 6), (3, 8)]), Some(20.0));
        assert_eq!(pace(&[(0, 0), (1, 20)]), Some(100.0));
        assert_eq!(pace(&[(0, 0), (4, 16)]), Some(20.0));
        // Runs of earlier releases have no counts.
        let old = [0, 1].map(|at| sample(at, [8; 3], [0; 3]));
        assert_eq!(pace_percent(&Vec::from_iter(&old)), None);
    }
}
