//! `anchorhold start`: runs one node.
//!
//! The configuration is merged from the file, then `ANCHORHOLD_*` variables, then flags; what
//! comes later wins. All settings of the file can be given by `--set`.

pub(super) mod mistakes;
mod settings;
mod traces;

use std::io::Read as _;
use std::path::{Path, PathBuf};

use anchorhold_commands::context::exit::{Exit, Failure};
use anchorhold_commands::context::output::{self, Format};
use anchorhold_server::telemetry::log_queue;
use anchorhold_server::{Node, NodeConfig, NodeError, NodeSeams};
use anyhow::Context as _;
use clap::Args;
use toml::{Table, Value};

use self::settings::Settings;
use self::traces::Traces;
use crate::node::panics;

/// Flags of `start`.
#[derive(Args, Debug)]
pub(crate) struct StartArgs {
    /// Configuration file (TOML)
    #[arg(long, value_name = "FILE", env = "ANCHORHOLD_CONFIG")]
    config: Option<PathBuf>,
    #[command(flatten)]
    settings: SettingArgs,
    /// Shut down when standard input closes; for programs that run nodes as child processes
    #[arg(long)]
    exit_with_stdin: bool,
    /// Check and print the merged configuration, and exit
    #[arg(long)]
    print_config: bool,
    /// Output format of --print-config; `table` is TOML [default: table]
    #[arg(short, long, value_enum, value_name = "FORM", requires = "print_config")]
    output: Option<Format>,
}

// The flags and variables that override a configuration file. No doc comment: clap would show it.
#[derive(Args, Debug, Default)]
pub(crate) struct SettingArgs {
    /// Directory for the log, state, snapshots and node identity [default: anchorhold-data]
    #[arg(long, value_name = "DIR", env = "ANCHORHOLD_DATA_DIR")]
    data_dir: Option<PathBuf>,
    /// Geographic region of the node [default: local]
    #[arg(long, value_name = "NAME", env = "ANCHORHOLD_REGION")]
    region: Option<String>,
    /// Failure domain within the region [default: zone-1]
    #[arg(long, value_name = "NAME", env = "ANCHORHOLD_ZONE")]
    zone: Option<String>,
    /// Listen address for clients [default: 127.0.0.1:6480]
    #[arg(long, value_name = "IP:PORT", env = "ANCHORHOLD_CLIENT_ADDRESS")]
    client_address: Option<String>,
    /// Listen address for other nodes [default: 127.0.0.1:6481]
    #[arg(long, value_name = "IP:PORT", env = "ANCHORHOLD_PEER_ADDRESS")]
    peer_address: Option<String>,
    /// Listen address for /metrics, /livez and /readyz [default: 127.0.0.1:6482]
    #[arg(long, value_name = "IP:PORT", env = "ANCHORHOLD_HTTP_ADDRESS")]
    http_address: Option<String>,
    /// Address advertised to clients, if it differs from the listen address
    #[arg(long, value_name = "HOST:PORT", env = "ANCHORHOLD_CLIENT_ADVERTISED")]
    client_advertised: Option<String>,
    /// Address advertised to other nodes, if it differs from the listen address
    #[arg(long, value_name = "HOST:PORT", env = "ANCHORHOLD_PEER_ADVERTISED")]
    peer_advertised: Option<String>,
    /// Join a cluster through the member with this peer address; may be given several times
    #[arg(long, value_name = "HOST:PORT", env = "ANCHORHOLD_JOIN", value_delimiter = ',', value_parser = anchorhold_commands::context::trimmed)]
    join: Vec<String>,
    /// How long a node with an empty data directory tries to join before it exits; 0 means no limit
    /// [default: 60]
    #[arg(long, value_name = "SECONDS", env = "ANCHORHOLD_JOIN_TIMEOUT")]
    join_timeout: Option<String>,
    /// Create a cluster with this name whenever the data directory is empty, so also after a disk is
    /// lost; prefer `anchorhold init`
    #[arg(long, value_name = "NAME", env = "ANCHORHOLD_BOOTSTRAP", conflicts_with = "join")]
    bootstrap: Option<String>,
    /// Serve reads on a node that a region failover or `cluster recover` has fenced, to export the lost writes
    #[arg(long)]
    salvage: bool,
    /// The node's certificate (PEM), followed by any intermediates; turns TLS on
    #[arg(long, value_name = "FILE", env = "ANCHORHOLD_TLS_CERT_FILE")]
    tls_cert_file: Option<PathBuf>,
    /// The private key of that certificate (PEM)
    #[arg(long, value_name = "FILE", env = "ANCHORHOLD_TLS_KEY_FILE")]
    tls_key_file: Option<PathBuf>,
    /// The CAs whose node certificates are accepted on the peer port (PEM)
    #[arg(long, value_name = "FILE", env = "ANCHORHOLD_TLS_CA_FILE")]
    tls_ca_file: Option<PathBuf>,
    /// TLS mode: required, or while a cluster migrates to TLS, first allowed and then preferred
    /// [default: required]
    #[arg(long, value_name = "MODE", env = "ANCHORHOLD_TLS_MODE")]
    tls_mode: Option<String>,
    /// Allow plaintext connections on non-loopback addresses; for trusted networks only
    #[arg(long)]
    insecure: bool,
    /// Origin of web pages that may call the client port from a browser, or * for any; may be given
    /// several times
    #[arg(long, value_name = "ORIGIN", env = "ANCHORHOLD_CORS_ORIGINS", value_delimiter = ',', value_parser = anchorhold_commands::context::trimmed)]
    cors_origin: Vec<String>,
    /// File whose first line is the admin key; without one the admin services are disabled
    #[arg(long, value_name = "FILE", env = "ANCHORHOLD_ADMIN_KEY_FILE")]
    admin_key_file: Option<PathBuf>,
    /// File to which administrators' actions and refused credentials are appended, as JSON lines
    #[arg(long, value_name = "FILE", env = "ANCHORHOLD_AUDIT_LOG")]
    audit_log: Option<String>,
    /// File to which the result of each Localize is appended, as JSON lines; it reveals where users were
    #[arg(long, value_name = "FILE", env = "ANCHORHOLD_RESOLVE_LOG")]
    resolve_log: Option<String>,
    /// The file aliked-t16.pth, with which anchors are also found in other light
    #[arg(long, value_name = "FILE", env = "ANCHORHOLD_ALIKED_WEIGHTS")]
    aliked_weights: Option<PathBuf>,
    /// Format of the log on standard error: pretty or json [default: pretty]
    #[arg(long, value_name = "FORMAT", env = "ANCHORHOLD_LOG_FORMAT")]
    log_format: Option<String>,
    /// Log filter, such as info or anchorhold_consensus=debug,info [default: info,openraft=error]
    #[arg(long, value_name = "FILTER", env = "ANCHORHOLD_LOG_FILTER")]
    log_filter: Option<String>,
    /// Override any setting of the configuration file, such as consensus.heartbeat_ms=50 or
    /// placement.down_ms=10m
    #[arg(long = "set", value_name = "KEY=VALUE")]
    settings: Vec<String>,
}

