//! The administrator's tools: man pages, `config check`, contexts, `debug bundle` and traces.

mod backup_clocks;
mod bundle;
mod config;
mod contexts;
mod init;
mod reload;
mod threads;
mod top;
mod traces;

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anchorhold_tests::binary;
use serde_json::Value;

const USAGE: i32 = 2;
const NOT_FOUND: i32 = 4;
const CONFLICT: i32 = 5;

/// A user with an empty home directory, and none of the developer's variables, contexts or demos.
pub(crate) struct User(tempfile::TempDir);

impl User {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.0.path().join(file)
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.path(file), text).unwrap();
    }

    pub(crate) fn read(&self, file: &str) -> String {
        fs::read_to_string(self.path(file)).unwrap()
    }

    /// Leading words of the form `NAME=value` are variables, as in a shell.
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(binary::anchorhold().unwrap());
        command.current_dir(&self.0).env_clear();
        command.env("HOME", self.0.path()).env("XDG_RUNTIME_DIR", self.0.path());
        let variables: Vec<_> = line.split(' ').map_while(|word| word.split_once('=')).collect();
        command.args(line.split(' ').skip(variables.len())).envs(variables);
        command
    }

    /// Checks the exit code; returns standard output and standard error.
    #[track_caller]
    pub(crate) fn run(&self, line: &str, code: i32) -> (String, String) {
        let output = self.command(line).output().unwrap();
        let [result, words] =
            [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
        assert_eq!(output.status.code(), Some(code), "{line}: {words}");
        (result, words)
    }

    #[track_caller]
    pub(crate) fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} -o json"), 0).0).unwrap()
    }

    #[track_caller]
    pub(crate) fn says(&self, line: &str, code: i32, expected: &str) {
        let (_, words) = self.run(line, code);
        assert!(words.contains(expected), "{line}: {words}");
    }
}

#[test]
fn every_visible_command_has_a_man_page() {
    let user = User::new();
    let written = user.json("ANCHORHOLD_ENDPOINTS=private:1 man share/man1");
    let pages = written["pages"].as_array().unwrap();
    assert_eq!(fs::read_dir(user.path("share/man1")).unwrap().count(), pages.len());
    assert!(user.read("share/man1/anchorhold.1").contains("anchorhold\\-start(1)"));
    let page = user.read("share/man1/anchorhold-cluster-status.1");
    for expected in ["anchorhold cluster status", "\\-\\-check", "ANCHORHOLD_ENDPOINTS"] {
        assert!(page.contains(expected), "{expected}: {page}");
    }
    assert!(!page.contains("private"), "{page}");
    for hidden in ["anchorhold-help.1", "anchorhold-debug-state-verify-copy.1"] {
        assert!(!pages.contains(&hidden.into()), "{hidden}");
    }
    user.says("man share/man1/anchorhold.1", 1, "cannot create");
}
