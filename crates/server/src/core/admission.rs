//! Decides which calls of accounts a node works on, which wait, and which are refused.
//!
//! Below the node's limit every call begins at once. At the limit, only an account below its share
//! begins another: the limit divided by the accounts with open calls. Further calls wait in their
//! account's queue, which holds as many calls as the share. A call is refused if that is full, or if it
//! has waited for half of its time.
//!
//! Shares do not bound many accounts with one call each. So before all that, a call is refused if the
//! open calls of many accounts would make it late ([`backlog`]).
//!
//! Invariants: a call that is refused has not begun. An account below its share is refused only for its
//! deadline. An account with waiting calls has an open one, whose end lets the next begin.
//!
//! Not here: a call's cost, and what a client is told (`api::middleware::admit`).

mod limit;
mod backlog;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::Clock;
use anchorhold_model::AccountNumber;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use self::backlog::{AccountCounts, Backlog};
use self::limit::AdaptiveLimit;
pub(crate) use self::limit::Kind;
use crate::config::Limits;

/// A call with less time does not wait: it would begin too late to be answered.
const WAITING_TIME_MIN: Duration = Duration::from_millis(500);
const RETRY_AFTER_MIN: Duration = Duration::from_millis(100);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(2);
/// Between the retries of an account's refused calls, for each unit of cost. Refusals take CPU time too.
const RETRY_SPACING: Duration = Duration::from_micros(500);
/// When a call that would have been late may come back: after a stall, it still has time then.
const LATE_RETRY_AFTER: Duration = Duration::from_secs(1);

/// The open and waiting calls of one node.
pub(crate) struct Admission {
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
}

/// What a call counts for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cost {
    /// At least 1.
    pub(crate) units: usize,
    pub(crate) kind: Kind,
    /// It may take seconds on an idle node, so the rate of the other calls predicts nothing about it.
    pub(crate) is_long: bool,
}

struct State {
    limit: AdaptiveLimit,
    /// The accounts with open calls.
    accounts: BTreeMap<AccountNumber, Account>,
    open_calls: usize,
    next_ticket: u64,
    /// Without the long calls.
    backlog: Backlog,
    /// The requests that wait for a shard without a leader.
    leaderless: AccountCounts,
}

#[derive(Default)]
struct Account {
    /// The cost of its open calls.
    open: usize,
    /// Ordered by ticket.
    waiting: VecDeque<Waiting>,
    /// When the call that was refused last may come back.
    retry_at: Duration,
}

struct Waiting {
    ticket: u64,
    cost: Cost,
    begin: oneshot::Sender<()>,
}

/// An open call. It ends when this is dropped.
pub(crate) struct Permit<'a> {
    admission: &'a Admission,
    account: AccountNumber,
    cost: Cost,
    begun: Duration,
    /// Set while the call may still be in the queue.
    ticket: Option<u64>,
    /// Whether its latency says something about the node's load.
    pub(crate) is_measured: bool,
    /// Whether it has got a final answer in time.
    pub(crate) is_answered: bool,
}

/// A request that waits for a shard without a leader, until this is dropped.
pub(crate) struct LeaderWait<'a> {
    admission: &'a Admission,
    account: AccountNumber,
}

/// A call that has not begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Refused {
    pub(crate) cause: RefusalCause,
    pub(crate) retry_after: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RefusalCause {
    /// The node is at its limit, and the account has its share.
    Share,
    /// The open calls would make it late.
    Deadline,
}

impl Admission {
    pub(crate) fn new(limits: &Limits, clock: Arc<dyn Clock>) -> Self {
        let limit = AdaptiveLimit::new(limits);
        let state = State {
            limit,
            accounts: BTreeMap::new(),
            open_calls: 0,
            next_ticket: 0,
            backlog: Backlog::default(),
            leaderless: AccountCounts::default(),
        };
        Self { clock, state: Mutex::new(state) }
    }

    /// Lets a call begin, now or after a wait. `time` is what the call may take.
    ///
    /// # Errors
    /// [`Refused`].
    pub(crate) async fn admit(
        &self,
        account: AccountNumber,
        cost: Cost,
        time: Duration,
        limits: &Limits,
    ) -> Result<Permit<'_>, Refused> {
        let begun = self.clock.monotonic();
        let permit = |ticket| Permit {
            admission: self,
            account,
            cost,
            begun,
            ticket,
            is_measured: true,
            is_answered: false,
        };
        let (ticket, turn) = {
            let mut state = self.state.lock();
            state.limit.configure(limits);
            state.limit.adapt(begun);
            state.begin_waiting(account, begun);
            let State { backlog, leaderless, .. } = &mut *state;
            if !cost.is_long && backlog.refuses(account, cost.kind, time, leaderless, begun) {
                return Err(Refused {
                    cause: RefusalCause::Deadline,
                    retry_after: LATE_RETRY_AFTER,
                });
            }
            if state.has_room(account) {
                state.begin(account, cost, begun);
                return Ok(permit(None));
            }
            let queued = (WAITING_TIME_MIN <= time).then(|| state.enqueue(account, cost));
            queued.flatten().ok_or_else(|| state.refuse(account, cost, begun))?
        };
        let mut permit = permit(Some(ticket));
        let has_begun = tokio::time::timeout(time / 2, turn).await.is_ok();
        let now = self.clock.monotonic();
        if !has_begun {
            let mut state = self.state.lock();
            state.begin_waiting(account, now);
            if state.position(account, ticket).is_some() {
                return Err(state.refuse(account, cost, now));
            }
        }
        (permit.begun, permit.ticket) = (now, None);
        Ok(permit)
    }

    /// Notes that a request waits for a leader, so that its call counts against no other account.
    pub(crate) fn wait_for_leader(&self, account: AccountNumber) -> LeaderWait<'_> {
        self.state.lock().leaderless.increment(account);
        LeaderWait { admission: self, account }
    }

    /// The current limit of the open calls' cost.
    pub(crate) fn limit(&self) -> usize {
        self.state.lock().limit.get()
    }

    /// Calls that have begun and not ended.
    pub(crate) fn open_calls(&self) -> usize {
        self.state.lock().open_calls
    }
}