/// Runs a node until it is told to stop.
///
/// # Errors
/// If the configuration is wrong, or the node cannot start.
pub(crate) async fn run(args: StartArgs) -> anyhow::Result<()> {
    let config = merged(&args)?.validated()?;
    if args.print_config {
        mistakes::warnings(&config).iter().for_each(|it| output::tell(&format!("warning: {it}")));
        let mut shown = config;
        // A configuration is printed to be shown to others.
        shown.admin_key.plain = shown.admin_key.plain.map(|_| "(given)".to_owned());
        let text = toml::to_string(&shown)?;
        // Scripts read a number here. The TOML leaves it out, because it may become another machine's file.
        shown.disk.state_cache_bytes_max = Some(shown.disk.state_cache_bytes());
        return output::print(args.output.unwrap_or_default(), &shown, || text);
    }
    anchorhold_server::telemetry::start_logs(config.log_format, &config.log_filter)
        .map_err(|problem| Failure::new(Exit::Usage, problem, ""))?;
    mistakes::log_warnings(&config);
    let served = serve(&args, config).await;
    if !log_queue::flush() && served.is_err() {
        // Printing the error would block.
        std::process::exit(Exit::Failed as i32);
    }
    served
}

async fn serve(args: &StartArgs, config: NodeConfig) -> anyhow::Result<()> {
    let starting = panics::watch();
    anchorhold_os::open_files::raise_limit();
    let seams = NodeSeams { console: &super::console::FILES, ..seams()? };
    let traces = Traces::start(&config);
    let mut stop = std::pin::pin!(stop_signal(args.exit_with_stdin)?);
    // From here on SIGHUP no longer ends the process. One that comes during the start is kept.
    let mut hang_up = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup())?;
    let node = tokio::select! {
        node = Node::build(config, seams) => node.map_err(with_exit).context("the node cannot start")?,
        () = &mut stop => return Ok(()),
    };
    drop(starting);
    loop {
        tokio::select! {
            () = &mut stop => break,
            Some(()) = hang_up.recv() => reload(args, &node),
        }
    }
    node.shutdown().await;
    if let Some(traces) = traces {
        traces.stop().await;
    }
    Ok(())
}

