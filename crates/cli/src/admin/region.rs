//! `anchorhold region`: the flags of all its commands, and `pin`, `pair`, `span`, `unset` and `switchover`.

mod status;
mod failover;
mod demo;

use std::io::IsTerminal as _;

use anchorhold_client::admin_v1::{self, RegionPolicy, RegionStatus};
use anchorhold_commands::context::confirm::confirm_on_terminal;
use anchorhold_commands::context::exit::{Exit, Failure};
use anchorhold_commands::context::output::{self, tell};
use anchorhold_commands::context::regions::Goal;
use anchorhold_commands::context::{ClientArgs, Context};
use clap::{Args, Subcommand};
use serde::Serialize;

/// `anchorhold region`.
#[derive(Args, Debug)]
pub(crate) struct RegionArgs {
    #[command(flatten)]
    client: ClientArgs,
    #[command(subcommand)]
    command: RegionCommand,
}

#[derive(Subcommand, Debug)]
enum RegionCommand {
    /// Show which region serves each region's accounts, where their copy is, and its lag
    Status {
        /// Exit with code 3 if a shard of a paired or spanned region has no copy, or a copy lags by
        /// more than 10 s
        #[arg(long)]
        check: bool,
        /// Show a line for each account too
        #[arg(long)]
        accounts: bool,
    },
    /// Keep a region's anchors inside it: no other region stores, forwards or returns them
    Pin {
        /// The region
        region: String,
        /// Do not ask for confirmation on a terminal
        #[arg(long)]
        yes: bool,
    },
    /// Pair two regions: each keeps a copy of the other's present and future accounts
    Pair {
        /// The first region
        region: String,
        /// The second region
        pair: String,
        /// Wait until every shard has its copy
        #[arg(long)]
        wait: bool,
    },
    /// Replicate a region's accounts across three regions, so that losing any one region loses no
    /// data and needs no action
    Span {
        /// The region whose accounts are replicated; their leaders stay there
        region: String,
        /// The two other regions
        #[arg(num_args = 2, required = true, value_name = "OTHER")]
        others: Vec<String>,
        /// Wait until every shard spans the three regions
        #[arg(long)]
        wait: bool,
    },
    /// Undo `pin`, `pair` or `span`; replicas in other regions are deleted
    Unset {
        /// The region; of a pair, either one
        region: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Switch a region's accounts over to the other region of its pair: planned, without data loss
    Switchover {
        /// The region that the accounts were created in
        region: String,
        /// The region that will serve the accounts: the paired one, or the original one to switch
        /// back
        #[arg(long, value_name = "REGION")]
        to: String,
        /// Wait until that region serves every shard
        #[arg(long)]
        wait: bool,
    },
    /// Fail a lost region over to its paired region. Without --apply, only print the plan
    Failover(failover::FailoverArgs),
    /// Kill a region of the local demo: send SIGKILL to each of its nodes
    Kill {
        /// The region, such as north
        region: String,
    },
    /// Restart a region of the demo and wait until its nodes are ready
    Start(demo::StartArgs),
}

/// What a change has led to.
#[derive(Serialize)]
struct ChangeView<'a> {
    region: &'a str,
    change: &'static str,
    /// The pair, the rest of the span, or the region that serves.
    others: &'a [String],
    /// False while the cluster may still be moving replicas.
    complete: bool,
    /// How many shards were waited for.
    shards: Option<u32>,
}

/// Runs `anchorhold region`.
///
/// # Errors
/// As the cluster says; exit code 3 from `status --check`.
pub(crate) async fn run(args: RegionArgs) -> anyhow::Result<()> {
    let context = || Context::resolve(&args.client);
    match args.command {
        RegionCommand::Status { check, accounts } => {
            status::run(&context()?, check, accounts).await
        }
        RegionCommand::Pin { region, yes } => pin(&context()?, &region, yes).await,
        RegionCommand::Unset { region, yes } => unset(&context()?, &region, yes).await,
        RegionCommand::Pair { region, pair: other, wait } => {
            pair(&context()?, &region, other, wait).await
        }
        RegionCommand::Span { region, others, wait } => {
            span(&context()?, &region, &others, wait).await
        }
        RegionCommand::Switchover { region, to, wait } => {
            switch_over(&context()?, &region, to, wait).await
        }
        RegionCommand::Failover(failover) => failover::run(&args.client, &failover).await,
        RegionCommand::Kill { region } => demo::kill(&args.client, &region),
        RegionCommand::Start(start) => demo::start(&args.client, &start).await,
    }
}

/// The status of a region. If there is none, the change itself is refused with the reason.
async fn status_of(context: &Context, region: &str) -> anyhow::Result<Option<RegionStatus>> {
    let listed = context.admin()?.list_regions(Default::default()).await?.regions;
    Ok(listed.into_iter().find(|status| status.name == region))
}

