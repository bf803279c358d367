//! Gives a phase's commands to the cluster, as an administrator does.
//!
//! Commands go past the proxies, straight to nodes that run. Whatever the checker needs of them is
//! written to the run's events.
//!
//! Not here: what a command means (`scenario::command`), judging (`judge::regions`).

mod accounts;
mod aliases;
mod canary;
mod catch_up;
mod check;
mod decommission;
mod erasure;
mod failover;
mod flood;
mod full_disk;
mod headroom;
mod old_nodes;
mod probe;
mod recover;
mod upgrade;
mod upserts;

use std::sync::Arc;
use std::time::Duration;

use anchorhold_client::{AdminClient, Client, admin_v1};
use anyhow::Context as _;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::time::{Instant, sleep_until, timeout};

use self::accounts::NewAccounts;
use self::aliases::AliasAccount;
use self::canary::Canary;
use self::flood::FloodAccount;
use self::headroom::AcceptedLoss;
use super::pending_faults::PendingFaults;
use super::{Run, waits};
use crate::events::{EventKind, FailoverEvent, RegionEvent, SwitchoverEvent};
use crate::scenario::{Command, CommandKind, Condition, RegionWait};
use crate::workload::make_account;

/// Runs commands, and remembers what later ones refer to.
pub(super) struct Commands {
    run: Arc<Run>,
    rng: StdRng,
    last_failover: Option<FailoverEvent>,
    /// Whether a failover has begun and is not complete.
    pub(super) is_failing_over: bool,
    accounts: NewAccounts,
    canaries: Vec<Canary>,
    aliases: Option<AliasAccount>,
    flood_account: Option<FloodAccount>,
    erasure_account: Option<Client>,
    upsert_api_key: Option<String>,
    accepted_loss: Option<AcceptedLoss>,
}

/// How long one call of an administrator may take, retries included.
const CALL_DEADLINE: Duration = Duration::from_secs(30);

impl Commands {
    pub(super) fn new(run: Arc<Run>, seed: u64) -> Self {
        Self {
            run,
            rng: StdRng::seed_from_u64(seed),
            last_failover: None,
            is_failing_over: false,
            accounts: NewAccounts::default(),
            canaries: Vec::new(),
            aliases: None,
            flood_account: None,
            erasure_account: None,
            upsert_api_key: None,
            accepted_loss: None,
        }
    }

    /// Runs commands in order, until one fails. Each may take `longest`.
    pub(super) async fn all(
        &mut self,
        commands: &[Command],
        longest: Duration,
        pending: &PendingFaults,
    ) -> anyhow::Result<()> {
        let begun = Instant::now();
        for Command { kind, after } in commands {
            sleep_until(begun + *after).await;
            pending.wait_for_earlier(*after).await;
            note(&self.run, RegionEvent::Command { text: kind.to_string() })?;
            self.one(kind, longest).await.with_context(|| format!("the command `{kind}`"))?;
        }
        Ok(())
    }

    async fn one(&mut self, kind: &CommandKind, longest: Duration) -> anyhow::Result<()> {
        let (run, accounts, rng) = (&*self.run, &mut self.accounts, &mut self.rng);
        let lost = || self.last_failover.as_ref().context("there was no failover before it");
        match kind.clone() {
            CommandKind::Pin { region } => {
                admin(run)?.pin_region(admin_v1::PinRegionRequest { region }).await?;
            }
            CommandKind::Pair { region, pair } => {
                admin(run)?.pair_regions(admin_v1::PairRegionsRequest { region, pair }).await?;
            }
            CommandKind::Span { region, others } => {
                let request = admin_v1::SpanRegionsRequest { region, others: others.into() };
                admin(run)?.span_regions(request).await?;
                note(run, RegionEvent::Spanned)?;
            }
            CommandKind::Switchover { region, to, detach } => {
                switch_over(run, region, to, detach, longest).await?;
            }
            CommandKind::Failover { region, kill_within_ms, allow_missing } => {
                let kill_after = kill_within_ms.map(|ms| self.rng.random_range(ms / 4..=ms));
                let kill_after = kill_after.map(Duration::from_millis);
                let first = self.rng.random::<u8>().into();
                self.is_failing_over = true;
                self.aliases.iter_mut().for_each(AliasAccount::stop);
                let done =
                    failover::run(run, &region, allow_missing, first, kill_after, longest).await?;
                (self.last_failover, self.is_failing_over) = (Some(done), false);
            }
            CommandKind::Recover { interrupt } => {
                self.is_failing_over = true;
                let done = recover::run(run, interrupt, longest).await?;
                (self.last_failover, self.is_failing_over) = (Some(done), false);
            }
            CommandKind::RefusedFailover { region } => failover::refused(run, &region).await?,
            CommandKind::CreateAccount { region } => accounts.create(run, region, rng).await?,
            CommandKind::ImportAccount { region } => accounts.import(run, region, rng).await?,
            CommandKind::RestoreAccount { region } => accounts.restore(run, region, rng).await?,
            CommandKind::CheckAccounts {} => accounts.check(run).await?,
            CommandKind::MoveAliases { region } => self.move_aliases(&region).await?,
            CommandKind::EraseUser { region } => self.erase_user(&region, longest).await?,
            CommandKind::CheckAliases {} => self.check_aliases().await?,
            CommandKind::Flood { writers, batch, for_s } => {
                self.flood(writers, batch, for_s).await?
            }
            CommandKind::Upsert { for_s } => self.upsert(for_s).await?,
            CommandKind::CheckFenced {} => old_nodes::check_fenced(run, lost()?).await?,
            CommandKind::Salvage {} => old_nodes::salvage(run, lost()?).await?,
            CommandKind::Rejoin {} => old_nodes::rejoin(run, lost()?).await?,
            CommandKind::PlantCanary { region } => {
                self.canaries.push(Canary::plant(run, &region, &mut self.rng).await?);
            }
            CommandKind::SearchCanaries {} => self.search_canaries(longest).await?,
            CommandKind::Wait { until } => {
                let waited = waits::wait(run, &until, longest, run.clock.now_ns()).await;
                waited.map_err(anyhow::Error::msg)?;
            }
            CommandKind::Upgrade { nodes } => upgrade::upgrade(run, nodes, longest).await?,
            CommandKind::RollBack {} => upgrade::roll_back(run, longest).await?,
            CommandKind::Finalize {} => upgrade::finalize(run, longest).await?,
            CommandKind::RefusedFinalize {} => upgrade::refused_finalize(run).await?,
            CommandKind::PauseScheduler {} => set_paused(run, true).await?,
            CommandKind::ResumeScheduler {} => set_paused(run, false).await?,
            CommandKind::Check(that) => {
                check::run(run, &that, accounts, &mut self.accepted_loss, rng, longest).await?;
            }
            CommandKind::Decommission {} => decommission::run(run, &mut self.rng, longest).await?,
        }
        Ok(())
    }

