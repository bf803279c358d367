//! Which cluster a command talks to, and as whom.
//!
//! Flags and variables first. When neither names an endpoint or a demo, the selected context is meant.
//! Without one, the demo that runs on this machine, with its keys: a second terminal just works. When
//! none runs, a node on the default port of this machine.
//!
//! Invariant: a context's keys and CA are used only together with its endpoints.

pub mod confirm;
pub mod demo_pointer;
pub mod duration;
pub mod exit;
pub mod key_range;
pub mod lookup;
pub mod named;
pub mod output;
pub mod progress;
pub mod regions;
pub mod signal;
pub mod text_file;

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anchorhold_client::{AdminClient, Client, ClientConfig, admin_v1};
use anchorhold_cluster::{ClusterState, HttpPort, StateFile};
use clap::Args;

pub use self::duration::seconds;
use self::exit::{Exit, Failure};
use self::named::NamedContext;
use self::output::Format;
use self::text_file::read_key;

/// Flags of every command that talks to a cluster.
#[derive(Args, Clone, Debug)]
pub struct ClientArgs {
    /// Client address of a node, prefixed with https:// for TLS; may be given several times
    /// [default: the context's, else the local demo, else 127.0.0.1:6480]
    #[arg(
        long,
        global = true,
        value_name = "HOST:PORT",
        env = ENDPOINTS_VARIABLE,
        value_parser = trimmed,
        value_delimiter = ',',
        help_heading = "Cluster"
    )]
    endpoint: Vec<String>,
    /// The saved endpoints, CA and keys to use [default: the one that `context use` has selected, unless
    /// endpoints or a demo are given]
    #[arg(long, global = true, value_name = "NAME", env = CONTEXT_VARIABLE, help_heading = "Cluster")]
    context: Option<String>,
    /// The CAs to trust (PEM); turns TLS on for endpoints without a scheme [default: the system's]
    #[arg(long, global = true, value_name = "FILE", env = CA_FILE_VARIABLE, help_heading = "Cluster")]
    ca_file: Option<PathBuf>,
    /// The account's key, or a token
    #[arg(
        long,
        global = true,
        value_name = "KEY",
        env = API_KEY_VARIABLE,
        value_parser = trimmed,
        hide_env_values = true,
        help_heading = "Cluster"
    )]
    api_key: Option<String>,
    /// File whose first line is the account's key, or a token
    #[arg(long, global = true, value_name = "FILE", help_heading = "Cluster")]
    api_key_file: Option<PathBuf>,
    /// The admin key; --admin-key-file keeps it out of the process list
    #[arg(
        long,
        global = true,
        value_name = "KEY",
        env = KEY_VARIABLE,
        value_parser = trimmed,
        hide_env_values = true,
        help_heading = "Cluster"
    )]
    admin_key: Option<String>,
    /// File whose first line is the admin key
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        env = KEY_FILE_VARIABLE,
        help_heading = "Cluster"
    )]
    admin_key_file: Option<PathBuf>,
    /// Data directory of the demo to use, if several are running
    #[arg(
        long,
        global = true,
        value_name = "DIR",
        env = DEMO_VARIABLE,
        help_heading = "Cluster"
    )]
    demo: Option<PathBuf>,
    /// How long one call may take, retries included: seconds, or a duration such as 500ms or 2m [default:
    /// 10, and up to 5m more while data is moving over a slow link]
    #[arg(
        long,
        global = true,
        value_name = "SECONDS",
        value_parser = seconds,
        help_heading = "Cluster"
    )]
    timeout: Option<Duration>,
    /// Output format
    #[arg(
        short,
        long,
        global = true,
        value_enum,
        value_name = "FORM",
        default_value_t,
        help_heading = "Cluster"
    )]
    pub output: Format,
}

pub const CONTEXT_VARIABLE: &str = "ANCHORHOLD_CONTEXT";
pub const ENDPOINTS_VARIABLE: &str = "ANCHORHOLD_ENDPOINTS";
const CA_FILE_VARIABLE: &str = "ANCHORHOLD_CA_FILE";
pub const DEMO_VARIABLE: &str = "ANCHORHOLD_DEMO";
const API_KEY_VARIABLE: &str = "ANCHORHOLD_API_KEY";
const KEY_VARIABLE: &str = "ANCHORHOLD_ADMIN_KEY";
const KEY_FILE_VARIABLE: &str = "ANCHORHOLD_ADMIN_KEY_FILE";

/// What a command says if its speed would mislead.
pub const DEBUG_BUILD: &str = "this is a debug build, several times slower than the optimized one: \
                               `cargo install --locked --path crates/cli` builds that";

