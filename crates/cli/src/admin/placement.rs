//! The commands that move replicas and leaders, or say why they are where they are:
//! `shard transfer|move|merge`, `operator`, `scheduler`, `cluster headroom`, `plan explain`.

use std::time::Duration;

use anchorhold_client::{AdminClient, ClientError, Reason, admin_v1, v1};
use anchorhold_commands::context::exit::{Exit, Failure};
use anchorhold_commands::context::lookup::{self, node_id};
use anchorhold_commands::context::output::{self, bytes, tell};
use anchorhold_commands::context::progress::Progress;
use anchorhold_commands::context::{ClientArgs, Context};
use anchorhold_model::{NodeId, ShardId};
use clap::{Args, Subcommand};
use serde::Serialize;
use tokio::time::Instant;

use crate::admin::findings::{self, FindingView};

/// How often a change that is waited for is looked at.
const CHANGE_POLL: Duration = Duration::from_millis(200);
/// How often a command that waits says what is in the way.
pub(super) const COMPLAIN_INTERVAL: Duration = Duration::from_secs(10);
/// Time between two requests for a change of a busy shard.
const BUSY_PAUSE: Duration = Duration::from_millis(500);
/// How long no change is seen under way until it counts as given up.
const UNSEEN_MAX: Duration = Duration::from_secs(5);

/// `anchorhold operator`.
#[derive(Args, Debug)]
pub(crate) struct OperatorArgs {
    #[command(flatten)]
    client: ClientArgs,
    #[command(subcommand)]
    command: OperatorCommand,
}

#[derive(Subcommand, Debug)]
enum OperatorCommand {
    /// List the running operators (scheduled changes of shards)
    #[command(visible_alias = "ls")]
    List,
    /// Cancel a shard's operator; finished steps remain
    Cancel {
        /// The shard's id, as `shard list` shows it
        shard: String,
    },
}

/// `anchorhold scheduler`.
#[derive(Args, Debug)]
pub(crate) struct SchedulerArgs {
    #[command(flatten)]
    client: ClientArgs,
    #[command(subcommand)]
    command: SchedulerCommand,
}

#[derive(Subcommand, Debug)]
enum SchedulerCommand {
    /// Show whether the scheduler is paused, and its concurrency limits
    Show,
    /// Pause automatic scheduling; running operators continue
    Pause,
    /// Resume automatic scheduling
    Resume,
    /// Set the scheduler's concurrency limits; 0 restores the configured value
    Limit {
        /// Maximum number of concurrent operators
        #[arg(long)]
        operators: Option<u32>,
        /// Maximum number of replicas being built on one node at once
        #[arg(long)]
        incoming: Option<u32>,
    },
}

#[derive(Serialize)]
struct TransferView {
    shard_id: u64,
    to_node_id: u64,
    /// Whether it was waited for and is done.
    transferred: bool,
}

#[derive(Serialize)]
struct MoveView {
    shard_id: u64,
    from_node_id: u64,
    to_node_id: u64,
    /// Whether it was waited for and is done.
    moved: bool,
}

#[derive(Serialize)]
struct MergeView {
    shard_id: u64,
    into_shard_id: u64,
    /// Whether it was waited for and is done.
    merged: bool,
}

#[derive(Serialize)]
struct CancelView {
    shard_id: u64,
    canceled: bool,
}

/// A change of a shard.
#[derive(Serialize)]
pub(crate) struct OperatorView {
    number: u64,
    shard_id: u64,
    pub(crate) steps: Vec<String>,
    steps_taken: u32,
    pub(crate) reason: String,
    start_time: Option<String>,
    give_up_time: Option<String>,
}

/// A change that a shard needs and does not get.
#[derive(Serialize)]
pub(crate) struct RefusalView {
    shard_id: u64,
    need: String,
    cause: String,
    detail: String,
    remedy: String,
}

#[derive(Serialize)]
struct PlanView {
    paused: bool,
    operators: Vec<OperatorView>,
    refusals: Vec<RefusalView>,
    findings: Vec<FindingView>,
}

