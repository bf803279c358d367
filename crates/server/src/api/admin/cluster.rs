//! `ClusterService`: what the cluster is made of and how it is.

use std::collections::BTreeMap;
use std::time::Duration;

use anchorhold_consensus::{FORMAT_10, PeerTimeout, Trouble};
use anchorhold_model::catalog::{AccessRole, CatalogState, NodeRecord, NodeState, Wish};
use anchorhold_model::{AccountNumber, Key, KeyRange, NodeId, ShardId};
use anchorhold_proto::admin_v1 as wire;
use anchorhold_proto::admin_v1::cluster_service_server::ClusterService;
use anchorhold_proto::convert::{
    Scope, access_role_to_wire, duration_to_wire, epoch_to_wire, key_from_wire, range_to_wire,
    role_to_wire, time_to_wire,
};
use anchorhold_proto::limits::{FEATURE_FORMAT_9, FEATURE_FORMAT_10, FEATURE_JPEG, page_size};
use anchorhold_proto::text::uuid_text;
use anchorhold_proto::v1::{TokenScope, token_scope};
use anchorhold_proto::{Failure, PageToken, QueryHash, Reason, v1};
use anchorhold_storage::DiskState;
use futures::future::join;

use super::{debug, finalize, findings};
use crate::api::middleware::audit_target::copy;
use crate::api::middleware::service::service;
use crate::api::middleware::{Call, Door};
use crate::auth::{AdminRole, Caller, Grant};
use crate::core::regions::nodes_in;
use crate::protocol::{NoDigest, NodeReply, NodeRequest};
use crate::report::finding::{Finding, to_sentences};
use crate::report::{NodeReport, ReplicaReport};
use crate::scheduler::cluster_status::{Availability, Health, ShardSurvey, Survey};
use crate::scheduler::last_sync::{self, Copies};

/// The service.
#[derive(Clone)]
pub struct Cluster {
    door: Door,
}

impl Cluster {
    /// The service behind a door.
    pub fn new(door: Door) -> Self {
        Self { door }
    }
}

/// The packages that a node serves.
const API_VERSIONS: [&str; 2] = ["anchorhold.v1", "anchorhold.admin.v1"];

service! {
    impl ClusterService for Cluster {
        get_cluster_status(wire::GetClusterStatusRequest) -> wire::GetClusterStatusResponse
            = get_cluster_status;
        finalize_cluster(wire::FinalizeClusterRequest) -> wire::FinalizeClusterResponse
            = finalize::finalize;
        recover_cluster(wire::RecoverClusterRequest) -> wire::RecoverClusterResponse
            = super::recovery::recover, target = copy!(lost_node_ids, apply, allow_missing);
        list_nodes(wire::ListNodesRequest) -> wire::ListNodesResponse = list_nodes;
        release_ballast(wire::ReleaseBallastRequest) -> wire::ReleaseBallastResponse
            = release_ballast, target = copy!(node_id);
        get_call_stats(wire::GetCallStatsRequest) -> wire::GetCallStatsResponse
            = crate::api::middleware::call_stats::get;
        list_zones(wire::ListZonesRequest) -> wire::ListZonesResponse = list_zones;
        list_shards(wire::ListShardsRequest) -> wire::ListShardsResponse
            = list_shards_with_sync_times;
        split_shard(wire::SplitShardRequest) -> wire::SplitShardResponse
            = split_shard, target = copy!(shard_id);
        get_replica_digest(wire::GetReplicaDigestRequest) -> wire::GetReplicaDigestResponse
            = replica_digest;
        compare_replicas(wire::CompareReplicasRequest) -> wire::CompareReplicasResponse
            = compare_replicas;
        get_server_info(wire::GetServerInfoRequest) -> wire::GetServerInfoResponse
            = get_server_info;
        who_am_i(wire::WhoAmIRequest) -> wire::WhoAmIResponse = who_am_i;
    }
}

async fn get_cluster_status(
    call: Call,
    _: wire::GetClusterStatusRequest,
) -> Result<wire::GetClusterStatusResponse, Failure> {
    Ok(status(&call, &findings::survey_now(&call).await))
}

