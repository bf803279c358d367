//! The project's own checks.
//!
//! `cargo xtask verify` reads and never writes: formatting, lints, documentation, the layers between
//! the crates, licences, protos and the text rules of the house. `cargo xtask fix` writes what a
//! machine can repair. Each step is printed with its command before and its time after it ran; a
//! failure does not stop the later steps, and the closing lines name every step that failed.

mod dist;
mod features;
mod folders;
mod ignored_tests;
mod layers;
mod notices;
mod optimize;
mod release_check;
mod releases;
mod step;
mod text;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;

use crate::step::{Report, command, optional_command};

const USAGE: &str = "usage: cargo xtask <COMMAND>

  verify   check the workspace; reads only. `verify --no-doc` leaves out rustdoc and the
           other checks of the long tier
  fix      format the code and apply what clippy can repair by itself
  ignored-tests [FILTER...]
           run the tests that `cargo test --workspace` leaves out, and name those that cannot run here
  optimize build the binary that is shipped, and order its code by a profile: `optimize --help`
  dist     make a tarball, a Debian package and their checksums: `dist --help`
  notices  print the licences of the third-party software in the binary;
           with `--device TARGET`, in the device library for that Rust target
  previous-release
           build the last release from git, for `chaos run rolling-upgrade --previous-binary`
  release-check
           all scenarios, a soak, the long tier and the benchmarks: `release-check --help`
  sim      the deterministic simulation: `sim test` runs its tests; anything else is for the
           simulator: `sim --seed 7 --events`, `sim --first 1 --count 1000`, `sim --help`";

