//! What the demo says when it is ready: where everything is, an answer, and what to try.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anchorhold_commands::anchor::locate::Found;
use anchorhold_commands::context::output::{counted, facts, table, thousands};
use anchorhold_commands::context::quoted;
use anchorhold_model::NodeId;
use anyhow::Context as _;
use serde::Serialize;

use super::Demo;

/// The same for programs.
#[derive(Serialize)]
pub(super) struct View {
    nodes: Vec<NodeView>,
    anchors: u64,
    console_url: String,
    data_dir: PathBuf,
    admin_key_file: PathBuf,
    api_key_file: Option<PathBuf>,
    /// With TLS: the certificate that clients must trust.
    #[serde(skip_serializing_if = "Option::is_none")]
    ca_file: Option<PathBuf>,
    first_query: Found,
    /// Without --regions: the camera that was found in a rendered scene.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) localization: Option<super::localize::Outcome>,
    /// With `--lan`: where a phone finds the demo.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) lan: Option<super::lan::Invitation>,
    /// With `--once`: the figures of the line `proof:`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) proof: Option<BTreeMap<&'static str, u64>>,
}

#[derive(Serialize)]
struct NodeView {
    name: String,
    region: String,
    zone: String,
    client_address: SocketAddr,
    http_address: SocketAddr,
}

impl View {
    /// Describes a demo that is ready.
    ///
    /// # Errors
    /// If the cluster's state cannot be read.
    pub(super) fn new(demo: &Demo, first_query: Found) -> anyhow::Result<Self> {
        let state = demo.cluster.state()?;
        let ca_file = state.ca_file();
        let nodes = state.nodes.into_iter().map(|node| NodeView {
            name: node.name,
            region: node.region,
            zone: node.zone,
            client_address: node.client_address,
            http_address: node.http_address,
        });
        Ok(Self {
            nodes: nodes.collect(),
            anchors: demo.scanned.rows,
            console_url: console_url(demo)?,
            data_dir: demo.cluster.data_dir().to_owned(),
            admin_key_file: state.admin_key_file,
            api_key_file: state.api_key_file,
            ca_file,
            first_query,
            localization: None,
            lan: None,
            proof: None,
        })
    }
}

/// Where everything is, and a first answer.
///
/// # Errors
/// If the cluster's state cannot be read.
pub(super) async fn text(demo: &Demo, found: &Found, is_temporary: bool) -> anyhow::Result<String> {
    let state = demo.cluster.state()?;
    let ca_file = state.ca_file();
    let has_regions = state.nodes.iter().any(|node| node.region != state.nodes[0].region);
    // The console and `cluster status` name nodes by their ids. A node that is not listed gets none.
    let members = demo.admin.list_nodes(Default::default()).await.unwrap_or_default().nodes;
    let nodes = state.nodes.iter().map(|node| {
        let member = members.iter().rfind(|it| it.peer_address == node.peer_address.to_string());
        let id = member.map(|it| NodeId(it.node_id).to_string()).unwrap_or_default();
        let client =
            if ca_file.is_some() { node.endpoint() } else { node.client_address.to_string() };
        let region = if has_regions { format!("{}, ", node.region) } else { String::new() };
        let name = format!("{} ({region}zone {})", node.name, node.zone);
        [name, id, client, format!("{}/metrics", node.http_port().url())]
    });
    let count = counted(state.nodes.len() as u64, "node");
    let nodes = table(["NODE", "ID", "CLIENTS", "METRICS"], nodes);
    let kept = if is_temporary { " (removed at the end; keep it by --data-dir)" } else { "" };
    let data_dir = format!("{}{kept}", demo.cluster.data_dir().display());
    let endpoints = Vec::from_iter(state.nodes.iter().map(|node| node.endpoint()));
    let exports = exports(&endpoints, state.api_key_file.as_deref(), ca_file.as_deref());
    let api_key = state.api_key_file.map_or(String::new(), |path| path.display().to_string());
    let mut places = vec![
        ("anchors", thousands(demo.scanned.rows)),
        ("data", data_dir),
        ("console", format!("{} (sign in with the two keys below)", console_url(demo)?)),
        ("admin key", state.admin_key_file.display().to_string()),
        ("API key", api_key),
    ];
    places.extend(ca_file.map(|path| ("CA", path.display().to_string())));
    let places = facts(&places);
    let query = format!("{},{}", demo.near.latitude_deg, demo.near.longitude_deg);
    Ok(format!(
        "\nAnchorhold runs here: {count}, not for production.\n\n{nodes}\n\n{places}\n\n\
         For programs that use an SDK or curl:\n{exports}\n\
         $ anchorhold locate --near {query} -k 3\n{}",
        found.table()
    ))
}