async fn list_nodes(
    call: Call,
    _: wire::ListNodesRequest,
) -> Result<wire::ListNodesResponse, Failure> {
    let survey = findings::survey_without_quorum(&call).await;
    let now = call.core.clock.wall();
    let (found, leaders) = (survey.findings(), leader_counts(&survey));
    let nodes = survey.nodes().map(|record| {
        node(&survey, &found, record, leaders.get(&record.node_id).copied().unwrap_or(0), now)
    });
    Ok(wire::ListNodesResponse { nodes: nodes.collect() })
}

async fn list_zones(
    call: Call,
    _: wire::ListZonesRequest,
) -> Result<wire::ListZonesResponse, Failure> {
    Ok(wire::ListZonesResponse { zones: zones(&findings::survey(&call).await?) })
}

async fn list_shards_with_sync_times(
    call: Call,
    request: wire::ListShardsRequest,
) -> Result<wire::ListShardsResponse, Failure> {
    let (survey, copies) = join(findings::survey(&call), copies(&call)).await;
    let mut listed = list_shards(&survey?, &request)?;
    listed.shards.iter_mut().for_each(|shard| add_sync_times(shard, &copies));
    Ok(listed)
}

async fn get_server_info(
    call: Call,
    _: wire::GetServerInfoRequest,
) -> Result<wire::GetServerInfoResponse, Failure> {
    Ok(server_info(&call))
}

async fn who_am_i(call: Call, _: wire::WhoAmIRequest) -> Result<wire::WhoAmIResponse, Failure> {
    Ok(who(&call))
}

fn status(call: &Call, survey: &Survey) -> wire::GetClusterStatusResponse {
    let core = &call.core;
    let found = survey.findings();
    let findings = [findings::problems(&found), findings::notices(&found)].concat();
    let (problems, notices) = to_sentences(&findings);
    let catalog = survey.catalog_shard();
    let mut shards = survey.shards();
    let sum = |figure: fn(&ReplicaReport) -> u64| {
        let best = |shard: &ShardSurvey<'_>| shard.replicas.values().map(|r| figure(r)).max();
        shards.iter().filter_map(best).sum::<u64>()
    };
    let (anchors, bytes) = (sum(|replica| replica.anchors), sum(|replica| replica.bytes));
    let zones = zones(survey);
    let leader = survey.leader(&catalog).map_or(0, |node| node.0);
    shards.push(catalog);
    let those =
        |meant| count(shards.iter().filter(|one| survey.availability(one) == meant).count());
    let (without_quorum, electing) =
        (those(Availability::QuorumLost), those(Availability::Electing));
    let drained = survey.nodes().filter(|node| node.wish == Wish::Drain);
    let health = match Health::of(&found) {
        Health::Healthy => wire::Health::Healthy,
        Health::Degraded => wire::Health::Degraded,
        Health::Unavailable => wire::Health::Unavailable,
    };
    let identity = core.host.identity();
    wire::GetClusterStatusResponse {
        finalized: core.host.protocol().is_finalized(),
        data_format: core.host.protocol().format(),
        cluster_id: uuid_text(identity.cluster_id),
        cluster_epoch: u32::from(survey.catalog.cluster_epoch().max(identity.cluster_epoch)),
        health: health.into(),
        problems,
        findings,
        nodes: count(survey.nodes().count()),
        nodes_up: count(survey.nodes().filter(|node| survey.is_up(node.node_id)).count()),
        zones: count(zones.len()),
        zones_up: count(zones.iter().filter(|zone| 0 < zone.nodes_up).count()),
        shards: count(shards.len()),
        shards_without_leader: without_quorum + electing,
        shards_without_quorum: without_quorum,
        shards_electing: electing,
        drained_node_ids: drained.map(|node| node.node_id.0).collect(),
        notices,
        shards_degraded: count(shards.iter().filter(|shard| survey.is_degraded(shard)).count()),
        accounts: count(survey.catalog.accounts.len()),
        anchors,
        bytes,
        catalog_leader_node_id: leader,
        node_id: core.place.node.0,
        // Elsewhere the view's age is not measured.
        view_age: (leader == core.place.node.0).then(|| duration_to_wire(Duration::ZERO)),
    }
}

/// How many shards each node leads, as the list of shards has it.
fn leader_counts(survey: &Survey) -> BTreeMap<NodeId, u32> {
    let (shards, mut counts) = (survey.shards().into_iter(), BTreeMap::new());
    for leader in shards.chain([survey.catalog_shard()]).filter_map(|it| survey.leader(&it)) {
        *counts.entry(leader).or_default() += 1;
    }
    counts
}

