//! A whole scenario, as a user runs it: cluster, proxies, fault, heal, read-back, verdict, report.

use std::fs::File;
use std::future::ready;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use anchorhold_chaos::driver::INSIDE_VARIABLE;
use anchorhold_chaos::history::HistoryReader;
use anchorhold_cluster::{ProcessIdentity, StateFile, user_id};
use anchorhold_tests::binary;
use anchorhold_tests::cluster::reserve_nodes;
use anchorhold_tests::wait::until;

fn chaos(arguments: &[&str]) -> Output {
    Command::new(binary::anchorhold().unwrap()).arg("chaos").args(arguments).output().unwrap()
}

/// Counts the acknowledged writes in one workload's history.
fn acknowledged_writes(run: &Path, workload: &str) -> usize {
    let mut history = HistoryReader::open(&run.join(format!("history/{workload}.bin"))).unwrap();
    std::iter::from_fn(|| history.next().unwrap())
        .filter(|it| it.action.is_write() && it.outcome.is_acknowledged())
        .count()
}

fn words(output: &Output) -> String {
    let both = [output.stdout.as_slice(), output.stderr.as_slice()].concat();
    String::from_utf8_lossy(&both).into_owned()
}

/// Who owns nothing, by the number that every Linux gives him.
const NOBODY: u32 = 65_534;

/// The binary as a user starts it who is not root. `directory` becomes that user's own.
fn as_ordinary_user(directory: &Path) -> Command {
    let binary = binary::anchorhold().unwrap();
    if user_id() != 0 {
        return Command::new(binary);
    }
    let as_nobody = || {
        let mut command = Command::new("setpriv");
        command.arg(format!("--reuid={NOBODY}")).arg(format!("--regid={NOBODY}"));
        command.arg("--clear-groups");
        command
    };
    let can_switch = as_nobody().arg("true").status().is_ok_and(|status| status.success());
    assert!(can_switch, "root needs `setpriv` to run this test as an ordinary user");
    // It may lie where only root can go. Copied by a process of its own: what this one writes cannot be
    // run for as long as a process that another test starts just now holds a copy of the open file.
    let copy = directory.join("anchorhold");
    let copied = Command::new("install").args(["-m", "755"]).arg(binary).arg(&copy).status();
    assert!(copied.unwrap().success());
    std::os::unix::fs::chown(directory, Some(NOBODY), Some(NOBODY)).unwrap();
    let mut command = as_nobody();
    command.arg(copy).current_dir(directory).env("HOME", directory);
    command
}

#[tokio::test]
#[ignore = "slow: runs a chaos scenario"]
async fn a_scenario_of_an_ordinary_user_is_run_judged_and_added_up() {
    let _permit = reserve_nodes(3).await;
    let directory = tempfile::tempdir().unwrap();
    let run = directory.path().join("run");
    let path = run.to_str().unwrap();
    let mut command = as_ordinary_user(directory.path());
    command.args(["chaos", "run", "calm", "--seed", "5", "--out", path]);
    let ran = command.output().unwrap();
    // 3: the machine was too slow to decide something. Never 1, a broken promise, nor 4.
    let code = ran.status.code();
    assert!(matches!(code, Some(0 | 3)), "{code:?}: {}", words(&ran));
    let report: serde_json::Value =
        serde_json::from_slice(&std::fs::read(run.join("report.json")).unwrap()).unwrap();
    assert_eq!(report["totals"]["faults"], 1, "{}", words(&ran));
    assert!(words(&ran).contains("checking the history"), "{}", words(&ran));
    let writes = ["set-1", "register-1", "expiry-1"].map(|name| acknowledged_writes(&run, name));
    assert!(!writes.contains(&0), "{writes:?}");
    assert_eq!(report["totals"]["acknowledged_writes"], writes.iter().sum::<usize>());
    let page = std::fs::read_to_string(run.join("report.html")).unwrap();
    assert!(page.contains("anchorhold chaos run calm --seed 5"), "it says how to run it again");
    // A page that fetches something is not self-contained.
    assert!(!page.contains("src=\"http") && !page.contains("href=\"http"));
    assert!(Path::new(&run.join("junit.xml")).is_file());
    assert_eq!(chaos(&["check", path]).status.code(), code, "the record alone says the same");
    let sum = chaos(&["sum", path]);
    assert_eq!(sum.status.code(), code);
    assert!(words(&sum).contains("pause"), "{}", words(&sum));
    let again = command.output().unwrap();
    let why = "the verdict of the run that is kept there is not one of a run that never began";
    assert_eq!(again.status.code(), Some(4), "{why}: {}", words(&again));
}

