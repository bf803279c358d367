//! The one authorization step. Every call passes it before its message is read, and so does every call
//! on a multiplexed stream: who calls, whether the method's rule lets them, and whether they may now.
//!
//! Not here: what depends on the message, such as an anchor's place (`confinement`).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::catalog::{CatalogState, QuotaRecord};
use anchorhold_proto::credential::token_of_metadata;
use anchorhold_proto::{Failure, Reason};
use metrics::counter;
use tonic::metadata::MetadataMap;

use super::grpc::{budget, timeout_of};
use super::{Door, audit_event, cluster_check, failed_auth, salvage};
use crate::auth::policy::Rule;
use crate::auth::{self, Caller};
use crate::core::{catalog_lag, regions};
use crate::limits::fair_budget::Holder;
use crate::limits::rate_limited;
use crate::telemetry::name;

/// Which method is called, and from where.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempt {
    pub(crate) rule: Rule,
    pub(crate) remote: Option<SocketAddr>,
}

/// Decides whether a method's rule lets a caller in.
fn check_rule(caller: &Caller, rule: Rule) -> Result<(), Failure> {
    caller.check(rule.permission)?;
    if rule.downloads_map {
        caller.check_may_download(rule.method)?;
    }
    if rule.discovers { caller.check_may_discover(rule.method) } else { Ok(()) }
}

impl Door {
    /// Who calls, if they may call the method now.
    ///
    /// # Errors
    /// CREDENTIAL_MISSING, CREDENTIAL_INVALID, CREDENTIAL_EXPIRED or PERMISSION_DENIED; what keeps the
    /// catalog or an issuer from answering; NODE_STOPPING; NODE_FENCED; OVERLOADED; RATE_LIMITED;
    /// WRONG_REGION.
    pub(crate) async fn authorize(
        &self,
        attempt: Attempt,
        metadata: &MetadataMap,
    ) -> Result<Caller, Failure> {
        // First, because a fenced node does not know the keys that were made since.
        salvage::check(&self.core, attempt.rule, metadata)?;
        let caller = self.authenticate(Some(attempt), attempt.remote, metadata).await?;
        self.check_rate(&caller, attempt.rule.cost)?;
        check_rule(&caller, attempt.rule).inspect_err(|failure| {
            counter!(name::REFUSED_TOTAL, "reason" => "permission").increment(1);
            self.audit_refusal(attempt, failure, || audit_event::caller(&caller));
        })?;
        self.core.check_unread_of(&Holder::of(&caller))?;
        if attempt.rule.carries_anchors {
            self.check_residency(&caller)?;
        }
        self.check_account_rate(&caller)?;
        Ok(caller)
    }

    /// Whether a call that was authorized may go on. The catalog here has known its credential, so no
    /// newer one is asked for.
    pub(super) async fn reauthorize(
        &self,
        attempt: Attempt,
        metadata: &MetadataMap,
    ) -> Result<(), Failure> {
        self.check_member(Some(attempt))?;
        if catalog_lag::is_stale(&self.core) && auth::is_of_account(metadata) {
            return Err(catalog_lag::stale());
        }
        let catalog = self.core.catalog();
        let caller = self.identify(&catalog, metadata).await.inspect_err(|failure| {
            self.audit_refusal(attempt, failure, || {
                audit_event::claimed_caller(&catalog, metadata)
            });
        })?;
        check_rule(&caller, attempt.rule)?;
        if attempt.rule.carries_anchors { self.check_residency(&caller) } else { Ok(()) }
    }

