//! Every workload of the chaos harness against real nodes, one of which is killed, and the verdict.

use std::collections::BTreeMap;
use std::path::Path;

use anchorhold_chaos::clock::RunClock;
use anchorhold_chaos::events::{Canary, EventKind, EventLog, FaultEvent, FaultStage};
use anchorhold_chaos::history::HistoryReader;
use anchorhold_chaos::judge::{self, Invariant};
use anchorhold_chaos::report::{InvariantState, Report, Verdict};
use anchorhold_chaos::run_directory::{AskedOfRun, RUN_FORMAT, RunDescription, RunDirectory};
use anchorhold_chaos::workload::{
    self, ClusterAccess, NodeAccess, RunningWorkload, WorkloadConfig,
};
use anchorhold_proto::admin_v1;
use anchorhold_tests::cluster::TestCluster;
use anchorhold_tests::rpc::CALL_TIMEOUT;
use anchorhold_tests::wait::until;

/// Together far less than unoptimised nodes can do, which share two processors with other tests: under more
/// than that they spend their time on elections.
const WORKLOADS: [&str; 8] = [
    r#"{"kind": "register", "clients": 4, "keys": 12, "rate": 60}"#,
    r#"{"kind": "set", "clients": 3, "rate": 40}"#,
    r#"{"kind": "nearest", "clients": 2, "anchors": 120, "rate": 20}"#,
    r#"{"kind": "expiry", "clients": 2, "live_ms_max": 2000, "rate": 20}"#,
    r#"{"kind": "session", "clients": 3, "keys": 6, "rate": 40}"#,
    r#"{"kind": "list", "clients": 2, "anchors": 150, "page_size": 20, "rate": 20}"#,
    r#"{"kind": "watch", "clients": 2, "shards": 2, "rate": 20, "consumers": 2, "stop_ms_max": 4000}"#,
    r#"{"kind": "app", "shards": 1, "rate": 20, "maps_at_start": 4, "map_bytes_max": 100000, "hosts": 0}"#,
];

async fn access(cluster: &TestCluster) -> ClusterAccess {
    let admin = cluster.admin(0);
    let request = admin.request(admin_v1::ListNodesRequest {});
    let listed = admin.clusters().list_nodes(request).await.unwrap().into_inner().nodes;
    let nodes = cluster.nodes().iter().map(|state| {
        let address = state.client_address.to_string();
        let node = listed.iter().find(|node| node.client_address == address).unwrap();
        NodeAccess {
            node_id: node.node_id,
            name: state.name.clone(),
            region: node.region.clone(),
            zone: node.zone.clone(),
            endpoint: address,
        }
    });
    let nodes: Vec<NodeAccess> = nodes.collect();
    ClusterAccess {
        admin_endpoints: nodes.iter().map(|node| node.endpoint.clone()).collect(),
        nodes,
        admin_key: cluster.admin_key().to_owned(),
        is_direct: true,
    }
}

fn describe(directory: &RunDirectory, access: &ClusterAccess) {
    let asked = Invariant::ALL.iter().filter(|one| **one != Invariant::ResolvesRight);
    let invariants = asked.map(|one| one.name().to_owned()).collect();
    let zones = access.nodes.iter().map(|node| (node.name.clone(), node.zone.clone())).collect();
    let description = RunDescription {
        format: RUN_FORMAT,
        scenario: "every-workload".to_owned(),
        scenario_text: String::new(),
        topology_text: String::new(),
        seed: 7,
        driver: "process".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        binary: "anchorhold".to_owned(),
        replay: "cargo test --workspace --test black_box judged -- --ignored".to_owned(),
        started_at_unix_ms: 0,
        invariants,
        budgets: BTreeMap::from([("write_gap_ms_max".to_owned(), 60_000.0)]),
        zones,
        mutants: Vec::new(),
        asked: AskedOfRun::default(),
    };
    directory.describe(&description).unwrap();
}

/// Waits until every workload has been acknowledged `more` operations than now.
async fn until_all_have(workloads: &[RunningWorkload], more: u64) {
    let before: Vec<u64> = workloads.iter().map(|one| one.progress().acknowledged).collect();
    for ((workload, before), config) in workloads.iter().zip(before).zip(WORKLOADS) {
        // Only an acknowledged operation changes the error, and so counts as progress.
        until(&format!("{more} more operations of {config}"), || async {
            let done = workload.progress().acknowledged - before;
            if more <= done { Ok(()) } else { Err(done) }
        })
        .await;
    }
}

/// Kills the first node and restarts it, as a fault of the run.
async fn kill_and_restart(
    cluster: &mut TestCluster,
    workloads: &[RunningWorkload],
    events: &EventLog,
    clock: RunClock,
) {
    let asked_ns = clock.now_ns();
    let killed = cluster.nodes()[0].name.clone();
    let event = |stage, applied_ns, healed_ns, canary| {
        EventKind::Fault(FaultEvent {
            id: 1,
            fault: "kill".to_owned(),
            target: "node".to_owned(),
            nodes: vec![killed.clone()],
            node_ids: Vec::new(),
            damaged: Vec::new(),
            stage,
            asked_ns,
            applied_ns,
            healed_ns,
            canary,
            detail: "SIGKILL".to_owned(),
        })
    };
    events.append(event(FaultStage::Asked, None, None, Canary::None)).unwrap();
    cluster.kill(0).unwrap();
    let applied_ns = Some(clock.now_ns());
    events.append(event(FaultStage::Applied, applied_ns, None, Canary::Took)).unwrap();
    until_all_have(workloads, 100).await;
    cluster.restart(0).unwrap();
    cluster.wait_ready(&[0]).await.unwrap();
    let healed_ns = Some(clock.now_ns());
    events.append(event(FaultStage::Healed, applied_ns, healed_ns, Canary::None)).unwrap();
    until_all_have(workloads, 100).await;
}