fn node(
    survey: &Survey,
    found: &[Finding],
    record: &NodeRecord,
    leaders: u32,
    now: anchorhold_model::Timestamp,
) -> wire::Node {
    let report = survey.reports.get(&record.node_id);
    let replicas = || report.into_iter().flat_map(|report| report.replicas.values());
    let own = report.into_iter().flat_map(|report| &report.troubles).map(|one| trouble(*one));
    // That a disk is slow beside the others' only they can tell.
    let is_slow = survey.seen().is_some_and(|seen| seen.slow_disks.contains_key(&record.node_id));
    let slow = is_slow.then_some(wire::NodeTrouble::DiskSlow);
    let (tls_issuer, tls_trusted_cas) = survey.links.ca_names(record.node_id);
    wire::Node {
        tls_issuer,
        tls_trusted_cas,
        node_id: record.node_id.0,
        region: record.region.clone(),
        zone: record.zone.clone(),
        leaving: record.wish == Wish::Leave,
        state: node_state(record.state, report.is_some()).into(),
        disk: report.map_or(wire::DiskState::Unspecified, disk_state).into(),
        client_address: record.client_address.clone(),
        peer_address: record.peer_address.clone(),
        version: record.version.clone(),
        leaders,
        findings: findings::of_node(found, record.node_id),
        replicas: count(replicas().count()),
        anchors: replicas().map(|replica| replica.anchors).sum(),
        disk_bytes_used: report.map_or(0, |report| report.disk_bytes),
        disk_bytes_free: report.map_or(0, |report| report.disk_bytes_free),
        start_time: report.map(|report| time_to_wire(report.started)),
        last_report_time: report.map(|_| time_to_wire(now)),
        ballast_bytes: report.map_or(0, |report| report.ballast_bytes),
        troubles: own.chain(slow).map(i32::from).collect(),
        clock_offset: report.and_then(|report| {
            let offset = report.clock_offset_ms?;
            let nanos = i32::try_from(offset % 1_000 * 1_000_000).unwrap_or(0);
            Some(prost_types::Duration { seconds: offset / 1_000, nanos })
        }),
        fsync_p99: report.and_then(|report| {
            Some(duration_to_wire(Duration::from_micros(report.fsync_p99_micros?)))
        }),
    }
}

fn disk_state(report: &NodeReport) -> wire::DiskState {
    match DiskState::from_number(report.disk) {
        DiskState::Normal => wire::DiskState::Normal,
        DiskState::AlmostFull => wire::DiskState::AlmostFull,
        DiskState::Full => wire::DiskState::Full,
    }
}

fn trouble(trouble: Trouble) -> wire::NodeTrouble {
    match trouble {
        Trouble::DiskAlmostFull => wire::NodeTrouble::DiskAlmostFull,
        Trouble::DiskFull => wire::NodeTrouble::DiskFull,
        Trouble::DiskStalled => wire::NodeTrouble::DiskStalled,
        Trouble::ClockOff => wire::NodeTrouble::ClockOff,
        Trouble::LinkSlow => wire::NodeTrouble::LinkSlow,
        Trouble::CpuStarved => wire::NodeTrouble::CpuStarved,
        Trouble::Stuck => wire::NodeTrouble::Stuck,
    }
}

async fn release_ballast(
    call: Call,
    request: wire::ReleaseBallastRequest,
) -> Result<wire::ReleaseBallastResponse, Failure> {
    let core = &call.core;
    let node = NodeId(request.node_id);
    let no_answer = |reason: &str| {
        let message = format!("node {node} could not release its ballast: {reason}");
        Failure::new(Reason::ShardUnavailable, message)
    };
    let is_known = |catalog: &CatalogState| catalog.nodes.contains_key(&node);
    let released = if node == core.place.node {
        core.release_ballast()
    } else if is_known(&*core.catalog_with(is_known, &call.deadline).await?) {
        let timeout = PeerTimeout::exact(call.deadline.remaining());
        match core.ask_node(node, &NodeRequest::ReleaseBallast, timeout).await {
            Ok(NodeReply::BallastReleased(released)) => released,
            Ok(_) => Err("unexpected response".to_owned()),
            Err(reason) => Err(reason),
        }
    } else {
        return Err(Failure::new(Reason::NodeNotFound, format!("there is no node {node}")));
    };
    let bytes_released = released.map_err(|reason| no_answer(&reason))?;
    Ok(wire::ReleaseBallastResponse { bytes_released })
}

