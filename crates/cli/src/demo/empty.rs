//! `demo --empty`: one node with one account, for an app's tests.
//!
//! Many run at once, so each has its own ports and temporary directory, and none becomes the demo that
//! other commands find. It holds a file lock in its directory while it runs. The next start removes the
//! directory of one that was killed, unless somebody has copied, renamed or resumed it.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anchorhold_client::AdminClient;
use anchorhold_cluster::{Event, NodeState, StateFile, Topology, user_id};
use anchorhold_commands::context::output::{self, Format, facts, tell, tell_lines};
use anchorhold_commands::context::quoted;
use anyhow::{Context as _, bail};
use rustix::process::getppid;
use serde::Serialize;
use tempfile::TempDir;
use tokio::time::sleep;

use super::{DemoArgs, RECONCILE_INTERVAL, client_config, describe, launch, loading};

const TOPOLOGY: &str = include_str!("../../../../cluster/one-node.toml");
const DIRECTORY_PREFIX: &str = "anchorhold-empty-";
const LOCK_FILE: &str = "demo.lock";

/// What a test needs to reach the node.
#[derive(Serialize)]
struct Ready {
    endpoint: String,
    api_key: String,
    admin_key_file: PathBuf,
    console_url: String,
    data_dir: PathBuf,
    /// With TLS: the certificate that clients must trust.
    #[serde(skip_serializing_if = "Option::is_none")]
    ca_file: Option<PathBuf>,
}

/// Runs the node until the parent process ends. Dropping the future stops it too, and removes its data.
///
/// # Errors
/// If the node does not start, or ends by itself.
pub(super) async fn run(args: &DemoArgs) -> anyhow::Result<()> {
    let parent = getppid();
    let temporary = std::env::temp_dir();
    remove_abandoned(&temporary);
    let (directory, _lock) = create_directory(&temporary)
        .with_context(|| format!("cannot create a directory in {}", temporary.display()))?;
    let topology = Topology::parse("one-node.toml", TOPOLOGY)?;
    let (mut cluster, _) = launch(args, topology, directory.path().to_owned()).await?;
    let state = cluster.state()?;
    let admin = AdminClient::new(client_config(&state, cluster.admin_key()?))?;
    let endpoint = state.endpoints().pop().context("the demo has no node")?;
    let ready = Ready {
        api_key: loading::account(&cluster, &admin).await?,
        console_url: format!("{endpoint}/console/"),
        endpoint,
        ca_file: state.ca_file(),
        admin_key_file: state.admin_key_file,
        data_dir: directory.path().to_owned(),
    };
    // A closed pipe also tells of a parent that ended before it was looked up.
    if !output::print_more(&ready.lines(args.output)?)? {
        return Ok(());
    }
    if args.output == Format::Table {
        tell_lines(&ready.hints());
    }
    while getppid() == parent {
        for event in cluster.reconcile()? {
            if let Event::Died { how, .. } = &event {
                bail!("the node ended by itself ({how})");
            }
            tell(&describe(&event));
        }
        sleep(RECONCILE_INTERVAL).await;
    }
    tell("stopped, because the process that started this demo has ended");
    Ok(())
}

impl Ready {
    /// Lines for a shell, or one line of data.
    fn lines(&self, format: Format) -> anyhow::Result<String> {
        if format != Format::Table {
            return output::data_line(format, self);
        }
        let mut variables =
            vec![("ENDPOINTS", self.endpoint.clone()), ("API_KEY", self.api_key.clone())];
        variables.extend(self.ca_file.as_ref().map(|it| ("CA_FILE", it.display().to_string())));
        let export =
            |(name, value): &(&str, String)| format!("export ANCHORHOLD_{name}={}", quoted(value));
        Ok(variables.iter().map(export).collect::<Vec<_>>().join("\n"))
    }

    fn hints(&self) -> String {
        let places = facts(&[
            ("console", self.console_url.clone()),
            ("admin key", self.admin_key_file.display().to_string()),
            ("data", self.data_dir.display().to_string()),
        ]);
        format!("{places}\nCtrl-C ends it, and removes its data.")
    }
}

/// Creates a data directory, and takes its lock.
fn create_directory(parent: &Path) -> io::Result<(TempDir, File)> {
    let directory = tempfile::Builder::new()
        .prefix(DIRECTORY_PREFIX)
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(parent)?;
    let lock = File::create(directory.path().join(LOCK_FILE))?;
    lock.lock()?;
    Ok((directory, lock))
}

/// Keeps every later `demo --empty` from removing a directory that another demo resumes.
///
/// # Errors
/// If its lock file cannot be removed.
pub(super) fn keep_directory(directory: &Path) -> io::Result<()> {
    let Ok(directory) = directory.canonicalize() else { return Ok(()) };
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    let lock = directory.join(LOCK_FILE);
    if name.starts_with(DIRECTORY_PREFIX) && lock.exists() { fs::remove_file(lock) } else { Ok(()) }
}

/// Removes what this user's killed demos have left. What cannot be removed is no reason not to start.
fn remove_abandoned(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let is_own = entry.file_name().to_string_lossy().starts_with(DIRECTORY_PREFIX)
            && entry.metadata().is_ok_and(|it| it.is_dir() && it.uid() == user_id());
        if is_own && is_abandoned(&entry.path()) {
            drop(fs::remove_dir_all(entry.path()));
        }
    }
}

/// The lock decides, because a process id means nothing to another container that shares the directory.
fn is_abandoned(directory: &Path) -> bool {
    // A demo that has just made its directory has no state yet, and takes the lock first.
    let Ok(Some(state)) = StateFile::of(directory).read() else { return false };
    // Somebody wants to keep data that was copied or renamed, or resumed with --data-dir.
    let is_original =
        state.admin_key_file.parent().and_then(Path::file_name) == directory.file_name();
    let was_killed = state.owner.is_some_and(|owner| !owner.is_alive());
    if !is_original || !was_killed {
        return false;
    }
    let lock = File::options().write(true).open(directory.join(LOCK_FILE));
    // The node of a killed demo writes until it has shut down.
    lock.is_ok_and(|lock| lock.try_lock().is_ok()) && !state.nodes.iter().any(NodeState::is_alive)
}
