//! What this node has admitted of each account that has a quota, and of its recent creators.
//!
//! A [`Ledger`] holds the account's usage as last measured, and the *pending* charges: those of writes
//! that this node has admitted and that the measurement may lack. A write is admitted while measured
//! plus pending usage leaves room for it, and the pending charges are below this node's share of the
//! quota. A charge stays pending until a measurement completes that began after its write had ended.
//!
//! Invariant: take the newest measurement by which any node admitted a write. It is within the quota
//! together with its own node's pending charges, and whatever else it lacks is pending on another node.
//! So the quota is passed by at most a share and one write for each other node, whatever the timing.
//!
//! Not here: measuring and waiting (`coordinator::quota`).

use std::collections::BTreeMap;
use std::ops::{Add, Sub};
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::AccountNumber;
use anchorhold_model::catalog::{CatalogState, Quota, QuotaRecord};
use lru::LruCache;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The shares of all nodes together are the quota divided by this.
const SHARES_DIVISOR: u64 = 10;
/// Creators that have a ledger, at most. One that lost it is measured again at its next write.
const CREATORS_MAX: usize = 65_536;

/// An amount of what quotas limit. Sums and differences saturate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) anchors: u64,
    pub(crate) bytes: u64,
}

/// What one write asks of a quota.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cost {
    /// The most that it can add.
    pub(crate) charge: Usage,
    /// What it adds to the anchor that is stored now; `charge` if that is not known.
    pub(crate) growth: Usage,
}

/// The limit that a write would pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Excess {
    pub(crate) resource: &'static str,
    pub(crate) limit: u64,
    pub(crate) used: u64,
}

/// Why the next write is not admitted yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blocked {
    /// By the last measurement it would pass the quota.
    Exceeds,
    /// A new measurement may make room.
    Unmeasured,
    /// Writes in flight take the room.
    InFlight,
}

/// The ledgers of one node.
pub(crate) struct Ledgers {
    accounts: Mutex<BTreeMap<AccountNumber, Arc<Ledger>>>,
    creators: Mutex<LruCache<(AccountNumber, String), Arc<Ledger>>>,
}

impl Default for Ledgers {
    fn default() -> Self {
        Self { accounts: Mutex::default(), creators: Mutex::new(LruCache::unbounded()) }
    }
}

/// One account, or one of its creators, on one node.
pub(crate) struct Ledger {
    /// In a creator's ledger, `anchors` and `bytes` are the limits for each creator.
    pub(crate) record: QuotaRecord,
    pub(crate) creator: Option<String>,
    state: Mutex<State>,
    /// Held by the one call that measures or waits for room; the others queue for it.
    pub(crate) turn: tokio::sync::Mutex<()>,
    /// Notified when an admitted write ends.
    pub(crate) write_ended: Notify,
}

#[derive(Default)]
struct State {
    /// The last measurement's number and result.
    measured: Option<(u64, Usage)>,
    /// Measurements begun.
    begun: u64,
    /// When the last one began, by the monotonic clock.
    begun_at: Duration,
    /// Charges of writes in flight.
    open: Usage,
    /// Charges of writes that have ended, and that `measured` may lack.
    ended: Usage,
    /// How many of those reservations ended with an unknown outcome.
    unknown: u64,
}

/// The decision about the first writes of a call. Dropping it says that the admitted ones have ended.
pub(crate) struct Reservation<'a> {
    ledger: &'a Ledger,
    charge: Usage,
    /// One for each write that is decided, at least one.
    pub(crate) verdicts: Vec<Result<(), Excess>>,
    /// Set it when none of the writes can take effect later.
    pub(crate) is_settled: bool,
}

/// A measurement that has begun. One runs at a time, under [`Ledger::turn`].
pub(crate) struct Measurement {
    number: u64,
    covered: Usage,
    unknown: u64,
}

impl Ledgers {
    /// The ledger of an account, if it has a quota. A changed quota begins a new ledger.
    pub(crate) fn of(&self, catalog: &CatalogState, account: AccountNumber) -> Option<Arc<Ledger>> {
        let record = catalog.quotas.get(&account)?;
        let mut ledgers = self.accounts.lock();
        let held = ledgers.get(&account).filter(|held| record.revision <= held.record.revision);
        if let Some(held) = held {
            return Some(Arc::clone(held));
        }
        // Another call may have had a newer catalog.
        ledgers.retain(|account, held| {
            catalog.quotas.contains_key(account)
                || catalog.counters.revision <= held.record.revision
        });
        let ledger = Arc::new(Ledger::new(*record));
        ledgers.insert(account, Arc::clone(&ledger));
        Some(ledger)
    }

