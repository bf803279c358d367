//! `anchorhold top`: asks every node for its recent calls, and shows them by node, account and shard.
//!
//! Not here: adding the nodes' answers up (`view`).

mod view;

use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _, Write as _};
use std::pin::pin;
use std::time::Duration;

use anchorhold_client::{AdminClient, admin_v1};
use anchorhold_commands::context::exit::{Exit, Failure};
use anchorhold_commands::context::output::{self, Format};
use anchorhold_commands::context::{ClientArgs, Context, seconds};
use anchorhold_model::NodeId;
use clap::Args;
use futures::future::{Either, join_all, select};

use self::view::TopView;

/// How long a node may take to answer, unless `--timeout` says so.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// Moves the cursor to the top, and clears the screen.
const CLEAR_SCREEN: &[u8] = b"\x1b[H\x1b[2J";

/// `anchorhold top`.
#[derive(Args, Debug)]
pub(crate) struct TopArgs {
    /// Print once and end, as with -o json or yaml, or when the output is no terminal
    #[arg(long)]
    once: bool,
    /// Time between two refreshes
    #[arg(long, value_name = "SECONDS", default_value = "2", value_parser = seconds)]
    interval: Duration,
    /// Accounts, and shards, that the table shows: the busiest
    #[arg(long, default_value_t = 10)]
    rows: usize,
    #[command(flatten)]
    client: ClientArgs,
}

/// The nodes, and a client of each address that was asked.
struct Nodes {
    context: Context,
    admin: AdminClient,
    listed: Vec<admin_v1::Node>,
    clients: BTreeMap<String, AdminClient>,
}

pub(crate) async fn run(args: TopArgs) -> anyhow::Result<()> {
    let context = Context::resolve(&args.client)?;
    let (format, admin) = (context.output, context.admin()?);
    let mut nodes = Nodes { context, admin, listed: Vec::new(), clients: BTreeMap::new() };
    nodes.list().await?;
    if args.once || format != Format::Table || !io::stdout().is_terminal() {
        let view = nodes.ask().await?;
        output::print(format, &view, || view.text(args.rows))?;
        if view.is_unanswered() {
            let next = "check the nodes with `anchorhold cluster status`";
            return Err(Failure::new(Exit::Unavailable, "no node has answered", next).into());
        }
        return Ok(());
    }
    loop {
        let text = nodes.ask().await?.text(args.rows);
        io::stdout().write_all(CLEAR_SCREEN)?;
        output::print_text(&text)?;
        tokio::time::sleep(args.interval).await;
        // While the cluster does not answer, the last list serves, and shows who is silent.
        drop(nodes.list().await);
    }
}

impl Nodes {
    async fn list(&mut self) -> anyhow::Result<()> {
        self.listed = self.admin.list_nodes(admin_v1::ListNodesRequest {}).await?.nodes;
        self.listed.retain(|node| node.state() != admin_v1::NodeState::Removed);
        Ok(())
    }

    async fn ask(&mut self) -> anyhow::Result<TopView> {
        let timeout = self.context.timeout().unwrap_or(NODE_TIMEOUT);
        for address in self.listed.iter().map(|node| &node.client_address) {
            if !self.clients.contains_key(address) {
                let client = self.context.admin_of(address.clone())?.with_deadline(timeout);
                self.clients.insert(address.clone(), client);
            }
        }
        let (clients, endpoints) = (&self.clients, &self.admin.with_deadline(timeout));
        let answers = self.listed.iter().map(|node| async move {
            // Its own address may be out of reach here, and an endpoint may be unable to ask it.
            let direct = pin!(ask_for(node, &clients[&node.client_address]));
            let answer = match select(direct, pin!(ask_for(node, endpoints))).await {
                Either::Left((Ok(stats), _)) | Either::Right((Ok(stats), _)) => Ok(stats),
                Either::Left((Err(problem), forwarded)) => forwarded.await.map_err(|_| problem),
                Either::Right((Err(_), direct)) => direct.await,
            };
            (node, answer)
        });
        Ok(TopView::of(join_all(answers).await))
    }
}

async fn ask_for(
    node: &admin_v1::Node,
    client: &AdminClient,
) -> Result<admin_v1::GetCallStatsResponse, String> {
    match client.get_call_stats(admin_v1::GetCallStatsRequest { node_id: node.node_id }).await {
        Ok(stats) if stats.node_id == node.node_id => Ok(stats),
        Ok(stats) => Err(format!("{} answers at its address", NodeId(stats.node_id))),
        Err(error) => Err(error.to_string()),
    }
}
