//! Predicts whether a new call would be late because of the open calls of many accounts.
//!
//! By Little's law a call takes as long as the node needs to serve the open calls. The recent rate
//! of served calls is the node's capacity only while calls queue up, so nothing is refused while few
//! accounts have open calls, at the start of a burst, or while most calls are served quickly.
//!
//! Not here: a few accounts with many calls each, which their shares bound (`admission`).

use std::collections::BTreeMap;
use std::time::Duration;

use anchorhold_model::AccountNumber;

use super::Kind;

/// So many accounts may always have open calls of each kind, which keeps the rate measured.
const ACCOUNTS_MIN: usize = 8;
/// A call should be served in this part of its time. A forwarded one is sent again after half of it.
const TIME_PARTS: u32 = 3;
/// Served calls are counted in so many buckets of this length.
const BUCKETS: usize = 8;
const BUCKET: Duration = Duration::from_millis(250);
/// Many accounts must have had open calls for this part of a call's time before it is refused,
const BURST_PARTS: u32 = 8;
/// and at least for so long.
const BURST_MIN: Duration = Duration::from_millis(400);
/// For so long after a refusal, few open calls do not mean that the overload is over.
const OVERLOAD_MEMORY: Duration = Duration::from_secs(1);
/// A call may begin if none has for so long. If it is fast, the open ones are slow for another reason.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// A number for each account, without the zeros.
#[derive(Default)]
pub(super) struct AccountCounts(pub(super) BTreeMap<AccountNumber, usize>);

/// The open and the recently served calls.
#[derive(Default)]
pub(super) struct Backlog {
    /// By [`Kind`].
    kinds: [KindBacklog; 2],
    bucket_start: Duration,
    overloaded_until: Duration,
}

#[derive(Default)]
struct KindBacklog {
    accounts: AccountCounts,
    open_calls: usize,
    /// The current bucket comes first.
    served: [ServedCalls; BUCKETS],
    /// When a call last found few accounts with open calls, outside of an overload.
    calm_at: Duration,
    /// When a call last began.
    begun_at: Duration,
}

#[derive(Clone, Copy, Default)]
struct ServedCalls {
    /// Those that met the latency target.
    fast: u32,
    slow: u32,
}

impl AccountCounts {
    pub(super) fn get(&self, account: AccountNumber) -> usize {
        self.0.get(&account).copied().unwrap_or(0)
    }

    pub(super) fn increment(&mut self, account: AccountNumber) {
        *self.0.entry(account).or_default() += 1;
    }

    pub(super) fn decrement(&mut self, account: AccountNumber) {
        match self.0.get_mut(&account) {
            Some(count) if 1 < *count => *count -= 1,
            Some(_) | None => drop(self.0.remove(&account)),
        }
    }
}

impl KindBacklog {
    /// The accounts with open calls, and those calls, without what waits for a leader.
    fn working(&self, leaderless: &AccountCounts) -> (usize, usize) {
        let (mut accounts, mut calls) = (self.accounts.0.len(), self.open_calls);
        for (account, waiting) in &leaderless.0 {
            let open = self.accounts.get(*account);
            accounts -= usize::from((1..=*waiting).contains(&open));
            calls -= open.min(*waiting);
        }
        (accounts, calls)
    }

    fn is_fast(&self) -> bool {
        let [current, last, ..] = self.served;
        current.slow + last.slow < current.fast + last.fast
    }
}

impl Backlog {
    pub(super) fn begin(&mut self, account: AccountNumber, kind: Kind, now: Duration) {
        let own = &mut self.kinds[kind as usize];
        own.accounts.increment(account);
        own.open_calls += 1;
        own.begun_at = now;
    }

    pub(super) fn end(&mut self, account: AccountNumber, kind: Kind) {
        let own = &mut self.kinds[kind as usize];
        own.accounts.decrement(account);
        own.open_calls -= 1;
    }

    pub(super) fn note_served(&mut self, kind: Kind, is_fast: bool, now: Duration) {
        self.advance(now);
        let served = &mut self.kinds[kind as usize].served[0];
        served.fast += u32::from(is_fast);
        served.slow += u32::from(!is_fast);
    }

    /// Whether to refuse a call that may take `time`. `leaderless` counts the requests that wait for
    /// a leader: they take next to no CPU time, and so delay nobody.
    pub(super) fn refuses(
        &mut self,
        account: AccountNumber,
        kind: Kind,
        time: Duration,
        leaderless: &AccountCounts,
        now: Duration,
    ) -> bool {
        self.advance(now);
        let is_overloaded = now < self.overloaded_until;
        let own = &mut self.kinds[kind as usize];
        if own.working(leaderless).0 < ACCOUNTS_MIN {
            if !is_overloaded {
                own.calm_at = now;
            }
            return false;
        }
        let is_burst = now < own.calm_at + BURST_MIN.max(time / BURST_PARTS);
        if is_burst || own.is_fast() || own.begun_at + PROBE_INTERVAL <= now {
            return false;
        }
        // Another account counts for no more calls than this one has, so a noisy account is
        // refused before a quiet one.
        let open: usize = self.kinds.iter().map(|kind| kind.accounts.get(account)).sum();
        let each_max = open.saturating_sub(leaderless.get(account)).max(1);
        let working = self.slow_kinds().map(|kind| kind.working(leaderless));
        let ahead = working.map(|(accounts, calls)| calls.min(accounts * each_max)).sum();
        let is_late_by = |buckets| time / TIME_PARTS < self.time_to_serve(ahead, buckets, now);
        // The rate may still be rising before the first refusal. Later, a short window would oscillate.
        let is_late = is_late_by(BUCKETS) && (is_overloaded || is_late_by(2));
        if is_late {
            self.overloaded_until = now + OVERLOAD_MEMORY;
        }
        is_late
    }

    /// Fast reads must not hide slow writes. If both are slow they count together, or the cheaper kind
    /// would crowd the other out.
    fn slow_kinds(&self) -> impl Iterator<Item = &KindBacklog> {
        self.kinds.iter().filter(|kind| !kind.is_fast())
    }

    /// At the rate of the latest `buckets`. Without a served call there, it is longer than any deadline.
    fn time_to_serve(&self, calls: usize, buckets: usize, now: Duration) -> Duration {
        let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        let window = BUCKET * count(buckets - 1) + now.saturating_sub(self.bucket_start);
        let served = self.slow_kinds().flat_map(|kind| &kind.served[..buckets]);
        let served = served.map(|bucket| bucket.fast + bucket.slow).sum();
        (window * count(calls)).checked_div(served).unwrap_or(Duration::MAX)
    }

    fn advance(&mut self, now: Duration) {
        for _ in 0..BUCKETS {
            if now < self.bucket_start + BUCKET {
                return;
            }
            for kind in &mut self.kinds {
                kind.served.rotate_right(1);
                kind.served[0] = ServedCalls::default();
            }
            self.bucket_start += BUCKET;
        }
        self.bucket_start = now;
    }
}
