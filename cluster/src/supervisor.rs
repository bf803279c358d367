//! Runs a shell command, and ends every process that the command has started.
//!
//! The supervisor is a process of its own, whose standard input is a pipe that only its parent holds.
//! So it cleans up however the parent ends. On Linux it adopts the command's orphans, and thereby finds
//! processes that have left the command's process group. Elsewhere it reaches only that group.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitStatus, Stdio};
use std::thread;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions};

const LOOK_INTERVAL: Duration = Duration::from_millis(20);
/// Looks between SIGTERM and SIGKILL: 5 s.
const TERM_LOOKS_MAX: u32 = 250;
/// Looks after SIGKILL: 30 s.
const KILL_LOOKS_MAX: u32 = 1_500;

/// Runs `command` in `sh -c` until it exits or standard input closes, and then ends all its processes.
/// Its output goes to standard error. `exited` is called if the command ends by itself.
///
/// Call this only in a process that has no other children: it reaps and ends them all.
///
/// # Errors
/// If the shell cannot be started, or a process outlives SIGKILL.
pub fn supervise(command: &str, exited: impl FnOnce(ExitStatus)) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    let parent = thread::Builder::new().spawn(|| io::copy(&mut io::stdin(), &mut io::sink()))?;
    let mut shell = Command::new("sh");
    shell.args(["-c", command]).stdin(Stdio::null()).stdout(io::stderr()).process_group(0);
    let shell = Pid::from_child(&shell.spawn()?);
    let mut tree = ProcessTree { shell, status: None, has_group: true };
    while tree.reap() && tree.status.is_none() && !parent.is_finished() {
        thread::sleep(LOOK_INTERVAL);
    }
    if let Some(status) = tree.status {
        exited(status);
    }
    if tree.end_by(Signal::TERM, TERM_LOOKS_MAX) || tree.end_by(Signal::KILL, KILL_LOOKS_MAX) {
        return Ok(());
    }
    Err(io::Error::other("a process of the command could not be killed"))
}

/// The shell and its descendants.
struct ProcessTree {
    /// Also the id of its process group.
    shell: Pid,
    status: Option<ExitStatus>,
    /// Once the group is empty, its id may be reused.
    has_group: bool,
}

impl ProcessTree {
    /// Reaps the children that have exited. Returns whether any process is left.
    fn reap(&mut self) -> bool {
        let has_children = loop {
            match rustix::process::wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) if pid == self.shell => {
                    self.status.get_or_insert(ExitStatus::from_raw(status.as_raw()));
                }
                Ok(Some(_)) | Err(Errno::INTR) => {}
                Ok(None) => break true,
                Err(_) => break false,
            }
        };
        self.has_group &= rustix::process::test_kill_process_group(self.shell) != Err(Errno::SRCH);
        has_children || self.has_group
    }

    /// Signals the group, and each child outside it once: a process becomes a child when its parent has
    /// ended. Returns whether all have ended in time.
    fn end_by(&mut self, signal: Signal, looks_max: u32) -> bool {
        // A signal fails if its process has just ended. Any other failure shows as a process that is left.
        if self.has_group {
            _ = rustix::process::kill_process_group(self.shell, signal);
        }
        let mut signalled = BTreeSet::new();
        for _ in 0..looks_max {
            if !self.reap() {
                return true;
            }
            // The id of a child is not reused before this process reaps it.
            for child in children() {
                let is_in_group = rustix::process::getpgid(Some(child)) == Ok(self.shell);
                let is_due = !is_in_group && signalled.insert(child.as_raw_nonzero());
                if is_due || signal == Signal::KILL {
                    _ = rustix::process::kill_process(child, signal);
                }
            }
            thread::sleep(LOOK_INTERVAL);
        }
        false
    }
}

/// The children of this process; none on a system without `/proc`.
fn children() -> Vec<Pid> {
    let own = std::process::id().to_string();
    let child = |entry: std::fs::DirEntry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let stat = std::fs::read(entry.path().join("stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        // The state and the parent's id follow the command's name: proc(5).
        let parent = stat.rsplit_once(')')?.1.split_whitespace().nth(1)?;
        (parent == own).then_some(pid)
    };
    std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(child).collect()
}