async fn split_shard(
    call: Call,
    request: wire::SplitShardRequest,
) -> Result<wire::SplitShardResponse, Failure> {
    let at = match request.at.is_empty() {
        true => None,
        false => Some(key_from_wire(&request.at).map_err(|error| error.within("at"))?),
    };
    let shard = ShardId(request.shard_id);
    let version = (request.version != 0).then_some(request.version);
    let done = call.core.split_shard(shard, version, at, &call.deadline).await?;
    Ok(wire::SplitShardResponse {
        shard_id: done.parent.shard_id.0,
        new_shard_id: done.child.shard_id.0,
        at: done.child.range.start.to_bytes().to_vec().into(),
    })
}

/// What the catalog says of a node's life, corrected by whether it answers now.
pub(super) fn node_state(state: NodeState, answers: bool) -> wire::NodeState {
    match (state, answers) {
        (NodeState::Removed, _) => wire::NodeState::Removed,
        (NodeState::Decommissioning, _) => wire::NodeState::Decommissioning,
        (NodeState::Draining, _) => wire::NodeState::Draining,
        (NodeState::Returning, true) => wire::NodeState::Returning,
        (NodeState::Joining | NodeState::Up | NodeState::Suspect | NodeState::Down, true) => {
            wire::NodeState::Up
        }
        (NodeState::Down | NodeState::Returning | NodeState::Joining, false) => {
            wire::NodeState::Down
        }
        (NodeState::Up | NodeState::Suspect, false) => wire::NodeState::Suspect,
    }
}

fn zones(survey: &Survey) -> Vec<wire::Zone> {
    let leaders = leader_counts(survey);
    let mut zones: BTreeMap<(String, String), wire::Zone> = BTreeMap::new();
    for record in survey.nodes() {
        let zone = zones.entry((record.region.clone(), record.zone.clone())).or_insert_with(|| {
            wire::Zone {
                region: record.region.clone(),
                zone: record.zone.clone(),
                survivable: survey.survives_without(&record.region, &record.zone),
                ..wire::Zone::default()
            }
        });
        zone.nodes += 1;
        zone.leaders += leaders.get(&record.node_id).unwrap_or(&0);
        if let Some(report) = survey.reports.get(&record.node_id) {
            zone.nodes_up += 1;
            zone.replicas += count(report.replicas.len());
        }
    }
    zones.into_values().collect()
}

/// The last sync times of the replicas in paired regions.
async fn copies(call: &Call) -> Copies {
    let catalog = call.core.catalog();
    let paired = catalog.regions.values().filter(|region| region.pair.is_some());
    let nodes = paired.flat_map(|region| nodes_in(&catalog, &region.name));
    let nodes: Vec<NodeId> = nodes.map(|node| node.node_id).collect();
    last_sync::collect(&call.core, &nodes).await
}

fn add_sync_times(shard: &mut wire::Shard, copies: &Copies) {
    for replica in shard.replicas.iter_mut().filter(|one| one.role() == v1::ReplicaRole::Learner) {
        let time = copies.replica_time(ShardId(shard.shard_id), NodeId(replica.node_id));
        replica.last_sync_time = time.filter(|time| 0 < time.0).map(time_to_wire);
    }
}

fn list_shards(
    survey: &Survey,
    request: &wire::ListShardsRequest,
) -> Result<wire::ListShardsResponse, Failure> {
    let query = QueryHash::of("ListShards", request.account, &[]);
    let after = PageToken::decode(&request.page_token, query)?.map(|token| Key(token.after));
    let size = page_size(request.page_size) as usize;
    let meant = if request.account == 0 {
        KeyRange::FULL
    } else {
        KeyRange::of_account(AccountNumber(request.account))
    };
    let (mut all, found) = (survey.shards(), survey.findings());
    all.retain(|shard| shard.descriptor.range.overlaps(&meant));
    let mut shards: Vec<wire::Shard> = Vec::new();
    if after.is_none() && request.account == 0 {
        shards.push(shard(survey, &found, &survey.catalog_shard()));
    }
    let rest =
        all.iter().filter(|one| after.is_none_or(|after| after < one.descriptor.range.start));
    let mut last = None;
    let mut is_more = false;
    // The catalog comes on top of the first page: it has no key that a next one could begin after.
    let size = size + shards.len();
    for one in rest {
        if size <= shards.len() {
            is_more = true;
            break;
        }
        shards.push(shard(survey, &found, one));
        last = Some(one.descriptor.range.start);
    }
    let next = last.filter(|_| is_more).map(|last| PageToken { after: last.0 }.encode(query));
    Ok(wire::ListShardsResponse { shards, next_page_token: next.unwrap_or_default() })
}