/// A refused data directory gets the exit code after which a supervisor does not start it again.
fn with_exit(error: NodeError) -> anyhow::Error {
    if matches!(
        error,
        NodeError::Copied { .. }
            | NodeError::OlderClusterRuns { .. }
            | NodeError::PeerUnchecked { .. }
    ) {
        return Failure::new(Exit::Usage, error.to_string(), "").into();
    }
    if error.is_files_lost() {
        return Failure::new(Exit::Usage, format!("{:#}", anyhow::Error::from(error)), "").into();
    }
    error.into()
}

/// Reads the configuration again, as at the start, and applies what can change while a node runs.
fn reload(args: &StartArgs, node: &Node) {
    let config = merged(args).and_then(Settings::validated).inspect(mistakes::log_warnings);
    let reloaded = config.and_then(|config| Ok(node.reload(&config)?));
    node.set_reload_failing(reloaded.is_err());
    match reloaded {
        Ok(unapplied) if unapplied.is_empty() => {}
        Ok(unapplied) => {
            tracing::warn!(
                settings = unapplied.join(", "),
                "these changed settings need a restart"
            );
        }
        Err(error) => {
            let error = output::error_text(&error);
            tracing::error!(error, "cannot reload the configuration; nothing has changed");
        }
    }
}

/// What the node is built from: this machine.
#[cfg(not(debug_assertions))]
#[expect(clippy::unnecessary_wraps, reason = "a breakable node's can fail")]
fn seams() -> anyhow::Result<NodeSeams> {
    Ok(NodeSeams::real())
}

/// What the node is built from: this machine, broken on command if there is a control file.
#[cfg(debug_assertions)]
fn seams() -> anyhow::Result<NodeSeams> {
    match std::env::var_os(anchorhold_server::node::fault_injection::CONTROL_VARIABLE) {
        Some(file) => NodeSeams::breakable(std::path::Path::new(&file))
            .context("cannot follow the harness's control file"),
        None => Ok(NodeSeams::real()),
    }
}

/// Completes when the node shall shut down: SIGINT, SIGTERM or the end of standard input.
fn stop_signal(
    is_bound_to_stdin: bool,
) -> anyhow::Result<impl Future<Output = ()> + Send + 'static> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let (closed, mut is_closed) = tokio::sync::watch::channel(false);
    if is_bound_to_stdin {
        // A thread of its own: a blocking read cannot be cancelled, and must not hold up the exit.
        std::thread::Builder::new().name("stdin".to_owned()).spawn(move || {
            let mut stdin = std::io::stdin().lock();
            let mut buffer = [0; 256];
            while stdin.read(&mut buffer).is_ok_and(|read| 0 < read) {}
            closed.send_replace(true);
        })?;
    } else {
        // Kept open, or its end would look like a message.
        tokio::spawn(async move {
            closed.closed().await;
        });
    }
    Ok(async move {
        let stdin_closed = async {
            if is_closed.wait_for(|closed| *closed).await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            () = stdin_closed => {}
        }
    })
}

/// File, variables and flags in one, not validated yet.
fn merged(args: &StartArgs) -> anyhow::Result<Settings> {
    let Some(file) = &args.config else { return merge(None, &args.settings) };
    let origin = origin("config", "CONFIG", &file.display().to_string());
    merge(Some((file, &origin)), &args.settings)
}

/// The data directory that a configuration file names, or the default one.
pub(super) fn data_dir_of(file: Option<&Path>) -> anyhow::Result<PathBuf> {
    let settings = merge(file.map(|file| (file, "--config")), &SettingArgs::default())?;
    Ok(settings.checked_by(|_| Ok(()))?.data_dir)
}

