//! Decides whether a call whose hedge delay is over is sent to another node as well.
//!
//! Twenty calls earn one hedge. A node that answers other calls is slow: it keeps its traffic, and
//! its calls are hedged only from what was earned. A node that answers none may be frozen: one hedge,
//! borrowed if need be, makes it suspect, and then all its calls fail over without charge.
//!
//! Not here: the hedge delay (`patience`).

use std::time::Duration;

use tokio::time::Instant;

use super::{Progress, SUSPECT_SHARE, Transport};
use crate::method::Method;

const CALLS_PER_HEDGE: i32 = 20;
/// Hedges that can be saved up.
const SAVED_MAX: i32 = 50;
/// Hedges that can be borrowed for silent nodes: more than a zone or a region usually has.
const BORROWED_MAX: i32 = 20;

/// The hedges that a client may send.
#[derive(Default)]
pub(super) struct HedgeBudget {
    /// In calls.
    balance: i32,
    /// Until when a call backs off because of overload.
    paused_until: Option<Instant>,
}

impl HedgeBudget {
    pub(super) fn note_call(&mut self) {
        self.balance = (self.balance + 1).min(SAVED_MAX * CALLS_PER_HEDGE);
    }

    /// Stops hedging around slow nodes for a while.
    pub(super) fn pause(&mut self, time: Duration) {
        self.paused_until = self.paused_until.max(Instant::now().checked_add(time));
    }

    /// Pays for a hedge, if that is possible.
    fn spend(&mut self, is_node_silent: bool) -> bool {
        let rest = self.balance - CALLS_PER_HEDGE;
        let is_allowed = if is_node_silent {
            -BORROWED_MAX * CALLS_PER_HEDGE <= rest
        } else {
            0 <= rest && self.paused_until.is_none_or(|until| until <= Instant::now())
        };
        if is_allowed {
            self.balance = rest;
        }
        is_allowed
    }
}

impl Transport {
    /// Called when the next try is due while others are open. Returns whether to send it, or else when
    /// to decide again.
    pub(super) fn allow_try(&self, method: Method, progress: &mut Progress) -> Result<(), Instant> {
        if let Some((node, sent_at)) = progress.silent.last().zip(progress.unanswered_since) {
            // Half: answers that left just before a freeze arrive after this try was sent.
            let recently = sent_at.elapsed() / 2;
            let is_silent = !self.pool.has_answered(node, method, recently);
            let is_free = is_silent && node.is_suspect();
            if !is_free && !self.hedges.lock().spend(is_silent) {
                let least = self.config.retry.hedge_after / SUSPECT_SHARE;
                return Err(Instant::now() + recently.max(least).max(Duration::from_millis(1)));
            }
            if is_silent {
                self.pool.rest(node);
            }
        }
        progress.tried.append(&mut progress.silent);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spent(budget: &mut HedgeBudget, is_node_silent: bool) -> usize {
        (0..1_000).filter(|_| budget.spend(is_node_silent)).count()
    }

    fn after_calls(calls: u32) -> HedgeBudget {
        let mut budget = HedgeBudget::default();
        (0..calls).for_each(|_| budget.note_call());
        budget
    }

    #[test]
    fn twenty_calls_earn_a_hedge_and_few_are_saved_up() {
        let hedges = [19, 20, 219, 100_000].map(|calls| spent(&mut after_calls(calls), false));
        assert_eq!(hedges, [0, 1, 10, 50]);
    }

    #[test]
    fn hedges_for_silent_nodes_are_borrowed_and_paid_back_first() {
        let mut budget = after_calls(0);
        assert_eq!(spent(&mut budget, true), 20);
        (0..420).for_each(|_| budget.note_call());
        assert_eq!(spent(&mut budget, false), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn only_silent_nodes_are_hedged_around_during_a_backoff() {
        let mut budget = after_calls(100);
        budget.pause(Duration::from_secs(1));
        assert!(!budget.spend(false) && budget.spend(true));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(spent(&mut budget, false), 4);
    }
}
