//! Counts a node's recent calls by account, subject, method and shard, for `anchorhold top`, and all its
//! calls by account, for the metrics.
//!
//! Recent means the current period of 5 s and the one before, so only accounts and shards that are in
//! use take memory. A call costs two locks and four lookups.
//!
//! Not here: the wire form (`api::middleware::call_stats`), the log of slow calls (`slow_calls`).

use std::collections::BTreeMap;
use std::time::Duration;

use anchorhold_model::{AccountNumber, ShardId};
use metrics::{Counter, counter};
use parking_lot::Mutex;

use crate::limits::Subject;
use crate::telemetry::name;

const PERIOD: Duration = Duration::from_secs(5);
/// Accounts with series of their own. Those that first call later share the label `other`.
const LABELED_ACCOUNTS_MAX: usize = 100;
/// Subjects that are counted in one period, at most. A busy one is among the first.
const SUBJECTS_MAX: usize = 10_000;

/// Upper bounds of the latency buckets in microseconds, ten for each power of ten, from 0.1 ms to 80 s.
/// The last bucket also holds what took longer.
pub(crate) const LATENCY_BOUNDS_US: [u32; 60] = {
    const STEPS: [u32; 10] = [100, 125, 160, 200, 250, 320, 400, 500, 630, 800];
    let (mut bounds, mut at) = ([0; 60], 0);
    while at < bounds.len() {
        bounds[at] = if at < STEPS.len() { STEPS[at] } else { 10 * bounds[at - STEPS.len()] };
        at += 1;
    }
    bounds
};

/// How a call ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Ok,
    Error,
    Overloaded,
}

/// The calls of one node.
pub(crate) struct CallStats {
    accounts: Mutex<(Recent<AccountNumber>, AccountSeries)>,
    shards: Mutex<Recent<ShardId>>,
    origins: Mutex<(Recent<&'static str>, Recent<Subject>)>,
}

/// Some calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) calls: u64,
    /// Those that failed, `overloaded` included.
    pub(crate) errors: u64,
    pub(crate) overloaded: u64,
    /// By [`LATENCY_BOUNDS_US`]. Refusals are left out: they would make an overload look fast.
    pub(crate) latencies: [u32; LATENCY_BOUNDS_US.len()],
}

/// The recent calls.
pub(crate) struct Snapshot {
    /// The time that they ended in.
    pub(crate) window: Duration,
    pub(crate) accounts: BTreeMap<AccountNumber, Counts>,
    pub(crate) shards: BTreeMap<ShardId, Counts>,
    pub(crate) subjects: BTreeMap<Subject, Counts>,
    pub(crate) methods: BTreeMap<&'static str, Counts>,
}

struct Recent<Key> {
    /// When the previous and the current period began.
    begun: [Duration; 2],
    previous: BTreeMap<Key, Counts>,
    current: BTreeMap<Key, Counts>,
}

/// Counters by [`Outcome`]; the key `None` is all other accounts.
#[derive(Default)]
struct AccountSeries(BTreeMap<Option<AccountNumber>, [Counter; 3]>);

impl CallStats {
    pub(crate) fn new(now: Duration) -> Self {
        let accounts = Mutex::new((Recent::new(now), AccountSeries::default()));
        let origins = Mutex::new((Recent::new(now), Recent::new(now)));
        Self { accounts, origins, shards: Mutex::new(Recent::new(now)) }
    }

    /// Counts a client's call that has just ended.
    pub(crate) fn note_call(
        &self,
        account: AccountNumber,
        outcome: Outcome,
        took: Duration,
        now: Duration,
    ) {
        let (recent, series) = &mut *self.accounts.lock();
        recent.note(account, outcome, took, now);
        series.of(account)[outcome as usize].increment(1);
    }

    /// Counts the same call by its method, and by the subject of its token.
    pub(crate) fn note_origin(
        &self,
        method: &'static str,
        subject: Option<Subject>,
        outcome: Outcome,
        took: Duration,
        now: Duration,
    ) {
        let (methods, subjects) = &mut *self.origins.lock();
        methods.note(method, outcome, took, now);
        subjects.advance(now);
        let known = &subjects.current;
        if let Some(subject) =
            subject.filter(|it| known.len() < SUBJECTS_MAX || known.contains_key(it))
        {
            subjects.note(subject, outcome, took, now);
        }
    }

    /// Counts a request that this node has made of a shard, here or elsewhere.
    pub(crate) fn note_request(
        &self,
        shard: ShardId,
        outcome: Outcome,
        took: Duration,
        now: Duration,
    ) {
        self.shards.lock().note(shard, outcome, took, now);
    }

    pub(crate) fn snapshot(&self, now: Duration) -> Snapshot {
        let (window, accounts) = self.accounts.lock().0.sum(now);
        let shards = self.shards.lock().sum(now).1;
        let (methods, subjects) = &mut *self.origins.lock();
        Snapshot {
            window,
            accounts,
            shards,
            subjects: subjects.sum(now).1,
            methods: methods.sum(now).1,
        }
    }
}

impl<Key: Clone + Ord> Recent<Key> {
    fn new(now: Duration) -> Self {
        Self { begun: [now; 2], previous: BTreeMap::new(), current: BTreeMap::new() }
    }

