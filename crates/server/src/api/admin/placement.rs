//! `PlacementService`: where replicas and leaders are, why, and what operators want instead.

use std::time::Duration;

use anchorhold_model::catalog::{
    CatalogCommand, CatalogOutcome, CatalogState, Operator, OperatorRecord, Reason as Why,
    SchedulerRecord, Step, Wish,
};
use anchorhold_model::{NodeId, ReplicaRole, ShardId, Timestamp};
use anchorhold_placement::headroom::{NAMED_MAX, Risk, ZoneHeadroom, why_blocked, why_leading};
use anchorhold_placement::standing::{Lead, Standing, whereabouts};
use anchorhold_placement::{
    ClusterView, PlacementConfig, Refusal, ShardNow, WhyNot, check_target, merge_left, plan,
    progress, words,
};
use anchorhold_proto::admin_v1 as wire;
use anchorhold_proto::admin_v1::placement_service_server::PlacementService;
use anchorhold_proto::convert::{role_to_wire, time_to_wire};
use anchorhold_proto::{Failure, FieldError, Reason, v1};

use super::catalog::propose;
use super::cluster::node_state;
use super::findings;
use crate::api::middleware::audit_target::{self, copy};
use crate::api::middleware::service::service;
use crate::api::middleware::{Call, Door};
use crate::scheduler::cluster_status::Survey;
use crate::scheduler::disk_space::{DiskModel, DiskModels};
use crate::scheduler::explain::Explainer;
use crate::scheduler::links::Links;
use crate::scheduler::view::{cluster_view, led_by, view_with};
use crate::scheduler::{headroom, lost_nodes};

/// Nodes that an answer about a shard names, at most.
const STANDINGS_MAX: usize = 100;

/// What is said of a change that only a paused scheduler holds up.
const PAUSED_CAUSE: &str = "scheduler paused";
const PAUSED_DETAIL: &str = "the scheduler is paused";
const PAUSED_REMEDY: &str = "run `anchorhold scheduler resume`";

/// Longest maintenance of a node.
const MAINTENANCE_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// The service.
#[derive(Clone)]
pub struct Placement {
    door: Door,
}

impl Placement {
    /// The service behind a door.
    pub fn new(door: Door) -> Self {
        Self { door }
    }
}

service! {
    impl PlacementService for Placement {
        drain_node(wire::DrainNodeRequest) -> wire::DrainNodeResponse
            = drain_node, target = copy!(node_id);
        resume_node(wire::ResumeNodeRequest) -> wire::ResumeNodeResponse
            = resume_node, target = copy!(node_id);
        maintain_node(wire::MaintainNodeRequest) -> wire::MaintainNodeResponse
            = maintain_node, target = copy!(node_id);
        decommission_node(wire::DecommissionNodeRequest) -> wire::DecommissionNodeResponse
            = decommission_node, target = copy!(node_id, force);
        explain_node(wire::ExplainNodeRequest) -> wire::ExplainNodeResponse = explain_node;
        explain_shard(wire::ExplainShardRequest) -> wire::ExplainShardResponse = explain_shard;
        explain_plan(wire::ExplainPlanRequest) -> wire::ExplainPlanResponse = explain_plan;
        list_operators(wire::ListOperatorsRequest) -> wire::ListOperatorsResponse = list_operators;
        cancel_operator(wire::CancelOperatorRequest) -> wire::CancelOperatorResponse
            = cancel_operator, target = copy!(shard_id);
        get_scheduler(wire::GetSchedulerRequest) -> wire::GetSchedulerResponse = get_scheduler;
        update_scheduler(wire::UpdateSchedulerRequest) -> wire::UpdateSchedulerResponse
            = update_scheduler, target = audit_target::scheduler;
        get_headroom(wire::GetHeadroomRequest) -> wire::GetHeadroomResponse = get_headroom;
        transfer_shard(wire::TransferShardRequest) -> wire::TransferShardResponse
            = transfer_shard, target = copy!(shard_id, node_id);
        move_shard(wire::MoveShardRequest) -> wire::MoveShardResponse
            = move_shard, target = copy!(shard_id, from_node_id, to_node_id);
        merge_shard(wire::MergeShardRequest) -> wire::MergeShardResponse
            = merge_shard, target = copy!(shard_id);
    }
}

