//! `chaos drill` against clusters that it has not started. `tests/deploy/test_drill.py` adds a balancer
//! and a failover.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anchorhold_chaos::control::{CONTROL_VARIABLE, Control};
use anchorhold_chaos::events::{EventKind, read_events};
use anchorhold_chaos::judge::Invariant;
use anchorhold_chaos::report::{InvariantState, Report};
use anchorhold_cluster::{LaunchConfig, NodeExtras, ProcessCluster, Topology};
use anchorhold_tests::binary;
use anchorhold_tests::cluster::{NodePermit, reserve_nodes};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

/// Only a broken drill takes so long.
const WAIT_MAX: Duration = Duration::from_secs(400);
const RUNNING: &str = "break something now";
/// Leaders return to a node within seconds.
const IMPATIENT: [&str; 2] = ["steady_ms=500", "leader_settle_ms=500"];

/// A cluster with TLS, and the directory in which commands run.
struct Site {
    cluster: ProcessCluster,
    binary: PathBuf,
    directory: tempfile::TempDir,
    _permit: NodePermit,
}

struct RunningDrill {
    child: Child,
    out: PathBuf,
}

impl Site {
    async fn start(zones: usize, mutant: Option<&str>) -> Self {
        let (_permit, directory) = (reserve_nodes(zones).await, tempfile::tempdir().unwrap());
        let binary = tokio::task::spawn_blocking(binary::anchorhold).await.unwrap().unwrap();
        let mut topology = Topology::three_zones(1);
        topology.regions[0].zones.truncate(zones);
        let config = LaunchConfig {
            binary: binary.clone(),
            topology,
            data_dir: directory.path().join("cluster"),
            node_arguments: IMPATIENT.map(|it| format!("--set=placement.{it}")).into(),
            node_environment: Vec::new(),
            ready_timeout: WAIT_MAX,
            is_temporary: false,
        };
        let mut cluster = ProcessCluster::prepare(config).unwrap();
        cluster.enable_tls().unwrap();
        if let Some(mutant) = mutant {
            let path = directory.path().join("control.json");
            Control::create(&path, false, vec![mutant.to_owned()]).unwrap();
            let environment = vec![(CONTROL_VARIABLE.to_owned(), path.display().to_string())];
            cluster.set_extras("a1", NodeExtras { environment, ..NodeExtras::default() });
        }
        cluster.start_all(|_| {}).await.unwrap();
        Self { cluster, binary, directory, _permit }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn command(&self, line: &str) -> Command {
        let (state, mut command) = (self.cluster.state().unwrap(), Command::new(&self.binary));
        command.args(line.split(' ')).current_dir(self.directory.path());
        command.env("ANCHORHOLD_ENDPOINTS", state.endpoints().join(","));
        command.env("ANCHORHOLD_CA_FILE", state.ca_file().unwrap());
        command.env("ANCHORHOLD_ADMIN_KEY_FILE", &state.admin_key_file);
        command.stdin(Stdio::null()).process_group(0).kill_on_drop(true);
        command
    }

    async fn ask(&self, line: &str, code: i32) -> String {
        let output = self.command(line).output().await.unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }

    fn drill(&self, name: &str, flags: &[&str]) -> RunningDrill {
        let out = self.path(name);
        let log = File::create(out.with_extension("log")).unwrap();
        let mut command = self.command(&format!("chaos drill --rate=20 --out={name}"));
        command.args(flags).stdout(log.try_clone().unwrap()).stderr(log);
        RunningDrill { child: command.spawn().unwrap(), out }
    }

    /// Runs a shell command in the cluster's directory while the only node is down.
    async fn while_stopped(&mut self, script: &str) {
        self.cluster.kill_zone("a").unwrap();
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).current_dir(self.cluster.data_dir());
        assert!(shell.status().await.unwrap().success());
        self.cluster.start_zone("a").await.unwrap();
    }
}

impl RunningDrill {
    fn log(&self) -> String {
        fs::read_to_string(self.out.with_extension("log")).unwrap()
    }

