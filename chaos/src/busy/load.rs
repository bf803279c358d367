//! The calls of many small accounts, and one account's flood of resolves.
//!
//! The small accounts call at a fixed rate, whether or not earlier calls were answered. Clients that
//! wait for each answer would slow down with the cluster, and so help it to recover.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_client::{AdminClient, Client, ClientConfig, ClientError, v1};
use anyhow::Context as _;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep};

use super::report::CallCounts;
use crate::ledger::{ClientLedger, Ledger, VALUE_PROPERTY};
use crate::workload::{make_account, render_sessions};

/// A call is served if it succeeds within this time, retries included.
pub(super) const CALL_DEADLINE: Duration = Duration::from_secs(3);
/// The mean time between two ordinary calls of one account.
const CALL_INTERVAL: Duration = Duration::from_secs(20);
/// Accounts that are created at once.
const CREATIONS_MAX: usize = 8;
/// Callers of a flood that resolve, and that host.
const RESOLVERS: usize = 16;
const HOSTS: usize = 2;
const FLOOD_DEADLINE: Duration = Duration::from_secs(10);
/// The least time between two calls of one caller of a flood.
const FLOOD_PAUSE: Duration = Duration::from_millis(100);

/// The small accounts, and the outcome of all their calls.
pub(super) struct Accounts {
    accounts: Vec<SmallAccount>,
    /// The time between two ordinary calls, of any accounts.
    interval: Duration,
    rng: Mutex<StdRng>,
    /// When each call was due, and why it is not served.
    calls: Mutex<Vec<(Instant, Option<String>)>>,
}

struct SmallAccount {
    client: Client,
    ledger: Mutex<ClientLedger>,
}

impl Accounts {
    /// Creates accounts with one shard and one anchor each.
    pub(super) async fn create(
        admin: &AdminClient,
        access: &ClientConfig,
        count: u32,
        seed: u64,
    ) -> anyhow::Result<Arc<Self>> {
        let interval = CALL_INTERVAL.checked_div(count).context("there must be an account")?;
        let create = |number| async move {
            let client = connect_new(admin, access, &format!("small-{number}")).await?;
            let account = SmallAccount { client, ledger: Mutex::default() };
            account.write(access.deadline, 0).await.context("writing the first anchor")?;
            anyhow::Ok(account)
        };
        let accounts = stream::iter(0..count).map(create).buffered(CREATIONS_MAX);
        let accounts = accounts.try_collect().await?;
        let rng = Mutex::new(StdRng::seed_from_u64(seed));
        Ok(Arc::new(Self { accounts, interval, rng, calls: Mutex::default() }))
    }

    /// Calls random accounts at `factor` times the ordinary rate, until the result is dropped.
    pub(super) fn start_calls(self: &Arc<Self>, factor: u32) -> JoinSet<()> {
        let (accounts, mut ticks) = (self.clone(), interval(self.interval / factor));
        JoinSet::from_iter([async move {
            loop {
                let due = ticks.tick().await;
                // It ends at its deadline, which also bounds the number of open calls.
                tokio::spawn(accounts.clone().call(due));
            }
        }])
    }

    /// Makes one call: a write and a linearizable read in turn.
    async fn call(self: Arc<Self>, due: Instant) {
        let account = &self.accounts[self.rng.lock().random_range(0..self.accounts.len())];
        let number = {
            let mut calls = self.calls.lock();
            calls.push((due, Some("unanswered".to_owned())));
            calls.len() - 1
        };
        let result = if number.is_multiple_of(2) {
            account.write(CALL_DEADLINE, number).await
        } else {
            account.read().await
        };
        self.calls.lock()[number].1 = result.err().map(|error| match error.reason_text() {
            "" => format!("{:?}", error.code()),
            reason => reason.to_owned(),
        });
    }

    /// Counts the calls that were due in this time.
    pub(super) fn count_calls(&self, time: Range<Instant>) -> CallCounts {
        let mut counts = CallCounts::default();
        for (_, failure) in self.calls.lock().iter().filter(|(due, _)| time.contains(due)) {
            counts.sent += 1;
            match failure {
                None => counts.served += 1,
                Some(reason) => *counts.failures.entry(reason.clone()).or_default() += 1,
            }
        }
        counts
    }