    /// Moves on by whole periods, so that accounts and shards have the same window.
    fn advance(&mut self, now: Duration) {
        let age = now.saturating_sub(self.begun[1]);
        if age < PERIOD {
            return;
        }
        let periods = u32::try_from(age.as_secs() / PERIOD.as_secs()).unwrap_or(u32::MAX);
        self.previous = std::mem::take(&mut self.current);
        if 1 < periods {
            self.previous.clear();
        }
        let begun = self.begun[1] + PERIOD * periods;
        self.begun = [begun - PERIOD, begun];
    }

    fn note(&mut self, key: Key, outcome: Outcome, took: Duration, now: Duration) {
        self.advance(now);
        self.current.entry(key).or_default().note(outcome, took);
    }

    fn sum(&mut self, now: Duration) -> (Duration, BTreeMap<Key, Counts>) {
        self.advance(now);
        let mut all = self.previous.clone();
        self.current
            .iter()
            .for_each(|(key, counts)| all.entry(key.clone()).or_default().add(counts));
        (now.saturating_sub(self.begun[0]), all)
    }
}

impl Default for Counts {
    fn default() -> Self {
        Self { calls: 0, errors: 0, overloaded: 0, latencies: [0; LATENCY_BOUNDS_US.len()] }
    }
}

impl Counts {
    fn note(&mut self, outcome: Outcome, took: Duration) {
        self.calls += 1;
        self.errors += u64::from(outcome != Outcome::Ok);
        if outcome == Outcome::Overloaded {
            self.overloaded += 1;
            return;
        }
        let took_us = u32::try_from(took.as_micros()).unwrap_or(u32::MAX);
        let bucket = LATENCY_BOUNDS_US.partition_point(|bound| *bound < took_us);
        self.latencies[bucket.min(LATENCY_BOUNDS_US.len() - 1)] += 1;
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.calls += other.calls;
        self.errors += other.errors;
        self.overloaded += other.overloaded;
        self.latencies.iter_mut().zip(other.latencies).for_each(|(own, more)| *own += more);
    }
}

impl AccountSeries {
    fn of(&mut self, account: AccountNumber) -> &[Counter; 3] {
        let has_room = self.0.len() < LABELED_ACCOUNTS_MAX;
        let key = Some(account).filter(|_| has_room || self.0.contains_key(&Some(account)));
        self.0.entry(key).or_insert_with(|| {
            let label = key.map_or("other".to_owned(), |account| account.0.to_string());
            ["ok", "error", "overloaded"].map(|result| {
                counter!(name::ACCOUNT_CALLS_TOTAL, "account" => label.clone(), "result" => result)
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use metrics_exporter_prometheus::PrometheusBuilder;

    use super::*;

    const ONE: AccountNumber = AccountNumber(1);
    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn calls_are_shown_for_the_current_period_and_the_one_before() {
        let (stats, at) = (CallStats::new(Duration::ZERO), Duration::from_secs);
        let shown = |now_s| {
            let Snapshot { window, accounts, .. } = stats.snapshot(at(now_s));
            (window.as_secs(), accounts.get(&ONE).map(|counts| counts.calls))
        };
        stats.note_call(ONE, Outcome::Ok, MS, at(1));
        assert_eq!(shown(2), (2, Some(1)));
        stats.note_call(ONE, Outcome::Ok, MS, at(6));
        assert_eq!([shown(9), shown(11)], [(9, Some(2)), (6, Some(1))]);
        stats.note_call(ONE, Outcome::Ok, MS, at(11));
        assert_eq!(shown(22), (7, None));
    }

    #[test]
    fn a_latency_is_counted_under_the_least_bound_that_it_meets_and_a_refusal_under_none() {
        let mut counts = Counts::default();
        counts.note(Outcome::Ok, MS);
        counts.note(Outcome::Error, MS + Duration::from_micros(1));
        counts.note(Outcome::Ok, Duration::MAX);
        counts.note(Outcome::Overloaded, MS);
        assert_eq!((counts.calls, counts.errors, counts.overloaded), (4, 2, 1));
        let used = LATENCY_BOUNDS_US.into_iter().zip(counts.latencies).filter(|(_, it)| *it != 0);
        assert_eq!(used.collect::<Vec<_>>(), [(1_000, 1), (1_250, 1), (80_000_000, 1)]);
    }

    #[test]
    fn the_metric_has_a_bounded_number_of_series_and_counts_every_call() {
        let recorder = PrometheusBuilder::new().build_recorder();
        metrics::with_local_recorder(&recorder, || {
            let stats = CallStats::new(Duration::ZERO);
            for account in (1..=150).chain([1]) {
                stats.note_call(AccountNumber(account), Outcome::Overloaded, MS, MS);
            }
        });
        let text = recorder.handle().render();
        let series: Vec<_> = text.lines().filter(|line| line.starts_with("anchorhold")).collect();
        assert_eq!(series.len(), 3 * (LABELED_ACCOUNTS_MAX + 1));
        for (account, calls) in [("1", 2), ("100", 1), ("other", 50)] {
            let end = format!("{{account=\"{account}\",result=\"overloaded\"}} {calls}");
            assert!(series.iter().any(|line| line.ends_with(&end)), "{end}");
        }
    }
}
