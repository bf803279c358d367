//! `anchorhold account delete`.

use std::time::Duration;

use anchorhold_client::admin_v1::get_account_request::Account as Which;
use anchorhold_client::{AdminClient, ClientError, admin_v1};
use anchorhold_commands::context::Context;
use anchorhold_commands::context::confirm::confirm;
use anchorhold_commands::context::exit::{Exit, Failure};
use anchorhold_commands::context::output::{self, counted, tell};
use anchorhold_commands::context::progress::Progress;
use anchorhold_proto::failure::METADATA_DELETED_ACCOUNT;
use anyhow::Context as _;
use clap::Args;
use serde::Serialize;
use tokio::time::{Instant, sleep};

/// Between two looks at the nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long to wait while no replica is dropped.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Args, Debug)]
pub(super) struct DeleteArgs {
    /// Name or number of the account
    account: String,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

#[derive(Serialize)]
struct Deleted {
    account: u32,
    /// Whether an earlier run has deleted it.
    deleted_before: bool,
    /// Nodes that drop their replicas when they return.
    silent_node_ids: Vec<u64>,
}

/// Runs `anchorhold account delete`.
pub(super) async fn run(
    context: &Context,
    admin: &AdminClient,
    args: DeleteArgs,
) -> anyhow::Result<()> {
    let (account, name) = find(admin, &args.account).await?;
    let request = |validate_only| admin_v1::DeleteAccountRequest {
        account,
        validate_only,
        ..Default::default()
    };
    let mut held = admin.delete_account(request(true)).await?;
    let mut remaining = held.replicas;
    if let Some(name) = &name {
        let what =
            format!("account {name} (number {account}) with {}", counted(held.anchors, "anchor"));
        if !args.yes {
            confirm(&format!("delete {what}"), name).await?;
        }
        held = admin.delete_account(request(false)).await?;
        tell(&format!("deleted {what}"));
    } else {
        tell(&format!("account {} (number {account}) is deleted already", args.account));
    }
    let mut progress = Progress::new("replicas dropped", remaining.into());
    let mut advanced = Instant::now();
    while held.replicas != 0 {
        if held.replicas < remaining {
            progress.add((remaining - held.replicas).into());
            (remaining, advanced) = (held.replicas, Instant::now());
        } else if STALL_TIMEOUT <= advanced.elapsed() {
            let left = counted(held.replicas.into(), "replica");
            let problem = format!("the account is deleted, but nodes still hold {left}");
            let next = "check `anchorhold cluster status`, then run this again";
            return Err(Failure::new(Exit::Unavailable, problem, next).into());
        }
        sleep(POLL_INTERVAL).await;
        held = admin.delete_account(request(true)).await?;
    }
    drop(progress);
    for node in &held.silent_node_ids {
        tell(&format!("warning: n{node} does not answer; it drops its replicas when it returns"));
    }
    let silent_node_ids = held.silent_node_ids;
    let deleted = Deleted { account, deleted_before: name.is_none(), silent_node_ids };
    output::print_data(context.output, &deleted)
}

/// The account's number, and its name unless it is deleted already.
async fn find(admin: &AdminClient, account: &str) -> anyhow::Result<(u32, Option<String>)> {
    let get = |which| admin.get_account(admin_v1::GetAccountRequest { account: Some(which) });
    let deleted = |error: &ClientError| -> Option<u32> {
        error.metadata().get(METADATA_DELETED_ACCOUNT)?.parse().ok()
    };
    // First, or a second run would take a deleted name of digits for another account's number.
    if let Err(error) = get(Which::Name(account.to_owned())).await
        && let Some(number) = deleted(&error)
    {
        return Ok((number, None));
    }
    let number = super::account::number(admin, account).await?;
    match get(Which::Number(number)).await {
        Ok(reply) => Ok((number, Some(reply.account.unwrap_or_default().name))),
        Err(error) if deleted(&error).is_some() => Ok((number, None)),
        Err(error) => Err(error).with_context(|| format!("cannot delete account {account}")),
    }
}