fn shard(cluster: &Survey, found: &[Finding], survey: &ShardSurvey<'_>) -> wire::Shard {
    let (catalog, availability) = (&cluster.catalog, cluster.availability(survey));
    let descriptor = &survey.descriptor;
    let best = survey
        .leader
        .map(|(_, replica)| replica)
        .or_else(|| survey.replicas.values().copied().max_by_key(|replica| replica.applied_index));
    let last = best.and_then(|replica| replica.last_index).unwrap_or(0);
    let replicas = descriptor.replicas.iter().map(|replica| {
        let report = survey.replicas.get(&replica.node_id);
        let applied = report.and_then(|report| report.applied_index).unwrap_or(0);
        wire::ShardReplica {
            replica_id: replica.replica_id.0,
            node_id: replica.node_id.0,
            role: role_to_wire(replica.role).into(),
            live: report.is_some_and(|report| !report.stopped),
            applied_index: applied,
            lag_entries: last.saturating_sub(applied),
            last_sync_time: None,
            leading_term: report.filter(|report| report.leads).map_or(0, |report| report.term),
        }
    });
    let is_catalog = descriptor.shard_id == ShardId::CATALOG;
    let class = catalog.classes.get(&descriptor.class);
    wire::Shard {
        shard_id: descriptor.shard_id.0,
        range: (!is_catalog).then(|| range_to_wire(&descriptor.range)),
        epoch: Some(epoch_to_wire(descriptor.epoch)),
        placement_class: class.map(|class| class.name.clone()).unwrap_or_default(),
        leader_node_id: cluster.leader(survey).map_or(0, |node| node.0),
        term: survey.leader.map_or(0, |(_, replica)| replica.term),
        revision: best.map_or(0, |replica| replica.revision),
        anchors: best.map_or(0, |replica| replica.anchors),
        bytes: best.map_or(0, |replica| replica.bytes),
        replicas: replicas.collect(),
        degraded: cluster.is_degraded(survey),
        findings: findings::of_shard(found, descriptor.shard_id),
        quorum_lost: availability == Availability::QuorumLost,
    }
}

/// A shard of the cluster, whether this node has a replica of it or not.
async fn known_shard(call: &Call, shard_id: u64) -> Result<ShardId, Failure> {
    let shard = ShardId(shard_id);
    let is_known =
        |catalog: &CatalogState| shard == ShardId::CATALOG || catalog.shards.contains_key(&shard);
    if is_known(&*call.core.catalog_with(is_known, &call.deadline).await?) {
        return Ok(shard);
    }
    Err(Failure::new(Reason::ShardNotFound, format!("there is no shard {shard}")))
}

async fn replica_digest(
    call: Call,
    request: wire::GetReplicaDigestRequest,
) -> Result<wire::GetReplicaDigestResponse, Failure> {
    let shard = known_shard(&call, request.shard_id).await?;
    debug::replica(&call.core, request.shard_id)?;
    let digested = call.core.digest(shard, None, call.deadline.remaining(), u64::MAX).await;
    let found = digested.map_err(|error| match error {
        NoDigest::Unknown(why) => Failure::new(Reason::ShardUnavailable, why),
        NoDigest::Damaged(why) => Failure::new(Reason::ReplicaDamaged, why),
    })?;
    Ok(wire::GetReplicaDigestResponse {
        node_id: call.core.place.node.0,
        applied_index: found.applied_index,
        revision: found.revision,
        anchors: found.anchors,
        digest: found.digest,
    })
}

