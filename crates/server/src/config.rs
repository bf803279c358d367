//! How one node is configured.
//!
//! Plain values: the command line merges a TOML file, `ANCHORHOLD_*` variables and flags into one
//! [`NodeConfig`]; [`NodeConfig::validate`] runs once at start-up and says what to do about each
//! mistake. Each default is written once, in `Default`.

mod admin_keys;
mod bounds;
pub(crate) mod console;
mod placement;
pub(crate) mod tls;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use anchorhold_consensus::ConsensusConfig;
use anchorhold_proto::Credential;
use anchorhold_proto::credential::{PART_BYTES_MAX, SECRET_BYTES_MIN};
use serde::{Deserialize, Serialize};

pub use self::admin_keys::NamedAdminKey;
pub use self::placement::PlacementSettings;
pub use self::tls::{TlsConfig, TlsMode};

/// Everything that one node is told at its start.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NodeConfig {
    /// The directory that holds the node's log, state, snapshots and identity.
    pub data_dir: PathBuf,
    /// The geographic region in which the node runs.
    pub region: String,
    /// The node's failure domain within its region, such as an availability zone.
    pub zone: String,
    /// The node listens for clients at this `ip:port`. Port 0 picks a free port.
    pub client_address: SocketAddr,
    /// The node listens for other nodes at this `ip:port`. Port 0 picks a free port.
    pub peer_address: SocketAddr,
    /// The node serves `/metrics`, `/livez` and `/readyz` at this `ip:port`.
    pub http_address: Option<SocketAddr>,
    /// Clients reach this node at this `host:port`. If it is unset, they use `client_address`.
    pub client_advertised: Option<String>,
    /// Other nodes reach this node at this `host:port`. If it is unset, they use `peer_address`.
    pub peer_advertised: Option<String>,
    /// Maps a peer's advertised `host:port` to the one that this node connects to instead, such as a
    /// proxy's.
    pub peer_dial: BTreeMap<String, String>,
    /// The peer addresses (`host:port`) of members through which a new node joins the cluster. A member
    /// also uses them to find the other nodes if all their addresses have changed.
    pub join: Vec<String>,
    /// The node creates a cluster with this name whenever its data directory is empty, even after it has
    /// lost its disk. Prefer `anchorhold init`.
    pub bootstrap: Option<String>,
    /// Lets a node that a region failover or a recovery has fenced answer reads, so that you can export
    /// the lost writes. A node that is not fenced refuses to start with this setting.
    pub salvage: bool,
    /// Lets the node listen on other addresses than loopback although it accepts plaintext, as it does
    /// without TLS or while `tls.mode` is not `required`. Use it on test networks, and while you move a
    /// cluster to TLS.
    pub insecure: bool,
    /// Web pages from these origins, such as `https://maps.example`, may call the client port from a
    /// browser. `*` allows any origin. If the list is empty, a page must have the same origin as the
    /// API, as it does behind the same proxy.
    pub cors_origins: Vec<String>,
    /// The web console loads its map's raster tiles from this URL, such as
    /// `https://tiles.example/{z}/{x}/{y}.png`. Anyone who reaches the client port can read the URL. If
    /// it is unset, the console contacts no other host.
    pub console_tiles_url: Option<String>,
    /// The credit that the web console shows for those tiles, as plain text.
    pub console_tiles_attribution: Option<String>,
    /// The admin key gives access to the admin services. It is `aha_` followed by at least 16 letters
    /// and digits, and must be the same on all nodes. Give it in only one of these three ways. A node
    /// without any admin key refuses admin calls.
    pub admin_key: AdminKey,
    /// Defines further admin keys. Each is a section `[admin_keys.NAME]` with a `role` (`viewer`,
    /// `backup` or `admin`) and either `sha256` or `file`, as in `admin_key`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub admin_keys: BTreeMap<String, NamedAdminKey>,
    /// The node appends administrators' actions, deletes and refused credentials to this file, as JSON
    /// lines. If it is unset, there is no audit log.
    pub audit_log: Option<PathBuf>,
    /// The node appends a JSON line to this file for each `Localize` that it admits, with `time`, `account`,
    /// `subject`, the ids in `found` and `untrusted`, and the five nearest `misses`. Its `result` is `FOUND`,
    /// `UNTRUSTED`, `NEEDS_FLOOR`, or the reason of the nearest miss or of the error. Rotate it by renaming. It reveals
    /// where users were. If it is unset, there is no such log.
    pub resolve_log: Option<PathBuf>,
    /// The path of `aliked-t16.pth`, the weights of the ALIKED features, which help to find anchors
    /// after the lighting has changed. Set it on all nodes. If it is unset, the node extracts only SIFT
    /// features from images.
    pub aliked_weights: Option<PathBuf>,
    /// These PEM files turn on TLS on all ports, and mutual TLS between nodes. The node loads changed
    /// files within about a second, without a restart. If the new files are invalid, it logs a warning
    /// and keeps the last valid ones.
    pub tls: TlsConfig,
    /// The format of log lines: `pretty` or `json`.
    pub log_format: LogFormat,
    /// Selects the log lines to write, in the syntax of `EnvFilter`, such as
    /// `anchorhold_consensus=debug,info`.
    pub log_filter: String,
    /// These settings control Raft replication, snapshots and failure detection.
    pub consensus: ConsensusConfig,
    /// These settings control when the disk counts as full, and how the node checks and compacts its
    /// files.
    pub disk: DiskConfig,
    /// These settings control how the scheduler moves replicas and leaders, and splits and merges
    /// shards. Keep them equal on all nodes: the values of the catalog's leader apply, and any node may
    /// become that leader.
    pub placement: PlacementSettings,
    /// These settings limit what clients may ask of one node. A subject is the user or device that a
    /// token names.
    pub limits: Limits,
}