/// Shell lines that set the SDKs' variables. They read the key from its file, and so do not show it.
fn exports(endpoints: &[String], api_key_file: Option<&Path>, ca_file: Option<&Path>) -> String {
    let quoted = |path: &Path| format!("'{}'", path.display().to_string().replace('\'', r"'\''"));
    let mut lines = format!("  export ANCHORHOLD_ENDPOINTS={}\n", endpoints.join(","));
    if let Some(file) = api_key_file {
        lines += &format!("  export ANCHORHOLD_API_KEY=\"$(cat {})\"\n", quoted(file));
    }
    if let Some(file) = ca_file {
        lines += &format!("  export ANCHORHOLD_CA_FILE={}\n", quoted(file));
        lines += "  export NODE_EXTRA_CA_CERTS=\"$ANCHORHOLD_CA_FILE\"\n";
    }
    lines
}

/// The web console of the last node, which none of the suggested commands kills. The link holds no key:
/// a browser would keep it in its history.
pub(super) fn console_url(demo: &Demo) -> anyhow::Result<String> {
    let state = demo.cluster.state()?;
    let node = state.nodes.iter().rfind(|node| !demo.fenced.contains(&node.name));
    Ok(format!("{}/console/", node.context("every node is fenced")?.endpoint()))
}

/// What to try in a demo of one region.
pub(super) const COMMANDS: &str = "  anchorhold locate --near 40.6413,-73.7781 -k 5 --tag iata
  anchorhold zone kill b          # then ask and write again: nothing is lost
  anchorhold cluster status
  anchorhold zone start b
  anchorhold bench write --clients 64";

/// The last words of a demo that goes on.
pub(super) fn invitation(commands: &str) -> String {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let export = std::env::current_exe().ok().and_then(|binary| path_export(&binary, &path));
    format!(
        "\nNow try in another terminal (it finds this cluster by itself):\n{}{commands}\nCtrl-C ends it.",
        export.unwrap_or_default()
    )
}

/// A shell line after which `anchorhold` is this binary, unless it is so already.
fn path_export(binary: &Path, path: &OsStr) -> Option<String> {
    let found =
        std::env::split_paths(path).find_map(|it| it.join("anchorhold").canonicalize().ok());
    let directory = binary.parent().filter(|_| found != binary.canonicalize().ok())?;
    Some(format!("  export PATH={}:\"$PATH\"\n", quoted(&directory.display().to_string())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_the_export_lines_whatever_the_paths_hold() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("it's a $key");
        std::fs::write(&file, "ahk_1\n").unwrap();
        let lines =
            exports(&["https://a:1".into(), "https://b:2".into()], Some(&file), Some(&file));
        let script = lines + "printenv ANCHORHOLD_ENDPOINTS ANCHORHOLD_API_KEY NODE_EXTRA_CA_CERTS";
        let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
        let expected = format!("https://a:1,https://b:2\nahk_1\n{}\n", file.display());
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
    }

    #[test]
    fn the_path_is_exported_unless_it_leads_to_this_binary() {
        let directory = tempfile::tempdir().unwrap();
        let [own, other] = ["own build", "other"].map(|name| directory.path().join(name));
        for folder in [&own, &other] {
            std::fs::create_dir(folder).unwrap();
            std::fs::write(folder.join("anchorhold"), "").unwrap();
        }
        let export = |path: [&PathBuf; 2]| {
            path_export(&own.join("anchorhold"), &std::env::join_paths(path).unwrap())
        };
        assert_eq!(export([&own, &other]), None);
        let expected = format!("  export PATH='{}':\"$PATH\"\n", own.display());
        assert_eq!(export([&other, &own]), Some(expected));
    }
}
