//! The one binary: a node, an operator's tool, and a whole cluster to try.
//!
//! Results go to standard output, progress and hints to standard error. Each command is a module;
//! [`exit`] maps errors to exit codes.
//!
//! This crate only waits and prints, so a release build does not optimize it. An `async fn` is compiled in
//! the crate that awaits it: call whatever must be fast through a function that returns a boxed future.
//!
//! Not here: the commands on anchors (`commands`), what a node does (`server`), retries and routing
//! (`client`), processes (`cluster`).

use std::process::ExitCode;

use anchorhold_client::{escape_controls, is_display_control};
use anchorhold_commands::context::{exit, output};
use clap::error::{ContextKind, ContextValue};
use clap::{CommandFactory, FromArgMatches as _, Parser, Subcommand};
use clap_complete::Shell;

use crate::admin::{account, cert, cluster, contexts, placement, plan, region, shard, token};
use crate::node::{config, debug, init, start};

mod admin;
mod chaos;
mod demo;
mod examples;
mod groups;
mod man;
mod node;

/// A binary that can be broken on command says so.
#[cfg(debug_assertions)]
const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), "+chaos");
#[cfg(not(debug_assertions))]
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Help is wrapped at this width, or at the terminal's if that is less.
const HELP_COLUMNS_MAX: usize = 100;

/// Anchorhold is a replicated store for spatial anchors, which AR apps find by position or by camera
#[derive(Parser, Debug)]
#[command(name = "anchorhold", version = VERSION, after_help = exit::HELP, max_term_width = HELP_COLUMNS_MAX)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Start a local demo cluster, loaded with real places
    Demo(demo::DemoArgs),
    /// Run one node
    Start(Box<start::StartArgs>),
    /// Create a cluster: run once, for the data directory of one node, before or after it starts
    Init(init::InitArgs),
    /// Check a node's configuration without starting it
    Config(Box<config::ConfigArgs>),
    /// Create a CA and the nodes' certificates for TLS
    Cert(cert::CertArgs),
    /// Save the endpoints and key files of clusters under names, and select one
    Context(contexts::ContextArgs),
    /// Show the cluster's health and headroom; finalize an upgrade; recover a lost quorum
    Cluster(cluster::ClusterArgs),
    /// Show calls, errors and latency by node, account and shard
    Top(admin::top::TopArgs),
    /// List, drain and resume zones; kill and start demo zones
    Zone(cluster::ZoneArgs),
    /// Pin, pair, span, switch over and fail over regions; kill and start demo regions
    Region(region::RegionArgs),
    /// List, drain and decommission nodes
    Node(cluster::NodeArgs),
    /// List, split and merge shards, and move their replicas and leaders
    Shard(shard::ShardArgs),
    /// List and cancel operators (scheduled changes of shards)
    Operator(placement::OperatorArgs),
    /// Show, pause, resume or limit the automatic scheduling of replicas and leaders
    Scheduler(placement::SchedulerArgs),
    /// Create, list and delete accounts, and manage their keys, token issuers and quotas
    Account(account::AccountArgs),
    /// Create short-lived tokens, and show what a key or token allows
    Token(token::TokenArgs),
    #[command(flatten)]
    Data(Box<anchorhold_commands::Command>),
    /// Explain what the planner would do now, or run it on a simulated cluster
    Plan(plan::PlanArgs),
    /// Inject faults into a test cluster, and check that nothing was lost
    Chaos(chaos::ChaosArgs),
    /// Inspect the files of a running or stopped node, or collect a bug report
    Debug(debug::DebugArgs),
    /// Print completions for a shell
    Completions {
        /// The shell
        shell: Shell,
    },
    /// Write a man page for each command
    Man(man::ManArgs),
}

fn main() -> ExitCode {
    // 2 is a verdict of `chaos`, and no word for a flag that it does not know.
    let is_chaos = std::env::args_os().nth(1).is_some_and(|command| command == "chaos");
    let cli = match parse() {
        Ok(cli) => cli,
        Err(error) => {
            let code = exit::of_usage(&error, is_chaos);
            print_usage(error);
            return code;
        }
    };
    let is_node = matches!(cli.command, Command::Start(_));
    let runtime = if is_node { node::runtime::build() } else { tokio::runtime::Runtime::new() };
    // Dropping a runtime waits for its blocking work, so an error is printed before that.
    let result = match &runtime {
        Ok(runtime) => runtime.block_on(run(cli.command)),
        Err(error) => Err(anyhow::anyhow!("cannot start the async runtime: {error}")),
    };
    match result {
        Ok(code) => code,
        Err(error) => {
            output::tell_lines(&format!("error: {}", output::error_text(&error)));
            if let Some(next) = exit::next_move(&error) {
                output::tell(&format!("  next: {next}"));
            }
            if is_chaos { exit::of_chaos(&error) } else { exit::of(&error) }
        }
    }
}

fn parse() -> Result<Cli, clap::Error> {
    let command = groups::add(examples::add(Cli::command()), HELP_COLUMNS_MAX);
    let misspelt = admin::variables::misspelt(&command);
    let mut command = without_empty_variables(command);
    let mut matches = command.try_get_matches_from_mut(std::env::args_os())?;
    if !misspelt.is_empty() {
        let with_all_variables = Cli::command();
        misspelt.iter().try_for_each(|variable| variable.report(&with_all_variables, &matches))?;
    }
    Cli::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut command))
}