/// When the data directory's disk counts as full, and what is kept in reserve.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DiskConfig {
    /// With less free space than this, the node transfers its leaders to other nodes and accepts no new
    /// data as a leader.
    pub almost_full_bytes: u64,
    /// With less free space than this, the node also stops storing what the other replicas can commit
    /// without it.
    pub full_bytes: u64,
    /// The size of the ballast file, which reserves space that `node release-ballast` frees on a full
    /// disk. 0 means no ballast.
    pub ballast_bytes: u64,
    /// The node treats its data directory as if it were on a disk of at most this size. If it is unset,
    /// the node may use the whole disk.
    pub bytes_max: Option<u64>,
    /// The node checks its free space at this interval.
    pub check_interval_ms: u64,
    /// The scrub, which rereads stored data to find damage early, reads at most this many bytes per
    /// second.
    pub scrub_bytes_per_second: u64,
    /// The node waits this long between two complete scrubs.
    pub scrub_pause_s: u64,
    /// The node checks at this interval whether its state needs a compaction.
    pub renew_interval_s: u64,
    /// At this interval the node rewrites its log, snapshots and state, so that deleted data leaves its
    /// files. 0 turns these periodic purges off.
    pub purge_interval_s: u64,
    /// The periodic check does not compact a state whose files are smaller than this.
    pub renew_bytes_min: u64,
    /// The state is compacted when its files are more than this many times as large as its rows. The
    /// minimum is 4, because a freshly compacted state takes up to three times the size of its rows.
    pub renew_factor: u64,
    /// A compaction copies at most this many bytes of rows per second.
    pub renew_bytes_per_second: u64,
    /// The node caches at most this many bytes of the state's pages. The cache takes two to three times
    /// as much memory. If it is unset, it is 1/32 of the machine's memory or the container's limit, from 64
    /// to 512 MiB.
    pub state_cache_bytes_max: Option<u64>,
}

/// The key that opens the admin services, given at most one way. Without one they are closed.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AdminKey {
    /// The key itself, in plain text.
    pub plain: Option<String>,
    /// The SHA-256 hash of the key, as 64 hexadecimal digits.
    pub sha256: Option<String>,
    /// A file whose first line is the key. Further lines that begin with `aha_` are valid keys too,
    /// which lets you rotate the key.
    pub file: Option<PathBuf>,
}

