//! Earlier releases: checks the protos against those in `tests/releases`, and builds the last one.

use std::path::Path;

use anyhow::{Context as _, ensure};

use crate::step::{Done, command, optional_command};

/// The commit of the release that a cluster can be upgraded from node by node.
const PREVIOUS: &str = "30087d7";

/// Runs `buf breaking` against each recorded descriptor set.
///
/// # Errors
/// If a client generated from a release's protos would break, or no release is recorded.
pub(crate) fn check_protos(root: &Path) -> anyhow::Result<Done> {
    let mut descriptors = Vec::new();
    for entry in std::fs::read_dir(root.join("tests/releases")).context("tests/releases")? {
        descriptors.extend(Some(entry?.path().join("descriptor.binpb")).filter(|at| at.exists()));
    }
    ensure!(!descriptors.is_empty(), "tests/releases has no descriptor set");
    for descriptor in descriptors {
        let arguments = ["breaking", "--against", &descriptor.to_string_lossy()];
        if let skipped @ Done::Skipped(_) =
            optional_command(&root.join("proto"), "buf", &arguments)?
        {
            return Ok(skipped);
        }
    }
    Ok(Done::Passed)
}

/// Builds the previous release from git as `target/releases/COMMIT/anchorhold`, unless that exists.
///
/// # Errors
/// If the repository lacks the commit, or the build fails.
pub(crate) fn build_previous(root: &Path) -> anyhow::Result<Done> {
    let directory = root.join("target/releases").join(PREVIOUS);
    let binary = directory.join("anchorhold");
    if !binary.exists() {
        let source = directory.join("source");
        std::fs::create_dir_all(&source)?;
        let archive = source.join("source.tar");
        command(root, "git", &["archive", "--output", &archive.to_string_lossy(), PREVIOUS], &[])?;
        command(&source, "tar", &["-xf", "source.tar"], &[])?;
        let build = ["build", "--locked", "--package", "anchorhold", "--target-dir", "target"];
        command(&source, "cargo", &build, &[])?;
        std::fs::rename(source.join("target/debug/anchorhold"), &binary)?;
        std::fs::remove_dir_all(&source)?;
    }
    println!("{}", binary.display());
    Ok(Done::Passed)
}