#[derive(Serialize)]
struct SchedulerView {
    paused: bool,
    operators_max: u32,
    incoming_max: u32,
}

#[derive(Serialize)]
struct HeadroomView {
    region: String,
    zone: String,
    nodes: u64,
    leaders: u64,
    bytes: u64,
    load_permille: u64,
    disk_permille: u64,
    shard_ids_at_risk: Vec<u64>,
    risks: Vec<String>,
}

/// Runs `shard transfer`; with `wait` until the node leads.
///
/// # Errors
/// As the cluster says; also if the change is given up while it is waited for.
pub(crate) async fn transfer(
    context: &Context,
    shard: &str,
    to: &str,
    wait: bool,
) -> anyhow::Result<()> {
    let admin = context.admin()?;
    let (shard_id, node_id) = (lookup::shard_id(&admin, shard).await?, node_id(context, to).await?);
    let request = admin_v1::TransferShardRequest { shard_id, node_id };
    when_free(wait, || admin.transfer_shard(request)).await?;
    let (shard, node) = (ShardId(shard_id), NodeId(node_id));
    if wait {
        let leads = |one: &admin_v1::Standing| one.leads && one.node_id == node_id;
        let is_led = |found: &admin_v1::ExplainShardResponse| found.standings.iter().any(leads);
        if !wait_for_change(&admin, shard_id, is_led).await? {
            return Err(given_up(format!("{shard} is not led by {node}")));
        }
    }
    let view = TransferView { shard_id, to_node_id: node_id, transferred: wait };
    output::print(context.output, &view, || {
        let verb = if wait { "is" } else { "will be" };
        format!("{shard} {verb} led by {node}")
    })
}

/// Runs `shard move`; with `wait` until the replica is on its new node only.
///
/// # Errors
/// As the cluster says; also if the change is given up while it is waited for.
pub(crate) async fn move_replica(
    context: &Context,
    shard: &str,
    from: &str,
    to: &str,
    wait: bool,
) -> anyhow::Result<()> {
    let admin = context.admin()?;
    let shard_id = lookup::shard_id(&admin, shard).await?;
    let (from_node_id, to_node_id) = (node_id(context, from).await?, node_id(context, to).await?);
    let request = admin_v1::MoveShardRequest { shard_id, from_node_id, to_node_id };
    when_free(wait, || admin.move_shard(request)).await?;
    let (shard, from, to) = (ShardId(shard_id), NodeId(from_node_id), NodeId(to_node_id));
    if wait {
        let holds = |found: &admin_v1::ExplainShardResponse, node: NodeId| {
            let holds = |one: &admin_v1::Standing| {
                one.node_id == node.0 && one.role() != v1::ReplicaRole::Unspecified
            };
            found.standings.iter().any(holds)
        };
        let has_moved =
            |found: &admin_v1::ExplainShardResponse| holds(found, to) && !holds(found, from);
        if !wait_for_change(&admin, shard_id, has_moved).await? {
            return Err(given_up(format!("the replica of {shard} did not move to {to}")));
        }
    }
    let view = MoveView { shard_id, from_node_id, to_node_id, moved: wait };
    output::print(context.output, &view, || {
        let verb = if wait { "has moved" } else { "is moving" };
        format!("a replica of {shard} {verb} from {from} to {to}")
    })
}

/// Requests a change of a shard; with `wait` again and again while the shard is busy.
async fn when_free<T, F>(wait: bool, request: impl Fn() -> F) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    let mut complained: Option<Instant> = None;
    loop {
        match request().await {
            Err(busy) if wait && busy.reason() == Some(Reason::ShardBusy) => {
                if complained.is_none_or(|at| COMPLAIN_INTERVAL <= at.elapsed()) {
                    tell(&format!("waiting: {}", busy.message()));
                    complained = Some(Instant::now());
                }
                tokio::time::sleep(BUSY_PAUSE).await;
            }
            answer => return answer,
        }
    }
}

