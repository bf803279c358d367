//! Earlier releases: checks the protos and the Rust API against theirs, and builds the last one.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};

use crate::step::{Done, cargo_for_release, command, optional_command};

/// The commit of the release that a cluster can be upgraded from node by node.
const PREVIOUS: &str = "dc38d13";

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

/// Runs `cargo-semver-checks` on the crates whose Rust API is promised. It does not follow re-exports:
/// `tests/releases/derives.rs` guards the generated types.
///
/// # Errors
/// If a program written against the previous release would break.
pub(crate) fn check_rust_api(root: &Path) -> anyhow::Result<Done> {
    // Without `--release-type` it would allow anything between two 0.x versions.
    let mut arguments =
        vec!["semver-checks", "--baseline-rev", PREVIOUS, "--release-type", "minor"];
    for name in ["anchorhold-client", "anchorhold-geometry", "anchorhold-localization"] {
        arguments.extend(["--package", name]);
    }
    optional_command(root, "cargo-semver-checks", &arguments)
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
