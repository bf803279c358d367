//! `anchorhold debug log ls|verify|dump`, `debug state verify`, `debug snapshot verify`: looks at the
//! data directory of a node that does not run, or asks one that does, and changes nothing.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};

use anchorhold_commands::context::exit::{Exit, Failure};
use anchorhold_commands::context::output::{self, Format};
use anchorhold_commands::context::{ClientArgs, Context};
use anchorhold_model::{ShardId, Timestamp};
use anchorhold_server::maintenance::inspect::{self, GroupReport, InspectedLog, Inspection};
use anyhow::{Context as _, bail};
use clap::{Args, Subcommand};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::Command;

use crate::node::bundle::{self, BundleArgs};
use crate::node::debug_online::Online;
use crate::node::debug_views::{
    Checked, EntryView, GroupView, LogVerdict, ReplicaView, SnapshotView, StateVerdict, damaged,
    print_entries, print_groups, print_snapshots,
};

/// `anchorhold debug`.
#[derive(Args, Debug)]
pub(crate) struct DebugArgs {
    #[command(flatten)]
    client: ClientArgs,
    #[command(subcommand)]
    command: DebugCommand,
}

#[derive(Subcommand, Debug)]
enum DebugCommand {
    /// Inspect the Raft log
    #[command(subcommand)]
    Log(LogCommand),
    /// Inspect the applied state
    #[command(subcommand)]
    State(StateCommand),
    /// Inspect the snapshot files
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Pack the cluster's status, metrics and configuration into one .tar.gz for a bug report
    ///
    /// The bundle contains no keys and no anchors. It does contain addresses, names and shard
    /// ranges, which reveal locations. Parts that cannot be fetched are listed in its manifest.json
    /// and do not change the exit code.
    Bundle(BundleArgs),
}

#[derive(Args, Debug)]
struct Subject {
    /// The node's data directory; the node must be stopped
    #[arg(long, value_name = "DIR", default_value = "anchorhold-data")]
    data_dir: PathBuf,
    /// Query this running node, as `node list` names it, instead of reading a directory
    #[arg(long, value_name = "NODE", conflicts_with = "data_dir")]
    node: Option<String>,
}

#[derive(Args, Debug)]
struct Paced {
    #[command(flatten)]
    subject: Subject,
    /// Maximum read rate of a running node, in MiB per second
    #[arg(long, value_name = "MIB", default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..=1 << 20))]
    rate: u64,
}

#[derive(Subcommand, Debug)]
enum LogCommand {
    /// List the Raft groups in the log
    #[command(visible_alias = "list")]
    Ls(Subject),
    /// Check the log for corruption; exit code 7 if it is damaged
    ///
    /// For a stopped node (--data-dir), reads the whole log. A running node (--node) reads only its
    /// live entries: stop it to check frames, votes and seals too.
    Verify(Paced),
    /// List the entries of one group
    Dump {
        #[command(flatten)]
        subject: Subject,
        /// The group's shard, such as s12; 0 is the catalog
        #[arg(long, value_parser = anchorhold_commands::context::lookup::parse_shard)]
        shard: u64,
        /// First log index to list
        #[arg(long, default_value_t = 0)]
        from: u64,
        /// Maximum number of entries to list
        #[arg(long, default_value_t = 1_000)]
        limit: u64,
    },
}

#[derive(Subcommand, Debug)]
enum StateCommand {
    /// Check that every row can be read and decoded; exit code 7 if not
    Verify {
        #[command(flatten)]
        paced: Paced,
        /// Directory for a temporary copy of the state; needs as much free space as the state takes
        #[arg(long, value_name = "DIR", conflicts_with = "node")]
        scratch: Option<PathBuf>,
    },
    /// The part of `verify` that runs in a process of its own
    #[command(hide = true)]
    VerifyCopy { data_dir: PathBuf, copy: PathBuf },
}

#[derive(Subcommand, Debug)]
enum SnapshotCommand {
    /// Check every snapshot file for corruption; exit code 7 if one is damaged
    Verify(Subject),
}