impl State {
    fn share(&self) -> usize {
        (self.limit.get() / self.accounts.len().max(1)).max(1)
    }

    fn has_room(&self, account: AccountNumber) -> bool {
        !self.limit.is_reached()
            || self.accounts.get(&account).is_none_or(|own| own.open < self.share())
            || self.leaderless.get(account) == 0
                && !self.limit.is_reached_without(self.leaderless_cost())
    }

    /// The cost of the open calls that wait for a leader, counting one for each request.
    fn leaderless_cost(&self) -> usize {
        let open = |account| self.accounts.get(account).map_or(0, |own| own.open);
        self.leaderless.0.iter().map(|(account, waiting)| open(account).min(*waiting)).sum()
    }

    fn begin(&mut self, account: AccountNumber, cost: Cost, now: Duration) {
        self.accounts.entry(account).or_default().open += cost.units;
        self.open_calls += 1;
        self.limit.begin(cost, now);
        if !cost.is_long {
            self.backlog.begin(account, cost.kind, now);
        }
    }

    /// Begins an account's waiting calls, oldest first, while there is room.
    fn begin_waiting(&mut self, account: AccountNumber, now: Duration) {
        while self.has_room(account)
            && let Some(next) =
                self.accounts.get_mut(&account).and_then(|it| it.waiting.pop_front())
        {
            self.begin(account, next.cost, now);
            // If its caller has just left, the permit ends the call.
            let _ = next.begin.send(());
        }
    }

    /// Returns the call's ticket and what tells it to begin; `None` if the queue is full.
    fn enqueue(
        &mut self,
        account: AccountNumber,
        cost: Cost,
    ) -> Option<(u64, oneshot::Receiver<()>)> {
        let (share, ticket) = (self.share(), self.next_ticket);
        let own = self.accounts.get_mut(&account).filter(|own| own.waiting.len() < share)?;
        let (begin, turn) = oneshot::channel();
        own.waiting.push_back(Waiting { ticket, cost, begin });
        self.next_ticket += 1;
        Some((ticket, turn))
    }

    fn position(&self, account: AccountNumber, ticket: u64) -> Option<usize> {
        self.accounts.get(&account)?.waiting.binary_search_by_key(&ticket, |it| it.ticket).ok()
    }

    /// Gives each refused call a later time than the last, so that they do not come back at once.
    fn refuse(&mut self, account: AccountNumber, cost: Cost, now: Duration) -> Refused {
        let Some(own) = self.accounts.get_mut(&account) else {
            return Refused { cause: RefusalCause::Share, retry_after: RETRY_AFTER_MIN };
        };
        let spacing = RETRY_SPACING.saturating_mul(u32::try_from(cost.units).unwrap_or(u32::MAX));
        let retry_after = own.retry_at.saturating_sub(now).saturating_add(spacing);
        let retry_after = retry_after.clamp(RETRY_AFTER_MIN, RETRY_AFTER_MAX);
        own.retry_at = now + retry_after;
        Refused { cause: RefusalCause::Share, retry_after }
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let (account, now) = (self.account, self.admission.clock.monotonic());
        let mut state = self.admission.state.lock();
        let position = self.ticket.and_then(|ticket| state.position(account, ticket));
        let Some(own) = state.accounts.get_mut(&account) else { return };
        if let Some(position) = position {
            own.waiting.remove(position);
            return;
        }
        own.open -= self.cost.units;
        if own.open == 0 && own.waiting.is_empty() {
            state.accounts.remove(&account);
        }
        state.open_calls -= 1;
        let took = now.saturating_sub(self.begun);
        if !self.cost.is_long {
            let is_fast = state.limit.meets_target(took);
            state.backlog.end(account, self.cost.kind);
            // An invalid call fails at once, however busy the node is.
            if self.is_answered && (self.is_measured || !is_fast) {
                state.backlog.note_served(self.cost.kind, is_fast, now);
            }
        }
        state.limit.end(self.cost, self.is_measured.then_some(took), now);
        state.limit.adapt(now);
        state.begin_waiting(account, now);
    }
}

impl Drop for LeaderWait<'_> {
    fn drop(&mut self) {
        self.admission.state.lock().leaderless.decrement(self.account);
    }
}

#[cfg(test)]
mod tests;