/// What the log looks like.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// For people.
    #[default]
    Pretty,
    /// One JSON object a line.
    Json,
}

/// Bounds of what clients may ask of this node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// One request may have at most this many bytes.
    pub message_bytes_max: usize,
    /// One connection may have at most this many open requests, and one multiplexed stream this many
    /// open calls.
    pub connection_requests_max: usize,
    /// The node adapts the number of calls that it works on at once, up to this value. A batch counts as
    /// one call for each 10 items. At the limit, the calls of an account that already uses its share
    /// wait or fail with OVERLOADED.
    pub requests_max: usize,
    /// If the median call takes longer than this under load, the node works on fewer calls at once.
    pub latency_target_ms: u64,
    /// An account's call that takes at least this long is logged as slow. The node logs at most ten such
    /// calls per second. 0 turns this off.
    pub slow_call_ms: u64,
    /// The node buffers this many bytes of responses that clients have not yet read, and an eighth of
    /// that for one subject. When the buffer is full, calls fail with OVERLOADED for each account or
    /// subject that holds more than a 64th of it.
    pub unsent_bytes_max: usize,
    /// The node holds this many bytes of requests that it is receiving or working on. Only requests over
    /// 16 KiB after decompression count. Accounts and subjects share it as they share
    /// `unsent_bytes_max`.
    pub received_bytes_max: usize,
    /// One address may make this many calls per second with an invalid credential, or twice as many in a
    /// burst. Further ones are delayed or fail with RATE_LIMITED. Calls with valid credentials are still
    /// served. 0 means no limit.
    pub auth_failures_per_second: u64,
    /// One subject may make this many calls per second on this node, or twice as many in a burst.
    /// Further ones fail with RATE_LIMITED. A batch, a list, a count, a watch, a feature map's upload or
    /// download, Localize, BuildMap and HostAnchor each count as 10 calls. 0 means no limit.
    pub subject_calls_per_second: u64,
    /// One request is sent to at most this many shards at once. A batch of writes is sent to eight times
    /// as many.
    pub fan_out_max: usize,
    /// At most this many lists, counts, filtered searches and radio searches read the node's shards at once,
    /// and half as many for one account. Further ones wait. The searches of resolves have as many again.
    pub scans_max: usize,
    /// This many threads localize photos, extract features and build maps. 0 means half of the cores.
    /// Leave some cores free for Raft.
    pub localize_threads: usize,
    /// At most this many photos are being localized or wait for a thread, and three quarters as many for
    /// one account. Further ones fail with OVERLOADED. The same limit applies separately to calls that
    /// build a map.
    pub localize_queue_max: usize,
    /// One subject may run this many calls of Localize at once, and as many of BuildMap and HostAnchor
    /// together. Further ones wait for up to 2 s, and then fail with OVERLOADED. 0 means no limit.
    pub subject_localize_max: usize,
    /// If this is true, Localize, BuildMap and HostAnchor accept images as well as keypoints. If it is
    /// false, a request with an image still reaches the node, but fails with PIXELS_DISABLED.
    pub accept_pixels: bool,
    /// The node keeps at most this many bytes of decoded landmark maps and their samples in memory.
    pub map_cache_bytes_max: usize,
    /// The node serves at most this many watch streams at once. One account may have three quarters of
    /// them, and one subject an eighth. Further ones fail with OVERLOADED.
    pub watches_max: usize,
    /// The node keeps at most this many bytes of recent changes in memory, for watches that lag or
    /// resume.
    pub watch_history_bytes_max: usize,
    /// The node keeps a change for watches for at most this long.
    pub watch_history_s: u64,
    /// A request may take this long if the client sets no deadline. BuildMap, HostAnchor, EraseSubject
    /// and ConfirmAccess may then take `deadline_ms_max`.
    pub deadline_ms_default: u64,
    /// A request may take at most this long, even if the client sets a later deadline.
    pub deadline_ms_max: u64,
}

/// Where the node listens unless told otherwise: client, peer and HTTP port on loopback.
pub const PORTS_DEFAULT: [u16; 3] = [6480, 6481, 6482];