/// The address of a node that was started without any flag.
const ENDPOINT_DEFAULT: &str = "127.0.0.1:6480";

/// A cluster and who asks.
#[derive(Clone, Debug)]
pub struct Context {
    endpoints: Vec<String>,
    ca_file: Option<PathBuf>,
    api_key: Option<String>,
    /// Where it is instead: read when it is needed.
    api_key_file: Option<PathBuf>,
    admin_key: Option<String>,
    /// Where it is instead: read when it is needed.
    admin_key_file: Option<PathBuf>,
    timeout: Option<Duration>,
    /// Whether neither a flag nor a demo names the cluster.
    is_guessed: bool,
    /// The demo's state, if its cluster is the one that is talked to.
    pub demo: Option<ClusterState>,
    /// The form of results.
    pub output: Format,
}

impl Context {
    /// Finds out which cluster is meant.
    ///
    /// # Errors
    /// If a named file cannot be read, or a named demo or context is not there.
    pub fn resolve(args: &ClientArgs) -> anyhow::Result<Self> {
        if args.api_key_file.is_some() && !is_from(API_KEY_VARIABLE, &args.api_key) {
            let problem = "--api-key cannot be used with --api-key-file";
            return Err(Failure::new(Exit::Usage, problem, "give one of them").into());
        }
        let mut context = Self {
            endpoints: args.endpoint.iter().filter(|it| !it.is_empty()).cloned().collect(),
            ca_file: args.ca_file.clone(),
            api_key: args.api_key.clone().filter(|_| args.api_key_file.is_none()),
            api_key_file: args.api_key_file.clone(),
            admin_key: args.admin_key.clone(),
            admin_key_file: args.admin_key_file.clone(),
            timeout: args.timeout,
            is_guessed: false,
            demo: None,
            output: args.output,
        };
        if context.admin_key.is_some() && is_from(KEY_FILE_VARIABLE, &args.admin_key_file) {
            context.admin_key_file = None; // The flag is meant, or the more specific variable.
        }
        if let Some((name, named)) = args.named_context()? {
            if args.context_name().is_none() && find_demo(None).is_ok() {
                output::tell(&format!("using the context {name}, not the demo that runs here"));
            }
            if !is_from(CONTEXT_VARIABLE, &args.context) {
                context.drop_variables_replaced_by(&named);
            }
            context.use_named(named);
        }
        if context.endpoints.is_empty() {
            let demo = match find_demo(args.demo.as_deref()) {
                Ok(file) => file.read()?,
                Err(error) if args.demo.is_some() => return Err(error),
                Err(_) => None,
            };
            match demo {
                Some(state) => context.use_demo(state)?,
                None => {
                    context.endpoints.push(ENDPOINT_DEFAULT.to_owned());
                    context.is_guessed = true;
                }
            }
        } else if context.endpoints == args.endpoint && !context.has_admin_key() {
            // The demo's `export` lines name its endpoints, but not its admin key.
            let demo = find_demo(args.demo.as_deref()).ok().and_then(|file| file.read().ok()?);
            let demo = demo.filter(|demo| are_among(&context.endpoints, &demo.endpoints()));
            context.admin_key_file = demo.map(|demo| demo.admin_key_file);
        }
        Ok(context)
    }

    /// `--context` wins over variables: they may hold another cluster's or account's key.
    fn drop_variables_replaced_by(&mut self, named: &NamedContext) {
        if named.ca_file.is_some() && is_from(CA_FILE_VARIABLE, &self.ca_file) {
            self.ca_file = None;
        }
        if named.api_key_file.is_some() && is_from(API_KEY_VARIABLE, &self.api_key) {
            self.api_key = None;
        }
        if named.admin_key_file.is_some()
            && is_from(KEY_VARIABLE, &self.admin_key)
            && is_from(KEY_FILE_VARIABLE, &self.admin_key_file)
        {
            (self.admin_key, self.admin_key_file) = (None, None);
        }
    }

    /// The cluster of a named context, with its CA and keys unless others are given.
    fn use_named(&mut self, named: NamedContext) {
        self.endpoints = named.endpoints;
        self.ca_file = self.ca_file.take().or(named.ca_file);
        if !self.has_api_key() {
            self.api_key_file = named.api_key_file;
        }
        if !self.has_admin_key() {
            self.admin_key_file = named.admin_key_file;
        }
    }

