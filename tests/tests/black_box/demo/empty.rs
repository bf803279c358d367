//! `demo --empty`: what it prints, that many run at once, and that none leaves anything behind.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anchorhold_client::{Client, ClientConfig, v1};
use anchorhold_cluster::{ProcessIdentity, StateFile, http_get};
use anchorhold_tests::binary::anchorhold;
use anchorhold_tests::cluster::reserve_nodes;
use anchorhold_tests::wait;
use rustix::process::{Pid, Signal, kill_process};

/// A process that is killed when this is dropped.
struct Started(Child);

/// What a demo has printed, and its processes.
struct Ready {
    endpoint: String,
    api_key: String,
    data_dir: String,
    /// The demo and its node.
    processes: [ProcessIdentity; 2],
}

impl Started {
    /// Everything that the command may write to is `home`.
    fn new(command: &mut Command, home: &Path) -> Self {
        let variables = ["HOME", "TMPDIR", "XDG_RUNTIME_DIR", "XDG_CONFIG_HOME"];
        command.env_clear().envs(variables.map(|name| (name, home))).current_dir(home);
        Self(command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap())
    }

    fn demo(home: &Path, flags: &[&str]) -> Self {
        Self::new(Command::new(anchorhold().unwrap()).args(["demo", "--empty"]).args(flags), home)
    }

    fn lines(&mut self) -> impl Iterator<Item = String> {
        BufReader::new(self.0.stdout.as_mut().unwrap()).lines().map(Result::unwrap)
    }

    fn ready(&mut self) -> Ready {
        let line: serde_json::Value = serde_json::from_str(&self.lines().next().unwrap()).unwrap();
        let [endpoint, api_key, data_dir] =
            ["endpoint", "api_key", "data_dir"].map(|it| line[it].as_str().unwrap().to_owned());
        let state = StateFile::of(Path::new(&data_dir)).read().unwrap().unwrap();
        let processes = [state.owner.unwrap(), state.nodes[0].process.clone().unwrap()];
        Ready { endpoint, api_key, data_dir, processes }
    }

    fn stop(&mut self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
        assert!(self.0.wait().unwrap().success());
    }
}

impl Drop for Started {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

impl Ready {
    async fn client(&self, api_key: &str) -> Client {
        let (endpoints, api_key) = (vec![self.endpoint.clone()], api_key.to_owned());
        Client::connect(ClientConfig { endpoints, api_key, ..Default::default() }).await.unwrap()
    }

    fn runs(&self) -> bool {
        self.processes.iter().any(ProcessIdentity::is_alive)
    }

    async fn wait_until_ended(&self) {
        wait::until("the demo and its node have ended", || async {
            if self.runs() { Err("one runs") } else { Ok(()) }
        })
        .await;
    }
}

fn entries(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).unwrap();
    entries.map(|entry| entry.unwrap().path().display().to_string()).collect()
}

#[tokio::test]
async fn eight_run_side_by_side_and_leave_nothing() {
    let (_permit, home) = (reserve_nodes(8).await, tempfile::tempdir().unwrap());
    let mut demos = [(); 8].map(|()| Started::demo(home.path(), &["-o=json"]));
    let all = demos.each_mut().map(Started::ready);
    for ready in &all {
        let backend = ready.client(&ready.api_key).await;
        let pose = Some(v1::Pose::on_earth(47.0, 8.0, 0.0));
        let anchor = v1::Anchor { pose, alias: "door".to_owned(), ..Default::default() };
        // The alias would be taken if two shared their data.
        let id = backend.create_anchor(anchor).await.unwrap().anchor.unwrap().id;
        let feature_map = Some(v1::FeatureMap { format: "own/1".to_owned(), content: "m".into() });
        let map = feature_map.clone();
        let set = v1::SetFeatureMapRequest { id: id.clone(), feature_map, ..Default::default() };
        backend.set_feature_map(set).await.unwrap();
        let subject = "ann".to_owned();
        let token = v1::CreateTokenRequest { subject, maps: true, ..Default::default() };
        let phone = ready.client(&backend.create_token(token).await.unwrap().token).await;
        assert_eq!(phone.get_feature_map(id.as_str()).await.unwrap().feature_map, map);
        let address = ready.endpoint.strip_prefix("http://").unwrap().parse().unwrap();
        assert_eq!(http_get(address, "/console/").await.unwrap().status, 200);
    }
    // Neither a context nor the file by which other commands find a demo.
    assert_eq!(entries(home.path()).len(), 8, "{:?}", entries(home.path()));
    let signals = [Signal::INT, Signal::TERM, Signal::HUP].into_iter().cycle();
    for ((demo, ready), signal) in demos.iter_mut().zip(&all).zip(signals) {
        demo.stop(signal);
        assert!(!ready.runs(), "after {signal:?}");
    }
    assert_eq!(entries(home.path()), [""; 0]);
}