    async fn until(&mut self, holds: impl Fn(&Self) -> bool) {
        let give_up = Instant::now() + WAIT_MAX;
        while !holds(self) {
            let runs = self.child.try_wait().unwrap().is_none();
            assert!(runs && Instant::now() < give_up, "{}", self.log());
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn until_it_says(&mut self, words: &str) {
        self.until(|it| it.log().contains(words)).await;
    }

    async fn until_more_answers(&mut self, count: u64) {
        let answers = |drill: &Self| {
            let events = read_events(&drill.out.join("events.jsonl")).unwrap();
            events.iter().rev().find_map(|event| {
                let EventKind::Progress { acknowledged, .. } = event.kind else { return None };
                Some(acknowledged)
            })
        };
        // The last count may be a second old.
        let old = answers(self);
        self.until(|it| old < answers(it)).await;
        let goal = answers(self).map(|it| it + count);
        self.until(|it| goal <= answers(it)).await;
    }

    /// Signals the whole process group, as a terminal does.
    fn press_ctrl_c(&self) {
        let pid = Pid::from_raw(self.child.id().unwrap().try_into().unwrap()).unwrap();
        kill_process_group(pid, Signal::INT).unwrap();
    }

    async fn ends_with(&mut self, codes: &[i32]) -> Report {
        let code =
            timeout(WAIT_MAX, self.child.wait()).await.ok().and_then(|it| it.unwrap().code());
        assert!(code.is_some_and(|code| codes.contains(&code)), "{code:?}: {}", self.log());
        assert!(self.out.join("junit.xml").is_file(), "{}", self.log());
        serde_json::from_slice(&fs::read(self.out.join("report.json")).unwrap()).unwrap()
    }
}

fn state(report: &Report, invariant: Invariant) -> InvariantState {
    report.invariants.iter().find(|it| it.invariant == invariant).unwrap().state
}

fn all_text(path: &Path) -> String {
    match fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| all_text(&entry.unwrap().path())).collect(),
        Err(_) => String::from_utf8_lossy(&fs::read(path).unwrap()).into_owned(),
    }
}

fn is_long() -> bool {
    std::env::var_os("ANCHORHOLD_LONG").is_some()
}

#[tokio::test]
#[ignore = "slow: drills a cluster of its own"]
async fn a_drill_passes_a_killed_zone_heals_after_ctrl_c_and_leaves_nothing_behind() {
    let mut site = Site::start(3, None).await;
    let left = "chaos-drill-00000000-set-1-00000000";
    site.ask(&format!("account create {left}"), 0).await;
    let key = site.cluster.admin_key().unwrap();
    let fault = format!("--fault=KEY={key} touch broken; sleep 400");
    let flags = [fault.as_str(), "--heal=touch healed", "--budget=shard_gap_ms_max=400000"];
    let mut drill = site.drill("run", &flags);
    drill.until(|_| site.path("broken").exists()).await;
    site.cluster.kill_zone("b").unwrap();
    drill.until_more_answers(10).await;
    drill.press_ctrl_c();
    drill.until(|_| site.path("healed").exists()).await;
    site.cluster.start_zone("b").await.unwrap();

    let report = drill.ends_with(&[0]).await;
    assert!(report.faults.iter().any(|it| it.fault == "command" && it.target.contains("(b)")));
    for invariant in [Invariant::NothingLost, Invariant::WatchMirrorEqual, Invariant::ReplicasEqual]
    {
        assert_eq!(state(&report, invariant), InvariantState::Kept, "{invariant}");
    }
    assert_eq!(state(&report, Invariant::NodesRunOn), InvariantState::Untested);
    for words in ["--clean-up 00000000", "longest gap", "cannot check from outside"] {
        assert!(drill.log().contains(words), "{words}: {}", drill.log());
    }
    assert!(report.summary.starts_with("Pass: 1 round ran, "), "{}", report.summary);
    assert_eq!(drill.log().lines().last(), Some(report.summary.as_str()));
    assert!(report.run.cluster.is_some());
    let mut events = read_events(&drill.out.join("events.jsonl")).unwrap();
    events.retain(|event| event.t_ns <= report.phases[0].end_ns);
    let is_spread = events.iter().rev().find_map(|event| {
        let EventKind::Sample(sample) = &event.kind else { return None };
        sample.leaders_spread
    });
    assert_eq!(is_spread, Some(true), "the round ended before the leaders had spread");
    let files = all_text(&drill.out);
    assert!(!files.contains(&key) && !files.contains("ahk_"));
    anchorhold_tests::wait::until("only the other drill's account", || async {
        let listed = site.ask("account list", 0).await;
        let is_alone = listed.contains(left) && listed.matches("chaos-").count() == 1;
        if is_alone { Ok(()) } else { Err(listed) }
    })
    .await;
    assert!(site.ask("chaos drill --clean-up 00000001", 0).await.contains("deleted 0 accounts"));
    assert!(site.ask("chaos drill --clean-up 00000000", 0).await.contains("deleted 1 account"));
    site.ask("chaos check run", 0).await;
    assert!(site.ask("chaos replay run", 4).await.contains("cannot be replayed"));
}

