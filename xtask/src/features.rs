//! Checks that `cargo demo` and `cargo test --workspace` share their build, and that a release has none of
//! the features that this takes.
//!
//! Cargo builds a crate twice if its features differ, and with it every crate above it.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::bail;

use crate::step::{Done, output};

/// The feature of `crates/cli` that the alias `demo` turns on.
const FEATURE: &str = "test-features";

/// # Errors
/// Lists the crates that would be built twice.
pub(crate) fn check(root: &Path) -> anyhow::Result<Done> {
    let tree = |arguments: &[&str]| {
        let format = ["tree", "--locked", "--prefix", "none", "--format", "{p} [{f}]"];
        output(root, "cargo", &[&format, arguments].concat())
    };
    let binary = ["--package", "anchorhold", "--edges", "normal,build"];
    let demo = tree(&[&binary[..], &["--features", FEATURE]].concat())?;
    let mut wrong = unshared(&demo, &tree(&["--workspace", "--edges", "normal,build,dev"])?);
    let config = std::fs::read_to_string(root.join(".cargo/config.toml"))?;
    if !config.contains(&format!("demo = \"run --features {FEATURE} -- demo\"")) {
        wrong.push(format!("the alias `demo` is not a dev build with the feature {FEATURE}"));
    }
    if tree(&binary)?.lines().any(|line| line.starts_with("tokio v") && line.contains("test-util"))
    {
        wrong.push("a release has tokio's feature test-util".to_owned());
    }
    if !wrong.is_empty() {
        bail!("see {FEATURE} in crates/cli/Cargo.toml\n      {}", wrong.join("\n      "));
    }
    Ok(Done::Passed)
}

/// The dependencies of the demo that the tests do not build with the same features.
fn unshared(demo: &str, tests: &str) -> Vec<String> {
    let tests = crates(tests);
    let describe = |line: &&str| {
        let package = line.split_inclusive('[').next().unwrap_or(line);
        let others: Vec<&str> =
            tests.iter().copied().filter(|it| it.starts_with(package)).collect();
        format!("the demo builds {line}, and the tests {}", others.join(", "))
    };
    crates(demo)
        .difference(&tests)
        .filter(|it| !it.starts_with("anchorhold v"))
        .map(describe)
        .collect()
}

fn crates(tree: &str) -> BTreeSet<&str> {
    tree.lines().map(|line| line.trim_end_matches(" (*)")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dependency_with_other_features_is_named_and_one_of_the_tests_alone_is_not() {
        let demo = "anchorhold v1 [test-features]\ntokio v1 [rt]\nbytes v1 [std] (*)\n";
        let tests = "anchorhold v1 []\ntokio v1 [rt,test-util]\nbytes v1 [std]\ncsv v1 []\n";
        let expected = "the demo builds tokio v1 [rt], and the tests tokio v1 [rt,test-util]";
        assert_eq!(unshared(demo, tests), [expected]);
    }
}
