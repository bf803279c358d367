//! `anchorhold bench accounts`: many small accounts, each with a shard of its own, that search now and then.

use std::sync::Arc;
use std::time::Duration;

use anchorhold_client::{AdminClient, Client, ClientConfig, admin_v1, v1};
use anyhow::anyhow;
use clap::{Args, value_parser};
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::{LoadArgs, measure};
use crate::context::Context;
use crate::context::duration::run_time;
use crate::context::output::{counted, tell};
use crate::context::progress::Progress;
use crate::context::signal::stop_signal;

/// Accounts that are created or deleted at once.
const CONCURRENCY: usize = 8;

#[derive(Args, Clone, Copy, Debug)]
pub(super) struct AccountsArgs {
    /// Accounts to create, and to delete afterwards: at most 10,000
    #[arg(long, default_value_t = 1_000, value_parser = value_parser!(u32).range(1..=10_000))]
    accounts: u32,
    /// Time between two searches of one account, unless --rate is given
    #[arg(long, default_value = "5", value_name = "SECONDS", value_parser = run_time)]
    interval: Duration,
}

pub(super) async fn run(
    context: &Context,
    args: &LoadArgs,
    plan: AccountsArgs,
) -> anyhow::Result<()> {
    let admin = context.admin()?;
    let prefix = format!("bench-{:08x}-", rand::random::<u32>());
    tell(&format!("creating {} named {prefix}N", counted(plan.accounts.into(), "account")));
    let mut created = Vec::new();
    let measured = async {
        let clients = create(context, args, plan, &prefix, &mut created).await?;
        let rate = f64::from(plan.accounts) / plan.interval.as_secs_f64().max(1e-3);
        let mut load = args.load();
        load.rate = load.rate.or(Some(rate));
        // Every account has had its turn before the measurement begins.
        load.warm_up = load.warm_up.max(plan.interval);
        measure(context, args, load, ("accounts", 1), move |number| {
            let turn = usize::try_from(number).unwrap_or_default() % clients.len();
            let client = clients[turn].clone();
            async move {
                let near = v1::NearPoint::on_earth(0.0, 0.0, 0.0, 10);
                let criterion = Some(v1::locate_request::Criterion::NearPoint(near));
                let found = client.locate(v1::LocateRequest { criterion, ..Default::default() });
                Ok(found.await?.anchors.len() as u64)
            }
        })
        .await
    };
    let stop = stop_signal()?;
    let measured = tokio::select! {
        measured = measured => measured,
        () = stop => Err(anyhow!("interrupted")),
    };
    measured.and(delete(&admin, created).await)
}

/// Creates the accounts with one anchor each. `created` gets their numbers, also after an error.
async fn create(
    context: &Context,
    args: &LoadArgs,
    plan: AccountsArgs,
    prefix: &str,
    created: &mut Vec<u32>,
) -> anyhow::Result<Arc<[Client]>> {
    let (admin, mut keys) = (context.admin()?, Vec::new());
    let mut progress = Progress::new("accounts", plan.accounts.into());
    for number in 0..plan.accounts {
        let name = format!("{prefix}{number}");
        let request = admin_v1::CreateAccountRequest { name, ..Default::default() };
        let response = admin.create_account(request).await?;
        created.extend(response.account.map(|account| account.number));
        keys.push(response.api_key);
        progress.add(1);
    }
    let connect = async |api_key| {
        let config = ClientConfig { multiplexed: !args.unary, ..context.config(api_key) };
        let client = Client::connect(config).await?;
        let pose = Some(v1::Pose::on_earth(0.0, 0.0, 0.0));
        client.create_anchor(v1::Anchor { pose, ..v1::Anchor::default() }).await?;
        anyhow::Ok(client)
    };
    let clients: Vec<Client> =
        stream::iter(keys).map(connect).buffered(CONCURRENCY).try_collect().await?;
    Ok(clients.into())
}

async fn delete(admin: &AdminClient, accounts: Vec<u32>) -> anyhow::Result<()> {
    tell(&format!("deleting {}", counted(accounts.len() as u64, "account")));
    let delete = async |account| {
        let request = admin_v1::DeleteAccountRequest { account, ..Default::default() };
        admin.delete_account(request).await.map(drop)
    };
    // All are tried, whichever fails.
    let results: Vec<_> = stream::iter(accounts).map(delete).buffered(CONCURRENCY).collect().await;
    Ok(results.into_iter().collect::<Result<(), _>>()?)
}
