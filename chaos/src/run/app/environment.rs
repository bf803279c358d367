//! The environment of the user's app: the run's cluster, and no other.

use std::ffi::OsString;
use std::path::Path;
use std::process::Command;

use crate::workload::Clients;

/// Names the file that appears when the faults are over.
pub(crate) const DONE_VARIABLE: &str = "CHAOS_DONE_FILE";

/// The product's variables that the app inherits. They name local files, and no cluster or credential.
const KEPT: [&str; 4] = [
    "ANCHORHOLD_ALIKED_WEIGHTS",
    "ANCHORHOLD_BINARY",
    "ANCHORHOLD_DEVICE_LIBRARY",
    "ANCHORHOLD_DEVICE_MODULE",
];

/// `inherited` has the names of the harness's own variables. A saved context needs no removal: commands
/// ignore it if endpoints are set.
pub(super) fn set(
    command: &mut Command,
    inherited: impl Iterator<Item = OsString>,
    clients: &Clients,
    api_key: &str,
    done_file: &Path,
) {
    for name in inherited {
        let is_ours = name.as_encoded_bytes().starts_with(b"ANCHORHOLD_");
        if is_ours && !KEPT.iter().any(|kept| name == *kept) {
            command.env_remove(name);
        }
    }
    let scheme = if clients.ca_file.is_some() { "https" } else { "http" };
    let nodes = clients.access.nodes.iter();
    let endpoints: Vec<_> = nodes.map(|node| format!("{scheme}://{}", node.endpoint)).collect();
    command.env("ANCHORHOLD_ENDPOINTS", endpoints.join(","));
    command.env("ANCHORHOLD_API_KEY", api_key).env(DONE_VARIABLE, done_file);
    if let Some(file) = &clients.ca_file {
        // The TypeScript SDK trusts what Node.js trusts.
        command.env("ANCHORHOLD_CA_FILE", file).env("NODE_EXTRA_CA_CERTS", file);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::{ClusterAccess, NodeAccess};

    /// The variables that are set or removed, as lines.
    fn changes(ca_file: Option<&str>) -> Vec<String> {
        let node = |node_id| NodeAccess {
            node_id,
            name: String::new(),
            region: String::new(),
            zone: String::new(),
            endpoint: format!("127.0.0.1:{node_id}"),
        };
        let access = ClusterAccess {
            nodes: vec![node(1), node(2)],
            admin_endpoints: Vec::new(),
            admin_key: "admin".to_owned(),
            is_direct: true,
        };
        let clients = Clients { ca_file: ca_file.map(Into::into), ..access.plaintext() };
        let inherited = "PATH ANCHORHOLD_ADMIN_KEY ANCHORHOLD_API_KEY ANCHORHOLD_CA_FILE \
                         ANCHORHOLD_CONTEXT ANCHORHOLD_DEVICE_MODULE ANCHORHOLD_TOKEN";
        let mut command = Command::new("true");
        set(&mut command, inherited.split(' ').map(Into::into), &clients, "key", Path::new("done"));
        let changes = command.get_envs().map(|(name, value)| match value {
            Some(value) => format!("{}={}", name.display(), value.display()),
            None => format!("unset {}", name.display()),
        });
        changes.collect()
    }

    #[test]
    fn an_app_inherits_no_other_cluster_or_credential() {
        assert_eq!(
            changes(None),
            [
                "unset ANCHORHOLD_ADMIN_KEY",
                "ANCHORHOLD_API_KEY=key",
                "unset ANCHORHOLD_CA_FILE",
                "unset ANCHORHOLD_CONTEXT",
                "ANCHORHOLD_ENDPOINTS=http://127.0.0.1:1,http://127.0.0.1:2",
                "unset ANCHORHOLD_TOKEN",
                "CHAOS_DONE_FILE=done",
            ]
        );
    }

    #[test]
    fn with_tls_an_app_gets_the_ca() {
        let changes = changes(Some("ca.crt"));
        for line in [
            "ANCHORHOLD_CA_FILE=ca.crt",
            "NODE_EXTRA_CA_CERTS=ca.crt",
            "ANCHORHOLD_ENDPOINTS=https://127.0.0.1:1,https://127.0.0.1:2",
        ] {
            assert!(changes.iter().any(|it| it == line), "{line}: {changes:?}");
        }
    }
}