    /// A caller whom the catalog here does not know may be in a newer one: nobody is turned away by an old
    /// view.
    pub(super) async fn authenticate(
        &self,
        attempt: Option<Attempt>,
        remote: Option<SocketAddr>,
        metadata: &MetadataMap,
    ) -> Result<Caller, Failure> {
        let core = &self.core;
        self.check_member(attempt)?;
        if !catalog_lag::is_usable(core) && auth::is_of_account(metadata) {
            Box::pin(self.wait_for_catalog(remote, metadata)).await?;
        }
        let known = core.catalog();
        let audit = |failure: &Failure| {
            if let Some(attempt) = attempt {
                self.audit_refusal(attempt, failure, || {
                    audit_event::claimed_caller(&known, metadata)
                });
            }
        };
        let failure = match self.identify(&known, metadata).await {
            Ok(caller) => return Ok(caller),
            Err(failure) => failure,
        };
        let is_limited = failure.reason == Reason::CredentialInvalid
            && !Box::pin(failed_auth::admit(core, remote)).await;
        if !is_limited && auth::is_matter_of_catalog(&failure, metadata) {
            let deadline =
                core.deadline(budget(timeout_of(metadata), Duration::ZERO, &core.current_limits()));
            let caught_up = Box::pin(core.catch_up_with_catalog(&deadline)).await;
            // The caller is told to try again, and the log what the catalog here says.
            caught_up.inspect_err(|_| audit(&failure))?;
        }
        let current = core.catalog();
        let caller = if Arc::ptr_eq(&known, &current) {
            Err(failure)
        } else {
            self.identify(&current, metadata).await
        };
        caller.map_err(|failure| {
            audit(&failure);
            if is_limited {
                return failed_auth::too_many();
            }
            counter!(name::REFUSED_TOTAL, "reason" => "credential").increment(1);
            failure
        })
    }

    /// Waits until the catalog here may be relied on, or sends the client back to its balancer.
    async fn wait_for_catalog(
        &self,
        remote: Option<SocketAddr>,
        metadata: &MetadataMap,
    ) -> Result<(), Failure> {
        let core = &self.core;
        let time = budget(timeout_of(metadata), Duration::ZERO, &core.current_limits());
        let deadline = core.deadline(time).three_quarters();
        catalog_lag::wait_until_usable(core, &deadline).await.inspect_err(|_| {
            counter!(name::REFUSED_TOTAL, "reason" => "stale_catalog").increment(1);
            if let Some(remote) = remote.filter(|_| catalog_lag::is_stale(core)) {
                core.client_connections.close(remote);
            }
        })
    }

    fn check_member(&self, attempt: Option<Attempt>) -> Result<(), Failure> {
        if self.core.host.has_left() {
            // It hears of no key that is revoked.
            let message = "this node has left the cluster: ask another one";
            return Err(Failure::new(Reason::NodeStopping, message));
        }
        cluster_check::check_place(&self.core.host, attempt.map(|attempt| attempt.rule))
    }

    async fn identify(
        &self,
        catalog: &CatalogState,
        metadata: &MetadataMap,
    ) -> Result<Caller, Failure> {
        let Some(token) = token_of_metadata(metadata) else {
            return self.core.access.identify(catalog, metadata);
        };
        self.tokens
            .verify(catalog, token, self.core.host.corrected_wall())
            .await
            .map(Caller::Granted)
    }

    fn check_rate(&self, caller: &Caller, cost: u32) -> Result<(), Failure> {
        let Some(subject) = caller.subject_key() else { return Ok(()) };
        let now = self.core.clock.monotonic();
        let rate = self.core.current_limits().subject_calls_per_second;
        self.core.limiters.subject_calls.take(subject, rate, cost, now).map_err(|wait| {
            let message = format!(
                "the token's subject has made more than {rate} calls a second \
                 (limits.subject_calls_per_second)"
            );
            rate_limited("subject_rate", &message, wait)
        })
    }

    /// Counts a call in its account's quota of calls.
    fn check_account_rate(&self, caller: &Caller) -> Result<(), Failure> {
        let core = &self.core;
        let quota = caller.account().ok().and_then(|it| core.catalog().quotas.get(&it).copied());
        let Some(QuotaRecord { account, quota, revision }) = quota else { return Ok(()) };
        let (rate, now) = (quota.calls_per_second.unwrap_or(0), core.clock.monotonic());
        core.limiters.account_calls.take((account, revision), rate.into(), 1, now).map_err(|wait| {
            let message =
                format!("the account has used its quota of {rate} calls a second on this node");
            rate_limited("account_rate", &message, wait)
        })
    }

    /// Refuses a data call of an account that is pinned to another region.
    fn check_residency(&self, caller: &Caller) -> Result<(), Failure> {
        let Ok(account) = caller.account() else { return Ok(()) };
        regions::check_residency(&self.core.catalog(), account, &self.core.place.region)
            .inspect_err(|_| counter!(name::REFUSED_TOTAL, "reason" => "wrong_region").increment(1))
    }
}
