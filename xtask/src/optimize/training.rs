//! The load that the profile is taken of: the binary's own commands, and calls in JSON, against a
//! demo of three nodes.
//!
//! Its sizes, shard count, concurrency and seed differ from those of `benches/`. Code that it does
//! not run stays as fast as it was.

mod notes;

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;

/// The demo itself adds an import, and the hosting and resolving of a sample.
const LOAD: [&str; 17] = [
    "bench write --batch 100 --bytes 60 --clients 2",
    "bench write --bytes 120 --clients 3 --unary",
    "bench write --bytes 90 --clients 100",
    "bench locate -k 7 --consistency linearizable --clients 3 --unary",
    "bench write --bytes 700 --clients 40 --unary",
    "bench write --bytes 400 --clients 2",
    "bench locate -k 15 --consistency linearizable --clients 12 --unary --horizontal",
    "bench locate -k 5 --consistency linearizable --clients 6",
    "bench locate -k 12 --consistency local --clients 2 --unary",
    "bench locate -k 20 --consistency bounded:2 --clients 6 --unary",
    "bench read --clients 3 --unary",
    "bench read --batch 8 --consistency local --clients 6",
    "anchor list --limit 3000",
    "locate --within 10,10,40,60",
    "locate --near 40,-100 --radius-m 500000 -k 30",
    "bench crowd --watchers 20 --rate 50",
    "bench localize --anchors 6 --landmarks 1200 --clutter 500 --clients 1",
];
/// So many of the first commands also run over TLS.
const TLS_COMMANDS: usize = 4;
const BENCH_FLAGS: &str = "--duration 1 --warm-up 100ms --seed 6480";
/// The small cache makes some reads miss it, as in a large store. The short history makes a watch
/// catch up by listing.
const DEMO: &str = "demo --data-dir cluster --set disk.state_cache_bytes_max=8388608 \
                    --set limits.watch_history_bytes_max=1048576";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const POLLS_MAX: u32 = 1_500;

/// Loads nodes of `instrumented` by the commands of `client`, and waits until they have ended.
/// Returns their pids, which name their profiles. `directory` is left behind only by a failure.
pub(super) fn run(
    instrumented: &Path,
    client: &Path,
    directory: &Path,
    has_tls: bool,
) -> anyhow::Result<Vec<u64>> {
    fs::create_dir(directory)?;
    eprintln!("    starting three nodes{}", if has_tls { " with TLS" } else { "" });
    let log = File::create(directory.join("demo.log"))?;
    let mut start = isolated(instrumented, directory, DEMO);
    start.args(has_tls.then_some("--tls")).stdout(log.try_clone()?).stderr(log);
    let mut demo = Demo(start.spawn().context("the instrumented binary did not start")?);
    wait_until("the demo to start", || {
        ensure!(demo.0.try_wait()?.is_none(), "the demo has ended");
        Ok(fs::read_to_string(directory.join("demo.log"))?.contains("Ctrl-C ends"))
    })?;
    let state: Value = serde_json::from_slice(&fs::read(directory.join("cluster/cluster.json"))?)?;
    let nodes = || state["nodes"].as_array().into_iter().flatten();
    let pids = Vec::from_iter(nodes().filter_map(|node| node["process"]["pid"].as_u64()));
    ensure!(pids.len() == 3, "only {} of 3 nodes run", pids.len());
    let addresses = Vec::from_iter(nodes().filter_map(|node| node["client_address"].as_str()));
    ensure!(addresses.len() == 3, "only {} of 3 nodes have an address", addresses.len());
    let loaded = if has_tls {
        load(client, directory, "training --shards 7", &LOAD[..TLS_COMMANDS]).map(drop)
    } else {
        load_all(client, directory, &addresses)
    };
    drop(demo);
    // An orphan stays a zombie where nobody reaps it, as in a container build. It has no `exe`.
    let has_ended = |pid| !Path::new(&format!("/proc/{pid}/exe")).exists();
    wait_until("the nodes to end", || Ok(pids.iter().all(has_ended)))?;
    loaded?;
    fs::remove_dir_all(directory)?;
    Ok(pids)
}

fn load_all(client: &Path, directory: &Path, addresses: &[&str]) -> anyhow::Result<()> {
    load(client, directory, "training --shards 7", &LOAD)?;
    notes::write_files(directory)?;
    let key = load(client, directory, "notes", &notes::COMMANDS)?;
    eprintln!("    calls in JSON");
    notes::call_in_json(addresses, &key)
}

/// Runs commands in a new account, given as the arguments of `account create`. Returns its key.
fn load(client: &Path, directory: &Path, account: &str, lines: &[&str]) -> anyhow::Result<String> {
    let command =
        |line: &str| isolated(client, directory, &format!("{line} --demo cluster -o json"));
    let account = finish(&mut command(&format!("account create {account}")))?;
    let account: Value = serde_json::from_slice(&account)?;
    let key = account["api_key"].as_str().context("the new account has no key")?;
    for (index, line) in lines.iter().enumerate() {
        eprintln!("    {} of {}: {line}", index + 1, lines.len());
        let flags = if line.starts_with("bench") { BENCH_FLAGS } else { "" };
        finish(command(&format!("{line} {flags}")).env("ANCHORHOLD_API_KEY", key))?;
    }
    Ok(key.to_owned())
}

/// Checks that a binary starts a cluster, serves it, and loses nothing with a zone.
pub(super) fn check(binary: &Path, scratch: &Path) -> anyhow::Result<()> {
    eprintln!("    checking the result: demo --once");
    finish(&mut isolated(binary, scratch, "demo --once --data-dir check")).map(drop)
}

/// A command that sees none of the user's clusters, contexts or demos.
fn isolated(binary: &Path, directory: &Path, line: &str) -> Command {
    let mut command = Command::new(binary);
    command.args(line.split_whitespace()).current_dir(directory).stdin(Stdio::null());
    command.env_clear().env("HOME", directory).env("XDG_RUNTIME_DIR", directory);
    command
}

/// The standard output of a command that must succeed. An error ends with its last messages.
pub(super) fn finish(command: &mut Command) -> anyhow::Result<Vec<u8>> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.output().with_context(|| format!("{program} did not start"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    let lines = Vec::from_iter(errors.lines());
    let last = lines[lines.len().saturating_sub(40)..].join("\n");
    ensure!(output.status.success(), "{program}: {}\n{last}", output.status);
    Ok(output.stdout)
}

fn wait_until(what: &str, mut holds: impl FnMut() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    for _ in 0..POLLS_MAX {
        if holds()? {
            return Ok(());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    bail!("waited {} s for {what}", (POLL_INTERVAL * POLLS_MAX).as_secs())
}

/// Killed when dropped. Its nodes then see their input end, shut down and write their profiles.
/// After a SIGTERM it would kill them instead.
struct Demo(Child);

impl Drop for Demo {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}
