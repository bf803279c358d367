//! `chaos run --app` and `chaos run --check`.

use std::future::ready;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};

use anchorhold_cluster::ProcessIdentity;
use anchorhold_tests::binary;
use anchorhold_tests::cluster::reserve_nodes;
use anchorhold_tests::wait::until;
use tempfile::TempDir;

const SCENARIO: &str = r#"
name = "tiny"
about = "The only node is frozen for a moment."
topology = "one-node"

[[workload]]
kind = "set"
clients = 1
rate = 10
shards = 1

[[phase]]
name = "pause"
for_s = 1
fault = [{ kind = "pause", target = "all", for_s = 0.5 }]
"#;

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../chaos/examples/app.sh");
/// Starts a grandchild, and waits until it has written its id.
const GRANDCHILD: &str = "(sh -c 'echo $$ > pid; exec sleep 600' &); \
                          until [ -s pid ]; do sleep 0.05; done";

/// A working directory with the scenario, and with the binary on the path.
struct Place(TempDir);

impl Place {
    fn new() -> Self {
        let place = Self(tempfile::tempdir().unwrap());
        std::fs::write(place.file("tiny.toml"), SCENARIO).unwrap();
        std::os::unix::fs::symlink(binary::anchorhold().unwrap(), place.file("anchorhold"))
            .unwrap();
        place
    }

    fn file(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.file(name)).unwrap_or_default()
    }

    fn chaos(&self, arguments: &[&str]) -> Command {
        let path = format!("{}:{}", self.0.path().display(), std::env::var("PATH").unwrap());
        let mut command = Command::new(binary::anchorhold().unwrap());
        command.arg("chaos").args(arguments).current_dir(self.0.path()).env("PATH", path);
        command
    }

    fn run(&self, app: &str) -> Command {
        self.chaos(&["run", "tiny.toml", "--out", "run", "--app", app])
    }

    /// The grandchild, once it runs.
    async fn grandchild(&self) -> ProcessIdentity {
        until("the grandchild", || {
            let pid = self.read("pid").trim().parse().ok();
            ready(pid.and_then(ProcessIdentity::of).ok_or("it has not started"))
        })
        .await
    }

    #[track_caller]
    fn check_that_nothing_is_left(&self) {
        assert_eq!(ProcessIdentity::of(self.read("pid").trim().parse().unwrap()), None);
    }
}

#[track_caller]
fn check(output: &Output, code: i32, expected: &[&str]) {
    let words = [output.stdout.as_slice(), output.stderr.as_slice()].concat();
    let words = String::from_utf8_lossy(&words);
    assert_eq!(output.status.code(), Some(code), "{words}");
    for part in expected {
        assert!(words.contains(part), "no {part:?} in {words}");
    }
}