async fn wish(
    call: &Call,
    node_id: u64,
    wish: Wish,
    maintenance_until: Option<Timestamp>,
) -> Result<(), Failure> {
    let node_id = NodeId(node_id);
    let command = CatalogCommand::SetNodeWish { node_id, wish, maintenance_until };
    propose(call, command).await.map(drop)
}

async fn drain_node(
    call: Call,
    request: wire::DrainNodeRequest,
) -> Result<wire::DrainNodeResponse, Failure> {
    wish(&call, request.node_id, Wish::Drain, None).await?;
    Ok(wire::DrainNodeResponse {})
}

async fn resume_node(
    call: Call,
    request: wire::ResumeNodeRequest,
) -> Result<wire::ResumeNodeResponse, Failure> {
    wish(&call, request.node_id, Wish::Serve, None).await?;
    Ok(wire::ResumeNodeResponse {})
}

async fn maintain_node(
    call: Call,
    request: wire::MaintainNodeRequest,
) -> Result<wire::MaintainNodeResponse, Failure> {
    let duration = request.duration.and_then(|duration| Duration::try_from(duration).ok());
    let duration = duration
        .filter(|duration| Duration::from_secs(1) <= *duration && *duration <= MAINTENANCE_MAX)
        .ok_or_else(|| FieldError::invalid("duration", "must be from 1 s to 7 days"))?;
    let millis = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    // As whoever leads the catalog tells the time, whatever the clock here says.
    let until = Timestamp(call.core.host.common_wall().0.saturating_add(millis));
    wish(&call, request.node_id, Wish::Drain, Some(until)).await?;
    Ok(wire::MaintainNodeResponse { until_time: Some(time_to_wire(until)) })
}

async fn decommission_node(
    call: Call,
    request: wire::DecommissionNodeRequest,
) -> Result<wire::DecommissionNodeResponse, Failure> {
    let node_id = NodeId(request.node_id);
    // Its replacement may just have joined, or another node may just have been told to leave.
    call.core.catch_up_with_catalog(&call.deadline).await?;
    let catalog = call.core.catalog();
    if request.force && lost_nodes::find(&catalog, &call.core.host.failovers()).contains(&node_id) {
        propose(&call, CatalogCommand::ForgetNode { node_id }).await?;
        return Ok(wire::DecommissionNodeResponse {});
    }
    let config = call.core.placement.planning(&catalog.scheduler);
    let obstacle = super::decommission::obstacle(&catalog, &config, node_id);
    if let Some(obstacle) = obstacle.filter(|_| !request.force) {
        let message = format!("the decommission of {node_id} could not finish: {obstacle}");
        return Err(Failure::new(Reason::DecommissionImpossible, message));
    }
    wish(&call, request.node_id, Wish::Leave, None).await?;
    Ok(wire::DecommissionNodeResponse {})
}

/// Where the replicas and leaders are, for calls that give no verdict.
async fn look(call: &Call) -> ClusterView {
    let (core, poll) = (&call.core, call.core.poll().await);
    let (seen, disks) = (poll.seen().cloned().unwrap_or_default(), DiskModels::of(&poll));
    view_with(&poll, &Links::default(), &core.catalog(), &core.placement, &seen, &disks)
}

/// The same, with a shard that the catalog here may not show yet.
async fn look_at(call: &Call, shard_id: u64) -> Result<ClusterView, Failure> {
    wait_for_shard(call, shard_id).await?;
    Ok(look(call).await)
}

async fn wait_for_shard(call: &Call, shard_id: u64) -> Result<(), Failure> {
    let is_there = |catalog: &CatalogState| catalog.shards.contains_key(&ShardId(shard_id));
    call.core.catalog_with(is_there, &call.deadline).await.map(drop)
}

fn explainer<'a>(
    call: &'a Call,
    survey: &'a Survey,
    view: &'a ClusterView,
    config: &'a PlacementConfig,
) -> Explainer<'a> {
    let (settings, now) = (&call.core.placement, call.core.host.common_wall());
    Explainer { survey, view, settings, config, now }
}

