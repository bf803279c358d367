//! `anchorhold shard list|show|split`. What moves replicas and leaders: `placement`.

use anchorhold_client::{admin_v1, v1};
use anchorhold_commands::context::lookup::{all, find};
use anchorhold_commands::context::output::{self, bytes, thousands};
use anchorhold_commands::context::{ClientArgs, Context};
use anchorhold_model::{Key, NodeId, ReplicaId, ShardId};
use anchorhold_proto::text::to_hex;
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::admin::findings::{self, FindingView};
use crate::admin::placement::{self, OperatorView, RefusalView};

/// `anchorhold shard`.
#[derive(Args, Debug)]
pub(crate) struct ShardArgs {
    #[command(flatten)]
    client: ClientArgs,
    #[command(subcommand)]
    command: ShardCommand,
}

#[derive(Subcommand, Debug)]
enum ShardCommand {
    /// List the shards in key order
    #[command(visible_alias = "ls")]
    List {
        /// Only shards that hold anchors of this account, by name or number
        #[arg(long)]
        account: Option<String>,
    },
    /// Show one shard and explain its placement
    Show {
        /// The shard's id, as `shard list` shows it
        shard: String,
    },
    /// Transfer a shard's leadership to another voter
    Transfer {
        /// The shard's id, as `shard list` shows it
        shard: String,
        /// The node that becomes the leader
        #[arg(long, value_name = "NODE")]
        to: String,
        /// Wait until that node is the leader
        #[arg(long)]
        wait: bool,
    },
    /// Move a replica of a shard to another node
    Move {
        /// The shard's id, as `shard list` shows it
        shard: String,
        /// The node that holds the replica now
        #[arg(long, value_name = "NODE")]
        from: String,
        /// The node that receives the replica
        #[arg(long, value_name = "NODE")]
        to: String,
        /// Wait until the new replica is in place and the old one is removed
        #[arg(long)]
        wait: bool,
    },
    /// Check that a shard's replicas hold the same data at one log index. Reads every row of every
    /// replica. Exits with code 7 if two differ
    Compare {
        /// The shard's id, as `shard list` shows it
        shard: String,
    },
    /// Merge a shard into its left neighbour, without downtime
    Merge {
        /// The shard, such as s12 or 12
        shard: String,
        /// Wait while the shard is busy, and until it is merged
        #[arg(long)]
        wait: bool,
    },
    /// Split a shard in two, without downtime
    Split {
        /// The shard, such as s12 or 12
        shard: String,
        /// First key of the new shard: an anchor's id, or 32 hex digits [default: the median key]
        #[arg(long)]
        at: Option<String>,
    },
}

/// A shard, in a list.
#[derive(Serialize)]
struct ShardView {
    shard_id: u64,
    placement_class: String,
    /// incarnation.version.conf_version
    epoch: String,
    start: String,
    end: String,
    leader_node_id: u64,
    term: u64,
    revision: u64,
    anchors: u64,
    bytes: u64,
    replicas: Vec<ReplicaView>,
    degraded: bool,
    quorum_lost: bool,
    /// "ok", "degraded", "electing" or "no quorum".
    state: &'static str,
    findings: Vec<FindingView>,
}

#[derive(Serialize)]
struct ReplicaView {
    replica_id: u64,
    node_id: u64,
    role: &'static str,
    live: bool,
    applied_index: u64,
    lag_entries: u64,
}

/// A shard, and what is or is not being done about it.
#[derive(Serialize)]
struct ShardDetail {
    #[serde(flatten)]
    shard: ShardView,
    /// The change that is under way.
    operator: Option<OperatorView>,
    /// The change that is to be started next.
    next: Option<OperatorView>,
    /// What it needs and does not get.
    refusal: Option<RefusalView>,
    /// Why it is where it is. Empty for the catalog.
    standings: Vec<StandingView>,
}

/// What speaks for a node, or against it.
#[derive(Serialize)]
struct StandingView {
    node_id: u64,
    place: String,
    lead: Option<String>,
}