/// The one place where node numbers are written down.
impl Default for NodeConfig {
    fn default() -> Self {
        let loopback = |port| SocketAddr::new(IpAddr::from([127, 0, 0, 1]), port);
        Self {
            data_dir: PathBuf::from("anchorhold-data"),
            region: "local".to_owned(),
            zone: "zone-1".to_owned(),
            client_address: loopback(PORTS_DEFAULT[0]),
            peer_address: loopback(PORTS_DEFAULT[1]),
            http_address: Some(loopback(PORTS_DEFAULT[2])),
            client_advertised: None,
            peer_advertised: None,
            peer_dial: BTreeMap::new(),
            join: Vec::new(),
            bootstrap: None,
            salvage: false,
            insecure: false,
            cors_origins: Vec::new(),
            console_tiles_url: None,
            console_tiles_attribution: None,
            admin_key: AdminKey::default(),
            admin_keys: BTreeMap::new(),
            audit_log: None,
            resolve_log: None,
            aliked_weights: None,
            tls: TlsConfig::default(),
            log_format: LogFormat::default(),
            log_filter: "info,openraft=error".to_owned(),
            consensus: ConsensusConfig::default(),
            disk: DiskConfig::default(),
            placement: PlacementSettings::default(),
            limits: Limits::default(),
        }
    }
}

/// The one place where the disk's numbers are written down.
impl Default for DiskConfig {
    fn default() -> Self {
        Self {
            almost_full_bytes: 512 << 20,
            full_bytes: 64 << 20,
            // More than a quarter above `full_bytes`: giving it back ends that state.
            ballast_bytes: 128 << 20,
            bytes_max: None,
            check_interval_ms: 500,
            scrub_bytes_per_second: 4 << 20,
            scrub_pause_s: 6 * 60 * 60,
            renew_interval_s: 10 * 60,
            purge_interval_s: 7 * 24 * 60 * 60,
            renew_bytes_min: 256 << 20,
            // Freshly loaded, sled takes about twice what is in it.
            renew_factor: 6,
            renew_bytes_per_second: 16 << 20,
            state_cache_bytes_max: None,
        }
    }
}

/// The one place where limits are written down.
impl Default for Limits {
    fn default() -> Self {
        Self {
            message_bytes_max: anchorhold_proto::limits::MESSAGE_BYTES_MAX,
            connection_requests_max: 1_024,
            requests_max: 8_192,
            latency_target_ms: 250,
            slow_call_ms: 1_000,
            unsent_bytes_max: 256 << 20,
            received_bytes_max: 256 << 20,
            auth_failures_per_second: 100,
            subject_calls_per_second: 100,
            fan_out_max: 16,
            scans_max: 16,
            localize_threads: 0,
            localize_queue_max: 32,
            subject_localize_max: 2,
            accept_pixels: true,
            map_cache_bytes_max: 256 << 20,
            watches_max: 8_192,
            watch_history_bytes_max: 64 << 20,
            watch_history_s: 60 * 60,
            deadline_ms_default: 5_000,
            deadline_ms_max: 60_000,
        }
    }
}

/// What is wrong with a configuration, and what to do about it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{setting}: {problem}")]
pub struct ConfigError {
    /// The setting as written in the file.
    pub setting: &'static str,
    /// What is wrong and what to do.
    pub problem: String,
}

impl NodeConfig {
    /// A configuration from TOML text. Absent settings have their defaults.
    ///
    /// # Errors
    /// [`ConfigError`] with the parser's words, place included.
    pub fn from_toml(text: &str) -> Result<Self, ConfigError> {
        toml::from_str(text).map_err(|error| wrong("config file", error.to_string()))
    }

    /// Checks everything that can be checked before the node touches its disk.
    ///
    /// # Errors
    /// The first [`ConfigError`] found.
    pub fn validate(&self) -> Result<(), ConfigError> {
        self.validate_names()?;
        self.tls.validate()?;
        self.validate_addresses()?;
        self.validate_membership()?;
        self.admin_key.validate()?;
        self.accepted_admin_keys()?;
        tracing_subscriber::EnvFilter::try_new(&self.log_filter).map_err(|error| {
            wrong("log_filter", format!("{error}; write it as info or a=debug,info"))
        })?;
        bounds::validate(self)?;
        self.validate_console()?;
        validate_consensus(&self.consensus)?;
        self.disk.validate()?;
        self.placement.validate()?;
        self.limits.validate()
    }