    /// The cluster of a demo, with its keys unless others are given. A cluster has one admin key: what a
    /// variable says is another cluster's.
    fn use_demo(&mut self, state: ClusterState) -> anyhow::Result<()> {
        // Nodes that run for salvage would answer with the data of before the failover.
        let serving =
            state.nodes.iter().zip(state.endpoints()).filter(|(it, _)| !it.is_salvaging());
        self.endpoints = serving.map(|(_, endpoint)| endpoint).collect();
        if is_from(CA_FILE_VARIABLE, &self.ca_file) {
            self.ca_file = state.ca_file();
        }
        let is_other = is_from(KEY_VARIABLE, &self.admin_key)
            && is_from(KEY_FILE_VARIABLE, &self.admin_key_file);
        if is_other {
            (self.admin_key, self.admin_key_file) = (None, Some(state.admin_key_file.clone()));
        }
        if let Some(path) = state.api_key_file.as_ref().filter(|_| !self.has_api_key()) {
            self.api_key = Some(read_key(path)?);
        }
        self.demo = Some(state);
        Ok(())
    }

    /// The client addresses that are asked.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// How long one call may take, if that was given.
    pub fn timeout(&self) -> Option<Duration> {
        self.timeout
    }

    /// Lets a child process of this binary administer this cluster, through one node if one is given.
    /// Variables keep the key out of the process list.
    ///
    /// # Errors
    /// If the key file cannot be read.
    pub fn pass_admin_access(
        &self,
        child: &mut std::process::Command,
        node: Option<&str>,
    ) -> anyhow::Result<()> {
        for name in [CONTEXT_VARIABLE, DEMO_VARIABLE, KEY_FILE_VARIABLE, CA_FILE_VARIABLE] {
            child.env_remove(name);
        }
        let endpoints = node.map_or_else(|| self.endpoints.join(","), |node| self.url(node));
        child.env(ENDPOINTS_VARIABLE, endpoints);
        child.envs(self.ca_file.as_ref().map(|file| (CA_FILE_VARIABLE, file)));
        child.envs(self.admin_key()?.map(|key| (KEY_VARIABLE, key)));
        Ok(())
    }

    /// An address of one of the cluster's ports. Without a scheme it speaks TLS if the endpoints do.
    fn url(&self, address: &str) -> String {
        if address.contains("://") {
            return address.to_owned();
        }
        let scheme = if self.config(String::new()).uses_tls() { "https" } else { "http" };
        format!("{scheme}://{address}")
    }

    /// The HTTP port of one of the cluster's nodes.
    pub fn http_port(&self, address: &str) -> HttpPort {
        HttpPort::at_url(self.url(address), self.ca_file.clone())
    }

    fn has_api_key(&self) -> bool {
        self.api_key.is_some() || self.api_key_file.is_some()
    }

    /// Whether the admin key is known.
    pub fn has_admin_key(&self) -> bool {
        self.admin_key.is_some() || self.admin_key_file.is_some()
    }

    fn admin_key(&self) -> anyhow::Result<Option<String>> {
        match &self.admin_key_file {
            Some(path) => read_key(path).map(Some),
            None => Ok(self.admin_key.clone()),
        }
    }

    /// Connects as the account.
    ///
    /// # Errors
    /// If there is no key, or nobody answers.
    pub async fn client(&self) -> anyhow::Result<Client> {
        Ok(Client::connect(self.client_config(1)?).await?)
    }

    /// What the account's client is made from.
    ///
    /// # Errors
    /// If there is no key.
    pub fn client_config(&self, connections_per_node: usize) -> anyhow::Result<ClientConfig> {
        let from_file = self.api_key_file.as_deref().map(read_key).transpose()?;
        let Some(api_key) = self.api_key.clone().or(from_file) else {
            return Err(self.no_key(
                "no API key is given",
                "pass --api-key or --api-key-file, or set ANCHORHOLD_API_KEY; `anchorhold account \
                 create NAME` makes an account with a key",
            ));
        };
        Ok(ClientConfig { connections_per_node, ..self.config(api_key) })
    }

    /// Connects as the operators.
    ///
    /// # Errors
    /// If there is no admin key, or nobody answers.
    pub fn admin(&self) -> anyhow::Result<AdminClient> {
        Ok(AdminClient::new(self.admin_config()?)?)
    }

    /// What the administrator's client is made from.
    ///
    /// # Errors
    /// If there is no admin key.
    pub fn admin_config(&self) -> anyhow::Result<ClientConfig> {
        let Some(admin_key) = self.admin_key()? else {
            return Err(self.no_key(
                "no admin key is given, and this command is for operators",
                "pass --admin-key-file, or set ANCHORHOLD_ADMIN_KEY",
            ));
        };
        Ok(self.config(admin_key))
    }