/// Runs `anchorhold shard`.
///
/// # Errors
/// As the cluster says.
pub(crate) async fn run(args: ShardArgs) -> anyhow::Result<()> {
    let context = Context::resolve(&args.client)?;
    match args.command {
        ShardCommand::List { account } => list(&context, account.as_deref()).await,
        ShardCommand::Show { shard } => show(&context, &shard).await,
        ShardCommand::Compare { shard } => crate::admin::compare::compare(&context, &shard).await,
        ShardCommand::Transfer { shard, to, wait } => {
            placement::transfer(&context, &shard, &to, wait).await
        }
        ShardCommand::Move { shard, from, to, wait } => {
            placement::move_replica(&context, &shard, &from, &to, wait).await
        }
        ShardCommand::Merge { shard, wait } => placement::merge(&context, &shard, wait).await,
        ShardCommand::Split { shard, at } => split(&context, &shard, at.as_deref()).await,
    }
}

/// What a split made.
#[derive(Serialize)]
struct SplitView {
    shard_id: u64,
    new_shard_id: u64,
    at: String,
}

async fn split(context: &Context, shard: &str, at: Option<&str>) -> anyhow::Result<()> {
    let admin = context.admin()?;
    let listed = find(&admin, shard).await?;
    let (shard_id, version) = (listed.shard_id, listed.epoch.unwrap_or_default().version);
    let at = at.map(parse_key).transpose()?.map(|key| key.to_bytes().to_vec());
    // With the version a retry cannot split it twice.
    let at = at.unwrap_or_default().into();
    let done = admin.split_shard(admin_v1::SplitShardRequest { shard_id, at, version }).await?;
    let view = SplitView {
        shard_id: done.shard_id,
        new_shard_id: done.new_shard_id,
        at: to_hex(&done.at),
    };
    output::print(context.output, &view, || {
        let (shard, child) = (ShardId(view.shard_id), ShardId(view.new_shard_id));
        format!("{shard} is split: keys from {} on are in {child} now", view.at)
    })
}

/// An anchor's id, or any key as hex digits.
fn parse_key(text: &str) -> anyhow::Result<Key> {
    let digits: String = text.chars().filter(|letter| *letter != '-').collect();
    let is_key = digits.len() == 32;
    let key = is_key.then(|| u128::from_str_radix(&digits, 16).ok()).flatten();
    key.map(Key).ok_or_else(|| {
        anyhow::anyhow!("{text:?} is not a key: give an anchor's id or 32 hexadecimal digits")
    })
}

async fn list(context: &Context, account: Option<&str>) -> anyhow::Result<()> {
    let admin = context.admin()?;
    let number = match account.map(|account| (account, account.parse())) {
        None => 0,
        // A number needs no lookup, which may fail without a quorum.
        Some((_, Ok(number))) => number,
        Some((name, Err(_))) => super::account::number(&admin, name).await?,
    };
    let shards = all(&admin, number).await?;
    let views: Vec<ShardView> = shards.into_iter().map(ShardView::from).collect();
    output::print(context.output, &views, || {
        let header =
            ["SHARD", "FROM", "LEADER", "TERM", "REPLICAS", "REVISION", "ANCHORS", "SIZE", "STATE"];
        output::table(header, views.iter().map(ShardView::row))
    })?;
    findings::tell(views.iter().flat_map(|shard| &shard.findings));
    Ok(())
}

async fn show(context: &Context, shard: &str) -> anyhow::Result<()> {
    let admin = context.admin()?;
    let shard = ShardView::from(find(&admin, shard).await?);
    // The catalog's voters follow a rule of their own.
    let request = admin_v1::ExplainShardRequest { shard_id: shard.shard_id };
    let found = match shard.shard_id {
        0 => admin_v1::ExplainShardResponse::default(),
        _ => admin.explain_shard(request).await?,
    };
    let standings = found.standings.into_iter().map(|one| StandingView {
        node_id: one.node_id,
        place: one.place,
        lead: Some(one.lead).filter(|lead| !lead.is_empty()),
    });
    let view = ShardDetail {
        operator: found.under_way.map(OperatorView::from),
        next: found.next.map(OperatorView::from),
        refusal: found.refusal.map(RefusalView::from),
        standings: standings.collect(),
        shard,
    };
    output::print(context.output, &view, || view.text())
}