#[test]
fn without_a_run_there_is_nothing_to_judge() {
    for verb in ["check", "replay", "sum"] {
        let output = chaos(&[verb, "/nonexistent/run"]);
        assert_eq!(output.status.code(), Some(4), "{verb}: {}", words(&output));
    }
}

#[test]
fn the_list_says_which_scenarios_need_a_node_that_can_be_broken() {
    let listed = words(&chaos(&["list"]));
    let needs_it = |name: &str| {
        let line = listed.lines().find(|line| line.split(' ').next() == Some(name));
        line.unwrap().contains("a dev build, or --profile chaos")
    };
    assert_eq!(["calm", "full-disk"].map(needs_it), [false, true], "{listed}");
}

#[test]
fn what_there_is_not_is_no_verdict() {
    let check = |arguments: &[&str], listed: &str| {
        let output = chaos(arguments);
        assert_eq!(output.status.code(), Some(4), "{arguments:?}: {}", words(&output));
        assert!(words(&output).contains(listed), "{arguments:?}: it lists what there is");
    };
    check(&["run", "lihgts-out"], "lights-out");
    check(&["run", "calm", "--mutant", "no-such-bug"], "apply-skipped");
    check(&["run", "calm", "--ronuds", "1"], "--rounds");
    check(&["run"], "--all");
    check(&["mutants", "no-such-bug"], "--list");
    assert_eq!(chaos(&["run", "--help"]).status.code(), Some(0));
}

#[tokio::test]
#[ignore = "slow: runs a chaos scenario"]
async fn an_interrupted_measurement_proves_nothing_and_leaves_nothing_behind() {
    let _permit = reserve_nodes(3).await;
    let directory = tempfile::tempdir().unwrap();
    let has_cluster = || {
        let entries = std::fs::read_dir(directory.path()).unwrap();
        entries.flatten().any(|entry| entry.path().join("cluster/cluster.json").exists())
    };
    for (verb, signal) in [("failover", "INT"), ("idle", "TERM")] {
        let mut running = Command::new(binary::anchorhold().unwrap())
            .args(["chaos", verb])
            .env("TMPDIR", directory.path())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        while !has_cluster() {
            assert_eq!(running.try_wait().unwrap(), None, "{verb} ended by itself");
            std::thread::yield_now();
        }
        let kill = format!("kill -{signal} {}", running.id());
        assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());
        assert_eq!(running.wait().unwrap().code(), Some(4), "{verb}");
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0, "{verb}");
    }
}

/// A frozen node does not notice that nobody holds it any more: it is the last one that would end.
const FROZEN: &str = r#"
name = "frozen"
about = "A node is frozen for as long as the run lasts."
topology = "three-zones"

[[workload]]
kind = "set"
clients = 2
rate = 50
shards = 2

[[phase]]
name = "pause"
for_s = 600
fault = [{ kind = "pause", target = "node=b1" }]
"#;

/// A run that goes on for ever. It and its nodes end with this, whatever the test finds.
struct Running {
    harness: Child,
    directory: tempfile::TempDir,
}

impl Running {
    /// Begins one, and waits until a node is frozen.
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let [scenario, said, run] =
            ["frozen.toml", "said", "run"].map(|name| directory.path().join(name));
        std::fs::write(&scenario, FROZEN).unwrap();
        let mut command = Command::new(binary::anchorhold().unwrap());
        command.args(["chaos", "run"]).arg(scenario).arg("--out").arg(&run);
        command.stdout(Stdio::null()).stderr(File::create(&said).unwrap());
        let running = Self { harness: command.spawn().unwrap(), directory };
        let recorded = run.join("history/set-1.bin");
        until("a client", || {
            let words = std::fs::read_to_string(&said).unwrap_or_default();
            ready(if recorded.exists() { Ok(()) } else { Err(words) })
        })
        .await;
        until("a frozen node", || {
            let is_there = running.nodes().iter().any(ProcessIdentity::is_paused);
            ready(if is_there { Ok(()) } else { Err("none is frozen") })
        })
        .await;
        running
    }

    /// The processes of its nodes, whether they still run or not.
    fn nodes(&self) -> Vec<ProcessIdentity> {
        let cluster = self.directory.path().join("run/cluster");
        let state = StateFile::of(&cluster).read().ok().flatten();
        let nodes = state.map(|state| state.nodes).unwrap_or_default();
        nodes.into_iter().filter_map(|node| node.process).collect()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.harness.kill());
        drop(self.harness.wait());
        self.nodes().iter().for_each(|node| drop(node.kill()));
    }
}

