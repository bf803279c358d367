//! Keeps giving aliases to new anchors in other shards, and checks them after a failover.
//!
//! A failover restores each shard to its own moment, so it can keep an anchor and lose its claim, or
//! bring a deleted anchor back beside its successor. The cluster must repair both by itself.

use std::collections::BTreeMap;
use std::time::Duration;

use anchorhold_client::{Client, v1};
use anchorhold_proto::convert::alias_ref;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::{CALL_DEADLINE, admin, note};
use crate::events::{AliasCheck, RegionEvent};
use crate::run::Run;
use crate::workload::make_account;

const ALIASES: u32 = 60;
const SHARDS: u32 = 6;
/// Between two moves of an alias, and two looks at all of them.
const PAUSE: Duration = Duration::from_millis(50);
/// How long one call of a move may take. A create that is given up leaves one alias less to check.
const MOVE_DEADLINE: Duration = Duration::from_secs(60);
/// How long the repair may take: a claim can stay pending for 15 s.
const REPAIR_MAX: Duration = Duration::from_secs(45);

/// An account whose anchors all have aliases.
pub(super) struct AliasAccount {
    api_key: String,
    /// Moves the aliases; empty while they rest.
    mover: JoinSet<()>,
}

impl AliasAccount {
    pub(super) async fn create(run: &Run, region: &str, rng: &mut StdRng) -> anyhow::Result<Self> {
        let (_, api_key) = make_account(&admin(run)?, "aliases", SHARDS, Some(region), rng).await?;
        let account = Self { api_key, mover: JoinSet::new() };
        let anchors: Vec<_> = (0..ALIASES).map(|number| somewhere(number, rng)).collect();
        account.client(run, CALL_DEADLINE).await?.batch_create_anchors(anchors).await?;
        Ok(account)
    }

    /// Until [`Self::stop`], deletes one anchor after the other and gives its alias to a new one.
    pub(super) async fn start(&mut self, run: &Run, seed: u64) -> anyhow::Result<()> {
        let (client, mut rng) =
            (self.client(run, MOVE_DEADLINE).await?, StdRng::seed_from_u64(seed));
        self.stop();
        self.mover.spawn(async move {
            for number in (0..ALIASES).cycle() {
                let anchor = somewhere(number, &mut rng);
                // Whatever becomes of the calls, the anchors that exist must be found.
                drop(client.delete_anchor(alias_ref(&anchor.alias).as_str()).await);
                drop(client.create_anchor(anchor).await);
                sleep(PAUSE).await;
            }
        });
        Ok(())
    }

    /// Stops the moves, which would hide what a failover has done.
    pub(super) fn stop(&mut self) {
        self.mover = JoinSet::new();
    }

    /// Waits for the repair, and records what is still wrong then.
    pub(super) async fn check(&mut self, run: &Run) -> anyhow::Result<()> {
        self.stop();
        let client = self.client(run, CALL_DEADLINE).await?;
        let give_up = Instant::now() + REPAIR_MAX;
        loop {
            let check = look(&client).await?;
            if check.faults.is_empty() || give_up <= Instant::now() {
                return note(run, RegionEvent::AliasesChecked(check));
            }
            sleep(PAUSE).await;
        }
    }

    async fn client(&self, run: &Run, deadline: Duration) -> anyhow::Result<Client> {
        let config = run.driver.config_of(&run.driver.members(), &self.api_key, deadline);
        Ok(Client::connect(config).await?)
    }
}

fn somewhere(number: u32, rng: &mut StdRng) -> v1::Anchor {
    let (latitude, longitude) = (rng.random_range(-80.0..80.0), rng.random_range(-180.0..180.0));
    let pose = Some(v1::Pose::on_earth(latitude, longitude, 0.0));
    v1::Anchor { pose, alias: format!("door-{number}"), ..Default::default() }
}

/// Looks every anchor up by its alias.
async fn look(client: &Client) -> anyhow::Result<AliasCheck> {
    use v1::batch_get_anchors_result::Result as Got;
    let mut holders: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut check = AliasCheck::default();
    let mut request = v1::ListAnchorsRequest { page_size: 1_000, ..Default::default() };
    loop {
        let page = client.list_anchors(request.clone()).await?;
        for anchor in page.anchors {
            check.lost += u64::from(anchor.alias.is_empty());
            holders.entry(anchor.alias).or_default().push(anchor.id);
        }
        if page.next_page_token.is_empty() {
            break;
        }
        request.page_token = page.next_page_token;
    }
    holders.remove("");
    let names: Vec<String> = holders.keys().map(|alias| alias_ref(alias)).collect();
    let results = client.batch_get_anchors(names).await?.results;
    for ((alias, ids), got) in holders.into_iter().zip(results) {
        check.aliases += 1;
        if 1 < ids.len() {
            check.faults.push(format!("the anchors {} have the alias {alias}", ids.join(" and ")));
        } else if !matches!(got.result, Some(Got::Anchor(found)) if found.id == ids[0]) {
            check.faults.push(format!("the alias {alias} does not lead to its anchor {}", ids[0]));
        }
    }
    Ok(check)
}