fn view_of(call: &Call, survey: &Survey) -> ClusterView {
    let seen = survey.seen().cloned().unwrap_or_default();
    cluster_view(survey, &call.core.catalog(), &call.core.placement, &seen)
}

async fn explain_node(
    call: Call,
    request: wire::ExplainNodeRequest,
) -> Result<wire::ExplainNodeResponse, Failure> {
    let node_id = NodeId(request.node_id);
    let is_there = |catalog: &CatalogState| catalog.nodes.contains_key(&node_id);
    let catalog = call.core.catalog_with(is_there, &call.deadline).await?;
    let node = catalog.nodes.get(&node_id);
    let node = node
        .ok_or_else(|| Failure::new(Reason::NodeNotFound, format!("there is no node {node_id}")))?;
    let survey = findings::survey(&call).await?;
    let view = view_of(&call, &survey);
    let config = call.core.placement.planning(&catalog.scheduler);
    let explainer = explainer(&call, &survey, &view, &config);
    let for_drain = node.wish == Wish::Drain;
    let ask = if for_drain { why_leading } else { why_blocked };
    let departure = ask(&view, &config, explainer.now, node_id);
    let blocked = departure.blocked.iter().map(|one| wire::Blocked {
        cause: one.why.to_string(),
        detail: one.shards.first().map(|id| explainer.explain(one.why, *id)).unwrap_or_default(),
        remedy: explainer.remedy(one.why, one.shards.first().copied()).to_owned(),
        shards: one.count,
        shard_ids: one.shards.iter().map(|shard| shard.0).collect(),
    });
    // The planner does not know that nobody asks it. A drained node transfers its leaders by itself.
    let is_paused = catalog.scheduler.is_paused && 0 < departure.ready && !for_drain;
    let paused = is_paused.then(|| wire::Blocked {
        cause: PAUSED_CAUSE.to_owned(),
        detail: PAUSED_DETAIL.to_owned(),
        remedy: PAUSED_REMEDY.to_owned(),
        shards: departure.ready,
        shard_ids: Vec::new(),
    });
    Ok(wire::ExplainNodeResponse {
        state: node_state(node.state, survey.is_up(node_id)).into(),
        replicas: departure.replicas,
        moving: departure.moving,
        ready: departure.ready,
        leaders: led_by(node_id, &view, &survey),
        blocked: blocked.chain(paused).collect(),
        for_drain,
        quorum_risk: quorum_risk(&survey, node_id),
    })
}

/// Words to append to a quorum that is at risk.
fn sick_disks(survey: &Survey) -> String {
    match &survey.sick_disks()[..] {
        [] => String::new(),
        nodes => {
            format!(" (disk stalled or short of space: {})", words::list(nodes, nodes.len() as u64))
        }
    }
}

fn quorum_risk(survey: &Survey, node_id: NodeId) -> Option<wire::Blocked> {
    let shards = survey.at_risk_without(node_id);
    let others = survey.nodes().filter(|node| node.wish == Wish::Drain && node.node_id != node_id);
    let stopped: Vec<NodeId> = [node_id].into_iter().chain(others.map(|it| it.node_id)).collect();
    (!shards.is_empty()).then(|| wire::Blocked {
        cause: "quorum at risk".to_owned(),
        detail: format!(
            "no quorum without {}{}{}",
            words::list(&stopped, stopped.len() as u64),
            sick_disks(survey),
            survey.links.unchecked_note()
        ),
        remedy: "`anchorhold cluster status` names the missing voters; resume other drained nodes"
            .to_owned(),
        shards: shards.len() as u64,
        shard_ids: shards.iter().take(NAMED_MAX).map(|shard| shard.0).collect(),
    })
}