async fn unset(context: &Context, region: &str, yes: bool) -> anyhow::Result<()> {
    let status = status_of(context, region).await?.unwrap_or_default();
    let others = status.copy_in.join(" and ");
    let warning = match status.policy() {
        RegionPolicy::Unspecified | RegionPolicy::Single => None,
        RegionPolicy::Pinned => {
            Some(format!("Other regions will forward the anchors of {region}."))
        }
        RegionPolicy::Paired => Some(format!(
            "{region} and {others} will delete their copies of each other: neither can be failed \
             over afterwards."
        )),
        RegionPolicy::Spanned => Some(format!(
            "The replicas in {others} will be deleted: the accounts will wait if {region} is lost."
        )),
    };
    if let Some(warning) = warning.filter(|_| !yes) {
        if !std::io::stdin().is_terminal() {
            let problem = format!("nothing was changed. {warning}");
            return Err(Failure::new(Exit::Usage, problem, "add --yes to confirm").into());
        }
        confirm_on_terminal(&warning, region).await?;
    }
    let request = admin_v1::UnsetRegionRequest { region: region.to_owned() };
    context.admin()?.unset_region(request).await?;
    let complete = status.copy_in.is_empty();
    let view =
        ChangeView { region, change: "unset", others: &status.copy_in, complete, shards: None };
    output::print(context.output, &view, || {
        let deleted = format!(" Its replicas in {others} are being deleted.");
        format!("{region} has no policy.{}", if complete { "" } else { &deleted })
    })
}

async fn pin(context: &Context, region: &str, yes: bool) -> anyhow::Result<()> {
    let status = status_of(context, region).await?;
    if let Some(status) = status.filter(|it| !yes && it.policy() == RegionPolicy::Single) {
        let warning = format!(
            "This pins the present accounts of {region} ({}) and all future ones. Nodes of other \
             regions will refuse their calls, and no other region can keep a copy for the loss of \
             {region}. `anchorhold region unset {region}` undoes it.",
            status.accounts
        );
        confirm_on_terminal(&warning, region).await?;
        // The docs let a script pin without `--yes`.
        if !std::io::stdin().is_terminal() {
            tell("warning: pinning without confirmation, as there is no terminal; pass --yes");
        }
    }
    context.admin()?.pin_region(admin_v1::PinRegionRequest { region: region.to_owned() }).await?;
    let view = ChangeView { region, change: "pinned", others: &[], complete: true, shards: None };
    output::print(context.output, &view, || {
        format!("{region} is pinned: its anchors never leave it.")
    })
}

async fn pair(context: &Context, region: &str, pair: String, wait: bool) -> anyhow::Result<()> {
    let request = admin_v1::PairRegionsRequest { region: region.to_owned(), pair: pair.clone() };
    context.admin()?.pair_regions(request).await?;
    let shards = wait_if(wait, context, Goal::Paired(region, &pair)).await?;
    let others = std::slice::from_ref(&pair);
    let view = ChangeView { region, change: "paired", others, complete: wait, shards };
    view.print(context, || match shards {
        Some(all) => format!("{region} and {pair} are paired. {all} of {all} shards have a copy."),
        None => format!("{region} and {pair} are paired. The copies are being made."),
    })
}

async fn span(
    context: &Context,
    region: &str,
    others: &[String],
    wait: bool,
) -> anyhow::Result<()> {
    let request =
        admin_v1::SpanRegionsRequest { region: region.to_owned(), others: others.to_vec() };
    context.admin()?.span_regions(request).await?;
    let shards = wait_if(wait, context, Goal::Spanned(region)).await?;
    let regions = format!("{region}, {}", others.join(" and "));
    let view = ChangeView { region, change: "spanned", others, complete: wait, shards };
    view.print(context, || match shards {
        Some(all) => format!("{all} of {all} shards span {regions}. Any one of these can be lost."),
        None => format!("The accounts of {region} are being spread over {regions}."),
    })
}

async fn switch_over(
    context: &Context,
    region: &str,
    to: String,
    wait: bool,
) -> anyhow::Result<()> {
    let request = admin_v1::SwitchOverRegionRequest { region: region.to_owned(), to: to.clone() };
    context.admin()?.switch_over_region(request).await?;
    let shards = wait_if(wait, context, Goal::Served { region, to: &to }).await?;
    let others = std::slice::from_ref(&to);
    let view = ChangeView { region, change: "switched over", others, complete: wait, shards };
    view.print(context, || match shards {
        Some(all) => format!("{all} of {all} shards are served by {to}. Nothing was lost."),
        None => format!("The accounts of {region} are moving to {to}."),
    })
}

async fn wait_if(wait: bool, context: &Context, goal: Goal<'_>) -> anyhow::Result<Option<u32>> {
    Ok(if wait { Some(goal.wait(&context.admin()?).await?) } else { None })
}

impl ChangeView<'_> {
    fn print(&self, context: &Context, text: impl FnOnce() -> String) -> anyhow::Result<()> {
        output::print(context.output, self, text)?;
        if !self.complete {
            tell("follow it with `anchorhold region status`, or repeat the command with --wait");
        }
        Ok(())
    }
}
