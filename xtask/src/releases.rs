//! Checks the protos against those of every release in `tests/releases`.

use std::path::Path;

use anyhow::{Context as _, ensure};

use crate::step::{Done, optional_command};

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
