//! The previous release: checks the protos against its own, and builds it.

use std::path::{Path, PathBuf};

use crate::step::{Done, cargo_for_release, command, optional_command};

/// The commit of the release that a cluster can be upgraded from node by node.
const PREVIOUS: &str = "dc38d13";

/// Runs `buf breaking` against the recorded descriptor set of the previous release.
///
/// # Errors
/// If a client generated from that release's protos would break.
pub(crate) fn check_protos(root: &Path) -> anyhow::Result<Done> {
    let descriptor = root.join("tests/releases").join(PREVIOUS).join("descriptor.binpb");
    let arguments = ["breaking", "--against", &descriptor.to_string_lossy()];
    optional_command(&root.join("proto"), "buf", &arguments)
}

/// Where [`build_previous`] puts the binary.
pub(crate) fn previous_binary(root: &Path) -> PathBuf {
    root.join("target/releases").join(PREVIOUS).join("anchorhold")
}

/// Builds the previous release from git as `target/releases/COMMIT/anchorhold`, unless that exists.
///
/// # Errors
/// If the repository lacks the commit, or the build fails.
pub(crate) fn build_previous(root: &Path) -> anyhow::Result<Done> {
    let binary = previous_binary(root);
    if !binary.exists() {
        let source = binary.with_file_name("source");
        std::fs::create_dir_all(&source)?;
        let archive = source.join("source.tar");
        command(root, "git", &["archive", "--output", &archive.to_string_lossy(), PREVIOUS], &[])?;
        command(&source, "tar", &["-xf", "source.tar"], &[])?;
        let build = ["build", "--locked", "--package", "anchorhold", "--target-dir", "target"];
        cargo_for_release(&source, &build)?;
        std::fs::rename(source.join("target/debug/anchorhold"), &binary)?;
        std::fs::remove_dir_all(&source)?;
    }
    println!("{}", binary.display());
    Ok(Done::Passed)
}
