//! What the demo says when it is ready: where everything is, an answer, and what to try.

use super::Demo;
use crate::anchor::locate::Found;
use crate::context::output::{facts, print_text, table, thousands};

/// Prints where everything is, and a first answer.
///
/// # Errors
/// If the cluster's state cannot be read, or standard output cannot be written.
pub(super) fn print(demo: &Demo, found: &Found, is_temporary: bool) -> anyhow::Result<()> {
    let state = demo.cluster.state()?;
    let has_regions = state.nodes.iter().any(|node| node.region != state.nodes[0].region);
    let nodes = state.nodes.iter().map(|node| {
        let [client, http] = [node.client_address, node.http_address];
        let region = if has_regions { format!("{}, ", node.region) } else { String::new() };
        let name = format!("{} ({region}zone {})", node.name, node.zone);
        [name, client.to_string(), format!("http://{http}/metrics")]
    });
    let (count, nodes) = (state.nodes.len(), table(["NODE", "CLIENTS", "METRICS"], nodes));
    print_text(&format!("\nAnchorhold runs here: {count} nodes, not for production.\n\n{nodes}"))?;
    let kept = if is_temporary { " (removed at the end; keep it by --data-dir)" } else { "" };
    let data_dir = format!("{}{kept}", demo.cluster.data_dir().display());
    let api_key = state.api_key_file.map_or(String::new(), |path| path.display().to_string());
    let places = facts(&[
        ("anchors", thousands(demo.scanned.rows)),
        ("data", data_dir),
        ("admin key", state.admin_key_file.display().to_string()),
        ("API key", api_key),
    ]);
    print_text(&format!("\n{places}"))?;
    let query = format!("{},{}", demo.near.latitude_deg, demo.near.longitude_deg);
    print_text(&format!("\n$ anchorhold locate --near {query} -k 3\n{}", found.table()))
}

/// Prints what to try, for a demo that goes on.
///
/// # Errors
/// If standard output cannot be written.
pub(super) fn invite() -> anyhow::Result<()> {
    print_text(
        "\nNow try in another terminal (it finds this cluster by itself):
  anchorhold locate --near 40.6413,-73.7781 -k 5 --tag iata
  anchorhold zone kill b          # then ask and write again: nothing is lost
  anchorhold cluster status
  anchorhold zone start b
  anchorhold bench write --clients 64
Ctrl-C ends it.",
    )
}
