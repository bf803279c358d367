//! Does the writes of an account that has a quota of anchors or bytes.
//!
//! A call's writes go in waves: as many as the node's ledger admits, then a measurement of all of the
//! account's shards, then the next wave. Far below the quota a call is one wave and waits for nothing.
//! A write is refused only by a measurement that began after its call arrived, and only if it adds to
//! the anchor as it is stored, so that the retry of a write that has succeeded is not refused.
//!
//! A token that changes only its own anchors passes its creator's ledger first, and then the account's.
//!
//! Not here: the ledger and the bound that it keeps (`core::quota`).

mod growth;

use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::catalog::NodeState;
use anchorhold_model::{
    AccountNumber, Alias, AnchorId, KeyRange, OperationId, Outcome, RequestId, ShardDescriptor,
    Write,
};
use anchorhold_proto::convert::read_from_wire;
use anchorhold_proto::failure::{METADATA_LIMIT, METADATA_RESOURCE, METADATA_USED};
use anchorhold_proto::{Failure, Reason};
use futures::future::BoxFuture;
use tokio::time::timeout;

use self::growth::growth;
use super::alias::Aliases;
use super::{Contributions, RoutedWrite, fan_out, unexpected};
use crate::auth::Caller;
use crate::core::Core;
use crate::core::quota::{Blocked, Cost, Excess, Ledger, Reservation, Usage};
use crate::deadline::Deadline;
use crate::limits::{OVERLOAD_PAUSE, refusal};
use crate::protocol::{Level, Read, ShardError, ShardReply, ShardRequest};

/// A write refreshes a measurement that is older, to learn what other nodes have added.
const REFRESH_AGE: Duration = Duration::from_secs(1);
/// The same for each shard of an account that has many: a measurement wakes them all.
const REFRESH_AGE_PER_SHARD: Duration = Duration::from_millis(100);
/// How long a write waits for a refresh. The bound does not depend on it.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(250);
/// The pause before an account's shards are read again because one has changed.
const REROUTE_PAUSE: Duration = Duration::from_millis(10);

/// A write, and the alias that it gives its anchor.
type Item = (RoutedWrite, Option<Alias>);

/// The writes of one call under a quota.
pub(crate) struct QuotaWriter<'a> {
    core: &'a Core,
    deadline: &'a Deadline,
    caller: &'a Caller,
    ledger: Arc<Ledger>,
    /// Nodes that may admit writes of the account.
    nodes: u64,
    /// The last measurement that had begun when the call arrived.
    arrived_after: u64,
    /// The account's writer, if this is a creator's.
    next: Option<Box<Self>>,
}

impl<'a> QuotaWriter<'a> {
    /// `None` if the account has no quota.
    pub(crate) fn of(core: &'a Core, caller: &'a Caller, deadline: &'a Deadline) -> Option<Self> {
        let catalog = core.catalog();
        let account = caller.account().ok()?;
        let ledger = core.quotas.of(&catalog, account)?;
        let nodes = catalog.nodes.values().filter(|node| node.state != NodeState::Removed).count();
        let writer = |ledger: Arc<Ledger>, next| {
            let (arrived_after, _) = ledger.last_begun();
            Self { core, deadline, caller, ledger, nodes: nodes as u64, arrived_after, next }
        };
        let of_account = writer(ledger, None);
        match caller.own_subject().and_then(|it| core.quotas.of_creator(&catalog, account, it)) {
            Some(ledger) => Some(writer(ledger, Some(Box::new(of_account)))),
            None => Some(of_account),
        }
    }