    async fn search_canaries(&mut self, longest: Duration) -> anyhow::Result<()> {
        anyhow::ensure!(!self.canaries.is_empty(), "no canary was planted before it");
        let search = timeout(longest, canary::search(&self.run, &self.canaries));
        search.await.with_context(|| format!("not done within {longest:?}"))?
    }

    async fn flood(&mut self, writers: u32, batch: Option<u32>, for_s: u32) -> anyhow::Result<()> {
        let account = match self.flood_account.take() {
            Some(account) => account,
            None => FloodAccount::create(&self.run, &mut self.rng).await?,
        };
        let (size, lasts) = ((writers, batch.unwrap_or(1)), Duration::from_secs(for_s.into()));
        self.flood_account.insert(account).flood(&self.run, size, lasts, &mut self.rng).await
    }

    async fn erase_user(&mut self, region: &str, longest: Duration) -> anyhow::Result<()> {
        let owner = match self.erasure_account.take() {
            Some(owner) => owner,
            None => new_account(&self.run, region, &mut self.rng).await?.0,
        };
        erasure::run(self.erasure_account.insert(owner), &mut self.rng, longest).await
    }

    /// All rounds share one account, so that the shards of a long run level off.
    async fn upsert(&mut self, for_s: u16) -> anyhow::Result<()> {
        let (run, rng) = (&*self.run, &mut self.rng);
        let api_key = match self.upsert_api_key.take() {
            Some(api_key) => api_key,
            None => make_account(&admin(run)?, "upserts", upserts::SHARDS, None, rng).await?.1,
        };
        upserts::run(run, self.upsert_api_key.insert(api_key), for_s, rng).await
    }

    async fn check_aliases(&mut self) -> anyhow::Result<()> {
        self.aliases.as_mut().context("no aliases were moved before it")?.check(&self.run).await
    }

    async fn move_aliases(&mut self, region: &str) -> anyhow::Result<()> {
        let account = match self.aliases.take() {
            Some(account) => account,
            None => AliasAccount::create(&self.run, region, &mut self.rng).await?,
        };
        self.aliases.insert(account).start(&self.run, self.rng.random()).await
    }
}

async fn set_paused(run: &Run, paused: bool) -> anyhow::Result<()> {
    let scheduler = Some(admin_v1::Scheduler { paused, ..Default::default() });
    admin(run)?.update_scheduler(admin_v1::UpdateSchedulerRequest { scheduler }).await?;
    Ok(())
}

fn note(run: &Run, event: RegionEvent) -> anyhow::Result<()> {
    run.events.append(EventKind::Region(event)).map(drop)
}

/// A client of all nodes that run and belong to the cluster.
fn admin(run: &Run) -> anyhow::Result<AdminClient> {
    run.driver.admin_of(&run.driver.members(), CALL_DEADLINE)
}

/// Begins a switchover, and waits for its end unless `detach` is set.
async fn switch_over(
    run: &Run,
    region: String,
    to: String,
    detach: bool,
    longest: Duration,
) -> anyhow::Result<()> {
    let snapshots_before = run.driver.snapshots_received()?;
    let request = admin_v1::SwitchOverRegionRequest { region: region.clone(), to: to.clone() };
    let asked_ns = run.clock.now_ns();
    admin(run)?.switch_over_region(request).await?;
    if detach {
        return Ok(());
    }
    let served = Condition::Regions(RegionWait::Served { region: region.clone(), by: to.clone() });
    waits::wait(run, &served, longest, asked_ns).await.map_err(anyhow::Error::msg)?;
    let done_ns = run.clock.now_ns();
    let snapshots = run.driver.snapshots_received()?.saturating_sub(snapshots_before);
    note(run, RegionEvent::Switchover(SwitchoverEvent { region, to, asked_ns, done_ns, snapshots }))
}

/// Creates an account of one shard. Returns a client of the region's nodes, and the account's key.
async fn new_account(
    run: &Run,
    region: &str,
    rng: &mut StdRng,
) -> anyhow::Result<(Client, String)> {
    let (_, api_key) = make_account(&admin(run)?, region, 1, Some(region), rng).await?;
    let at_home = run.driver.members().into_iter().filter(|node| node.region == region);
    let config = run.driver.config_of(&at_home.collect::<Vec<_>>(), &api_key, CALL_DEADLINE);
    Ok((Client::connect(config).await?, api_key))
}