    /// The ledger of a creator, if the account limits creators.
    pub(crate) fn of_creator(
        &self,
        catalog: &CatalogState,
        account: AccountNumber,
        creator: &str,
    ) -> Option<Arc<Ledger>> {
        let record =
            catalog.quotas.get(&account).filter(|record| record.quota.limits_creators())?;
        let (key, mut ledgers) = ((account, creator.to_owned()), self.creators.lock());
        if let Some(held) = ledgers.get(&key).filter(|held| record.revision <= held.record.revision)
        {
            return Some(Arc::clone(held));
        }
        let Quota { creator_anchors: anchors, creator_bytes: bytes, .. } = record.quota;
        let record = QuotaRecord { quota: Quota { anchors, bytes, ..Quota::default() }, ..*record };
        let ledger = Arc::new(Ledger { creator: Some(creator.to_owned()), ..Ledger::new(record) });
        ledgers.put(key, Arc::clone(&ledger));
        if CREATORS_MAX < ledgers.len() {
            ledgers.pop_lru();
        }
        Some(ledger)
    }
}

impl Ledger {
    fn new(record: QuotaRecord) -> Self {
        let (state, turn, write_ended) = Default::default();
        Self { record, creator: None, state, turn, write_ended }
    }

    /// The part of an amount that the quota limits.
    pub(crate) fn limited(&self, usage: Usage) -> Usage {
        let Quota { anchors, bytes, .. } = self.record.quota;
        Usage {
            anchors: anchors.map_or(0, |_| usage.anchors),
            bytes: bytes.map_or(0, |_| usage.bytes),
        }
    }

    /// Decides about as many writes as it can, in order. A write is refused only by a measurement
    /// whose number is above `refuses_after`.
    ///
    /// # Errors
    /// Why not even the first one is decided.
    pub(crate) fn reserve(
        &self,
        costs: &[Cost],
        nodes: u64,
        refuses_after: Option<u64>,
    ) -> Result<Reservation<'_>, Blocked> {
        let mut state = self.state.lock();
        let (number, measured) = state.measured.ok_or(Blocked::Unmeasured)?;
        let may_refuse = refuses_after.is_some_and(|after| after < number);
        let (mut charge, mut verdicts) = (Usage::default(), Vec::new());
        let has_ended = state.ended != Usage::default();
        let mut blocked = if has_ended { Blocked::Unmeasured } else { Blocked::InFlight };
        for cost in costs {
            let pending = state.open + state.ended + charge;
            match self.check(measured, cost.growth) {
                Err(excess) if may_refuse => verdicts.push(Err(excess)),
                Err(_) => {
                    blocked = Blocked::Exceeds;
                    break;
                }
                Ok(()) if self.check(measured + pending, cost.growth).is_err() => break,
                Ok(()) if !self.is_below_share(pending, nodes) => break,
                Ok(()) => {
                    charge = charge + cost.charge;
                    verdicts.push(Ok(()));
                }
            }
        }
        if verdicts.is_empty() {
            return Err(blocked);
        }
        state.open = state.open + charge;
        Ok(Reservation { ledger: self, charge, verdicts, is_settled: false })
    }

    fn check(&self, used: Usage, growth: Usage) -> Result<(), Excess> {
        let check = |resource, limit: Option<u64>, used: u64, growth: u64| match limit {
            Some(limit) if 0 < growth && limit < used.saturating_add(growth) => {
                Err(Excess { resource, limit, used })
            }
            Some(_) | None => Ok(()),
        };
        let [anchors, bytes] = match self.creator {
            Some(_) => ["creator_anchors", "creator_bytes"],
            None => ["anchors", "bytes"],
        };
        check(anchors, self.record.quota.anchors, used.anchors, growth.anchors)?;
        check(bytes, self.record.quota.bytes, used.bytes, growth.bytes)
    }

    fn is_below_share(&self, pending: Usage, nodes: u64) -> bool {
        let is_below = |limit: Option<u64>, pending: u64| {
            limit.is_none_or(|limit| pending <= limit / SHARES_DIVISOR / nodes.max(1))
        };
        let Quota { anchors, bytes, .. } = self.record.quota;
        is_below(anchors, pending.anchors) && is_below(bytes, pending.bytes)
    }

    /// The number of the last measurement that has begun, and when it did.
    pub(crate) fn last_begun(&self) -> (u64, Duration) {
        let state = self.state.lock();
        (state.begun, state.begun_at)
    }

    pub(crate) fn begin_measurement(&self, now: Duration) -> Measurement {
        let mut state = self.state.lock();
        (state.begun, state.begun_at) = (state.begun + 1, now);
        Measurement { number: state.begun, covered: state.ended, unknown: state.unknown }
    }

    pub(crate) fn finish_measurement(&self, measurement: &Measurement, usage: Usage) {
        let mut state = self.state.lock();
        state.measured = Some((measurement.number, usage));
        state.ended = state.ended - measurement.covered;
        state.unknown = state.unknown.saturating_sub(measurement.unknown);
    }
}