async fn explain_shard(
    call: Call,
    request: wire::ExplainShardRequest,
) -> Result<wire::ExplainShardResponse, Failure> {
    wait_for_shard(&call, request.shard_id).await?;
    let survey = findings::survey(&call).await?;
    let view = view_of(&call, &survey);
    let catalog = call.core.catalog();
    let shard = find(&view, request.shard_id)?;
    let config = call.core.placement.planning(&catalog.scheduler);
    let explainer = explainer(&call, &survey, &view, &config);
    let found = whereabouts(&view, &config, explainer.now, shard.shard_id);
    let found = found.ok_or_else(|| {
        let message = format!("the class of {} is not known yet: try again", shard.shard_id);
        Failure::new(Reason::ShardBusy, message)
    })?;
    // A neighbour that becomes part of it changes it, too.
    let changes =
        |record: &&OperatorRecord| record.operator.shards().any(|id| id == shard.shard_id);
    let record = catalog.operators.values().find(changes);
    let (mut next, mut refusal) = match &found.next {
        Some(Ok(next)) => (Some(operator(next)), None),
        Some(Err(why)) => (None, Some(self::refusal(why, &explainer))),
        None => (None, None),
    };
    // The planner does not know that nobody asks it.
    if let Some(next) = next.take_if(|_| catalog.scheduler.is_paused) {
        refusal = Some(wire::Refusal {
            shard_id: next.shard_id,
            need: next.reason,
            cause: PAUSED_CAUSE.to_owned(),
            detail: PAUSED_DETAIL.to_owned(),
            remedy: PAUSED_REMEDY.to_owned(),
        });
    }
    Ok(wire::ExplainShardResponse {
        standings: found.standings.iter().take(STANDINGS_MAX).map(standing).collect(),
        under_way: record.map(|record| under_way(record, &view, &config)),
        next,
        refusal,
    })
}

fn standing(standing: &Standing) -> wire::Standing {
    wire::Standing {
        node_id: standing.node_id.0,
        role: standing.role.map_or(v1::ReplicaRole::Unspecified, role_to_wire).into(),
        place: standing.place.to_string(),
        lead: standing.lead.map(|lead| lead.to_string()).unwrap_or_default(),
        leads: standing.lead == Some(Lead::Leads),
    }
}

async fn explain_plan(
    call: Call,
    _: wire::ExplainPlanRequest,
) -> Result<wire::ExplainPlanResponse, Failure> {
    let survey = findings::survey(&call).await?;
    let catalog = call.core.catalog();
    let view = view_of(&call, &survey);
    let config = call.core.placement.planning(&catalog.scheduler);
    let explainer = explainer(&call, &survey, &view, &config);
    let plan = plan(&view, &config, explainer.now, call.core.random());
    Ok(wire::ExplainPlanResponse {
        operators: plan.operators.iter().map(operator).collect(),
        refusals: plan.refusals.iter().map(|one| refusal(one, &explainer)).collect(),
        paused: catalog.scheduler.is_paused,
        findings: findings::problems(&survey.findings()),
    })
}

fn operator(operator: &Operator) -> wire::Operator {
    wire::Operator {
        number: 0,
        shard_id: operator.shard_id.0,
        steps: operator.steps.iter().map(ToString::to_string).collect(),
        reason: operator.reason.to_string(),
        start_time: None,
        give_up_time: None,
        steps_taken: 0,
    }
}

fn under_way(
    record: &OperatorRecord,
    view: &ClusterView,
    config: &PlacementConfig,
) -> wire::Operator {
    let steps = &record.operator.steps;
    let now = view.shard(record.operator.shard_id).and_then(|shard| ShardNow::of(shard, config));
    let taken = now.map_or(0, |now| progress(steps, &now).unwrap_or(steps.len()));
    wire::Operator {
        steps_taken: u32::try_from(taken).unwrap_or(u32::MAX),
        number: record.number,
        start_time: Some(time_to_wire(record.start_time)),
        give_up_time: Some(time_to_wire(record.deadline)),
        ..operator(&record.operator)
    }
}

fn refusal(refusal: &Refusal, explainer: &Explainer<'_>) -> wire::Refusal {
    wire::Refusal {
        shard_id: refusal.shard_id.0,
        need: refusal.need.map(|need| need.to_string()).unwrap_or_default(),
        cause: refusal.why.to_string(),
        detail: explainer.explain(refusal.why, refusal.shard_id),
        remedy: explainer.remedy(refusal.why, Some(refusal.shard_id)).to_owned(),
    }
}