fn given_up(what: String) -> anyhow::Error {
    let next = "`anchorhold shard show` says what is in the way";
    Failure::new(Exit::Failed, format!("{what}: the operator was cancelled"), next).into()
}

/// Runs `shard merge`; with `wait` until the catalog has the shard no more.
///
/// # Errors
/// As the cluster says; also if the change is given up while it is waited for.
pub(crate) async fn merge(context: &Context, shard: &str, wait: bool) -> anyhow::Result<()> {
    let admin = context.admin()?;
    let shard_id = lookup::shard_id(&admin, shard).await?;
    let request = admin_v1::MergeShardRequest { shard_id };
    let into_shard_id = when_free(wait, || admin.merge_shard(request)).await?.into_shard_id;
    let (shard, into) = (ShardId(shard_id), ShardId(into_shard_id));
    if !wait {
        let view = MergeView { shard_id, into_shard_id, merged: false };
        return output::print(context.output, &view, || {
            format!("{shard} is merging into {into}; `anchorhold operator list` shows progress")
        });
    }
    if !wait_for_merge(&admin, shard_id).await? {
        let problem = format!("{shard} was not merged: the operator was cancelled");
        let next = "`anchorhold shard merge` again says what is in the way";
        return Err(Failure::new(Exit::Failed, problem, next).into());
    }
    let view = MergeView { shard_id, into_shard_id, merged: true };
    output::print(context.output, &view, || format!("{shard} is part of {into}"))
}

/// Shows progress until a shard is as wanted: `false` if that was given up.
async fn wait_for_change(
    admin: &AdminClient,
    shard_id: u64,
    is_as_wanted: impl Fn(&admin_v1::ExplainShardResponse) -> bool,
) -> anyhow::Result<bool> {
    let mut watch = Watch::new();
    loop {
        let found = admin.explain_shard(admin_v1::ExplainShardRequest { shard_id }).await?;
        if is_as_wanted(&found) {
            return Ok(true);
        }
        if !watch.look(found.under_way.as_ref()) {
            return Ok(false);
        }
        tokio::time::sleep(CHANGE_POLL).await;
    }
}

/// Shows progress until the catalog has a shard no more: `false` if its merge was given up.
async fn wait_for_merge(admin: &AdminClient, shard_id: u64) -> anyhow::Result<bool> {
    let mut watch = Watch::new();
    loop {
        let operators = admin.list_operators(admin_v1::ListOperatorsRequest {}).await?.operators;
        let under_way = operators.iter().find(|one| one.shard_id == shard_id);
        if under_way.is_none()
            && lookup::all(admin, 0).await?.iter().all(|shard| shard.shard_id != shard_id)
        {
            return Ok(true);
        }
        if !watch.look(under_way) {
            return Ok(false);
        }
        tokio::time::sleep(CHANGE_POLL).await;
    }
}

/// Watches a change of a shard. Each look may ask another node, which may hear of it late.
struct Watch {
    progress: Option<Progress>,
    steps: u64,
    last_seen: Instant,
}

impl Watch {
    fn new() -> Self {
        Self { progress: None, steps: 0, last_seen: Instant::now() }
    }

    /// Shows how far it has come; `false` if none has been under way for a while.
    fn look(&mut self, under_way: Option<&admin_v1::Operator>) -> bool {
        let Some(operator) = under_way else { return self.last_seen.elapsed() < UNSEEN_MAX };
        self.last_seen = Instant::now();
        let total = operator.steps.len() as u64;
        let progress = self.progress.get_or_insert_with(|| Progress::new("steps", total));
        // A step that somebody undid is not taken off again.
        let steps = u64::from(operator.steps_taken);
        progress.add(steps.saturating_sub(self.steps));
        self.steps = self.steps.max(steps);
        true
    }
}

impl From<admin_v1::Refusal> for RefusalView {
    fn from(refusal: admin_v1::Refusal) -> Self {
        let admin_v1::Refusal { shard_id, need, cause, detail, remedy } = refusal;
        Self { shard_id, need, cause, detail, remedy }
    }
}

