//! `demo --regions`: the shape of the cluster, how its regions are set, and what to try.

use anchorhold_client::{AdminClient, admin_v1};
use anchorhold_cluster::{Latency, Region, Topology, Zone};
use anchorhold_commands::context::exit::{Exit, Failure};
use anchorhold_commands::context::output::tell;
use anchorhold_commands::context::regions::Goal;

/// The region of the demo's account.
pub(super) const HOME: &str = "north";
const SOUTH: &str = "south";
const EAST: &str = "east";
/// Nodes on one machine, at most.
const NODES_MAX: usize = 64;

/// How the demo's account is protected against the loss of its region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Regions {
    /// Two regions.
    Paired,
    /// Three regions.
    Spanned,
}

impl Regions {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        match text {
            "2" => Ok(Self::Paired),
            "3" => Ok(Self::Spanned),
            _ => Err("use 2 or 3; without this flag the demo has one region"),
        }
    }

    pub(super) fn topology(self, nodes: u32) -> Result<Topology, Failure> {
        let (name, count) = match self {
            Self::Paired => ("two-regions", 2),
            Self::Spanned => ("three-regions", 3),
        };
        let all = [(HOME, ["a", "b", "c"]), (SOUTH, ["d", "e", "f"]), (EAST, ["g", "h", "i"])];
        let regions = all.into_iter().take(count).map(|(name, zones)| Region {
            name: name.to_owned(),
            zones: zones.map(|name| Zone { name: name.to_owned(), nodes }).to_vec(),
        });
        let topology = Topology {
            name: name.to_owned(),
            regions: regions.collect(),
            latency: Latency::default(),
            disk_bytes: None,
        };
        let total = topology.nodes().len();
        if NODES_MAX < total {
            let problem = format!("that makes {total} nodes; one machine runs {NODES_MAX} at most");
            return Err(Failure::new(Exit::Usage, problem, "lower --nodes-per-zone"));
        }
        Ok(topology)
    }

    /// Pairs or spans the regions, and waits until every shard is protected.
    pub(super) async fn set_up(self, admin: &AdminClient) -> anyhow::Result<()> {
        let region = HOME.to_owned();
        let goal = match self {
            Self::Paired => {
                tell(&format!("pairing {HOME} and {SOUTH}"));
                admin
                    .pair_regions(admin_v1::PairRegionsRequest { region, pair: SOUTH.into() })
                    .await?;
                Goal::Paired(HOME, SOUTH)
            }
            Self::Spanned => {
                tell(&format!("spreading the shards over {HOME}, {SOUTH} and {EAST}"));
                let others = vec![SOUTH.into(), EAST.into()];
                admin.span_regions(admin_v1::SpanRegionsRequest { region, others }).await?;
                Goal::Spanned(HOME)
            }
        };
        let limit = super::WHOLE_TIMEOUT;
        tokio::time::timeout(limit, goal.wait(admin)).await.map_err(|_| {
            let problem = format!("not every shard has its copy after {} s", limit.as_secs());
            Failure::new(Exit::Unavailable, problem, "see the nodes' logs")
        })??;
        Ok(())
    }

    /// What to try in a demo that goes on.
    pub(super) fn commands(self) -> &'static str {
        match self {
            Self::Paired => {
                "  anchorhold region status
  anchorhold region switchover north --to south --wait   # planned: nothing is lost
  anchorhold region switchover north --to north --wait
  anchorhold region kill north
  anchorhold locate --near 40.6413,-73.7781 --consistency local   # south answers from its copy
  anchorhold region failover north                       # prints the plan, and how to apply it
  anchorhold region start north                          # after a failover: shows the ways back"
            }
            Self::Spanned => {
                "  anchorhold region status
  anchorhold region kill north    # nobody acts, and nothing is lost
  anchorhold anchor put --lat 47.37 --lon 8.54
  anchorhold region status
  anchorhold region start north   # replicas and leaders return by themselves"
            }
        }
    }
}