fn start(mut command: Command) -> Child {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

#[tokio::test]
#[ignore = "slow: runs a chaos scenario"]
async fn the_example_app_passes_and_the_run_keeps_neither_its_key_nor_its_command() {
    let (_permit, place) = (reserve_nodes(1).await, Place::new());
    let app = format!("{GRANDCHILD}; echo \"<b>$ANCHORHOLD_API_KEY\" | tee key; sh '{EXAMPLE}'");
    let mut run = place.run(&app);
    // With either of them the app's commands would fail.
    run.arg("--tls").env("ANCHORHOLD_CONTEXT", "production").env("ANCHORHOLD_API_KEY", "other");
    let passed = ["Pass: ", "The app ran through 1 fault and passed."];
    check(&run.output().unwrap(), 0, &passed);
    place.check_that_nothing_is_left();
    let key = place.read("key").trim().replace("<b>", "");
    for file in ["report.html", "report.json", "junit.xml", "app.json", "run.json"] {
        let text = place.read(&format!("run/{file}"));
        assert!(!text.contains(&key) && !text.contains("tee key"), "{file}");
        assert_eq!(text.contains("every acknowledged anchor is there"), file != "run.json");
    }
    assert!(place.read("run/report.html").contains("&lt;b&gt;*****"));
    std::fs::remove_file(place.file("key")).unwrap();
    check(&place.chaos(&["check", "run"]).output().unwrap(), 0, &passed);
    check(&place.chaos(&["replay", "run"]).output().unwrap(), 4, &["give it again with --app"]);
    assert!(!place.file("key").exists(), "the command has run again");
}

#[tokio::test]
#[ignore = "slow: runs a chaos scenario"]
async fn an_app_that_loses_a_write_fails_the_run() {
    let (_permit, place) = (reserve_nodes(1).await, Place::new());
    let lose = "until anchorhold anchor rm alias:note-1; do sleep 0.2; done 2>/dev/null";
    // The example finishes only after the loss.
    let done = "until [ -e \"$CHAOS_DONE_FILE\" ]; do sleep 0.1; done; touch done";
    let app = format!("({lose}; {done}) & CHAOS_DONE_FILE=done sh '{EXAMPLE}'");
    let expected = ["app_passes was broken", "exited with 1 after 1 fault.", "  note-1 is lost"];
    check(&place.run(&app).output().unwrap(), 1, &expected);
}

#[tokio::test]
#[ignore = "slow: runs a chaos scenario"]
async fn an_app_that_hangs_fails_the_run() {
    let (_permit, place) = (reserve_nodes(1).await, Place::new());
    let mut run = place.run("anchorhold anchor create --lat 1 --lon 2; sleep 600");
    let output = run.args(["--app-timeout", "3"]).output().unwrap();
    check(&output, 1, &["app_passes was broken", "within 3 s (--app-timeout)"]);
}

#[tokio::test]
#[ignore = "slow: runs a chaos scenario"]
async fn an_app_that_ends_before_the_faults_proves_nothing() {
    let (_permit, place) = (reserve_nodes(1).await, Place::new());
    let expected = ["The app exited with 0 before any fault.", "$CHAOS_DONE_FILE"];
    check(&place.run("true").output().unwrap(), 3, &expected);
}

#[tokio::test]
#[ignore = "slow: runs a chaos scenario"]
async fn an_interrupted_run_ends_its_app_and_keeps_its_output() {
    let (_permit, place) = (reserve_nodes(1).await, Place::new());
    let harness = start(place.run(&format!("echo begun; {GRANDCHILD}; sleep 600")));
    place.grandchild().await;
    let pid = rustix::process::Pid::from_child(&harness);
    rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
    check(&harness.wait_with_output().unwrap(), 4, &["The app was ended with the run.", "  begun"]);
    place.check_that_nothing_is_left();
}

#[test]
fn the_supervisor_reports_a_crash_and_ends_what_the_app_has_left() {
    let place = Place::new();
    let app = format!("{GRANDCHILD}; kill -KILL $$");
    let mut supervisor = start(place.chaos(&["supervise", "--", &app]));
    let _harness = supervisor.stdin.take();
    let output = supervisor.wait_with_output().unwrap();
    assert_eq!((output.status.code(), output.stdout.as_slice()), (Some(0), b"9\n".as_slice()));
    place.check_that_nothing_is_left();
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux, to adopt orphans")]
async fn a_daemon_that_ignores_sigterm_ends_when_the_harness_is_gone() {
    let place = Place::new();
    let app = "setsid sh -c 'trap \"\" TERM; sleep 600 & echo $! > pid; wait' & sleep 600";
    let supervisor = start(place.chaos(&["supervise", "--", app]));
    let daemon = place.grandchild().await;
    // This closes its standard input.
    let output = supervisor.wait_with_output().unwrap();
    assert_eq!((output.status.code(), output.stdout.len()), (Some(0), 0));
    assert!(!daemon.is_alive());
}

#[test]
fn check_only_validates_a_scenario() {
    let place = Place::new();
    let validated = |text: &str| {
        std::fs::write(place.file("it.toml"), text).unwrap();
        place.chaos(&["run", "--check", "it.toml", "--app", "touch ran"]).output().unwrap()
    };
    check(&validated(SCENARIO), 0, &["valid", "tiny"]);
    check(&validated(&SCENARIO.replace("rate", "speed")), 4, &["it.toml:", "speed"]);
    let setting = format!("node_settings = [\"placement.dwon_ms=1\"]{SCENARIO}");
    check(&validated(&setting), 4, &["node_settings", "dwon_ms"]);
    check(&validated(&format!("app = \"touch ran\"{SCENARIO}")), 4, &["unknown field `app`"]);
    let on_etcd = |name| place.chaos(&["run", "--check", name, "--system", "etcd"]).output();
    check(&on_etcd("smoke").unwrap(), 0, &["valid"]);
    check(&on_etcd("tiny.toml").unwrap(), 4, &["etcd is run on three nodes"]);
    assert!(!["ran", "chaos-runs"].iter().any(|name| place.file(name).exists()));
}