impl RefusalView {
    /// What, why, and what would help.
    pub(crate) fn text(&self) -> String {
        let need = if self.need.is_empty() { String::new() } else { format!("{}: ", self.need) };
        format!("{need}{}", explanation(&self.cause, &self.detail, &self.remedy))
    }
}

/// Why a change is not made, and what to do.
pub(super) fn explanation(cause: &str, detail: &str, remedy: &str) -> String {
    format!("{}; {remedy}", if detail.is_empty() { cause } else { detail })
}

impl From<admin_v1::Operator> for OperatorView {
    fn from(operator: admin_v1::Operator) -> Self {
        Self {
            number: operator.number,
            shard_id: operator.shard_id,
            steps: operator.steps,
            steps_taken: operator.steps_taken,
            reason: operator.reason,
            start_time: operator.start_time.map(|time| time.to_string()),
            give_up_time: operator.give_up_time.map(|time| time.to_string()),
        }
    }
}

/// Runs `anchorhold operator`.
///
/// # Errors
/// As the cluster says.
pub(crate) async fn operator(args: OperatorArgs) -> anyhow::Result<()> {
    let context = Context::resolve(&args.client)?;
    let admin = context.admin()?;
    if let OperatorCommand::Cancel { shard } = args.command {
        let shard_id = lookup::shard_id(&admin, &shard).await?;
        let request = admin_v1::CancelOperatorRequest { shard_id };
        let canceled = admin.cancel_operator(request).await?.canceled;
        let view = CancelView { shard_id, canceled };
        return output::print(context.output, &view, || {
            if canceled {
                format!("the operator of {} is cancelled", ShardId(shard_id))
            } else {
                format!("{} has no operator in progress", ShardId(shard_id))
            }
        });
    }
    let reply = admin.list_operators(admin_v1::ListOperatorsRequest {}).await?;
    let views: Vec<OperatorView> = reply.operators.into_iter().map(OperatorView::from).collect();
    output::print(context.output, &views, || {
        let rows = views.iter().map(|one| {
            [
                ShardId(one.shard_id).to_string(),
                one.steps.join(", "),
                format!("{} of {}", one.steps_taken, one.steps.len()),
                one.reason.clone(),
                one.start_time.clone().unwrap_or_default(),
            ]
        });
        output::table(["SHARD", "STEPS", "TAKEN", "WHY", "SINCE"], rows)
    })
}

/// Runs `anchorhold scheduler`.
///
/// # Errors
/// As the cluster says.
pub(crate) async fn scheduler(args: SchedulerArgs) -> anyhow::Result<()> {
    let context = Context::resolve(&args.client)?;
    let admin = context.admin()?;
    let known = admin.get_scheduler(admin_v1::GetSchedulerRequest {}).await?.scheduler;
    let mut wanted = known.unwrap_or_default();
    let is_change = !matches!(args.command, SchedulerCommand::Show);
    match args.command {
        SchedulerCommand::Show => {}
        SchedulerCommand::Pause => wanted.paused = true,
        SchedulerCommand::Resume => wanted.paused = false,
        SchedulerCommand::Limit { operators, incoming } => {
            wanted.operators_max = operators.unwrap_or(wanted.operators_max);
            wanted.incoming_max = incoming.unwrap_or(wanted.incoming_max);
        }
    }
    if is_change {
        let request = admin_v1::UpdateSchedulerRequest { scheduler: Some(wanted) };
        admin.update_scheduler(request).await?;
    }
    let view = SchedulerView {
        paused: wanted.paused,
        operators_max: wanted.operators_max,
        incoming_max: wanted.incoming_max,
    };
    output::print(context.output, &view, || {
        let limit = |number: u32| match number {
            0 => "as configured".to_owned(),
            number => number.to_string(),
        };
        output::facts(&[
            ("scheduler", if view.paused { "paused" } else { "running" }.to_owned()),
            ("changes at once", limit(view.operators_max)),
            ("new replicas of a node at once", limit(view.incoming_max)),
        ])
    })
}