async fn list_operators(
    call: Call,
    _: wire::ListOperatorsRequest,
) -> Result<wire::ListOperatorsResponse, Failure> {
    let view = look(&call).await;
    let catalog = call.core.catalog();
    let config = call.core.placement.planning(&catalog.scheduler);
    let operators = catalog.operators.values().map(|record| under_way(record, &view, &config));
    Ok(wire::ListOperatorsResponse { operators: operators.collect() })
}

async fn cancel_operator(
    call: Call,
    request: wire::CancelOperatorRequest,
) -> Result<wire::CancelOperatorResponse, Failure> {
    let shard_id = ShardId(request.shard_id);
    let catalog = call.core.catalog();
    let changes = |record: &&OperatorRecord| record.operator.shards().any(|one| one == shard_id);
    let known = catalog.operators.values().find(changes);
    if let Some(OperatorRecord { number, operator, .. }) = known {
        let (shard_id, number) = (operator.shard_id, *number);
        propose(&call, CatalogCommand::FinishOperator { shard_id, number }).await?;
    }
    Ok(wire::CancelOperatorResponse { canceled: known.is_some() })
}

fn scheduler(record: SchedulerRecord) -> wire::Scheduler {
    wire::Scheduler {
        paused: record.is_paused,
        operators_max: record.operators_max.unwrap_or(0),
        incoming_max: record.incoming_max.unwrap_or(0),
    }
}

async fn get_scheduler(
    call: Call,
    _: wire::GetSchedulerRequest,
) -> Result<wire::GetSchedulerResponse, Failure> {
    let scheduler = scheduler(call.core.catalog().scheduler);
    Ok(wire::GetSchedulerResponse { scheduler: Some(scheduler) })
}

async fn update_scheduler(
    call: Call,
    request: wire::UpdateSchedulerRequest,
) -> Result<wire::UpdateSchedulerResponse, Failure> {
    let wanted = request.scheduler.ok_or_else(|| FieldError::missing("scheduler"))?;
    let set = |number: u32| Some(number).filter(|number| 0 < *number);
    let record = SchedulerRecord {
        is_paused: wanted.paused,
        operators_max: set(wanted.operators_max),
        incoming_max: set(wanted.incoming_max),
    };
    propose(&call, CatalogCommand::SetScheduler { scheduler: record }).await?;
    Ok(wire::UpdateSchedulerResponse { scheduler: Some(scheduler(record)) })
}

async fn get_headroom(
    call: Call,
    _: wire::GetHeadroomRequest,
) -> Result<wire::GetHeadroomResponse, Failure> {
    let survey = findings::survey(&call).await?;
    let config = call.core.placement.planning(&call.core.catalog().scheduler);
    let zones = headroom::of_zones(&survey, &view_of(&call, &survey), &config);
    let disks = DiskModels::of(&survey);
    let zones = zones.iter().map(|zone| {
        let mut answer = zone_headroom(zone, &sick_disks(&survey), disks.region(&zone.region));
        // The planner knows nothing of the catalog's own group.
        if !survey.catalog_survives_without(&zone.region, &zone.zone) {
            answer.risks.insert(0, "the catalog would have no quorum".to_owned());
            answer.shard_ids_at_risk.insert(0, ShardId::CATALOG.0);
        }
        answer
    });
    Ok(wire::GetHeadroomResponse { zones: zones.collect() })
}