#[tokio::test]
async fn the_admin_key_of_a_demo_is_used_for_its_exported_endpoints_and_no_others() {
    let site = Site::start(1, None).await;
    let own = site.cluster.state().unwrap().endpoints().join(",");
    let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mixed = format!("{own},https://{}", other.local_addr().unwrap());
    for (endpoints, has_key) in [(own, true), (mixed, false)] {
        let mut command = site.command("node list --timeout=5m");
        command.env_remove("ANCHORHOLD_ADMIN_KEY_FILE").env("ANCHORHOLD_ENDPOINTS", endpoints);
        command.env("ANCHORHOLD_DEMO", site.cluster.data_dir());
        let output = command.output().await.unwrap();
        let lacks_key = String::from_utf8_lossy(&output.stderr).contains("no admin key");
        assert_eq!((output.status.success(), lacks_key), (has_key, !has_key), "{output:?}");
    }
}

#[tokio::test]
#[ignore = "slow: drills a cluster of its own"]
async fn a_failed_fault_command_is_healed_and_ends_the_rounds() {
    let site = Site::start(1, None).await;
    let fault = "--fault=echo no such zone; test $DRILL_ROUND = 1";
    let heal = "--heal=echo $DRILL_ROUND >> healed";
    let mut drill = site.drill("run", &[fault, heal, "--rounds=3", "--hold=1ms"]);
    let report = drill.ends_with(&[4]).await;
    assert_eq!(fs::read_to_string(site.path("healed")).unwrap(), "1\n2\n");
    assert!(report.reasons[0].contains("--fault command of round 2"), "{:?}", report.reasons);
    assert!(drill.log().contains("no such zone"));
    assert!(report.summary.contains("2 of 3 rounds ran"), "{}", report.summary);
}

#[tokio::test]
#[ignore = "slow: drills a cluster of its own"]
async fn a_node_that_comes_back_from_an_older_copy_has_lost_writes() {
    // With the later copy, the watchers wait a minute for changes that no longer exist.
    for has_accounts in [false].into_iter().chain(is_long().then_some(true)) {
        let mut site = Site::start(1, None).await;
        site.while_stopped("cp -a a1 copy").await;
        let mut drill = site.drill("run", &[]);
        drill.until_it_says(RUNNING).await;
        if has_accounts {
            site.while_stopped("rm -r copy; cp -a a1 copy").await;
            drill.until_more_answers(100).await;
        }
        site.while_stopped("rm -r a1; mv copy a1").await;
        // It may get the number of an account that was lost.
        site.ask("account create newcomer", 0).await;
        drill.press_ctrl_c();
        let report = drill.ends_with(&[1]).await;
        assert_eq!(state(&report, Invariant::NothingLost), InvariantState::Broken);
        assert!(drill.log().contains("was acknowledged and is not there"), "{}", drill.log());
        assert!(report.faults.iter().any(|fault| fault.fault == "node_down"));
        assert!(site.ask("account list", 0).await.contains("newcomer"));
    }
}

#[tokio::test]
#[ignore = "slow: drills a cluster of its own"]
async fn a_cluster_that_stays_down_does_not_pass() {
    let cases = [(1, &[3][..])].into_iter().chain(is_long().then_some((3, &[2, 3][..])));
    for (zones, codes) in cases {
        let mut site = Site::start(zones, None).await;
        let mut drill = site.drill("run", &["--heal-timeout=1s"]);
        drill.until_it_says(RUNNING).await;
        site.cluster.kill_zone("a").unwrap();
        drill.press_ctrl_c();
        let report = drill.ends_with(codes).await;
        assert!(report.reasons.iter().any(|it| it.starts_with("no recovery")), "{}", drill.log());
        assert_eq!(drill.log().contains("* are left"), zones == 1, "{}", drill.log());
    }
}

#[tokio::test]
#[ignore = "long: drills a cluster with a mutant"]
async fn a_node_that_serves_stale_reads_is_caught() {
    let mut site = Site::start(3, Some("staleness-unchecked")).await;
    assert!(site.ask("--version", 0).await.contains("+chaos"), "a release binary has no mutants");
    let mut drill = site.drill("run", &["--heal-timeout=1s"]);
    drill.until_it_says(RUNNING).await;
    site.cluster.kill_nodes(&["b1".to_owned(), "c1".to_owned()]).unwrap();
    drill.until_more_answers(15).await;
    drill.press_ctrl_c();
    let report = drill.ends_with(&[1]).await;
    assert_eq!(state(&report, Invariant::StalenessBounded), InvariantState::Broken);
}
