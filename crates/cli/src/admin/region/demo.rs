//! `anchorhold region kill|start`: the processes of the demo that runs on this machine.

use std::time::Duration;

use anchorhold_client::admin_v1::ListRegionsRequest;
use anchorhold_cluster::{NodeState, Started, StateFile, Wanted};
use anchorhold_commands::context::exit::{Exit, Failure};
use anchorhold_commands::context::output::{tell, tell_lines};
use anchorhold_commands::context::{ClientArgs, Context, quoted};
use anyhow::Context as _;
use clap::Args;
use prost_types::Timestamp;

use crate::admin::cluster::{NodeChange, or_not_found, print_changes, print_kills};

/// `anchorhold region start`.
#[derive(Args, Debug)]
pub(super) struct StartArgs {
    /// The region, such as north
    region: String,
    /// After a failover: start the fenced nodes on their old disks, to export the lost writes
    #[arg(long, conflicts_with = "empty")]
    salvage: bool,
    /// After a failover: erase the disks of the fenced nodes and join them as new nodes
    #[arg(long)]
    empty: bool,
}

/// How long one node may take to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// An export for salvage begins this long before the last sync time: a write gets its update time
/// before it is acknowledged.
const SALVAGE_MARGIN_SECONDS: i64 = 10;

/// Runs `region kill`.
///
/// # Errors
/// If there is no demo or no such region.
pub(super) fn kill(client: &ClientArgs, region: &str) -> anyhow::Result<()> {
    let outcomes = client.find_demo()?.update(|state| {
        let nodes = state.region_mut(region)?.into_iter();
        Ok(nodes.map(|node| (node.name.clone(), node.kill())).collect::<Vec<_>>())
    });
    print_kills(client.output, or_not_found(outcomes)?)?;
    tell("see what is affected: anchorhold region status");
    tell(&format!("bring it back: anchorhold region start {region}"));
    Ok(())
}

/// Runs `region start`. The nodes are first started as they are: only a node that says that it is
/// fenced is salvaged or emptied.
///
/// # Errors
/// If there is no demo or no such region, nodes do not start, or the flags do not suit their state.
pub(super) async fn start(client: &ClientArgs, args: &StartArgs) -> anyhow::Result<()> {
    let (file, region) = (client.find_demo()?, &args.region);
    let nodes = want_running(&file, region)?;
    let fenced = wait_started(&nodes).await?;
    match (fenced.is_empty(), args.salvage || args.empty) {
        (true, true) => {
            let problem = format!("no node of {region} is fenced: they run with their data");
            let next = "--salvage and --empty are for a region that was failed over";
            return Err(Failure::new(Exit::Conflict, problem, next).into());
        }
        (false, false) => return Err(fenced_failure(region, &fenced).into()),
        (true, false) => {}
        (false, true) => restart(&file, args, &fenced).await?,
    }
    let change = |node: &NodeState| match fenced.iter().any(|it| it.name == node.name) {
        true if args.salvage => "started for salvage",
        true => "emptied, and joined as a new node",
        false => "ready",
    };
    let changes =
        nodes.iter().map(|node| NodeChange { node: node.name.clone(), change: change(node) });
    print_changes(client.output, &changes.collect::<Vec<_>>())?;
    if args.salvage {
        tell_lines(&salvage_advice(client, &file, region, &fenced).await?);
    } else if args.empty {
        tell_lines(&format!(
            "the copy is being made. To let {region} serve its accounts again:\n  \
             anchorhold region switchover {region} --to {region} --wait"
        ));
    }
    Ok(())
}

/// Asks the demo to run a region's nodes, and returns them.
fn want_running(file: &StateFile, region: &str) -> anyhow::Result<Vec<NodeState>> {
    or_not_found(file.update(|state| {
        let mut nodes = state.region_mut(region)?;
        nodes.iter_mut().for_each(|node| node.wanted = Wanted::Running);
        Ok(nodes.into_iter().map(|node| node.clone()).collect())
    }))
}

/// Waits until each node is ready or fenced, and returns the fenced ones.
async fn wait_started(nodes: &[NodeState]) -> anyhow::Result<Vec<NodeState>> {
    let mut fenced = Vec::new();
    for node in nodes {
        let started = node.http_port().wait_until_started(START_TIMEOUT).await.map_err(|why| {
            let limit = START_TIMEOUT.as_secs();
            let problem = format!("{} was not ready after {limit} s: {why}", node.name);
            Failure::new(Exit::Unavailable, problem, "its log is in the demo's data directory")
        })?;
        if started == Started::Fenced || node.is_salvaging() {
            fenced.push(node.clone());
        }
    }
    Ok(fenced)
}

/// Kills fenced nodes, and starts them for salvage or empty.
async fn restart(file: &StateFile, args: &StartArgs, fenced: &[NodeState]) -> anyhow::Result<()> {
    for NodeState { name, .. } in fenced {
        let (process, killed, node) = file.update(|state| {
            let node = state.node_mut(name)?;
            Ok((node.process.clone(), node.kill(), node.clone()))
        })?;
        killed.with_context(|| format!("cannot kill {name}"))?;
        while process.as_ref().is_some_and(|process| process.is_alive()) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let prepared = if args.empty { node.empty() } else { node.set_salvaging(true) };
        prepared.with_context(|| format!("cannot change {}", node.data_dir.display()))?;
    }
    wait_started(&want_running(file, &args.region)?).await?;
    Ok(())
}

fn fenced_failure(region: &str, fenced: &[NodeState]) -> Failure {
    let names: Vec<&str> = fenced.iter().map(|node| node.name.as_str()).collect();
    let problem =
        format!("a failover has fenced {}: they cannot rejoin with their data", names.join(", "));
    let next = format!(
        "one of\n    \
         anchorhold region start {region} --salvage   # export what they alone have\n    \
         anchorhold region start {region} --empty     # erase their disks and join as new nodes"
    );
    Failure::new(Exit::Conflict, problem, next)
}

/// The commands that bring lost anchors back.
async fn salvage_advice(
    client: &ClientArgs,
    file: &StateFile,
    region: &str,
    fenced: &[NodeState],
) -> anyhow::Result<String> {
    let admin = Context::resolve(client)?.admin()?;
    let failovers = admin.list_regions(ListRegionsRequest::default()).await?.failovers;
    let failover = failovers.iter().rfind(|failover| failover.region == region);
    let last_sync_time = failover.and_then(|it| it.last_sync_time).unwrap_or_default();
    let since =
        Timestamp { seconds: (last_sync_time.seconds - SALVAGE_MARGIN_SECONDS).max(0), nanos: 0 };
    let endpoints: Vec<String> = fenced.iter().map(|it| it.client_address.to_string()).collect();
    let ca_file = fenced.first().and_then(NodeState::ca_file);
    let ca_file = ca_file.map(|path| format!(" --ca-file {}", quoted(&path.to_string_lossy())));
    let key_file = file.read()?.and_then(|state| state.api_key_file);
    let key =
        key_file.map(|path| format!(" --api-key \"$(cat {})\"", quoted(&path.to_string_lossy())));
    Ok(format!(
        "export what may be missing, restore it, and then let {region} join again:\n  \
         anchorhold export lost.ndjson --changed-since {since} --feature-maps lost-maps \
         --endpoint {}{}{}\n  \
         anchorhold import lost.ndjson --keep-ids --feature-maps lost-maps\n  \
         anchorhold region start {region} --empty",
        endpoints.join(","),
        ca_file.unwrap_or_default(),
        key.unwrap_or_default()
    ))
}