    /// Connects as the operators to one node and to no other.
    ///
    /// # Errors
    /// If there is no admin key.
    pub fn admin_of(&self, address: String) -> anyhow::Result<AdminClient> {
        self.admin_at(vec![address])
    }

    /// Connects as the operators to these nodes only.
    ///
    /// # Errors
    /// If there is no admin key.
    pub fn admin_at(&self, endpoints: Vec<String>) -> anyhow::Result<AdminClient> {
        let endpoints = endpoints.iter().map(|address| self.url(address)).collect();
        Self { endpoints, ..self.clone() }.admin()
    }

    /// Connects to the services that take any credential: with the account's if it is known.
    ///
    /// # Errors
    /// If there is none.
    pub fn any_caller(&self) -> anyhow::Result<AdminClient> {
        match &self.api_key {
            None if self.api_key_file.is_none() && self.has_admin_key() => self.admin(),
            Some(_) | None => Ok(AdminClient::new(self.client_config(1)?)?),
        }
    }

    /// The cluster's id.
    ///
    /// # Errors
    /// If nobody answers.
    pub async fn cluster_id(&self) -> anyhow::Result<String> {
        let info = self.any_caller()?.get_server_info(admin_v1::GetServerInfoRequest {}).await?;
        Ok(info.cluster_id)
    }

    fn no_key(&self, problem: &str, next: &str) -> anyhow::Error {
        if self.is_guessed {
            let problem = format!("no demo runs here, and {problem}");
            let next = format!("start one in another terminal: anchorhold demo; or {next}");
            return Failure::new(Exit::Usage, problem, next).into();
        }
        Failure::new(Exit::Usage, problem, next).into()
    }

    /// What a client with this key is made from.
    pub fn config(&self, api_key: String) -> ClientConfig {
        let config = ClientConfig {
            endpoints: self.endpoints.clone(),
            ca_file: self.ca_file.clone(),
            api_key,
            ..ClientConfig::default()
        };
        match self.timeout {
            // A limit that was asked for holds on a slow link too.
            Some(deadline) => {
                ClientConfig { deadline, transfer_time_max: Duration::ZERO, ..config }
            }
            None => config,
        }
    }
}

/// The state file of the demo that is meant.
///
/// # Errors
/// If there is none, or its demo does not run any more.
pub fn find_demo(named: Option<&Path>) -> anyhow::Result<StateFile> {
    let none = |problem: String| {
        Failure::new(Exit::NotFound, problem, "start one in another terminal: anchorhold demo")
    };
    let data_dir = match named {
        Some(data_dir) => data_dir.to_owned(),
        None => demo_pointer::read().ok_or_else(|| none("no demo runs here".to_owned()))?,
    };
    let file = StateFile::of(&data_dir);
    match file.read()? {
        Some(state) if state.is_owned() => Ok(file),
        Some(_) => Err(none(format!("the demo in {} does not run", data_dir.display())).into()),
        None => Err(none(format!("{} is no demo's data directory", data_dir.display())).into()),
    }
}

impl ClientArgs {
    /// The endpoints as their variable would hold them.
    fn endpoints(&self) -> Option<String> {
        Some(self.endpoint.join(",")).filter(|joined| !joined.is_empty())
    }

    /// The context that a flag or variable names.
    fn context_name(&self) -> Option<&str> {
        self.context.as_deref().filter(|name| !name.is_empty())
    }

    /// The context that applies. None does, and their file is not read, if the cluster is named otherwise;
    /// but `--context` wins over variables.
    fn named_context(&self) -> Result<Option<(String, NamedContext)>, Failure> {
        let is_by_flag = self.context_name().is_some() && !is_from(CONTEXT_VARIABLE, &self.context);
        let is_other_by_variable =
            is_from(ENDPOINTS_VARIABLE, &self.endpoints()) && is_from(DEMO_VARIABLE, &self.demo);
        if is_by_flag && is_other_by_variable {
            return named::select(self.context_name());
        }
        let other = match (self.endpoint.is_empty(), &self.demo) {
            (true, None) => return named::select(self.context_name()),
            (true, Some(_)) => format!("--demo or {DEMO_VARIABLE}"),
            (false, _) => format!("--endpoint or {ENDPOINTS_VARIABLE}"),
        };
        if let Some(name) = self.context_name() {
            if is_by_flag {
                let problem = format!("--context {name} cannot be used with {other}");
                return Err(Failure::new(Exit::Usage, problem, "name the cluster in one way"));
            }
            if is_other_by_variable {
                let problem = format!("{CONTEXT_VARIABLE}={name} cannot be used with {other}");
                let next = format!("unset one of the variables, or give --context {name}");
                return Err(Failure::new(Exit::Usage, problem, next));
            }
            output::tell(&format!("warning: the context {name} is not used: {other} is given"));
        }
        Ok(None)
    }