/// As [`merged`] for a file, given with the flag or variable that names it.
pub(super) fn merge(file: Option<(&Path, &str)>, args: &SettingArgs) -> anyhow::Result<Settings> {
    let mut settings = Settings::default();
    let path = |path: &PathBuf| path.display().to_string();
    if let Some((file, origin)) = file {
        let name = file.display().to_string();
        let text = anchorhold_os::read_text_file(file)
            .with_context(|| format!("{origin}: cannot read the configuration {name}"))?;
        settings.read_file(&name, &text)?;
    }
    let texts = [
        ("data_dir", args.data_dir.as_ref().map(path)),
        ("region", args.region.clone()),
        ("zone", args.zone.clone()),
        ("client_address", args.client_address.clone()),
        ("peer_address", args.peer_address.clone()),
        ("http_address", args.http_address.clone()),
        ("client_advertised", args.client_advertised.clone()),
        ("peer_advertised", args.peer_advertised.clone()),
        ("bootstrap", args.bootstrap.clone()),
        ("tls.cert_file", args.tls_cert_file.as_ref().map(path)),
        ("tls.key_file", args.tls_key_file.as_ref().map(path)),
        ("tls.ca_file", args.tls_ca_file.as_ref().map(path)),
        ("tls.mode", args.tls_mode.clone()),
        ("audit_log", args.audit_log.clone()),
        ("resolve_log", args.resolve_log.clone()),
        ("aliked_weights", args.aliked_weights.as_ref().map(path)),
        ("log_format", args.log_format.clone()),
        ("log_filter", args.log_filter.clone()),
    ];
    for (key, text) in texts {
        if let Some(text) = text {
            let name = key.replace('.', "_");
            let origin = origin(&name.replace('_', "-"), &name.to_uppercase(), &text);
            settings.set(key, Value::String(text), origin)?;
        }
    }
    if let Some(text) = &args.join_timeout {
        let value = text.parse().map_or_else(|_| Value::String(text.clone()), Value::Integer);
        let origin = origin("join-timeout", "JOIN_TIMEOUT", text);
        settings.set("consensus.join_timeout_s", value, origin)?;
    }
    let lists = [("join", "join", &args.join), ("cors_origins", "cors-origin", &args.cors_origin)];
    for (key, flag, list) in lists.into_iter().filter(|(.., list)| !list.is_empty()) {
        let origin = origin(flag, &key.to_uppercase(), &list.join(","));
        settings.set(key, Value::from(list.clone()), origin)?;
    }
    for (key, is_given) in [("salvage", args.salvage), ("insecure", args.insecure)] {
        if is_given {
            settings.set(key, Value::Boolean(true), format!("--{key}"))?;
        }
    }
    if let Some(file) = args.admin_key_file.as_ref().map(path) {
        let origin = origin("admin-key-file", "ADMIN_KEY_FILE", &file);
        let key = Table::from_iter([("file".to_owned(), Value::String(file))]);
        settings.set("admin_key", Value::Table(key), origin)?;
    }
    for assignment in &args.settings {
        settings.assign(assignment)?;
    }
    Ok(settings)
}

/// Checks that each `KEY=VALUE` names a setting, and has its type.
///
/// # Errors
/// The first that does not.
pub(crate) fn check_assignments(assignments: &[String]) -> Result<(), Failure> {
    let mut settings = Settings::default();
    assignments.iter().try_for_each(|assignment| settings.assign(assignment))
}