async fn compare_replicas(
    call: Call,
    request: wire::CompareReplicasRequest,
) -> Result<wire::CompareReplicasResponse, Failure> {
    let shard = known_shard(&call, request.shard_id).await?;
    let budget = call.deadline.remaining();
    let compared = call.core.compare_replicas(shard, u64::MAX, budget).await;
    let compared = compared.map_err(|error| Failure::new(Reason::ShardUnavailable, error))?;
    let replicas = compared.replicas.iter().map(|(node, held)| {
        let (held, error) = match held {
            Ok(held) => (Some(held), String::new()),
            Err(error) => (None, error.to_string()),
        };
        wire::ComparedReplica {
            node_id: node.0,
            revision: held.map_or(0, |held| held.revision),
            anchors: held.map_or(0, |held| held.anchors),
            digest: held.map(|held| held.digest.clone()).unwrap_or_default(),
            error,
        }
    });
    Ok(wire::CompareReplicasResponse {
        applied_index: compared.index,
        different: compared.is_different(),
        replicas: replicas.collect(),
    })
}

/// The features that every cluster has.
const FEATURES: [&str; 6] =
    ["format-4", "format-5", "format-6", "format-7", "format-8", FEATURE_FORMAT_9];

fn server_info(call: &Call) -> wire::GetServerInfoResponse {
    let core = &call.core;
    let optional = [
        core.host.protocol().has_format(FORMAT_10).then_some(FEATURE_FORMAT_10),
        core.current_limits().accept_pixels.then_some(FEATURE_JPEG),
    ];
    wire::GetServerInfoResponse {
        node_id: core.place.node.0,
        cluster_id: uuid_text(core.host.identity().cluster_id),
        version: crate::VERSION.to_owned(),
        api_versions: API_VERSIONS.map(str::to_owned).to_vec(),
        features: FEATURES
            .into_iter()
            .chain(optional.into_iter().flatten())
            .map(str::to_owned)
            .collect(),
        region: core.place.region.clone(),
        zone: core.place.zone.clone(),
        start_time: Some(time_to_wire(core.started)),
    }
}

fn who(call: &Call) -> wire::WhoAmIResponse {
    let grant = match &call.caller {
        Caller::Admin => return administrator(AdminRole::Admin, ""),
        Caller::NamedAdmin(admin) => return administrator(admin.role, &admin.name),
        Caller::Account { number, key_id } => Grant::of_key(*number, key_id, AccessRole::Owner),
        Caller::Granted(grant) => Grant::clone(grant),
    };
    let catalog = call.core.catalog();
    let account = catalog.accounts.get(&grant.account);
    let kind =
        if grant.maps { token_scope::Kind::KnownIdsWithMaps } else { token_scope::Kind::KnownIds };
    let known_ids = TokenScope { kind: Some(kind(true)) };
    wire::WhoAmIResponse {
        admin: false,
        account: grant.account.0,
        account_name: account.map(|account| account.name.clone()).unwrap_or_default(),
        key_id: grant.key_id,
        role: access_role_to_wire(grant.role).into(),
        subject: grant.subject.as_deref().unwrap_or_default().to_owned(),
        expire_time: grant.expire_time.map(time_to_wire),
        scope: grant.scope.map(Scope::to_wire).or(grant.known_ids.then_some(known_ids)),
        groups: grant.viewer.iter().flat_map(|viewer| viewer.groups.clone()).collect(),
        issuer: grant.issuer.unwrap_or_default(),
        own: grant.own,
        groups_claim: grant.groups_claim.unwrap_or_default(),
        dropped_groups: grant.dropped_groups.into_iter().collect(),
        maps_denied: (!grant.maps).then_some(true),
        ..Default::default()
    }
}

fn administrator(role: AdminRole, name: &str) -> wire::WhoAmIResponse {
    let (admin_role, admin_key_name) = (role.as_str().to_owned(), name.to_owned());
    wire::WhoAmIResponse { admin: true, admin_role, admin_key_name, ..Default::default() }
}

pub(super) fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scheduler::cluster_status::tests::survey;

    #[test]
    fn a_replica_is_listed_with_the_term_in_which_it_leads() {
        let found = survey(&[1, 2]);
        let listed = shard(&found, &[], &found.shards()[0]);
        let terms: Vec<u64> = listed.replicas.iter().map(|one| one.leading_term).collect();
        assert_eq!(terms, [listed.term, 0, 0]);
        assert_ne!(listed.term, 0);
    }
}