#[tokio::test]
async fn a_shell_with_the_printed_lines_reaches_the_node() {
    let (_permit, home) = (reserve_nodes(1).await, tempfile::tempdir().unwrap());
    let mut demo = Started::demo(home.path(), &["--tls"]);
    let exports = Vec::from_iter(demo.lines().take(3)).join("\n");
    let script = format!("{exports}\n\"$0\" anchor list -o json");
    let mut shell = Command::new("/bin/sh");
    let mut list =
        Started::new(shell.args(["-c", &script]).arg(anchorhold().unwrap()), home.path());
    assert_eq!(Vec::from_iter(list.lines()), ["[]"]);
    demo.stop(Signal::TERM);
}

#[tokio::test]
async fn it_ends_with_a_parent_that_is_killed() {
    let (_permit, home) = (reserve_nodes(1).await, tempfile::tempdir().unwrap());
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", "\"$0\" demo --empty -o json & wait"]).arg(anchorhold().unwrap());
    let mut parent = Started::new(&mut shell, home.path());
    let ready = parent.ready();
    drop(parent);
    ready.wait_until_ended().await;
    assert_eq!(entries(home.path()), [""; 0]);
}

#[tokio::test]
async fn the_next_start_removes_the_data_of_one_that_was_killed_and_no_other() {
    let (_permit, home) = (reserve_nodes(2).await, tempfile::tempdir().unwrap());
    let [mut killed, mut running] = [(); 2].map(|()| Started::demo(home.path(), &["-o=json"]));
    let (abandoned, used) = (killed.ready(), running.ready());
    drop(killed);
    abandoned.wait_until_ended().await;
    assert!(Path::new(&abandoned.data_dir).exists());
    let mut next = Started::demo(home.path(), &["-o=json"]);
    next.ready();
    next.stop(Signal::TERM);
    assert_eq!(entries(home.path()), [used.data_dir.as_str()]);

    // A demo whose node dies fails, so that no test waits for it.
    used.processes[1].kill().unwrap();
    assert_eq!(running.0.wait().unwrap().code(), Some(1));
    assert_eq!(entries(home.path()), [""; 0]);
}

#[tokio::test]
async fn the_next_start_keeps_the_data_of_a_killed_one_that_was_renamed_or_resumed() {
    let (_permit, home) = (reserve_nodes(1).await, tempfile::tempdir().unwrap());
    let mut killed = Started::demo(home.path(), &["-o=json"]);
    let ready = killed.ready();
    drop(killed);
    ready.wait_until_ended().await;
    let (original, saved) = (Path::new(&ready.data_dir), format!("{}.saved", ready.data_dir));
    let survives_a_start = || {
        let mut next = Started::demo(home.path(), &["-o=json"]);
        next.ready();
        next.stop(Signal::TERM);
        original.join("admin.key").exists()
    };
    std::fs::rename(original, &saved).unwrap();
    std::os::unix::fs::symlink(&saved, original).unwrap();
    assert!(survives_a_start(), "the renamed directory, or the link to it, is gone");

    std::fs::remove_file(original).unwrap();
    std::fs::rename(&saved, original).unwrap();
    // As a demo with --data-dir leaves it.
    let cleared = StateFile::of(original).update(|state| Ok(state.owner.take()));
    let dead_owner = cleared.unwrap();
    assert!(survives_a_start(), "the resumed directory is gone");

    // One that was killed leaves its process as the owner.
    let mut resume = Command::new(anchorhold().unwrap());
    resume.args(["demo", "--set=no_such_setting=1", "--data-dir", &ready.data_dir]);
    assert!(!Started::new(&mut resume, home.path()).0.wait().unwrap().success());
    let restored = StateFile::of(original).update(|state| {
        state.owner = dead_owner;
        Ok(())
    });
    restored.unwrap();
    assert!(survives_a_start(), "the directory of a resumed demo that was killed is gone");
}

#[test]
fn a_wrong_flag_or_setting_fails_and_leaves_nothing() {
    let home = tempfile::tempdir().unwrap();
    for (flag, code) in [("--data-dir=data", 2), ("--set=no_such_setting=1", 1)] {
        let mut demo = Started::demo(home.path(), &[flag]);
        assert_eq!(demo.lines().next(), None);
        assert_eq!(demo.0.wait().unwrap().code(), Some(code), "{flag}");
        assert_eq!(entries(home.path()), [""; 0]);
    }
}
