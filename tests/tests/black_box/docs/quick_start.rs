//! Runs the commands of the README and of the demo's page, and compares what they print.
//!
//! The binary under test stands in for the one that `cargo demo` builds.
//! A line of output on a page must be printed too, up to a `…` and with any spacing.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anchorhold_tests::binary;
use anchorhold_tests::cluster::reserve_nodes;
use rustix::process::{Pid, Signal, kill_process};

use super::read;

/// A command of a page and the output that is shown below it.
struct Step {
    line: String,
    shown: Vec<String>,
}

/// The demo's process, which is stopped as by Ctrl-C when this is dropped, and its standard error.
struct Demo(Child, tempfile::NamedTempFile);

#[tokio::test]
async fn the_commands_of_the_readme_work() {
    let _permit = reserve_nodes(3).await;
    check_commands("README.md");
}

#[tokio::test]
#[ignore = "slow: loads the airports into two regions"]
async fn the_commands_of_the_demo_page_work() {
    let _permit = reserve_nodes(6).await;
    check_commands("docs/demo.md");
}

fn check_commands(page: &str) {
    let directory = tempfile::tempdir().unwrap();
    let (mut demo, mut commands_run, mut is_on_path) = (None, 0, false);
    for step in steps(&read(page)) {
        match step.line.split_whitespace().collect::<Vec<_>>().as_slice() {
            ["export", "PATH=\"$PWD/target/debug:$PATH\""] => is_on_path = true,
            // That is what runs this test.
            ["cargo", "test", "--workspace"] => {}
            ["cargo", arguments @ ..] if arguments[0] == "demo" => {
                drop(demo.take());
                let (started, printed) = Demo::start(anchorhold(directory.path(), arguments));
                demo = Some(started);
                step.check(&printed);
            }
            ["anchorhold", arguments @ ..] => {
                assert!(is_on_path, "a shell would not find `{}`", step.line);
                // Without a demo the command would look for a node on the default port.
                assert!(demo.is_some(), "no demo runs for `{}`", step.line);
                let output = anchorhold(directory.path(), arguments).output().unwrap();
                assert!(output.status.success(), "{}: {output:?}", step.line);
                step.check(&String::from_utf8_lossy(&output.stdout));
                commands_run += 1;
            }
            _ => panic!("this test cannot run `{}`", step.line),
        }
    }
    assert!(4 <= commands_run, "{commands_run} commands found");
}

#[tokio::test]
#[ignore = "slow: starts a demo"]
async fn a_sample_that_fails_is_reported_and_the_demo_goes_on() {
    let _permit = reserve_nodes(3).await;
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("one.csv"), "lat,lon\n1,2\n").unwrap();
    let line = ["demo", "--anchors=one.csv", "--set=limits.accept_pixels=false"];
    let (demo, printed) = Demo::start(anchorhold(directory.path(), &line));
    assert!(!printed.contains("Hosted") && printed.contains("export PATH="), "{printed}");
    let told = std::fs::read_to_string(demo.1.path()).unwrap();
    assert!(told.contains("the sample of hosting and resolving failed"), "{told}");
    let found = anchorhold(directory.path(), &["locate", "--near=1,2"]).output().unwrap();
    assert!(found.status.success(), "{found:?}");
}

/// The commands in the `console` blocks of a page, in order and without their comments.
fn steps(page: &str) -> Vec<Step> {
    let blocks = page.split("```console\n").skip(1);
    let mut steps: Vec<Step> = Vec::new();
    for line in blocks.flat_map(|block| block.lines().take_while(|line| *line != "```")) {
        match line.strip_prefix("$ ") {
            Some(command) => {
                let line = command.split_once(" #").map_or(command, |(line, _)| line);
                steps.push(Step { line: line.trim().to_owned(), shown: Vec::new() });
            }
            None => steps.last_mut().unwrap().shown.push(line.to_owned()),
        }
    }
    steps
}

/// The binary, confined to a directory: it finds no demo but that of this test, and no other
/// command finds that one.
fn anchorhold(directory: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(binary::anchorhold().unwrap());
    command.args(arguments).current_dir(directory).stdin(Stdio::null());
    command.env_clear().env("TMPDIR", directory).env("XDG_RUNTIME_DIR", directory);
    command
}

impl Step {
    fn check(&self, printed: &str) {
        let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        for shown in &self.shown {
            let shown = words(shown.split_once('…').map_or(shown, |(start, _)| start));
            let is_printed = words(printed).contains(&shown);
            assert!(is_printed, "`{}` does not print `{shown}`:\n{printed}", self.line);
        }
    }
}

impl Demo {
    /// Returns when the demo is ready, with what it has printed. One that cannot get ready ends
    /// by itself.
    fn start(mut command: Command) -> (Self, String) {
        let errors = tempfile::NamedTempFile::new().unwrap();
        command.stdout(Stdio::piped()).stderr(errors.reopen().unwrap());
        let mut demo = Self(command.spawn().unwrap(), errors);
        let (mut output, mut printed) =
            (BufReader::new(demo.0.stdout.as_mut().unwrap()), String::new());
        // Its last line says how to stop it.
        while !printed.contains("Ctrl-C") {
            if output.read_line(&mut printed).unwrap() == 0 {
                let errors = std::fs::read_to_string(demo.1.path()).unwrap();
                panic!("the demo has ended:\n{printed}{errors}");
            }
        }
        (demo, printed)
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        // The pid is the demo's until it is waited for. The demo stops its nodes before it exits.
        if kill_process(Pid::from_child(&self.0), Signal::INT).is_ok() {
            drop(self.0.wait());
        }
    }
}