/// Runs everything into a directory.
async fn run(path: &Path) -> RunDirectory {
    let mut cluster = TestCluster::start("").await.unwrap();
    let access = access(&cluster).await;
    let directory = RunDirectory::create(path).unwrap();
    describe(&directory, &access);
    let clock = RunClock::start();
    let events = EventLog::open(&directory.events_file(), clock).unwrap();
    let mut workloads = Vec::new();
    for (seed, config) in (1..).zip(WORKLOADS) {
        let config: WorkloadConfig = serde_json::from_str(config).unwrap();
        let started = workload::start(config, access.clone(), clock, &directory, seed);
        workloads.push(started.await.unwrap());
    }
    until_all_have(&workloads, 100).await;
    kill_and_restart(&mut cluster, &workloads, &events, clock).await;
    cluster.wait_healthy().await;
    for workload in workloads {
        workload.stop().await.unwrap();
    }
    check_that_a_cluster_is_judged_without_its_accounts(&access, &directory).await;
    judge::collect(&access, &directory).await.unwrap();
    directory
}

/// An account that has two keys already gets none to be read back with.
async fn check_that_a_cluster_is_judged_without_its_accounts(
    access: &ClusterAccess,
    directory: &RunDirectory,
) {
    let record = HistoryReader::open(&directory.history().join("list-1.bin")).unwrap();
    let account = record.header().account;
    let admin = access.admin(CALL_TIMEOUT).unwrap();
    let request = admin_v1::CreateApiKeyRequest { account, ..Default::default() };
    let key_id = admin.create_api_key(request).await.unwrap().key.unwrap().key_id;
    let error = judge::collect(access, directory).await.unwrap_err();
    assert!(format!("{error:#}").contains("API_KEYS_FULL"), "{error:#}");
    let report = judge::check(directory).unwrap();
    for invariant in [Invariant::OneLeader, Invariant::KeysCoveredOnce, Invariant::ReplicasEqual] {
        assert_eq!(state(&report, invariant), InvariantState::Kept, "{invariant}");
    }
    let request = admin_v1::RevokeApiKeyRequest {
        account,
        key_id,
        allow_unconfirmed: true,
        ..Default::default()
    };
    admin.revoke_api_key(request).await.unwrap();
}

fn state(report: &Report, invariant: Invariant) -> InvariantState {
    report.invariants.iter().find(|one| one.invariant == invariant).unwrap().state
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: runs eight workloads on three nodes, and kills one"]
async fn every_workload_keeps_every_promise_while_a_node_is_killed() {
    let place = tempfile::tempdir().unwrap();
    let directory = run(&place.path().join("run")).await;
    let report = judge::check(&directory).unwrap();
    judge::write(&report, &directory).unwrap();
    assert_eq!(report.verdict, Verdict::Pass, "{:#?} {:#?}", report.reasons, report.violations);
    for invariant in Invariant::ALL {
        // These need a power cut, a flood, an upgrade, a long run, several regions, a lost disk, an app, or
        // the CPU time to host.
        let is_tested = !matches!(
            invariant,
            Invariant::PromisesKept
                | Invariant::AcceptedLossRebuilt
                | Invariant::DeletesFreeSpace
                | Invariant::ResolvesRight
                | Invariant::AppPasses
                | Invariant::QuietAccountServed
                | Invariant::RefusedWritesAbsent
                | Invariant::NoElectionByLoad
                | Invariant::RollbackUntilFinalized
                | Invariant::UpgradeKeepsServing
                | Invariant::ResourcesLevelOff
                | Invariant::FailoverCompletes
                | Invariant::EtagsKept
                | Invariant::AliasesRepaired
                | Invariant::UpsertsLinearizable
                | Invariant::FencedNodesSilent
                | Invariant::SalvageComplete
                | Invariant::SwitchoverCopiesNothing
                | Invariant::PinnedStaysHome
        );
        let expected = if is_tested { InvariantState::Kept } else { InvariantState::Untested };
        assert_eq!(state(&report, *invariant), expected, "{invariant}");
    }
    assert!(report.faults[0].measures.iter().any(|(name, _)| name == "write_gap_ms"));
    let page = std::fs::read_to_string(directory.report_html()).unwrap();
    assert!(page.contains("every-workload") && !page.contains("http://"));

    // The same record without one acknowledged anchor on one replica is no pass any more.
    let back = directory.last().join("set-1.bin");
    remove_a_row_read_back(&back);
    let report = judge::check(&directory).unwrap();
    assert_eq!(report.verdict, Verdict::InvariantBroken);
    assert_eq!(state(&report, Invariant::ReplicasComplete), InvariantState::Broken);
}

/// Rewrites what was read back without the last row of the last node.
fn remove_a_row_read_back(path: &Path) {
    use anchorhold_chaos::history::{Outcome, Recorder};
    let mut reader = HistoryReader::open(path).unwrap();
    let header = reader.header().clone();
    let mut operations = Vec::new();
    while let Some(operation) = reader.next().unwrap() {
        operations.push(operation);
    }
    let rows = operations.iter_mut().rev().find_map(|operation| {
        let Outcome::Rows { rows, .. } = &mut operation.outcome else { return None };
        (!rows.is_empty()).then_some(rows)
    });
    rows.unwrap().pop();
    std::fs::remove_file(path).unwrap();
    let recorder = Recorder::create(path, &header).unwrap();
    operations.iter().for_each(|operation| recorder.record(operation).unwrap());
    recorder.finish().unwrap();
}