fn zone_headroom(zone: &ZoneHeadroom, sick_disks: &str, disks: DiskModel) -> wire::ZoneHeadroom {
    let percent = |permille: u64| permille / 10;
    let limit = anchorhold_placement::PlacementConfig::default().repair_usage_permille;
    let risks = zone.risks.iter().map(|risk| match risk {
        Risk::Quorum { shards } => {
            let shards = words::counted(*shards, "shard", &zone.shards_at_risk);
            format!("{shards} would have no quorum{sick_disks}")
        }
        Risk::Load { permille: u64::MAX } => "no node would be left to lead".to_owned(),
        Risk::Disk { permille: u64::MAX, .. } => {
            "no node would be left to hold replicas".to_owned()
        }
        Risk::Load { permille } => {
            format!(
                "the remaining nodes would be at {} % of placement.load_max",
                percent(*permille)
            )
        }
        Risk::Disk { permille, lacking_bytes } => format!(
            "the remaining disks would be {} % full{}, and lack {} for a rebuild",
            percent(*permille),
            if *permille <= limit { " on average, but some are too small" } else { "" },
            words::size(disks.disk_bytes(*lacking_bytes))
        ),
        Risk::Damage { shards } => format!(
            "all other replicas of {} are on nodes with damaged data",
            words::count(*shards, "shard")
        ),
    });
    wire::ZoneHeadroom {
        region: zone.region.clone(),
        zone: zone.zone.clone(),
        nodes: zone.nodes,
        leaders: zone.leaders,
        bytes: zone.bytes,
        load_permille: zone.load_permille,
        disk_permille: zone.disk_permille,
        shard_ids_at_risk: zone.shards_at_risk.iter().map(|shard| shard.0).collect(),
        risks: risks.collect(),
    }
}

async fn transfer_shard(
    call: Call,
    request: wire::TransferShardRequest,
) -> Result<wire::TransferShardResponse, Failure> {
    let to = NodeId(request.node_id);
    let view = look_at(&call, request.shard_id).await?;
    let shard = find(&view, request.shard_id)?;
    let votes = |node_id| {
        shard.replicas.iter().any(|one| one.node_id == node_id && one.role == ReplicaRole::Voter)
    };
    if !votes(to) {
        return Err(impossible(format!("{to} has no vote in {}", shard.shard_id)));
    }
    if shard.leader == Some(to) || is_under_way(&call, shard.shard_id, &[Step::TransferLeader(to)])
    {
        return Ok(wire::TransferShardResponse {});
    }
    let reason = Why::LeaderBalance(shard.leader.unwrap_or(to));
    start(&call, shard, vec![Step::TransferLeader(to)], reason).await?;
    Ok(wire::TransferShardResponse {})
}

async fn move_shard(
    call: Call,
    request: wire::MoveShardRequest,
) -> Result<wire::MoveShardResponse, Failure> {
    let (from, to) = (NodeId(request.from_node_id), NodeId(request.to_node_id));
    call.core.catalog_with(|catalog| catalog.nodes.contains_key(&to), &call.deadline).await?;
    let view = look_at(&call, request.shard_id).await?;
    let shard = find(&view, request.shard_id)?;
    let role_on = |node_id| {
        shard.replicas.iter().find(|one| one.node_id == node_id).map(|replica| replica.role)
    };
    // Asked again after the answer was lost.
    let is_through = role_on(from).is_none() && role_on(to).is_some();
    let steps = [Step::WaitCaughtUp(to), Step::RemoveReplica(from)];
    if is_through || is_under_way(&call, shard.shard_id, &steps) {
        return Ok(wire::MoveShardResponse {});
    }
    let Some(role) = role_on(from) else {
        return Err(impossible(format!("{from} has no replica of {}", shard.shard_id)));
    };
    if role_on(to).is_some() {
        return Err(impossible(format!("{to} has a replica of {} already", shard.shard_id)));
    }
    if view.node(to).is_none() {
        return Err(Failure::new(Reason::NodeNotFound, format!("there is no node {to}")));
    }
    let config = call.core.placement.planning(&call.core.catalog().scheduler);
    check_target(&view, &config, shard.shard_id, role, to).map_err(|why| {
        impossible(format!("{to} can take no replica of {}: {why}", shard.shard_id))
    })?;
    let mut steps = vec![Step::AddLearner(to), Step::WaitCaughtUp(to)];
    if role == ReplicaRole::Voter {
        if shard.leader == Some(from) {
            let others = shard
                .replicas
                .iter()
                .filter(|one| one.node_id != from && one.role == ReplicaRole::Voter && one.is_live);
            let heir = others.min_by_key(|one| (one.lag_entries, one.node_id));
            let heir = heir.ok_or_else(|| impossible("no other voter can lead".to_owned()))?;
            steps.push(Step::TransferLeader(heir.node_id));
        }
        steps.push(Step::ChangeVoters { add: vec![to], remove: vec![from] });
    }
    steps.push(Step::RemoveReplica(from));
    start(&call, shard, steps, Why::ReplicaBalance(from)).await?;
    Ok(wire::MoveShardResponse {})
}