    /// Reads all acknowledged writes back, and counts those that are missing.
    pub(super) async fn count_lost_writes(&self) -> anyhow::Result<usize> {
        let mut lost = 0;
        for account in &self.accounts {
            let ledger = Ledger { clients: vec![account.ledger.lock().clone()] };
            lost += ledger.verify(&account.client).await?.len();
        }
        Ok(lost)
    }
}

impl SmallAccount {
    async fn write(&self, deadline: Duration, value: usize) -> Result<(), ClientError> {
        let properties = BTreeMap::from([(VALUE_PROPERTY.to_owned(), value.to_string())]);
        let anchor = Some(v1::Anchor { properties, ..anchor() });
        let request = v1::CreateAnchorRequest { anchor, ..Default::default() };
        let created = self.client.with_deadline(deadline).create_anchor(request).await?;
        self.ledger.lock().values.insert(created.anchor.unwrap_or_default().id, value.to_string());
        Ok(())
    }

    async fn read(&self) -> Result<(), ClientError> {
        let id = self.ledger.lock().values.keys().next().cloned().unwrap_or_default();
        self.client.with_deadline(CALL_DEADLINE).get_anchor(id.as_str()).await.map(drop)
    }
}

/// An account that hosts and resolves anchors from pixels, as fast as the cluster answers.
pub(super) struct ResolveFlood {
    client: Client,
    host: v1::HostAnchorRequest,
    resolve: v1::LocalizeRequest,
}

impl ResolveFlood {
    /// Creates the account, and checks that both of its requests succeed.
    pub(super) async fn prepare(
        admin: &AdminClient,
        access: &ClientConfig,
    ) -> anyhow::Result<Self> {
        let client = connect_new(admin, access, "resolves").await?;
        let sessions = tokio::task::spawn_blocking(render_sessions).await??;
        let host = v1::HostAnchorRequest {
            anchor: Some(anchor()),
            frames: sessions.host,
            tracking_from_anchor: Some(v1::RigidTransform {
                position: Some(v1::Vector3::default()),
                orientation: Some(v1::Quaternion { w: 1.0, ..Default::default() }),
            }),
            ..Default::default()
        };
        let hosted = client.host_anchor(host.clone()).await.context("hosting an anchor")?;
        let ids = hosted.anchor.into_iter().map(|anchor| anchor.id).collect();
        let resolve = v1::LocalizeRequest {
            observation: sessions.resolve.into_iter().next(),
            prior: Some(v1::localize_request::Prior::Anchors(v1::AnchorIds { ids })),
            ..Default::default()
        };
        let found = client.localize(resolve.clone()).await.context("resolving an anchor")?;
        anyhow::ensure!(!found.anchors.is_empty(), "the hosted anchor was not resolved");
        Ok(Self { client: client.with_deadline(FLOOD_DEADLINE), host, resolve })
    }

    /// Floods until the result is dropped. The cluster may refuse any of these calls.
    pub(super) fn start(&self) -> JoinSet<()> {
        let caller = |number| {
            let client = self.client.clone();
            let (host, resolve) = (self.host.clone(), self.resolve.clone());
            async move {
                loop {
                    if number < HOSTS {
                        drop(client.host_anchor(host.clone()).await);
                    } else {
                        drop(client.localize(resolve.clone()).await);
                    }
                    sleep(FLOOD_PAUSE).await;
                }
            }
        };
        (0..HOSTS + RESOLVERS).map(caller).collect()
    }
}

/// Creates an account with one shard, and connects to it.
async fn connect_new(
    admin: &AdminClient,
    access: &ClientConfig,
    name: &str,
) -> anyhow::Result<Client> {
    // The cluster is new, so the random part of the name does not matter.
    let (_, api_key) = make_account(admin, name, 1, None, &mut StdRng::seed_from_u64(0)).await?;
    Ok(Client::connect(ClientConfig { api_key, ..access.clone() }).await?)
}

fn anchor() -> v1::Anchor {
    v1::Anchor { pose: Some(v1::Pose::on_earth(47.0, 8.0, 0.0)), ..Default::default() }
}