/// Runs `anchorhold debug`.
///
/// # Errors
/// Exit code 4 if there is nothing to look at, 5 if the directory's node runs, 7 if something is
/// damaged, and as the cluster says.
pub(crate) async fn run(args: DebugArgs) -> anyhow::Result<()> {
    let output = args.client.output;
    match args.command {
        DebugCommand::Bundle(it) => bundle::run(&Context::resolve(&args.client)?, &it).await,
        DebugCommand::Log(LogCommand::Ls(at)) => match online(&args.client, &at, 0).await? {
            Some(online) => online.log_ls(output).await,
            None => log_ls(&at.data_dir, output),
        },
        DebugCommand::Log(LogCommand::Verify(Paced { subject, rate })) => {
            match online(&args.client, &subject, rate).await? {
                Some(online) => online.log_verify(output).await,
                None => log_verify(&subject.data_dir, output),
            }
        }
        DebugCommand::Log(LogCommand::Dump { subject, shard, from, limit }) => {
            match online(&args.client, &subject, 0).await? {
                Some(online) => online.log_dump(shard, from, limit, output).await,
                None => log_dump(&subject.data_dir, shard, from, limit, output),
            }
        }
        DebugCommand::State(StateCommand::Verify { paced, scratch }) => {
            let Paced { subject, rate } = paced;
            match online(&args.client, &subject, rate).await? {
                Some(online) => online.state_verify(output).await,
                None => {
                    let scratch = scratch.unwrap_or_else(std::env::temp_dir);
                    state_verify(&subject.data_dir, &scratch, output).await
                }
            }
        }
        DebugCommand::State(StateCommand::VerifyCopy { data_dir, copy }) => {
            verify_copy(&data_dir, &copy)
        }
        DebugCommand::Snapshot(SnapshotCommand::Verify(at)) => {
            match online(&args.client, &at, 0).await? {
                Some(online) => online.snapshot_verify(output).await,
                None => snapshot_verify(&at.data_dir, output),
            }
        }
    }
}

/// The node that is meant, if one is; `rate` in MiB per second.
async fn online(
    client: &ClientArgs,
    subject: &Subject,
    rate: u64,
) -> anyhow::Result<Option<Online>> {
    match &subject.node {
        Some(node) => Ok(Some(Online::new(&Context::resolve(client)?, node, rate << 20).await?)),
        None => Ok(None),
    }
}

fn open(dir: &Path) -> anyhow::Result<Inspection> {
    Inspection::open(dir).map_err(|error| {
        let (exit, next) = match error {
            inspect::InspectError::NoDataDir { .. } => (Exit::NotFound, ""),
            inspect::InspectError::InUse { .. } => {
                (Exit::Conflict, "ask the node itself: --node ID; `node list` shows the ids")
            }
            inspect::InspectError::Io { .. } | inspect::InspectError::Format(_) => {
                (Exit::Failed, "")
            }
        };
        anyhow::Error::new(Failure::new(exit, format!("{:#}", anyhow::Error::new(error)), next))
    })
}

fn open_log(dir: &Path) -> anyhow::Result<InspectedLog> {
    open(dir)?.log()?.map_err(|damage| damaged(&damage))
}

pub(super) fn no_shard(shard: u64) -> Failure {
    // A number without an epoch is no id, and would be shown as that of another shard.
    let id = ShardId(shard);
    let shown = if id.cluster_epoch() == 0 { shard.to_string() } else { id.to_string() };
    Failure::new(
        Exit::NotFound,
        format!("the log has no shard {shown}"),
        "`anchorhold debug log ls` lists its shards",
    )
}

fn log_ls(dir: &Path, output: Format) -> anyhow::Result<()> {
    let groups = open_log(dir)?.groups().map_err(|damage| damaged(&damage))?;
    let views: Vec<GroupView> = groups.iter().map(group_view).collect();
    print_groups(output, &views)
}

