//! Files that are not in the repository.

use std::path::PathBuf;

/// The path in an environment variable. A test that calls this is ignored, with a reason that names
/// the variable.
///
/// # Panics
/// If the variable is not set: a test without its input must not pass.
#[track_caller]
pub fn required_path(variable: &str) -> PathBuf {
    let Some(path) = std::env::var_os(variable) else {
        panic!("this test needs {variable}; see docs/internals/testing.md");
    };
    path.into()
}
