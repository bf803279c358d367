//! The limiters of one node, and what a caller is told when one refuses it.
//!
//! There are three kinds: [`Permits`] count what runs at once, a `FairBudget` shares an amount, and a
//! `Gcra` bounds a rate. A bound is an argument of each call, so a reload needs no notification.
//!
//! Not here: the bounds (`config`), the adaptive limit of accounts' calls (`core::admission`), quotas of
//! storage (`core::quota`).

pub(crate) mod fair_budget;
pub(crate) mod gcra;
pub mod permits;
pub(crate) mod response_budget;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::AccountNumber;
use anchorhold_proto::{Failure, Reason};
use metrics::counter;
use tokio::sync::Semaphore;

use self::fair_budget::FairBudget;
use self::gcra::Gcra;
use self::permits::{Lanes, Permits};
use crate::telemetry::name;

/// When a client that was refused for load may come back.
pub(crate) const OVERLOAD_PAUSE: Duration = Duration::from_millis(100);
/// Feature maps that are read at once, at most.
const MAPS_MAX: usize = 256;

/// An account, and the subject of one of its tokens.
pub(crate) type Subject = (AccountNumber, Arc<str>);

/// All limiters of a node.
pub struct Limiters {
    /// Reads that look at many records. Each keeps a thread busy.
    pub scans: Permits,
    /// The searches for maps and links that a resolve needs. Scans cannot take these permits.
    resolve_searches: Permits,
    /// Calls of administrators.
    pub(crate) admin_calls: Permits,
    /// Calls of Localize that clients have sent to this node.
    pub(crate) localize_calls: Permits,
    /// Calls of Localize that run or wait for the shards here.
    pub(crate) localize_jobs: Permits,
    /// Calls of BuildMap that run or wait here.
    pub(crate) build_calls: Permits,
    /// Each subject's calls of a method that takes turns, by the method's name, and its work in shards.
    pub(crate) subject_turns: Lanes<(Subject, &'static str)>,
    pub(crate) watches: Permits,
    /// Keeps one subject from taking all of its account's watches.
    pub(crate) subject_watches: Arc<FairBudget>,
    /// Bytes of responses that clients have yet to read.
    pub(crate) unsent: Arc<FairBudget>,
    /// Feature maps, of up to a megabyte each, that are read here or on their way from another node.
    pub(crate) maps: Arc<Semaphore>,
    pub(crate) subject_calls: Gcra<Subject>,
    /// By account and the revision of its quota: a changed quota begins anew.
    pub(crate) account_calls: Gcra<(AccountNumber, u64)>,
    /// By client address.
    pub(crate) auth_failures: Gcra<IpAddr>,
}

impl Limiters {
    /// The permits that a filtered search waits for.
    pub(crate) fn for_search(&self, is_of_resolve: bool) -> &Permits {
        if is_of_resolve { &self.resolve_searches } else { &self.scans }
    }
}

impl Default for Limiters {
    fn default() -> Self {
        Self {
            scans: Permits::default(),
            resolve_searches: Permits::default(),
            admin_calls: Permits::default(),
            localize_calls: Permits::default(),
            localize_jobs: Permits::default(),
            build_calls: Permits::default(),
            subject_turns: Lanes::default(),
            watches: Permits::default(),
            subject_watches: Arc::default(),
            unsent: Arc::default(),
            maps: Arc::new(Semaphore::new(MAPS_MAX)),
            subject_calls: Gcra::with_burst(Duration::from_secs(2)),
            account_calls: Gcra::with_burst(Duration::from_secs(1)),
            auth_failures: Gcra::with_burst(Duration::from_secs(2)),
        }
    }
}

/// Counts a refusal under `label`, and makes its OVERLOADED.
pub(crate) fn overloaded(label: &'static str, message: &str, retry_after: Duration) -> Failure {
    refusal(Reason::Overloaded, label, message).retry_after(retry_after)
}

/// Counts a refusal under `label`, and makes its RATE_LIMITED.
pub(crate) fn rate_limited(label: &'static str, message: &str, retry_after: Duration) -> Failure {
    refusal(Reason::RateLimited, label, message).retry_after(retry_after)
}

/// Counts a refusal under `label`, and makes its failure.
pub(crate) fn refusal(reason: Reason, label: &'static str, message: &str) -> Failure {
    counter!(name::REFUSED_TOTAL, "reason" => label).increment(1);
    Failure::new(reason, message)
}
