//! Takes a node out of the cluster, and lets its machine join again with an empty directory.

use std::time::Duration;

use anchorhold_client::admin_v1;
use anyhow::{Context as _, ensure};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::time::{Instant, sleep};

use super::admin;
use crate::run::Run;

const LOOK_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn run(run: &Run, rng: &mut StdRng, longest: Duration) -> anyhow::Result<()> {
    let names = [run.driver.members().choose(rng).context("no node runs")?.name.clone()];
    let node_id = *run.driver.ids_of(&names).last().context("the node's id is not known")?;
    let request = admin_v1::DecommissionNodeRequest { node_id, force: false };
    admin(run)?.decommission_node(request).await?;
    run.driver.set_removed(&names);
    let (admin, give_up) = (admin(run)?, Instant::now() + longest);
    let is_member = |node: &admin_v1::Node| {
        node.node_id == node_id && node.state() != admin_v1::NodeState::Removed
    };
    while admin.list_nodes(admin_v1::ListNodesRequest {}).await?.nodes.iter().any(is_member) {
        ensure!(Instant::now() < give_up, "{} has not left within {longest:?}", names[0]);
        sleep(LOOK_INTERVAL).await;
    }
    run.driver.kill(&names)?;
    run.driver.rejoin(&names).await
}