fn log_verify(dir: &Path, output: Format) -> anyhow::Result<()> {
    let inspection = open(dir)?;
    let verdict = match inspection.log()?.and_then(|log| Ok((log.size(), log.groups()?))) {
        Ok(((disk_bytes, segments), groups)) => LogVerdict {
            intact: true,
            checked: Checked::Everything,
            segments,
            disk_bytes,
            groups: groups.len(),
            entries: groups.iter().map(|group| group.entries).sum(),
            entry_bytes: groups.iter().map(|group| group.bytes).sum(),
            damage: None,
        },
        Err(damage) => LogVerdict { damage: Some(damage), ..LogVerdict::default() },
    };
    verdict.print(output)
}

fn log_dump(dir: &Path, shard: u64, from: u64, limit: u64, output: Format) -> anyhow::Result<()> {
    let log = open_log(dir)?;
    let groups = log.groups().map_err(|damage| damaged(&damage))?;
    let group = groups.iter().map(|group| group.group).filter(|group| group.shard == shard).max();
    let group = group.ok_or_else(|| no_shard(shard))?;
    let mut views = Vec::new();
    let read = log.read(group, from..from.saturating_add(limit), &mut |entry, summary| {
        let summary = summary.as_ref();
        views.push(EntryView {
            index: entry.position.index,
            term: entry.position.term,
            kind: summary.map_or_else(|error| format!("?? {error}"), |one| one.kind.to_owned()),
            commands: summary.map_or(0, |one| one.commands as u64),
            time: summary.ok().and_then(|one| one.time).map(time_text),
            bytes: entry.content.len() as u64,
        });
    });
    read.map_err(|damage| damaged(&damage))?;
    print_entries(output, &views)
}

fn time_text(time: Timestamp) -> String {
    let seconds = i64::try_from(time.0 / 1_000).unwrap_or(i64::MAX);
    let nanos = i32::try_from(time.0 % 1_000 * 1_000_000).unwrap_or(0);
    prost_types::Timestamp { seconds, nanos }.to_string()
}

/// A directory that is gone when this is dropped.
struct Scratch(PathBuf);

impl Scratch {
    /// Makes one that nobody else can read: what is copied there is nobody else's, either.
    fn new(parent: &Path) -> anyhow::Result<Self> {
        let path = parent.join(format!("anchorhold-state-{}", std::process::id()));
        fs::create_dir_all(parent)
            .and_then(|()| DirBuilder::new().mode(0o700).create(&path))
            .with_context(|| format!("cannot make {}", path.display()))?;
        Ok(Self(path))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            output::tell(&format!("cannot remove the copy in {}: {error}", self.0.display()));
        }
    }
}

/// Copies and checks a state in a process of its own, which can be ended at any time.
async fn state_verify(dir: &Path, scratch: &Path, output: Format) -> anyhow::Result<()> {
    // The node cannot start meanwhile.
    let _inspection = open(dir)?;
    // Heard from now on: an end before its time would leave the copy behind.
    let stop = anchorhold_commands::context::signal::stop_signal()?;
    let scratch = Scratch::new(scratch)?;
    let own = std::env::current_exe().context("cannot find this binary")?;
    let mut check = Command::new(own)
        .args(["debug", "state", "verify-copy", "--"])
        .arg(dir)
        .arg(&scratch.0)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .context("cannot start the check")?;
    let (found, said) = (check.stdout.take(), check.stderr.take());
    let ended = async { tokio::try_join!(check.wait(), read_all(found), read_all(said)) };
    let (status, found, said) = tokio::select! {
        // Ctrl-C ends the check as well: that is no finding.
        biased;
        () = stop => {
            // Waits until it has ended: what is removed must not be written any more.
            drop(check.kill().await);
            bail!("interrupted");
        }
        ended = ended => ended.context("cannot follow the check")?,
    };
    let verdict = match serde_json::from_slice::<StateVerdict>(&found) {
        Ok(verdict) if status.success() => verdict,
        Ok(_) | Err(_) if has_crashed(status) => {
            StateVerdict::damaged(inspect::state_check_ended(&status.to_string()))
        }
        Ok(_) | Err(_) => {
            let said = String::from_utf8_lossy(&said);
            let problem = format!("the state could not be checked ({status})\n{said}");
            let next =
                "the copy needs as much disk space as the state; --scratch names another directory";
            return Err(Failure::new(Exit::Failed, problem.trim_end(), next).into());
        }
    };
    verdict.print(output)
}

