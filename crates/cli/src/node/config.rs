//! `anchorhold config check`: says whether `start` would accept a configuration, and changes nothing.
//!
//! Not here: merging the settings (`start`), the checks themselves (the server's `preflight`).

use std::path::{Path, PathBuf};

use anchorhold_commands::context::exit::{Exit, Failure};
use anchorhold_commands::context::output::{self, Format};
use anchorhold_server::NodeConfig;
use anchorhold_server::node::preflight;
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::node::start::{self, SettingArgs, mistakes};

/// `anchorhold config`.
#[derive(Args, Debug)]
pub(crate) struct ConfigArgs {
    #[command(subcommand)]
    command: ConfigCommand,
    /// Output format
    #[arg(short, long, global = true, value_enum, value_name = "FORM", default_value_t)]
    output: Format,
}

#[derive(Subcommand, Debug)]
enum ConfigCommand {
    /// Check a configuration and the key, TLS and audit files that it names; exit code 2 if `start`
    /// would refuse it
    ///
    /// Variables and flags override the file as they do for `start`. The data directory and the ports
    /// are not touched, so the node may be running.
    Check {
        /// Configuration file (TOML)
        file: PathBuf,
        #[command(flatten)]
        settings: SettingArgs,
    },
}

#[derive(Default, Serialize)]
struct Verdict {
    file: String,
    valid: bool,
    /// Why `start` would refuse it.
    problem: Option<String>,
    /// The variables and flags that went into it.
    overrides: Vec<String>,
    warnings: Vec<String>,
}

/// Runs `anchorhold config`.
///
/// # Errors
/// Exit code 2 if a node would refuse the configuration.
pub(crate) fn run(args: &ConfigArgs) -> anyhow::Result<()> {
    let ConfigCommand::Check { file, settings } = &args.command;
    let mut verdict = Verdict { file: file.display().to_string(), ..Verdict::default() };
    if let Err(error) = check(file, settings, &mut verdict) {
        let problem = format!("{error:#}");
        verdict.problem = Some(problem.clone());
        output::print_data(args.output, &verdict)?;
        return Err(Failure::new(Exit::Usage, problem, "").into());
    }
    verdict.valid = true;
    output::print(args.output, &verdict, || {
        let mut facts = vec![("valid", verdict.file.clone())];
        if !verdict.overrides.is_empty() {
            facts.push(("with", verdict.overrides.join(", ")));
        }
        facts.extend(verdict.warnings.iter().map(|warning| ("warning", warning.clone())));
        output::facts(&facts)
    })
}

fn check(file: &Path, flags: &SettingArgs, verdict: &mut Verdict) -> anyhow::Result<()> {
    let settings = start::merge(Some((file, "config check")), flags)?;
    verdict.overrides = settings.origins_other_than(&verdict.file);
    let config = settings.checked_by(|config| {
        config.validate()?;
        mistakes::check_new_node(config)?;
        preflight::check(config)
    })?;
    verdict.warnings = mistakes::warnings(&config);
    verdict.warnings.extend(warnings(&config).into_iter().map(str::to_owned));
    Ok(())
}

/// What a node accepts, and its administrator probably does not want.
fn warnings(config: &NodeConfig) -> Vec<&'static str> {
    let found = [
        (
            config.bootstrap.is_none() && config.join.is_empty(),
            "neither bootstrap nor join is set: the data directory must belong to a cluster already, \
             or be prepared by `anchorhold init`",
        ),
        (
            matches!(config.admin_key.digest(), Ok(None)) && config.admin_keys.is_empty(),
            "no admin_key is set: the node rejects administrative commands",
        ),
        (config.insecure, "insecure is set: the node may accept plaintext beyond loopback"),
    ];
    found.into_iter().filter_map(|(applies, warning)| applies.then_some(warning)).collect()
}