    fn validate_names(&self) -> Result<(), ConfigError> {
        if self.data_dir.as_os_str().is_empty() {
            return Err(wrong("data_dir", "name the directory that this node keeps its data in"));
        }
        for (setting, name) in [("region", &self.region), ("zone", &self.zone)] {
            if !is_name(name) {
                let rule = "1 to 63 of a-z, 0-9 and '-', not starting or ending with '-'";
                return Err(wrong(setting, format!("{name:?} is not a valid name: use {rule}")));
            }
        }
        Ok(())
    }

    fn validate_addresses(&self) -> Result<(), ConfigError> {
        if let Some(bad) = self.cors_origins.iter().find(|origin| !is_origin(origin)) {
            let problem = format!("{bad:?} is no origin: write https://host, or * for any");
            return Err(wrong("cors_origins", problem));
        }
        let addresses = [
            ("client_address", Some(self.client_address)),
            ("peer_address", Some(self.peer_address)),
            ("http_address", self.http_address),
        ];
        for (setting, address) in addresses {
            let Some(address) = address else { continue };
            let is_same = |(other, it): &&(&str, _)| *other != setting && *it == Some(address);
            if let Some((other, _)) = addresses.iter().find(is_same).filter(|_| address.port() != 0)
            {
                return Err(wrong(setting, format!("{other} is {address} too: use another port")));
            }
            if !address.ip().is_loopback()
                && !self.insecure
                && let Some(problem) = self.tls.exposure(address)
            {
                return Err(wrong(setting, problem));
            }
        }
        let mut dialled =
            self.peer_dial.iter().flat_map(|(announced, dialled)| [announced, dialled]);
        if let Some(bad) = dialled.find(|address| !is_host_and_port(address)) {
            return Err(wrong("peer_dial", format!("{bad:?} is not host:port")));
        }
        let advertised = [
            ("client_advertised", &self.client_advertised, self.client_address),
            ("peer_advertised", &self.peer_advertised, self.peer_address),
        ];
        for (setting, name, listen) in advertised {
            match name {
                Some(name) if !is_host_and_port(name) => {
                    return Err(wrong(setting, format!("{name:?} is not host:port")));
                }
                None if listen.ip().is_unspecified() => {
                    let source = setting.replace("advertised", "address");
                    let problem = format!("must be set to HOST:PORT, because {source} is {listen}");
                    return Err(wrong(setting, problem));
                }
                Some(_) | None => {}
            }
        }
        Ok(())
    }

    fn validate_membership(&self) -> Result<(), ConfigError> {
        if let Some(bad) = self.join.iter().find(|address| !is_host_and_port(address)) {
            return Err(wrong("join", format!("{bad:?} is not host:port")));
        }
        match &self.bootstrap {
            Some(name) if !is_name(name) => Err(wrong(
                "bootstrap",
                format!("{name:?} is not a valid cluster name: use a-z, 0-9, '-'"),
            )),
            Some(_) if !self.join.is_empty() => Err(wrong(
                "bootstrap",
                "a node creates a cluster or joins one: drop `bootstrap` or `join`",
            )),
            Some(_) | None => Ok(()),
        }
    }
}