/// What a process writes to one of its pipes, to the end.
async fn read_all(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(mut pipe) = pipe {
        pipe.read_to_end(&mut bytes).await?;
    }
    Ok(bytes)
}

/// Whether a check has ended over what it read: the state engine panics at some damage, which aborts a
/// released process. One that was killed, or that failed, says nothing of the state.
fn has_crashed(status: ExitStatus) -> bool {
    const PANICKED: i32 = 101;
    const SIGABRT: i32 = 6;
    const SIGSEGV: i32 = 11;
    status.code() == Some(PANICKED) || matches!(status.signal(), Some(SIGABRT | SIGSEGV))
}

fn verify_copy(dir: &Path, copy: &Path) -> anyhow::Result<()> {
    open(dir)?.copy_state(copy)?;
    let verdict = match inspect::verify_state_copy(copy)? {
        Ok(found) => StateVerdict {
            intact: true,
            anchors: found.anchors,
            operations: found.operations,
            catalog_rows: found.catalog_rows,
            bytes: found.bytes,
            replicas: found
                .replicas
                .into_iter()
                .map(|replica| ReplicaView {
                    shard: replica.shard.0,
                    applied_index: replica.applied.map(|(_, index)| index),
                    anchors: replica.anchors,
                    is_installing: replica.is_installing,
                })
                .collect(),
            damage: None,
        },
        Err(damage) => StateVerdict::damaged(damage),
    };
    output::print_text(&serde_json::to_string(&verdict)?)
}

fn snapshot_verify(dir: &Path, output: Format) -> anyhow::Result<()> {
    let reports = open(dir)?.snapshots()?;
    let views: Vec<SnapshotView> = reports.into_iter().map(snapshot_view).collect();
    print_snapshots(output, &views)
}

fn snapshot_view(report: inspect::SnapshotReport) -> SnapshotView {
    let damage = report.found.as_ref().err().cloned();
    let found = report.found.ok();
    let found = found.as_ref();
    SnapshotView {
        file: report.name,
        intact: damage.is_none(),
        shard: found.map(|found| found.group.shard),
        incarnation: found.map(|found| found.group.incarnation),
        index: found.and_then(|found| found.index),
        rows: found.map_or(0, |found| found.rows),
        anchors: found.and_then(|found| found.anchors),
        bytes: found.map_or(0, |found| found.bytes),
        digest: found.map(|found| found.digest.clone()),
        damage,
    }
}

fn group_view(report: &GroupReport) -> GroupView {
    let state = &report.state;
    GroupView {
        shard: report.group.shard,
        incarnation: report.group.incarnation,
        term: state.hard_state.map(|hard| hard.term),
        voted_for: state.hard_state.and_then(|hard| hard.voted_for),
        purged_index: state.purged.map(|purged| purged.index),
        first_index: report.first,
        last_index: report.first.and(state.last).map(|last| last.index),
        entries: report.entries,
        bytes: report.bytes,
        // A log with damage is not listed at all.
        lost: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_crash_says_that_a_state_is_damaged() {
        let exited = |code: i32| ExitStatus::from_raw(code << 8);
        assert!(has_crashed(exited(101)));
        assert!(has_crashed(ExitStatus::from_raw(6)));
        // A disk without room for the copy, and a machine without memory.
        assert!(!has_crashed(exited(1)));
        assert!(!has_crashed(ExitStatus::from_raw(9)));
    }
}
