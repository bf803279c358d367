//! The second terminal beside a cluster that is run as `anchorhold demo` runs its own.

use std::cell::{RefCell, RefMut};
use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use anchorhold_cluster::{ClusterState, ProcessCluster};
use anchorhold_tests::binary;
use anchorhold_tests::wait::{LIVENESS_MAX, until};
use serde_json::Value;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A cluster, and commands that are run in its directory with its keys.
pub(crate) struct Terminal {
    // Dropped in this order: the processes, their files.
    cluster: RefCell<ProcessCluster>,
    directory: tempfile::TempDir,
    pub(crate) api_key: String,
}

/// How a command has ended.
#[derive(Debug)]
struct Ended {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

impl Terminal {
    /// `directory` is the cluster's, and holds the account's key in `api.key`.
    pub(crate) fn new(cluster: ProcessCluster, directory: tempfile::TempDir) -> Self {
        let api_key = fs::read_to_string(directory.path().join("api.key")).unwrap();
        Self { cluster: RefCell::new(cluster), directory, api_key }
    }

    pub(crate) fn cluster(&self) -> RefMut<'_, ProcessCluster> {
        self.cluster.borrow_mut()
    }

    pub(crate) fn state(&self) -> ClusterState {
        self.cluster.borrow().state().unwrap()
    }

    pub(crate) fn read(&self, file: &str) -> String {
        fs::read_to_string(self.directory.path().join(file)).unwrap()
    }

    pub(crate) fn write(&self, file: &str, text: &str) {
        fs::write(self.directory.path().join(file), text).unwrap();
    }

    pub(crate) fn start_without_waiting(&self, region: &str) {
        let mut cluster = self.cluster.borrow_mut();
        for name in cluster.region_nodes(region).unwrap() {
            cluster.start_node(&name).unwrap();
        }
    }

    /// Runs a command, and meanwhile starts the nodes that it asks for.
    #[track_caller]
    fn run(&self, line: &str) -> Ended {
        let directory = self.directory.path();
        let file = |name| fs::File::create(directory.join(name)).unwrap();
        let mut command = Command::new(binary::anchorhold().unwrap());
        command.args(line.split(' ')).current_dir(directory).env_clear();
        command.env("ANCHORHOLD_DEMO", directory).env("ANCHORHOLD_API_KEY", &self.api_key);
        command.env("ANCHORHOLD_ADMIN_KEY_FILE", self.state().admin_key_file);
        command.stdin(Stdio::null()).stdout(file("stdout")).stderr(file("stderr"));
        let mut child = command.spawn().unwrap();
        let deadline = tokio::time::Instant::now() + 2 * LIVENESS_MAX;
        while child.try_wait().unwrap().is_none() {
            self.cluster.borrow_mut().reconcile().unwrap();
            if deadline < tokio::time::Instant::now() {
                child.kill().unwrap();
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        let code = child.wait().unwrap().code();
        assert!(code.is_some(), "`{line}` did not end: {}", self.read("stderr"));
        Ended { code, stdout: self.read("stdout"), stderr: self.read("stderr") }
    }

    #[track_caller]
    fn succeeds(&self, line: &str) -> Ended {
        let ended = self.run(line);
        assert_eq!(ended.code, Some(0), "`{line}`: {}", ended.stderr);
        ended
    }

    /// The result of a command that must succeed.
    #[track_caller]
    pub(crate) fn stdout(&self, line: &str) -> String {
        self.succeeds(line).stdout
    }

    /// The hints of a command that must succeed.
    #[track_caller]
    pub(crate) fn stderr(&self, line: &str) -> String {
        self.succeeds(line).stderr
    }

    #[track_caller]
    pub(crate) fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.stdout(&format!("{line} -o json"))).unwrap()
    }

    /// Repeats a command until it succeeds, and returns its result.
    pub(crate) async fn eventually(&self, line: &str) -> String {
        until(line, || async {
            let ended = self.run(line);
            if ended.code == Some(0) { Ok(ended.stdout) } else { Err(ended) }
        })
        .await
    }

    /// Repeats a command until it ends with this code, and says these words on standard error.
    pub(crate) async fn eventually_fails(&self, line: &str, code: i32, words: &str) {
        until(line, || async {
            let ended = self.run(line);
            if ended.code == Some(code) && ended.stderr.contains(words) {
                Ok(())
            } else {
                Err(ended)
            }
        })
        .await;
    }

    /// Checks that a command ends with this code, and says these words on standard error.
    #[track_caller]
    pub(crate) fn fails(&self, line: &str, code: i32, words: &str) {
        let ended = self.run(line);
        assert!(ended.code == Some(code) && ended.stderr.contains(words), "`{line}`: {ended:?}");
    }

    /// Runs a command that must fail, with a code that depends on the node that it reaches.
    pub(crate) fn fails_somehow(&self, line: &str) {
        let ended = self.run(line);
        assert!(ended.code.is_some_and(|code| code != 0), "`{line}`: {ended:?}");
    }
}

/// A test that failed leaves the nodes' logs and data behind.
impl Drop for Terminal {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.directory.disable_cleanup(true);
            eprintln!("the nodes' logs and data are kept in {}", self.directory.path().display());
        }
    }
}