    /// Does writes that this ledger has admitted.
    fn send(
        &self,
        items: Vec<Item>,
    ) -> BoxFuture<'_, (Vec<Result<Outcome, Failure>>, Contributions)> {
        // They may have waited for long.
        let now = self.core.host.corrected_wall();
        if let Err(failure) = self.caller.check_unblocked(&self.core.catalog(), now) {
            let failed = (vec![Err(failure); items.len()], Contributions::default());
            return Box::pin(std::future::ready(failed));
        }
        match &self.next {
            Some(next) => Box::pin(next.write_all(items)),
            None => Box::pin(Aliases::new(self.core, self.deadline).write_all(items)),
        }
    }

    /// As [`Aliases::write_all`]. A write that would pass the quota fails with QUOTA_EXCEEDED.
    pub(crate) async fn write_all(
        &self,
        mut rest: Vec<Item>,
    ) -> (Vec<Result<Outcome, Failure>>, Contributions) {
        if self.costs(&rest).iter().all(|cost| cost.charge == Usage::default()) {
            return self.send(rest).await;
        }
        // With many creators, refreshes would keep every shard awake.
        if self.ledger.creator.is_none() {
            self.refresh().await;
        }
        let (mut results, mut contributions) = (Vec::new(), Contributions::default());
        while !rest.is_empty() {
            let mut reservation = match timeout(self.deadline.remaining(), self.admit(&rest)).await
            {
                Ok(Ok(reservation)) => reservation,
                Ok(Err(failure)) => {
                    results.extend(rest.iter().map(|_| Err(unchecked(failure.clone()))));
                    break;
                }
                Err(_) => {
                    results.extend(rest.iter().map(|_| Err(timed_out())));
                    break;
                }
            };
            let wave = rest.drain(..reservation.verdicts.len()).zip(&reservation.verdicts);
            let admitted = wave.filter(|(_, verdict)| verdict.is_ok()).map(|(item, _)| item);
            let admitted: Vec<Item> = admitted.collect();
            let (outcomes, served) = self.send(admitted).await;
            contributions.merge(&served);
            reservation.is_settled = outcomes.iter().all(|outcome| {
                !outcome.as_ref().is_err_and(|failure| failure.reason == Reason::CommitUnknown)
            });
            let mut outcomes = outcomes.into_iter();
            results.extend(reservation.verdicts.iter().filter_map(|verdict| match verdict {
                Ok(()) => outcomes.next(),
                Err(excess) => Some(Err(exceeded(*excess))),
            }));
        }
        (results, contributions)
    }

    fn costs(&self, items: &[Item]) -> Vec<Cost> {
        let charges = items.iter().map(|(it, _)| self.ledger.limited(growth(&it.write, None)));
        charges.map(|charge| Cost { charge, growth: charge }).collect()
    }

    /// Waits until the first of some writes are admitted or refused.
    async fn admit(&self, items: &[Item]) -> Result<Reservation<'_>, Failure> {
        let (ledger, mut costs) = (&*self.ledger, self.costs(items));
        let mut refuses_after = None;
        match ledger.reserve(&costs, self.nodes, None) {
            Ok(reservation) => return Ok(reservation),
            // Before the turn, so that a full account's writes are not refused one at a time.
            Err(Blocked::Exceeds) => {
                self.compare_with_stored(items, &mut costs).await?;
                refuses_after = Some(self.arrived_after);
            }
            Err(Blocked::Unmeasured | Blocked::InFlight) => {}
        }
        let _turn = ledger.turn.lock().await;
        loop {
            let blocked = match ledger.reserve(&costs, self.nodes, refuses_after) {
                Ok(reservation) => return Ok(reservation),
                Err(blocked) => blocked,
            };
            match blocked {
                Blocked::Exceeds if refuses_after.is_none() => {
                    self.compare_with_stored(items, &mut costs).await?;
                    refuses_after = Some(self.arrived_after);
                }
                Blocked::Exceeds | Blocked::Unmeasured => self.measure().await?,
                Blocked::InFlight => ledger.write_ended.notified().await,
            }
        }
    }

    /// Lowers each write's growth by what it replaces.
    async fn compare_with_stored(&self, items: &[Item], costs: &mut [Cost]) -> Result<(), Failure> {
        let ids: Result<Vec<_>, _> =
            items.iter().map(|(it, _)| AnchorId::from_key(it.key)).collect();
        let ids =
            ids.map_err(|_| Failure::new(Reason::Internal, "a write's key is no anchor id"))?;
        let (stored, _) = self.core.get_all(&ids, &read_from_wire(None)?, self.deadline).await;
        for ((cost, (routed, _)), stored) in costs.iter_mut().zip(items).zip(stored) {
            // Otherwise the verdict would tell that a hidden anchor exists, and how large it is.
            let stored = stored?.filter(|anchor| self.caller.sees(anchor));
            cost.growth = growth(&routed.write, stored.as_deref());
        }
        Ok(())
    }

    /// Measures if the last measurement is old, unless that takes long or another call is at it.
    async fn refresh(&self) {
        let (begun, begun_at) = self.ledger.last_begun();
        let age = self.core.clock.monotonic().saturating_sub(begun_at);
        let shards = || u32::try_from(self.shards().len()).unwrap_or(u32::MAX);
        if begun == 0 || age < REFRESH_AGE || age < REFRESH_AGE_PER_SHARD * shards() {
            return;
        }
        if let Ok(_turn) = self.ledger.turn.try_lock() {
            let wait = REFRESH_TIMEOUT.min(self.deadline.remaining() / 4);
            drop(timeout(wait, self.measure()).await);
        }
    }

    /// Reads the usage of all shards linearizably. The caller holds the ledger's turn.
    async fn measure(&self) -> Result<(), Failure> {
        let measurement = self.ledger.begin_measurement(self.core.clock.monotonic());
        if measurement.covers_unknown() {
            self.flush_logs().await?;
        }
        loop {
            if let Some(usage) = read_usage(
                self.core,
                self.ledger.record.account,
                self.ledger.creator.as_deref(),
                self.deadline,
            )
            .await?
            {
                self.ledger.finish_measurement(&measurement, usage);
                return Ok(());
            }
            tokio::time::sleep(REROUTE_PAUSE).await;
        }
    }

    /// Commits an entry behind whatever waits in the account's shards. Otherwise a client that
    /// cancels its calls could queue writes that no measurement sees.
    async fn flush_logs(&self) -> Result<(), Failure> {
        let operation = OperationId { request_id: RequestId(self.core.random()), item: 0 };
        let keys = self.shards().into_iter().map(|shard| shard.range.start);
        let ticks: Vec<_> =
            keys.map(|key| RoutedWrite { key, operation, write: Write::Tick }).collect();
        let (outcomes, _) = self.core.write_all(ticks, self.deadline).await;
        outcomes.into_iter().try_for_each(|outcome| outcome.map(drop))
    }

    fn shards(&self) -> Vec<Arc<ShardDescriptor>> {
        let keys = KeyRange::of_account(self.ledger.record.account);
        self.core.routes.table().overlapping(&keys).cloned().collect()
    }
}