impl HeadroomView {
    /// What would go wrong.
    fn if_lost(&self) -> String {
        if self.risks.is_empty() { "can be lost".to_owned() } else { self.risks.join("; ") }
    }
}

/// Runs `cluster headroom`.
///
/// # Errors
/// As the cluster says.
pub(crate) async fn headroom(context: &Context) -> anyhow::Result<()> {
    let admin = context.admin()?;
    let zones = findings::with_view(&admin, admin.get_headroom(admin_v1::GetHeadroomRequest {}))
        .await?
        .zones;
    let views: Vec<HeadroomView> = zones
        .into_iter()
        .map(|zone| HeadroomView {
            region: zone.region,
            zone: zone.zone,
            nodes: zone.nodes,
            leaders: zone.leaders,
            bytes: zone.bytes,
            load_permille: zone.load_permille,
            disk_permille: zone.disk_permille,
            shard_ids_at_risk: zone.shard_ids_at_risk,
            risks: zone.risks,
        })
        .collect();
    output::print(context.output, &views, || {
        let percent = |permille: u64| match permille {
            u64::MAX => "no node left".to_owned(),
            permille => format!("{}.{} %", permille / 10, permille % 10),
        };
        let rows = views.iter().map(|zone| {
            [
                zone.region.clone(),
                zone.zone.clone(),
                zone.leaders.to_string(),
                bytes(zone.bytes),
                percent(zone.load_permille),
                percent(zone.disk_permille),
                zone.if_lost(),
            ]
        });
        let header = [
            "REGION",
            "ZONE",
            "LEADERS TO TAKE",
            "TO REBUILD",
            "LOAD THEN",
            "DISK THEN",
            "IF LOST",
        ];
        output::table(header, rows)
    })
}

/// Runs `plan explain`.
///
/// # Errors
/// As the cluster says.
pub(crate) async fn explain(client: &ClientArgs) -> anyhow::Result<()> {
    let context = Context::resolve(client)?;
    let plan = context.admin()?.explain_plan(admin_v1::ExplainPlanRequest {}).await?;
    let refusals = plan.refusals.into_iter().map(RefusalView::from);
    let view = PlanView {
        paused: plan.paused,
        findings: findings::views(&plan.findings),
        operators: plan.operators.into_iter().map(OperatorView::from).collect(),
        refusals: refusals.collect(),
    };
    output::print(context.output, &view, || {
        let mut lines = Vec::new();
        if view.paused {
            lines.push("the scheduler is paused: nothing of this is started".to_owned());
        }
        lines.extend(view.operators.iter().map(|one| {
            format!("{}  {}: {}", ShardId(one.shard_id), one.steps.join(", "), one.reason)
        }));
        let refused = view.refusals.iter();
        lines.extend(
            refused.map(|one| format!("{}  waiting: {}", ShardId(one.shard_id), one.text())),
        );
        if lines.is_empty() {
            let idle = if view.findings.is_empty() {
                "nothing is to be done"
            } else {
                "no change is planned"
            };
            lines.push(idle.to_owned());
        }
        lines.extend(view.findings.iter().map(|it| format!("{}: {}", it.label, it.message)));
        lines.join("\n")
    })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_busy_shard_is_waited_for_and_only_with_the_flag() {
        let succeeds = async |wait: bool, reason: Reason| {
            let (code, reason) = (reason.code() as i32, reason.as_str().to_owned());
            let error = ClientError::from(&v1::ItemError { code, reason, ..Default::default() });
            let requests = Cell::new(0);
            let request = || {
                requests.set(requests.get() + 1);
                std::future::ready(if requests.get() < 3 { Err(error.clone()) } else { Ok(()) })
            };
            when_free(wait, request).await.is_ok()
        };
        assert!(succeeds(true, Reason::ShardBusy).await);
        assert!(!succeeds(false, Reason::ShardBusy).await);
        assert!(!succeeds(true, Reason::MergeImpossible).await);
    }
}