impl Measurement {
    /// Whether it covers writes that may still wait in a shard's log.
    pub(crate) fn covers_unknown(&self) -> bool {
        0 < self.unknown
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        if self.charge == Usage::default() {
            return;
        }
        let mut state = self.ledger.state.lock();
        (state.open, state.ended) = (state.open - self.charge, state.ended + self.charge);
        state.unknown += u64::from(!self.is_settled);
        drop(state);
        self.ledger.write_ended.notify_one();
    }
}

impl Add for Usage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        let anchors = self.anchors.saturating_add(other.anchors);
        Self { anchors, bytes: self.bytes.saturating_add(other.bytes) }
    }
}

impl Sub for Usage {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        let anchors = self.anchors.saturating_sub(other.anchors);
        Self { anchors, bytes: self.bytes.saturating_sub(other.bytes) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn ledger(quota: Quota) -> Ledger {
        Ledger::new(QuotaRecord { account: AccountNumber(1), quota, revision: 0 })
    }

    fn of_bytes(limit: u64) -> Ledger {
        ledger(Quota { bytes: Some(limit), ..Quota::default() })
    }

    fn bytes(bytes: u64) -> Usage {
        Usage { anchors: 0, bytes }
    }

    fn cost(size: u64) -> Cost {
        Cost { charge: bytes(size), growth: bytes(size) }
    }

    fn measure(ledger: &Ledger, used: u64) -> bool {
        let measurement = ledger.begin_measurement(Duration::ZERO);
        ledger.finish_measurement(&measurement, bytes(used));
        measurement.covers_unknown()
    }

    #[test]
    fn a_write_is_refused_only_by_a_new_measurement_and_never_for_writes_in_flight() {
        let ledger = of_bytes(1_000);
        let blocked = |size, after| ledger.reserve(&[cost(size)], 1, after).err();
        assert_eq!(blocked(1, Some(0)), Some(Blocked::Unmeasured));
        measure(&ledger, 950);
        assert_eq!(blocked(51, Some(1)), Some(Blocked::Exceeds));
        let first = ledger.reserve(&[cost(51), cost(30), cost(30)], 1, Some(0)).unwrap();
        let excess = Excess { resource: "bytes", limit: 1_000, used: 950 };
        assert_eq!(first.verdicts, [Err(excess), Ok(())]);
        assert_eq!(blocked(30, Some(0)), Some(Blocked::InFlight));
        // Its caller has left.
        drop(first);
        assert_eq!(blocked(30, Some(0)), Some(Blocked::Unmeasured));
        assert_eq!([measure(&ledger, 950), measure(&ledger, 950)], [true, false]);
        assert_eq!(blocked(30, None), None);
    }

    proptest! {
        #[test]
        fn no_order_of_steps_on_any_nodes_passes_the_stated_bound(
            steps in prop::collection::vec((0_usize..4, 0_u8..8, 1_u64..=20), 0..2_000),
        ) {
            const LIMIT: u64 = 400;
            let ledgers = [(); 4].map(|()| of_bytes(LIMIT));
            let mut writes = [(); 4].map(|()| Vec::new());
            let mut measurements = [(); 4].map(|()| None);
            let (mut stored, mut admitted) = (0, 0);
            for (node, step, size) in steps {
                let ledger = &ledgers[node];
                match (step, measurements[node].take()) {
                    // It sees as little as it may: only what was stored when it began.
                    (0, None) => {
                        measurements[node] = Some((ledger.begin_measurement(Duration::ZERO), stored));
                    }
                    (1, Some((begun, seen))) => ledger.finish_measurement(&begun, bytes(seen)),
                    (2 | 3, running) => {
                        stored += writes[node].pop().map_or(0, |(_, size)| size);
                        measurements[node] = running;
                    }
                    (_, running) => {
                        if let Ok(reservation) = ledger.reserve(&[cost(size)], 4, None) {
                            writes[node].push((reservation, size));
                            admitted += size;
                        }
                        measurements[node] = running;
                    }
                }
            }
            prop_assert!(admitted <= LIMIT + 3 * (LIMIT / 10 / 4 + 20), "{admitted}");
        }
    }
}