impl AdminKey {
    /// SHA-256 of the key; `None` if no key was given.
    ///
    /// # Errors
    /// [`ConfigError`] if the file cannot be read or the digest is not one.
    pub fn digest(&self) -> Result<Option<[u8; 32]>, ConfigError> {
        if let Some(text) = &self.sha256 {
            let digest = crate::auth::from_hex(text)
                .ok_or_else(|| wrong("admin_key.sha256", "give 64 hexadecimal digits"))?;
            return Ok(Some(digest));
        }
        let plain = match (&self.plain, &self.file) {
            (Some(plain), _) => plain.clone(),
            (None, Some(path)) => {
                let text = anchorhold_os::read_text_file(path).map_err(|error| {
                    wrong("admin_key.file", format!("{}: {error}", path.display()))
                })?;
                text.lines().next().unwrap_or_default().trim().to_owned()
            }
            (None, None) => return Ok(None),
        };
        // Clients send it in this form, and nobody could use another one.
        if !matches!(Credential::parse(&plain), Some(Credential::Admin { .. })) {
            let problem = format!(
                "the key must be `aha_` and {SECRET_BYTES_MIN} to {PART_BYTES_MAX} letters and digits, \
                 such as `echo \"aha_$(openssl rand -hex 32)\"` makes"
            );
            return Err(wrong("admin_key", problem));
        }
        Ok(Some(crate::auth::digest(plain.as_bytes())))
    }

    fn validate(&self) -> Result<(), ConfigError> {
        let given = [self.plain.is_some(), self.sha256.is_some(), self.file.is_some()];
        if 1 < given.iter().filter(|given| **given).count() {
            return Err(wrong("admin_key", "give one of `plain`, `sha256` and `file`"));
        }
        self.digest().map(|_| ())
    }
}

/// Says whether a key is there, never which.
impl std::fmt::Debug for AdminKey {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let given = self.plain.is_some() || self.sha256.is_some() || self.file.is_some();
        formatter.write_str(if given { "AdminKey(given)" } else { "AdminKey(none)" })
    }
}

impl DiskConfig {
    fn validate(&self) -> Result<(), ConfigError> {
        if self.almost_full_bytes < self.full_bytes {
            let rule =
                format!("must be at most disk.almost_full_bytes ({})", self.almost_full_bytes);
            return Err(wrong("disk.full_bytes", rule));
        }
        let needed = self.almost_full_bytes.saturating_add(self.ballast_bytes);
        if self.bytes_max.is_some_and(|most| most <= needed) {
            let rule =
                format!("must be above disk.almost_full_bytes plus disk.ballast_bytes ({needed})");
            return Err(wrong("disk.bytes_max", rule));
        }
        Ok(())
    }
}

impl Limits {
    fn validate(&self) -> Result<(), ConfigError> {
        if self.deadline_ms_max < self.deadline_ms_default {
            let rule = format!("must be at most limits.deadline_ms_max ({})", self.deadline_ms_max);
            return Err(wrong("limits.deadline_ms_default", rule));
        }
        Ok(())
    }
}

fn validate_consensus(config: &ConsensusConfig) -> Result<(), ConfigError> {
    let ConsensusConfig { heartbeat_ms, election_timeout_ms_min: least, .. } = *config;
    if least < 2 * heartbeat_ms {
        let rule = format!(
            "is {least} and must be at least twice consensus.heartbeat_ms ({heartbeat_ms})"
        );
        return Err(wrong("consensus.election_timeout_ms_min", rule));
    }
    if config.election_timeout_ms_max <= least {
        let rule = format!("must be above consensus.election_timeout_ms_min ({least})");
        return Err(wrong("consensus.election_timeout_ms_max", rule));
    }
    Ok(())
}

fn wrong(setting: &'static str, problem: impl Into<String>) -> ConfigError {
    ConfigError { setting, problem: problem.into() }
}

/// What a browser sends as a page's origin: scheme, host and port, without a path.
fn is_origin(origin: &str) -> bool {
    let is_scheme = |scheme: &str| {
        scheme.starts_with(|first: char| first.is_ascii_alphabetic())
            && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
    };
    let host = origin.split_once("://").filter(|(scheme, _)| is_scheme(scheme)).map(|it| it.1);
    origin == "*"
        || host.is_some_and(|host| {
            let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"/?#@*".contains(&byte);
            !host.is_empty() && host.bytes().all(is_plain)
        })
}

fn is_name(name: &str) -> bool {
    let allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    (1..=63).contains(&name.len())
        && name.chars().all(allowed)
        && !name.starts_with('-')
        && !name.ends_with('-')
}

