//! What the chaos harness does to the files and processes of real nodes.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_chaos::clock::RunClock;
use anchorhold_chaos::driver::{DriverConfig, DriverKind, ProcessDriver};
use anchorhold_chaos::events::{EventKind, EventLog, read_events};
use anchorhold_chaos::judge::{DigestRead, read_final_state};
use anchorhold_chaos::run_directory::RunDirectory;
use anchorhold_chaos::scenario::{Fault, FaultKind, FaultSettings, Selector};
use anchorhold_chaos::{fault, run};
use anchorhold_cluster::Topology;
use anchorhold_tests::binary;
use anchorhold_tests::cluster::reserve_nodes;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

async fn start(directory: &Path, has_hooks: bool) -> Arc<ProcessDriver> {
    let config = DriverConfig {
        kind: DriverKind::Process,
        binary: binary::anchorhold().unwrap(),
        topology: Topology::three_zones(1),
        directory: directory.to_owned(),
        seed: 1,
        has_hooks,
        holds_unsynced: has_hooks,
        mutants: Vec::new(),
        node_arguments: Vec::new(),
    };
    Arc::new(ProcessDriver::start(config).await.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs the chaos driver"]
async fn a_power_cut_tears_the_file_of_sled_although_a_synced_map_is_larger() {
    let _permit = reserve_nodes(1).await;
    let directory = tempfile::tempdir().unwrap();
    let driver = start(directory.path(), true).await;
    let map = driver.node("c1").unwrap().data_dir.join("state/packed/values/map");
    let content = vec![7; 4 << 20];
    std::fs::write(&map, &content).unwrap();

    let (kind, settings) = (FaultKind::PowerLoss, FaultSettings::default());
    let fault = Fault { kind, target: Selector::All, after: Duration::ZERO, lasts: None, settings };
    // The first draw decides whether the state is kept, torn or removed.
    let tears = |random: &StdRng| random.clone().random_range(0..3) == 1;
    let mut random = (0..100).map(StdRng::seed_from_u64).find(tears).unwrap();
    let (_, seen) = fault::apply(&driver, 1, &fault, vec!["c1".to_owned()], &mut random).await;

    assert!(seen.detail.contains("c1: state/packed/sled/"), "{}", seen.detail);
    assert!(std::fs::read(&map).unwrap() == content);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs the chaos driver"]
async fn a_node_that_exits_after_the_last_phase_is_reported_restarted_and_read_back() {
    let _permit = reserve_nodes(1).await;
    let temporary = tempfile::tempdir().unwrap();
    let directory = RunDirectory::create(&temporary.path().join("run")).unwrap();
    let driver = start(&directory.cluster(), false).await;
    let events = EventLog::open(&directory.events_file(), RunClock::start()).unwrap();
    driver.process("c1").unwrap().unwrap().kill().unwrap();

    let deaths = run::read_back(&driver, Vec::new(), &events, &directory).await.unwrap();

    assert!(matches!(&deaths[..], [death] if death.starts_with("c1 ")), "{deaths:?}");
    let events = read_events(&directory.events_file()).unwrap();
    assert!(matches!(&events[0].kind, EventKind::NodeDied { node, .. } if node == "c1"));
    let state = read_final_state(&directory).unwrap();
    let replicas = state.shards[0].replicas.iter();
    let digests = replicas.filter(|it| matches!(it.digest, DigestRead::Made { .. }));
    assert_eq!(digests.count(), 3, "{state:?}");
}