impl From<admin_v1::Shard> for ShardView {
    fn from(shard: admin_v1::Shard) -> Self {
        let range = shard.range.unwrap_or_default();
        let epoch = shard.epoch.unwrap_or_default();
        let replicas = shard.replicas.into_iter().map(|replica| ReplicaView {
            role: match replica.role() {
                v1::ReplicaRole::Unspecified => "unknown",
                v1::ReplicaRole::Voter => "voter",
                v1::ReplicaRole::Learner => "learner",
            },
            replica_id: replica.replica_id,
            node_id: replica.node_id,
            live: replica.live,
            applied_index: replica.applied_index,
            lag_entries: replica.lag_entries,
        });
        let state = match (shard.quorum_lost, shard.leader_node_id, shard.degraded) {
            (true, _, _) => "no quorum",
            (false, 0, _) => "electing",
            (false, _, true) => "degraded",
            (false, _, false) => "ok",
        };
        Self {
            state,
            findings: findings::views(&shard.findings),
            quorum_lost: shard.quorum_lost,
            shard_id: shard.shard_id,
            placement_class: shard.placement_class,
            epoch: format!("{}.{}.{}", epoch.incarnation, epoch.version, epoch.conf_version),
            start: to_hex(&range.start),
            end: to_hex(&range.end),
            leader_node_id: shard.leader_node_id,
            term: shard.term,
            revision: shard.revision,
            anchors: shard.anchors,
            bytes: shard.bytes,
            replicas: replicas.collect(),
            degraded: shard.degraded,
        }
    }
}

impl ShardView {
    fn leader(&self) -> String {
        match self.leader_node_id {
            0 => "none".to_owned(),
            node_id => NodeId(node_id).to_string(),
        }
    }

    fn row(&self) -> [String; 9] {
        let replicas = self.replicas.iter().map(|replica| {
            let mark = if replica.live { "" } else { " down" };
            let role = if replica.role == "learner" { " learner" } else { "" };
            format!("{}{role}{mark}", NodeId(replica.node_id))
        });
        let is_catalog = self.shard_id == 0;
        [
            ShardId(self.shard_id).to_string(),
            if is_catalog { "(catalog)".to_owned() } else { self.start.chars().take(16).collect() },
            self.leader(),
            self.term.to_string(),
            replicas.collect::<Vec<_>>().join(", "),
            self.revision.to_string(),
            thousands(self.anchors),
            bytes(self.bytes),
            self.state.to_owned(),
        ]
    }
}

impl ShardDetail {
    fn text(&self) -> String {
        let shard = &self.shard;
        let keys = if shard.shard_id == 0 {
            "none (catalog)".to_owned()
        } else {
            format!("from {} to {}", shard.start, or_end(&shard.end))
        };
        let noun = if shard.anchors == 1 { "anchor" } else { "anchors" };
        let mut facts = vec![
            ("shard", ShardId(shard.shard_id).to_string()),
            ("state", shard.state.to_owned()),
            ("keys", keys),
            ("class", shard.placement_class.clone()),
            ("epoch", shard.epoch.clone()),
            ("leader", format!("{}, term {}", shard.leader(), shard.term)),
            ("holds", format!("{} {noun}, {}", thousands(shard.anchors), bytes(shard.bytes))),
            ("revision", shard.revision.to_string()),
        ];
        let change = |one: &OperatorView| format!("{} ({})", one.steps.join(", "), one.reason);
        facts.extend(self.operator.iter().map(|one| ("under way", change(one))));
        facts.extend(self.next.iter().map(|one| ("next", change(one))));
        facts.extend(self.refusal.iter().map(|one| ("waiting", one.text())));
        facts.extend(shard.findings.iter().map(|it| (it.label, it.message.clone())));
        let rows = shard.replicas.iter().map(|replica| {
            [
                NodeId(replica.node_id).to_string(),
                ReplicaId(replica.replica_id).to_string(),
                replica.role.to_owned(),
                if replica.live { "live" } else { "down" }.to_owned(),
                replica.applied_index.to_string(),
                replica.lag_entries.to_string(),
            ]
        });
        let header = ["NODE", "REPLICA", "ROLE", "STATE", "APPLIED", "BEHIND"];
        let replicas = output::table(header, rows);
        let why = self.standings.iter().map(|one| {
            let lead = one.lead.as_ref().map(|lead| format!("; {lead}")).unwrap_or_default();
            [NodeId(one.node_id).to_string(), format!("{}{lead}", one.place)]
        });
        let mut parts = vec![output::facts(&facts), replicas];
        if !self.standings.is_empty() {
            parts.push(output::table(["NODE", "WHY"], why));
        }
        parts.join("\n\n")
    }
}

/// The end of a range; the last one has none.
fn or_end(key: &str) -> &str {
    if key.is_empty() { "the end" } else { key }
}