/// Sends a signal to a harness in the middle of a run, which then ends with this code, and its nodes too.
/// Returns what is left of it.
async fn check_that_nobody_goes_on(signal: &str, code: Option<i32>) -> Running {
    let mut running = Running::start().await;
    let nodes = running.nodes();
    assert_eq!(nodes.len(), 3);
    let kill = format!("kill -{signal} {}", running.harness.id());
    assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());
    let ended = until("the end of the harness", || {
        ready(running.harness.try_wait().unwrap().ok_or("it goes on"))
    });
    assert_eq!(ended.await.code(), code);
    until("the end of its nodes", || {
        let alive = nodes.iter().filter(|node| node.is_alive()).count();
        ready(if alive == 0 { Ok(()) } else { Err(alive) })
    })
    .await;
    running
}

#[tokio::test]
#[ignore = "slow: runs a chaos scenario"]
async fn a_run_that_is_interrupted_ends_its_nodes_and_says_that_it_proves_nothing() {
    let _permit = reserve_nodes(3).await;
    let left = check_that_nobody_goes_on("INT", Some(4)).await;
    let cluster = left.directory.path().join("run/cluster");
    for name in ["a1", "admin.key"] {
        assert!(!cluster.join(name).exists(), "{name} goes with the cluster");
    }
}

#[tokio::test]
#[ignore = "slow: runs a chaos scenario"]
async fn nodes_end_by_themselves_when_the_harness_is_killed_even_one_that_is_frozen() {
    let _permit = reserve_nodes(3).await;
    check_that_nobody_goes_on("KILL", None).await;
}

/// Checks that this machine lets the harness have a network of packets.
fn check_namespaces() {
    let told = chaos(&["doctor", "--output", "json"]);
    let abilities: serde_json::Value = serde_json::from_slice(&told.stdout).unwrap();
    let of_driver = |ability: &&serde_json::Value| ability["name"] == "netns driver";
    let driver = abilities.as_array().unwrap().iter().find(of_driver).unwrap();
    assert_eq!(driver["is_there"], true, "no network namespaces here: {}", driver["detail"]);
}

const PACKETS: &str = r#"
name = "packets"
about = "A node is cut off, then packets are lost."
topology = "three-zones"
invariants = ["nothing_lost", "nothing_doubled", "replicas_complete", "replicas_equal"]

[[workload]]
kind = "set"
clients = 4
rate = 150
shards = 2

[[phase]]
name = "cut"
for_s = 4
fault = [{ kind = "one_way_out", target = "node=a1", after_s = 1, for_s = 2 }]
wait = ["healthy", "writes"]

[[phase]]
name = "loss"
for_s = 3
fault = [{ kind = "lossy", target = "node=b1", loss = 0.2, after_s = 0.5, for_s = 2 }]
wait = ["healthy", "writes"]
"#;

#[tokio::test]
#[ignore = "needs user namespaces and network tools"]
async fn packets_are_dropped_in_a_network_of_the_harness_s_own() {
    let _permit = reserve_nodes(3).await;
    check_namespaces();
    let directory = tempfile::tempdir().unwrap();
    let scenario = directory.path().join("packets.toml");
    std::fs::write(&scenario, PACKETS).unwrap();
    let (scenario, run) = (scenario.to_str().unwrap(), directory.path().join("run"));
    let run = run.to_str().unwrap();
    // In a network in which another run has been before, as with `--all`.
    let left = "ip link add chaos0 type bridge && ip link add chaos-1 type veth peer name left";
    let ran = Command::new("unshare")
        .args(["--user", "--map-root-user", "--net", "sh", "-c"])
        .arg(format!("{left} && exec \"$@\""))
        .arg("sh")
        .arg(binary::anchorhold().unwrap())
        .args(["chaos", "run", scenario, "--driver", "netns", "--seed", "5", "--out", run])
        .env(INSIDE_VARIABLE, "1")
        .output()
        .unwrap();
    let code = ran.status.code();
    assert!(matches!(code, Some(0 | 3)), "{code:?}: {}", words(&ran));
    let report: serde_json::Value =
        serde_json::from_slice(&std::fs::read(format!("{run}/report.json")).unwrap()).unwrap();
    assert_eq!(report["run"]["driver"], "netns");
    for fault in report["faults"].as_array().unwrap() {
        assert_eq!(fault["took"], true, "{fault}");
    }
    let slow = PACKETS.replace("kind = \"lossy\"", "kind = \"slow\"").replace("loss = 0.2, ", "");
    std::fs::write(scenario, slow).unwrap();
    let refused = chaos(&["run", scenario, "--driver", "netns"]);
    assert_eq!(refused.status.code(), Some(4), "{}", words(&refused));
    assert!(words(&refused).contains("netns has no slow"), "{}", words(&refused));
}
