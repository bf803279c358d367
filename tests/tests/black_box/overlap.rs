//! Faults of the harness that overlap, on a real process.

use std::sync::Arc;
use std::time::Duration;

use anchorhold_chaos::clock::RunClock;
use anchorhold_chaos::driver::{DriverConfig, DriverKind, ProcessDriver};
use anchorhold_chaos::events::{Canary, EventLog};
use anchorhold_chaos::fault::{self, ActiveFault, Seen};
use anchorhold_chaos::scenario::{Fault, FaultKind, FaultSettings, Scenario, Selector};
use anchorhold_tests::binary;
use anchorhold_tests::cluster::reserve_nodes;
use rand::SeedableRng as _;
use rand::rngs::StdRng;

const SCENARIO: &str = r#"
name = "one"
about = "A node."
topology = "one-node"

[[workload]]
kind = "set"

[[phase]]
name = "calm"
for_s = 1
"#;

async fn begin(driver: &Arc<ProcessDriver>, id: u32, kind: FaultKind) -> (ActiveFault, Seen) {
    let settings = FaultSettings { period_ms: 100.0, share: 0.5, ..FaultSettings::default() };
    let fault = Fault { kind, target: Selector::All, after: Duration::ZERO, lasts: None, settings };
    let mut random = StdRng::seed_from_u64(1);
    fault::apply(driver, id, &fault, driver.names(), &mut random).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs the chaos driver"]
async fn the_heal_of_one_fault_leaves_another_one_on() {
    let _permit = reserve_nodes(1).await;
    let directory = tempfile::tempdir().unwrap();
    let scenario = Scenario::parse("one.toml", SCENARIO).unwrap();
    let config = DriverConfig {
        kind: DriverKind::Process,
        binary: binary::anchorhold().unwrap(),
        topology: scenario.topology,
        directory: directory.path().to_owned(),
        seed: 1,
        has_hooks: false,
        holds_unsynced: false,
        mutants: Vec::new(),
        node_arguments: Vec::new(),
    };
    let driver = Arc::new(ProcessDriver::start(config).await.unwrap());
    let events = EventLog::open(&directory.path().join("events.jsonl"), RunClock::start()).unwrap();
    let name = driver.names()[0].clone();
    let process = || driver.process(&name).unwrap();

    let (pause, seen) = begin(&driver, 1, FaultKind::Pause).await;
    assert_eq!(seen.canary, Canary::Took, "{}", seen.detail);
    let (starve, _) = begin(&driver, 2, FaultKind::Starve).await;
    let (isolate, seen) = begin(&driver, 3, FaultKind::Isolate).await;
    assert_eq!(seen.canary, Canary::Took, "{}", seen.detail);
    isolate.heal(&driver, &[&pause, &starve], &events).await.unwrap();
    starve.heal(&driver, &[&pause], &events).await.unwrap();
    // A signal takes effect when the process is next scheduled.
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(process().unwrap().is_paused(), "what froze it is still on");
    pause.heal(&driver, &[], &events).await.unwrap();
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(!process().unwrap().is_paused());

    let (kill, seen) = begin(&driver, 4, FaultKind::Kill).await;
    assert_eq!(seen.canary, Canary::Took, "{}", seen.detail);
    // Who is dead cannot be frozen: that is no fault that took, and no reason to give up.
    let (pause, seen) = begin(&driver, 5, FaultKind::Pause).await;
    assert_eq!(seen.canary, Canary::DidNotTake, "{}", seen.detail);
    pause.heal(&driver, &[&kill], &events).await.unwrap();
    assert!(process().is_none(), "what killed it is still on");
    kill.heal(&driver, &[], &events).await.unwrap();
    assert!(process().is_some());

    // Dead already when the next fault hits it: that is told, and no reason to start it meanwhile.
    process().unwrap().kill().unwrap();
    while process().is_some() {
        std::thread::yield_now();
    }
    driver.kill(std::slice::from_ref(&name)).unwrap();
    let deaths = driver.look().unwrap();
    assert_eq!(deaths.len(), 1, "{deaths:?}");
    assert_eq!(deaths[0].node, name);
    driver.restart_node(&name).await.unwrap();
    assert!(process().is_none(), "a fault has taken it down");
    driver.start_node(&name).await.unwrap();
    assert!(driver.wait_ready(&name, Duration::from_secs(60)).await);
    let deaths = Arc::into_inner(driver).unwrap().stop().await;
    assert!(deaths.is_empty(), "it ends as it is told to: {deaths:?}");
}