/// The environment variable if it holds this value, else the flag.
fn origin(flag: &str, variable: &str, value: &str) -> String {
    let variable = format!("ANCHORHOLD_{variable}");
    if std::env::var(&variable).is_ok_and(|held| held == value) {
        variable
    } else {
        format!("--{flag}")
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        start: StartArgs,
    }

    fn config(flags: &[&str]) -> anyhow::Result<NodeConfig> {
        let flags = ["start"].iter().chain(flags);
        merged(&Flags::try_parse_from(flags).expect("they parse").start)?.validated()
    }

    /// The test runs itself once more, as the process that has to end.
    #[test]
    fn a_panic_that_nobody_waits_for_ends_the_process() {
        const TEST: &str = "node::start::tests::a_panic_that_nobody_waits_for_ends_the_process";
        const IS_CHILD: &str = "ANCHORHOLD_TEST_PANICS";
        if std::env::var_os(IS_CHILD).is_some() {
            drop(panics::watch());
            let task: std::thread::JoinHandle<()> = std::thread::spawn(|| panic!("in a thread"));
            drop(task.join());
            return;
        }
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        let ended = child.args([TEST, "--exact", "--nocapture"]).env(IS_CHILD, "1").output();
        let ended = ended.unwrap();
        assert!(ended.status.to_string().contains("SIGABRT"), "{ended:?}");
    }

    #[test]
    fn flags_win_over_the_file_and_the_file_over_defaults() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("node.toml");
        std::fs::write(&file, "zone = \"b\"\nregion = \"r\"\n[consensus]\nheartbeat_ms = 60\n")
            .unwrap();
        let file = file.display().to_string();
        let config =
            config(&["--config", &file, "--zone=c", "--set=limits.requests_max=7"]).unwrap();
        assert_eq!((config.region.as_str(), config.zone.as_str()), ("r", "c"));
        assert_eq!((config.consensus.heartbeat_ms, config.limits.requests_max), (60, 7));
        assert_eq!(config.log_filter, NodeConfig::default().log_filter);
    }

    #[test]
    fn salvage_is_a_flag_and_a_setting() {
        assert!(!config(&[]).unwrap().salvage);
        assert!(config(&["--salvage"]).unwrap().salvage);
        assert!(config(&["--set=salvage=true"]).unwrap().salvage);
    }

    #[test]
    fn the_flag_for_the_admin_key_replaces_the_files() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("node.toml");
        std::fs::write(&file, "[admin_key]\nplain = \"0123456789abcdef\"\n").unwrap();
        let file = file.display().to_string();
        let key_file = directory.path().join("key");
        std::fs::write(&key_file, "aha_0123456789abcdef0123456789abcdef\n").unwrap();
        let flag = format!("--admin-key-file={}", key_file.display());
        let config = config(&["--config", &file, &flag]).unwrap();
        assert_eq!(config.admin_key.plain, None);
        assert_eq!(config.admin_key.file, Some(key_file));
    }

    #[test]
    fn a_wrong_file_is_reported_with_its_name_and_place() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("node.toml");
        std::fs::write(&file, "zonne = \"b\"\n").unwrap();
        let text = config(&["--config", &file.display().to_string()]).unwrap_err().to_string();
        assert!(text.contains("node.toml") && text.contains("zonne"), "{text}");
    }

    #[test]
    fn an_error_begins_with_the_flag_or_file_that_is_at_fault() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("node.toml").display().to_string();
        std::fs::write(&file, "region = \"r\"\n[limits]\nscans_max = 0\n").unwrap();
        let cases: [(&[&str], &str); 10] = [
            (&["--client-address=localhost:6480"], "--client-address: "),
            (&["--client-address=10.0.0.1:1", "--zone=b"], "--client-address: "),
            (&["--log-format=xml"], "--log-format: "),
            (&["--log-filter=a=b=c"], "--log-filter: "),
            (&["--admin-key-file=/no/such/file"], "--admin-key-file: "),
            (&["--set=consensus.heartbeat_ms=soon"], "--set consensus.heartbeat_ms: "),
            // The rule is reported for another setting, which has its default.
            (&["--set=consensus.heartbeat_ms=5s"], "--set consensus.heartbeat_ms: "),
            (&["--set=limits.scans_max=9223372036854775807"], "--set limits.scans_max: must be"),
            (&["--config", &file, "--zone=b"], &format!("{file}:3: limits.scans_max: must be")),
            (&["--config", &file, "--region=R"], "--region: "),
        ];
        for (flags, begins) in cases {
            let text = config(flags).unwrap_err().to_string();
            assert!(text.starts_with(begins), "{flags:?}: {text}");
        }
    }

    #[test]
    fn times_may_have_a_unit() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("node.toml").display().to_string();
        std::fs::write(&file, "[placement]\ndown_ms = \"10m\"\n").unwrap();
        let flags =
            ["--config", &file, "--set=disk.scrub_pause_s=1d", "--set=limits.deadline_ms_max=90s"];
        let read = config(&flags).unwrap();
        let times = (read.placement.down_ms, read.disk.scrub_pause_s, read.limits.deadline_ms_max);
        assert_eq!(times, (600_000, 86_400, 90_000));
        for wrong in [
            "disk.scrub_pause_s=1500ms",
            "limits.scans_max=5s",
            "placement.down_ms=999999999999999d",
        ] {
            assert!(config(&["--set", wrong]).is_err(), "{wrong}");
        }
    }

    #[test]
    fn settings_are_refused_if_they_name_nothing() {
        assert!(config(&["--set=nonsense"]).is_err());
        assert!(config(&["--set=zone.x=1", "--zone=c"]).is_err());
        assert!(config(&["--set=limits.unknown=1"]).is_err());
        assert_eq!(config(&["--set=zone=q"]).unwrap().zone, "q");
    }
}