async fn merge_shard(
    call: Call,
    request: wire::MergeShardRequest,
) -> Result<wire::MergeShardResponse, Failure> {
    let shard_id = ShardId(request.shard_id);
    let is_there = |catalog: &CatalogState| {
        catalog.shards.contains_key(&shard_id) || catalog.merged_shards.contains_key(&shard_id)
    };
    let catalog = call.core.catalog_with(is_there, &call.deadline).await?;
    if let Some(target) = catalog.merged_shards.get(&shard_id) {
        return Ok(wire::MergeShardResponse { into_shard_id: target.0 });
    }
    let survey = findings::survey(&call).await?;
    let view = view_of(&call, &survey);
    let shard = find(&view, request.shard_id)?;
    let config = call.core.placement.planning(&catalog.scheduler);
    let under_way = catalog.operators.get(&shard_id).map(|record| &record.operator);
    if let Some(target) = under_way.and_then(Operator::merges_into) {
        return Ok(wire::MergeShardResponse { into_shard_id: target.0 });
    }
    let planned = merge_left(&view, &config, call.core.host.common_wall(), shard_id);
    let planned = planned.ok_or_else(|| {
        let message = format!("{shard_id} has no preceding shard in its account to merge into");
        Failure::new(Reason::MergeImpossible, message)
    })?;
    let operator = planned.map_err(|why| {
        if why == WhyNot::Paired {
            let message = format!("{shard_id} cannot be merged: {why}");
            return Failure::new(Reason::MergeImpossible, message);
        }
        let detail = explainer(&call, &survey, &view, &config).explain(why, shard_id);
        let message = format!("{shard_id} cannot be merged now: {detail}; {}", why.remedy());
        Failure::new(Reason::ShardBusy, message)
    })?;
    let into = operator.merges_into().unwrap_or(shard_id);
    start(&call, shard, operator.steps, Why::Merge).await?;
    Ok(wire::MergeShardResponse { into_shard_id: into.0 })
}

fn impossible(message: String) -> Failure {
    Failure::new(Reason::MoveImpossible, message)
}

fn find(view: &ClusterView, shard_id: u64) -> Result<&anchorhold_placement::ShardStatus, Failure> {
    let shard_id = ShardId(shard_id);
    let missing = || Failure::new(Reason::ShardNotFound, format!("there is no shard {shard_id}"));
    view.shard(shard_id).ok_or_else(missing)
}

/// Whether an operator on a shard has these steps.
fn is_under_way(call: &Call, shard_id: ShardId, steps: &[Step]) -> bool {
    let catalog = call.core.catalog();
    let record = catalog.operators.get(&shard_id);
    record.is_some_and(|record| steps.iter().all(|step| record.operator.steps.contains(step)))
}

/// Starts an operator by hand.
async fn start(
    call: &Call,
    shard: &anchorhold_placement::ShardStatus,
    steps: Vec<Step>,
    reason: Why,
) -> Result<(), Failure> {
    let live = shard.replicas.iter().filter(|one| one.is_live && one.role == ReplicaRole::Voter);
    let operator = Operator {
        shard_id: shard.shard_id,
        epoch: shard.epoch,
        steps,
        reason,
        live_voters: live.count(),
    };
    let now = call.core.host.common_wall();
    let ms_max = crate::scheduler::ms_max(&operator.steps, &call.core.placement);
    let deadline = Timestamp(now.0.saturating_add(ms_max));
    let command = CatalogCommand::StartOperators { operators: vec![operator], deadline };
    let outcome = propose(call, command).await?;
    if outcome == (CatalogOutcome::OperatorsStarted { shards: vec![shard.shard_id] }) {
        return Ok(());
    }
    let message = format!("another operator is changing {}", shard.shard_id);
    Err(Failure::new(Reason::ShardBusy, message))
}
