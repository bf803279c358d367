//! Small disks that really run full: `tmpfs` in a mount namespace of their own. Needs no privileges where
//! Linux gives user namespaces to everybody.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// The file that stands for another program's.
const FILLER: &str = "filler";
const STEP_BYTES: usize = 64 << 10;

/// A file system on each of some directories. They are gone when this is dropped.
#[derive(Debug)]
pub struct Tmpfs {
    /// Keeps the namespace alive.
    holder: Child,
    bytes: u64,
}

impl Tmpfs {
    /// Creates the directories, whose paths are absolute, and mounts a file system of `bytes` on each.
    ///
    /// # Errors
    /// If the machine has no `unshare`, or gives no user namespace.
    pub fn mount(directories: &[PathBuf], bytes: u64) -> io::Result<Self> {
        directories.iter().try_for_each(fs::create_dir_all)?;
        let script = format!(
            "for at; do mount -t tmpfs -o size={bytes} tmpfs \"$at\" || exit; done; echo mounted; exec cat"
        );
        let holder = Command::new("unshare")
            .args(["--user", "--map-root-user", "--mount", "sh", "-c", &script, "sh"])
            .args(directories)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|error| io::Error::other(format!("small disks need `unshare`: {error}")))?;
        let (mut disks, mut line) = (Self { holder, bytes }, String::new());
        if let Some(output) = disks.holder.stdout.take() {
            BufReader::new(output).read_line(&mut line)?;
        }
        if line.trim() != "mounted" {
            return Err(io::Error::other("small disks need user namespaces"));
        }
        Ok(disks)
    }

    /// The words of a shell command that runs the following ones where the disks are mounted, in the same
    /// working directory.
    pub fn enter(&self) -> String {
        format!(
            "nsenter --target {} --user --mount --preserve-credentials -- \
             sh -c 'cd \"$0\" && exec \"$@\"' \"$PWD\"",
            self.holder.id()
        )
    }

    /// The path by which this process reaches a mounted directory.
    pub fn outside(&self, directory: &Path) -> PathBuf {
        let root = PathBuf::from(format!("/proc/{}/root", self.holder.id()));
        root.join(directory.strip_prefix("/").unwrap_or(directory))
    }

    /// The free bytes of a mounted directory.
    ///
    /// # Errors
    /// If it cannot be reached.
    pub fn free_bytes(&self, directory: &Path) -> io::Result<u64> {
        let found = rustix::fs::statvfs(self.outside(directory))?;
        Ok(found.f_bavail.saturating_mul(found.f_frsize))
    }

    /// Fills a mounted directory until at most `left_bytes` are free, as another program may. Returns the
    /// bytes that took.
    ///
    /// # Errors
    /// If it takes more than its size, or cannot be written at all.
    pub fn fill(&self, directory: &Path, left_bytes: u64) -> io::Result<u64> {
        let path = self.outside(directory).join(FILLER);
        let mut file = File::options().create(true).append(true).open(path)?;
        let (mut taken, mut step) = (0, STEP_BYTES);
        while 0 < step && (left_bytes == 0 || left_bytes < self.free_bytes(directory)?) {
            match file.write(&vec![7; step]) {
                Ok(written) => taken += written as u64,
                Err(error) if error.kind() == ErrorKind::StorageFull => step /= 2,
                Err(error) => return Err(error),
            }
            if self.bytes < taken {
                return Err(io::Error::other("that disk is not small"));
            }
        }
        Ok(taken)
    }

    /// Takes away what [`Self::fill`] put there.
    ///
    /// # Errors
    /// If it cannot be removed.
    pub fn free(&self, directory: &Path) -> io::Result<()> {
        fs::remove_file(self.outside(directory).join(FILLER))
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        // The namespace, and the disks with it, end with their last process.
        drop(self.holder.kill());
        drop(self.holder.wait());
    }
}