/// An empty variable counts as unset: Compose files and CI jobs pass on those that have no value.
fn without_empty_variables(command: clap::Command) -> clap::Command {
    let command = command.mut_args(|flag| {
        let value = flag.get_env().and_then(std::env::var_os);
        let is_empty = value.is_some_and(|it| it.as_encoded_bytes().trim_ascii().is_empty());
        if is_empty { flag.env(None) } else { flag }
    });
    command.mut_subcommands(without_empty_variables)
}

/// Prints help, or what is wrong with the command line, whose words may hold control characters.
fn print_usage(mut error: clap::Error) {
    let hostile = error.context().filter_map(|(kind, value)| {
        let ContextValue::String(word) = value else { return None };
        word.contains(is_display_control).then(|| (kind, escape_controls(word).into_owned()))
    });
    let hostile: Vec<_> = hostile.collect();
    if hostile.is_empty() {
        // Nobody is left to be told if that fails.
        return drop(error.print());
    }
    for (kind, word) in hostile {
        error.insert(kind, ContextValue::String(word));
    }
    // The tips quote the word again.
    error.remove(ContextKind::Suggested);
    output::tell_lines(error.render().to_string().trim_end());
}

/// Runs a command. Returns what the process shall exit with.
async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Demo(args) => demo::run(args).await,
        Command::Start(args) => start::run(*args).await,
        Command::Init(args) => init::run(args),
        Command::Config(args) => config::run(&args),
        Command::Cert(args) => cert::run(args),
        Command::Context(args) => contexts::run(args),
        Command::Cluster(args) => cluster::cluster(args).await,
        Command::Top(args) => admin::top::run(args).await,
        Command::Zone(args) => cluster::zone(args).await,
        Command::Region(args) => region::run(args).await,
        Command::Node(args) => cluster::node(args).await,
        Command::Shard(args) => shard::run(args).await,
        Command::Operator(args) => placement::operator(args).await,
        Command::Scheduler(args) => placement::scheduler(args).await,
        Command::Account(args) => account::run(args).await,
        Command::Token(args) => token::run(args).await,
        Command::Data(command) => anchorhold_commands::run(*command).await,
        Command::Plan(args) => plan::run(&args).await,
        Command::Chaos(args) => return chaos::run(args).await,
        Command::Debug(args) => debug::run(args).await,
        Command::Man(args) => man::run(&args, examples::add(Cli::command())),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "anchorhold", &mut script);
            output::print_text(&String::from_utf8_lossy(&script))
        }
    }?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_well_formed() {
        Cli::command().debug_assert();
    }

    #[test]
    fn flags_of_the_cluster_may_stand_behind_the_innermost_command() {
        let line = ["anchorhold", "anchor", "get", "x", "--endpoint", "127.0.0.1:1", "-o", "json"];
        assert!(Cli::try_parse_from(line).is_ok());
        let line = ["anchorhold", "locate", "--near", "-33.9,18.4", "-k", "3", "--tag", "iata"];
        assert!(Cli::try_parse_from(line).is_ok());
    }

    /// Every command that does something itself, with its path.
    fn leaves(path: &str, command: &clap::Command) -> Vec<(String, clap::Command)> {
        let below = command.get_subcommands().filter(|it| it.get_name() != "help");
        let below = below.flat_map(|it| leaves(&format!("{path} {}", it.get_name()), it));
        if command.has_subcommands() {
            below.collect()
        } else {
            vec![(path.into(), command.clone())]
        }
    }

    #[test]
    fn every_command_with_a_result_has_output_forms_and_every_list_is_also_ls() {
        let mut cli = Cli::command();
        cli.build();
        for (path, command) in leaves("", &cli) {
            let has_forms = command.get_arguments().any(|flag| flag.get_short() == Some('o'));
            let without_result = [" start", " completions", " chaos supervise"];
            assert!(has_forms || without_result.contains(&path.as_str()), "{path}");
            let names: Vec<_> = command.get_all_aliases().chain([command.get_name()]).collect();
            assert_eq!(names.contains(&"list"), names.contains(&"ls"), "{path}");
        }
    }

    #[test]
    fn times_take_units_and_sizes_have_bounds() {
        let parse = |line: &str| Cli::try_parse_from(format!("anchorhold {line}").split(' '));
        for line in [
            "anchor ls --timeout 500ms --consistency bounded:2s",
            "node maintenance n1 --for 1h30m",
            "bench write --duration 5m --warm-up 90s --clients 10000 --bytes 4096",
            "plan simulate --round-s 1m",
            "chaos run calm --minutes 2h",
            "chaos idle --quiesce-after 500ms --duration 1m",
        ] {
            assert!(parse(line).is_ok(), "{line}");
        }
        for line in [
            "bench write --clients 4000000000",
            "bench write --connections 4000000000",
            "bench write --bytes 4000000000",
            "bench write --duration 1e18",
            "bench write --rate 1e-300",
            "bench locate -k 1001",
            "bench split --anchors 4000000000",
            "chaos run calm --rounds 4000000000",
            "chaos run calm --minutes 1e300",
            "chaos failover --clients 4000000000",
            "chaos failover --shards 4097",
            "chaos mutants --tries 4000000000",
        ] {
            let kind = parse(line).unwrap_err().kind();
            assert_eq!(kind, clap::error::ErrorKind::ValueValidation, "{line}");
        }
    }

    #[test]
    fn wrong_usage_ends_with_exit_code_2() {
        let error = Cli::try_parse_from(["anchorhold", "locate"]).unwrap_err();
        assert_eq!(error.exit_code(), 2);
    }
}