fn main() -> ExitCode {
    let verb = std::env::args().nth(1);
    let outcome = match verb.as_deref() {
        Some("verify") => {
            let builds_docs = !std::env::args().any(|argument| argument == "--no-doc");
            root().map(|root| verify(&root, builds_docs))
        }
        Some("fix") => root().map(|root| fix(&root)),
        Some("ignored-tests") => root().map(|root| ignored_tests(&root)),
        Some("optimize") if std::env::args().any(|argument| argument == "--help") => {
            println!("{}", optimize::USAGE);
            return ExitCode::SUCCESS;
        }
        Some("optimize") => match optimize::Options::parse(std::env::args().skip(2)) {
            Ok(options) => root().map(|root| optimize::run(&root, &options)),
            Err(error) => {
                eprintln!("xtask: {error}\n\n{}", optimize::USAGE);
                return ExitCode::from(2);
            }
        },
        Some("dist") if std::env::args().any(|argument| argument == "--help") => {
            println!("{}", dist::USAGE);
            return ExitCode::SUCCESS;
        }
        Some("dist") => match dist::Options::parse(std::env::args().skip(2)) {
            Ok(options) => root().map(|root| dist::run(&root, &options)),
            Err(error) => {
                eprintln!("xtask: {error}\n\n{}", dist::USAGE);
                return ExitCode::from(2);
            }
        },
        Some("notices") => root().and_then(|root| print_notices(&root)),
        Some("previous-release") => root().map(|root| {
            let mut report = Report::default();
            report.run("previous release", || releases::build_previous(&root));
            report
        }),
        Some("release-check") if std::env::args().any(|argument| argument == "--help") => {
            println!("{}", release_check::USAGE);
            return ExitCode::SUCCESS;
        }
        Some("release-check") => match release_check::Options::parse(std::env::args().skip(2)) {
            Ok(options) => root().and_then(|root| release_check::run(&root, &options)),
            Err(error) => {
                eprintln!("xtask: {error}\n\n{}", release_check::USAGE);
                return ExitCode::from(2);
            }
        },
        Some("sim") => root().map(|root| sim(&root, &std::env::args().skip(2).collect::<Vec<_>>())),
        Some(_) | None => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    match outcome {
        Ok(report) => report.close(),
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn root() -> anyhow::Result<PathBuf> {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    Ok(manifest.parent().context("xtask lies in the workspace")?.to_path_buf())
}

fn target_dir(root: &Path) -> PathBuf {
    root.join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

fn print_notices(root: &Path) -> anyhow::Result<Report> {
    let text = match &Vec::from_iter(std::env::args().skip(2))[..] {
        [] => notices::text(root)?,
        [flag, target] if flag == "--device" => notices::device_text(root, target)?,
        _ => anyhow::bail!("usage: cargo xtask notices [--device TARGET]"),
    };
    print!("{text}");
    Ok(Report::default())
}

fn verify(root: &Path, builds_docs: bool) -> Report {
    let mut report = Report::default();
    report.run("format", || command(root, "cargo", &["fmt", "--all", "--check"], &[]));
    report.run("layers", || layers::check(root));
    report.run("features", || features::check(root));
    report.run("folders", || folders::check(root));
    report.run("text rules", || text::check(root));
    report.run("architecture paths", || text::check_architecture(root));
    report.run("protos", || optional_command(&root.join("proto"), "buf", &["lint"]));
    report.run("protos against the last release", || releases::check_protos(root));
    report.run("dependencies", || {
        optional_command(root, "cargo-deny", &["check", "bans", "licenses", "sources"])
    });
    report.run("lints", || {
        let targets = ["clippy", "--workspace", "--all-targets", "--all-features", "--locked"];
        command(root, "cargo", &[&targets[..], &["--", "-D", "warnings"]].concat(), &[])
    });
    if !builds_docs {
        return report;
    }
    report.run("lints of a release", || {
        // Without debug assertions there is nothing that breaks a node on command.
        let release = ["--config", "profile.dev.debug-assertions=false"];
        let arguments = ["clippy", "--workspace", "--locked"];
        command(root, "cargo", &[&arguments[..], &release, &["--", "-D", "warnings"]].concat(), &[])
    });
    report.run("the SDK by itself", || {
        // In the workspace, other crates turn on features of its dependencies.
        command(root, "cargo", &["check", "--package", "anchorhold-client", "--locked"], &[])
    });
    report.run("documentation", || {
        let arguments = ["doc", "--workspace", "--no-deps", "--locked", "--keep-going"];
        command(root, "cargo", &arguments, &[("RUSTDOCFLAGS", "-D warnings")])
    });
    report
}

fn ignored_tests(root: &Path) -> Report {
    let filters = Vec::from_iter(std::env::args().skip(2));
    let filters = Vec::from_iter(filters.iter().map(String::as_str));
    let mut report = Report::default();
    report.run("ignored tests", || ignored_tests::run(root, &filters));
    report
}

fn fix(root: &Path) -> Report {
    let mut report = Report::default();
    report.run("lints", || {
        let arguments =
            ["clippy", "--fix", "--workspace", "--all-targets", "--all-features", "--allow-dirty"];
        command(root, "cargo", &arguments, &[])
    });
    report.run("format", || command(root, "cargo", &["fmt", "--all"], &[]));
    report
}

/// Runs the simulator or its tests, in the build of `cargo test --workspace`.
fn sim(root: &Path, arguments: &[String]) -> Report {
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    // `RUSTFLAGS` replaces the flag of `.cargo/config.toml`, without which no seed can be replayed.
    let flags = std::env::var("RUSTFLAGS").ok().filter(|flags| !flags.contains("tokio_unstable"));
    let flags = flags.map(|flags| flags + " --cfg tokio_unstable");
    let environment = Vec::from_iter(flags.as_deref().map(|flags| ("RUSTFLAGS", flags)));
    let cargo_test = |rest: &[&str]| {
        let line = [&["test", "--locked", "--workspace", "--test", "seeds"][..], rest].concat();
        command(root, "cargo", &line, environment.as_slice())
    };
    let mut report = Report::default();
    report.run("simulation", || {
        if let ["test", rest @ ..] = &arguments[..] {
            // Only Linux replays a seed exactly.
            let skip = (!cfg!(target_os = "linux")).then_some("--skip=the_same_run");
            return cargo_test(&[&["--", "--include-ignored"][..], skip.as_slice(), rest].concat());
        }
        // This builds the simulator too. `cargo run` would select other features of its dependencies.
        cargo_test(&["--no-run"])?;
        let simulator = target_dir(root).join("debug/anchorhold-sim");
        command(root, &simulator.to_string_lossy(), &arguments, &[])
    });
    report
}