/// Reads the usage of an account, or of one creator, at all shards. `None` if the routes were not current.
pub(crate) async fn read_usage(
    core: &Core,
    account: AccountNumber,
    creator: Option<&str>,
    deadline: &Deadline,
) -> Result<Option<Usage>, Failure> {
    let keys = KeyRange::of_account(account);
    let table = core.routes.table();
    if !table.gaps(&keys).is_empty() {
        return Ok(None);
    }
    let shards: Vec<_> = table.overlapping(&keys).cloned().collect();
    let read = Read { level: Level::Linearizable, at_least: None };
    let asked = shards.into_iter().map(|shard| async move {
        let request = match creator {
            Some(creator) => ShardRequest::CreatorUsage { keys, creator: creator.to_owned(), read },
            None => ShardRequest::Usage { read },
        };
        (shard.range.start, core.ask(&shard, request, deadline).await)
    });
    let mut usage = Usage::default();
    for (key, answer) in fan_out(asked, core.limits.fan_out_max).await {
        match answer {
            Ok(ShardReply::Usage { anchors, bytes }) => usage = usage + Usage { anchors, bytes },
            Err(ShardError::StaleEpoch { .. }) => return Ok(None),
            Err(error) => return Err(core.failure_at(key, &error, Some(read))),
            Ok(_) => return Err(core.failure(&unexpected(), Some(read))),
        }
    }
    Ok(Some(usage))
}

fn exceeded(Excess { resource, limit, used }: Excess) -> Failure {
    let expired = match resource.ends_with("bytes") {
        true => ". The bytes of expired anchors count for 24 hours more",
        false => "",
    };
    let (whose, unit) = match resource.strip_prefix("creator_") {
        Some(unit) => ("creator", unit),
        None => ("account", resource),
    };
    let message = format!(
        "the write would pass the {whose}'s quota of {limit} {unit}, of which it uses {used}; \
         delete something, or ask an administrator to raise the quota{expired}"
    );
    refusal(Reason::QuotaExceeded, "quota", &message)
        .with(METADATA_RESOURCE, resource)
        .with(METADATA_LIMIT, limit)
        .with(METADATA_USED, used)
}

/// The failure of a write that was not sent, because the usage could not be read.
fn unchecked(cause: Failure) -> Failure {
    let is_unknown = cause.reason == Reason::CommitUnknown;
    let reason = if is_unknown { Reason::ShardUnavailable } else { cause.reason };
    let message = format!("cannot check the account's quota: {}", cause.message);
    Failure { reason, message, ..cause }
}

fn timed_out() -> Failure {
    let message = "the account's quota could not be checked in time: one of its shards does not \
                   answer, or too many of its writes wait; nothing was written";
    Failure::new(Reason::ShardUnavailable, message).retry_after(OVERLOAD_PAUSE)
}
