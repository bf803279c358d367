//! Finds settings that are well-formed and do not do what their author means.
//!
//! Invariant: a node that an earlier release has started keeps starting, on the same files. It gets a
//! warning where a new node is refused.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};

use anchorhold_server::config::LogFormat;
use anchorhold_server::telemetry::log_queue;
use anchorhold_server::{ConfigError, NodeConfig};
use tracing::level_filters::LevelFilter;

/// Refuses a new node an advertised or joined host that nobody can connect to, and a data directory that
/// would lie below the working directory by mistake: in a container, its data would go with it.
pub(in crate::node) fn check_new_node(config: &NodeConfig) -> Result<(), ConfigError> {
    let is_new = matches!(config.data_dir.join("identity").try_exists(), Ok(false));
    let dir = config.data_dir.to_string_lossy();
    let unexpanded = dir.starts_with('$').then(|| {
        let problem =
            format!("{dir:?} begins with a variable that was not expanded: write the whole path");
        ConfigError { setting: "data_dir", problem }
    });
    wrong_hosts(config).chain(unexpanded).next().filter(|_| is_new).map_or(Ok(()), Err)
}

fn wrong_hosts(config: &NodeConfig) -> impl Iterator<Item = ConfigError> {
    let client = config.client_advertised.iter().map(|address| ("client_advertised", address));
    let peer = config.peer_advertised.iter().map(|address| ("peer_advertised", address));
    let join = config.join.iter().map(|address| ("join", address));
    client.chain(peer).chain(join).filter_map(|(setting, address)| {
        let problem = host_problem(address.rsplit_once(':')?.0)?;
        Some(ConfigError { setting, problem: format!("{address:?} {problem}") })
    })
}

fn host_problem(host: &str) -> Option<&'static str> {
    let ip = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(inner) => inner.split('%').next()?.parse::<Ipv6Addr>().map(IpAddr::from),
        None => host.parse::<Ipv4Addr>().map(IpAddr::from),
    };
    if let Ok(ip) = ip {
        let problem = "is only for listening: give an address at which others reach the node";
        return ip.to_canonical().is_unspecified().then_some(problem);
    }
    if host.contains(['$', '{', '%']) {
        return Some("holds a variable that was not expanded: give a host name or an IP address");
    }
    let is_label = |label: &str| {
        !label.is_empty()
            && label.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
    };
    // A container's id may be all digits, and is its host name.
    let is_wrong_ip = host.split('.').all(|label| label.parse::<u32>().is_ok());
    let is_name = host.strip_suffix('.').unwrap_or(host).split('.').all(is_label) && !is_wrong_ip;
    (!is_name).then_some("has neither a host name nor an IP address; write IPv6 as [::1]:6481")
}

/// Expands `~` in every path of a configuration.
pub(super) fn expand_paths(config: &mut NodeConfig) -> Result<(), ConfigError> {
    paths(config).try_for_each(|(setting, path)| expand_home(setting, path))
}

/// Replaces a leading `~` by the home directory, unless the path exists as it is written.
pub(in crate::node) fn expand_home(
    setting: &'static str,
    path: &mut PathBuf,
) -> Result<(), ConfigError> {
    let Some(rest) = path.strip_prefix("~").ok().filter(|_| !path.exists()) else { return Ok(()) };
    let home = std::env::var_os("HOME").filter(|home| !home.is_empty()).ok_or_else(|| {
        let problem = "begins with ~, and HOME is not set: write the whole path".to_owned();
        ConfigError { setting, problem }
    })?;
    *path = Path::new(&home).join(rest);
    Ok(())
}

fn paths(config: &mut NodeConfig) -> impl Iterator<Item = (&'static str, &mut PathBuf)> {
    let single = [
        ("data_dir", Some(&mut config.data_dir)),
        ("audit_log", config.audit_log.as_mut()),
        ("resolve_log", config.resolve_log.as_mut()),
        ("aliked_weights", config.aliked_weights.as_mut()),
        ("admin_key.file", config.admin_key.file.as_mut()),
        ("tls.cert_file", config.tls.cert_file.as_mut()),
        ("tls.key_file", config.tls.key_file.as_mut()),
        ("tls.ca_file", config.tls.ca_file.as_mut()),
        ("tls.client_port_cert_file", config.tls.client_port_cert_file.as_mut()),
        ("tls.client_port_key_file", config.tls.client_port_key_file.as_mut()),
    ];
    let named = config.admin_keys.values_mut().map(|key| ("admin_keys", key.file.as_mut()));
    single.into_iter().chain(named).filter_map(|(setting, path)| Some((setting, path?)))
}

/// The likely mistakes in an accepted configuration. Each begins with its setting.
pub(in crate::node) fn warnings(config: &NodeConfig) -> Vec<String> {
    let mut warnings = Vec::from_iter(wrong_hosts(config).map(|error| error.to_string()));
    for (setting, path) in paths(&mut config.clone()) {
        let text = path.to_string_lossy();
        if text.starts_with('~') || text.contains('$') {
            let whole = std::path::absolute(&*path).unwrap_or_default();
            warnings.push(format!("{setting}: {text:?} is not expanded, and means {whole:?}"));
        }
    }
    let words = config.log_filter.split(',').map(str::trim);
    let bare = words.filter(|word| !word.is_empty() && !word.contains(['=', '[', ']']));
    warnings.extend(bare.filter(|word| word.parse::<LevelFilter>().is_err()).map(|word| {
        format!(
            "log_filter: {word:?} is no level, and selects only a module of that name; write \
             error, warn, info, debug, trace or off, or MODULE=LEVEL"
        )
    }));
    warnings
}

/// Writes the warnings to the node's log, past its filter.
pub(super) fn log_warnings(config: &NodeConfig) {
    for warning in warnings(config) {
        let line = match config.log_format {
            LogFormat::Pretty => format!("warning: {warning}\n"),
            LogFormat::Json => {
                format!("{}\n", serde_json::json!({"level": "WARN", "message": warning}))
            }
        };
        log_queue::write_unfiltered(&line);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_a_name_or_a_specified_address() {
        for good in "a app_db-1.example. 10.0.0.1 [::1] [fe80::1%2] 3f4a 123456789012".split(' ') {
            assert_eq!(host_problem(good), None, "{good}");
        }
        let bad = "0.0.0.0 0 [::] [::ffff:0.0.0.0] ::1 ${POD_IP} $(POD).a %H <host> * .a a..b \
                   10.0.0.256 a:1,b me@a [a]";
        for bad in bad.split(' ') {
            assert!(host_problem(bad).is_some(), "{bad}");
        }
    }

    #[test]
    fn a_new_data_directory_does_not_begin_with_a_variable() {
        let check = |dir: &str| {
            check_new_node(&NodeConfig { data_dir: dir.into(), ..NodeConfig::default() })
        };
        assert_eq!(check("${VOLUME}/data").unwrap_err().setting, "data_dir");
        assert!(check("./$data").is_ok());
    }

    #[test]
    fn only_bare_words_that_are_no_level_get_a_warning() {
        for (filter, count) in
            [("WARN,a=debug,", 0), ("off", 0), ("warning", 1), ("info,verbose", 1)]
        {
            let config = NodeConfig { log_filter: filter.to_owned(), ..NodeConfig::default() };
            assert_eq!(warnings(&config).len(), count, "{filter}");
        }
    }
}