    /// The flags that lead another administrative command to the same cluster. A key is not shown.
    pub fn flags(&self) -> Vec<String> {
        let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let given = [
            ("--endpoint", ENDPOINTS_VARIABLE, self.endpoints()),
            ("--context", CONTEXT_VARIABLE, self.context.clone()),
            ("--ca-file", CA_FILE_VARIABLE, path(&self.ca_file)),
            ("--admin-key-file", KEY_FILE_VARIABLE, path(&self.admin_key_file)),
            ("--demo", DEMO_VARIABLE, path(&self.demo)),
        ];
        let flags = given.into_iter().filter(|(_, variable, value)| !is_from(variable, value));
        let flags =
            flags.filter_map(|(flag, _, value)| Some(format!("{flag} {}", quoted(&value?))));
        let key = (!is_from(KEY_VARIABLE, &self.admin_key)).then(|| "--admin-key KEY".to_owned());
        flags.chain(key).collect()
    }

    /// The demo whose processes are meant.
    ///
    /// # Errors
    /// If there is none that runs, or endpoints or a context name another cluster and no flag the demo.
    pub fn find_demo(&self) -> anyhow::Result<StateFile> {
        let file = find_demo(self.demo.as_deref())?;
        let own = file.read()?.map(|state| state.endpoints()).unwrap_or_default();
        let is_own =
            |named: &String| own.iter().any(|it| without_scheme(it) == without_scheme(named));
        let is_unnamed = is_from(DEMO_VARIABLE, &self.demo);
        let named = self.named_context()?.map(|(_, named)| named.endpoints).unwrap_or_default();
        match self.endpoint.iter().chain(&named).find(|named| is_unnamed && !is_own(named)) {
            Some(other) => {
                let problem = format!("{other} is no node of the demo that runs here");
                let next = "leave the endpoints or the context out if the demo is meant, or name it \
                            by --demo";
                Err(Failure::new(Exit::NotFound, problem, next).into())
            }
            None => Ok(file),
        }
    }
}

fn are_among(endpoints: &[String], all: &[String]) -> bool {
    endpoints.iter().all(|one| all.iter().any(|it| without_scheme(it) == without_scheme(one)))
}

/// `HOST:PORT` of an endpoint.
pub fn without_scheme(endpoint: &str) -> &str {
    endpoint
        .strip_prefix("https://")
        .or_else(|| endpoint.strip_prefix("http://"))
        .unwrap_or(endpoint)
}

/// Checks a flag's value that is the address of a node's HTTP port.
///
/// # Errors
/// What would be right.
pub fn http_address(text: &str) -> Result<String, &'static str> {
    let parts = without_scheme(text).rsplit_once(':');
    let has_port =
        parts.is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
    if has_port { Ok(text.to_owned()) } else { Err("write HOST:PORT, such as 127.0.0.1:6482") }
}

/// A word as a shell takes it.
pub fn quoted(word: &str) -> String {
    if word.chars().all(|it| it.is_ascii_alphanumeric() || "/.,:_-".contains(it)) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Parses a key or an address. One from a secret often ends with a line break.
///
/// # Errors
/// Never: this is the signature of a value parser.
pub fn trimmed(text: &str) -> Result<String, std::convert::Infallible> {
    Ok(text.trim_ascii().to_owned())
}

/// Whether a value is not given, or by this variable only.
fn is_from<T: AsRef<OsStr>>(variable: &str, value: &Option<T>) -> bool {
    value.as_ref().is_none_or(|value| {
        let value = value.as_ref().as_encoded_bytes().trim_ascii();
        std::env::var_os(variable).is_some_and(|it| it.as_encoded_bytes().trim_ascii() == value)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_is_quoted_only_if_a_shell_would_change_it() {
        assert_eq!(quoted("http://a.example:1,b:2"), "http://a.example:1,b:2");
        assert_eq!(quoted("Ann's key"), r"'Ann'\''s key'");
    }

    #[test]
    fn a_demo_that_was_named_must_be_there() {
        let directory = tempfile::tempdir().unwrap();
        let error = find_demo(Some(directory.path())).map(|_| ()).unwrap_err();
        assert!(error.to_string().contains("is no demo's data directory"), "{error}");
    }
}