fn is_host_and_port(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    !host.is_empty()
        && !host.contains(|c: char| c.is_whitespace() || c == '/')
        && port.parse::<u16>().is_ok_and(|port| port != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn refuses(change: impl FnOnce(&mut NodeConfig), words: &str) {
        let mut config = NodeConfig::default();
        change(&mut config);
        let text = config.validate().unwrap_err().to_string();
        assert!(text.contains(words), "{text}");
    }

    #[test]
    fn the_defaults_are_valid() {
        NodeConfig::default().validate().unwrap();
    }

    #[test]
    fn an_origin_is_scheme_and_host() {
        for bad in ["maps.example", "https://", "https://a/b", "https://*.a", "://a"] {
            refuses(|config| config.cors_origins = vec![bad.to_owned()], "is no origin");
        }
        let good = ["*", "https://maps.example", "http://localhost:8080", "capacitor://localhost"];
        let cors_origins = good.map(str::to_owned).to_vec();
        let config = NodeConfig { cors_origins, ..NodeConfig::default() };
        assert_eq!(config.validate(), Ok(()));
    }

    #[test]
    fn an_address_beyond_loopback_needs_insecure_and_the_message_says_why() {
        let open: SocketAddr = "10.1.2.3:6480".parse().unwrap();
        refuses(|config| config.client_address = open, "--insecure");
        refuses(|config| config.peer_address = open, "encrypted");
        refuses(|config| config.http_address = Some(open), "http_address");
        let config = NodeConfig { client_address: open, insecure: true, ..NodeConfig::default() };
        config.validate().unwrap();
    }

    #[test]
    fn an_unspecified_address_must_be_advertised() {
        refuses(
            |config| {
                config.insecure = true;
                config.peer_address = "0.0.0.0:6481".parse().unwrap();
            },
            "peer_advertised",
        );
    }

    #[test]
    fn wrong_settings_are_named() {
        refuses(|config| config.zone = "Zone 1".to_owned(), "zone");
        refuses(|config| config.join = vec!["nowhere".to_owned()], "join");
        refuses(|config| config.join = vec!["node:0".to_owned()], "join");
        refuses(
            |config| config.peer_dial = BTreeMap::from([("b:1".to_owned(), "b".to_owned())]),
            "peer_dial",
        );
        refuses(|config| config.log_filter = "a=b=c".to_owned(), "log_filter");
        refuses(|config| config.peer_address = config.client_address, "peer_address is");
        refuses(|config| config.limits.requests_max = 0, "limits.requests_max");
        refuses(|config| config.disk.full_bytes = u64::MAX, "disk.full_bytes");
        refuses(|config| config.disk.check_interval_ms = 0, "disk.check_interval_ms");
        refuses(|config| config.disk.bytes_max = Some(600 << 20), "disk.bytes_max");
        refuses(|config| config.limits.deadline_ms_max = 1, "limits.deadline_ms_default");
        refuses(|config| config.consensus.election_timeout_ms_min = 100, "heartbeat_ms");
        refuses(
            |config| config.admin_key.plain = Some("no-prefix-0123456789".to_owned()),
            "`aha_`",
        );
        refuses(|config| config.admin_key.sha256 = Some("xyz".to_owned()), "64 hexadecimal");
        refuses(
            |config| {
                config.bootstrap = Some("one".to_owned());
                config.join = vec!["127.0.0.1:6481".to_owned()];
            },
            "creates a cluster or joins one",
        );
    }

    #[test]
    fn a_file_may_set_a_part_and_nothing_unknown() {
        let config = NodeConfig::from_toml(
            "zone = \"b\"\n[limits]\nfan_out_max = 7\n[consensus]\nheartbeat_ms = 50\n",
        )
        .unwrap();
        assert_eq!(config.zone, "b");
        assert_eq!(config.limits.fan_out_max, 7);
        assert_eq!(config.consensus.heartbeat_ms, 50);
        assert!(NodeConfig::from_toml("zonne = \"b\"").is_err());
    }

    #[test]
    fn a_printed_configuration_does_not_show_the_key() {
        let mut config = NodeConfig::default();
        config.admin_key.plain = Some("aha_averysecretadminkey".to_owned());
        assert!(!format!("{config:?}").contains("secret"));
    }
}
