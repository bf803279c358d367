//! The command `flood`: overloads the cluster from an account of its own, and records what came of it.
//!
//! Not here: the writers (`writers`), judging (`judge::overload`).

mod writers;

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use anchorhold_client::{Client, ClientError, Reason, admin_v1, v1};
use anchorhold_model::AccountNumber;
use anyhow::Context as _;
use rand::Rng as _;
use rand::rngs::StdRng;
use tokio::time::timeout;

use self::writers::Writers;
use super::{CALL_DEADLINE, admin};
use crate::events::{Election, EventKind, FloodEvent};
use crate::run::Run;
use crate::workload::{client_config, make_account};

const SHARDS: u32 = 12;
const TERMS_INTERVAL: Duration = Duration::from_secs(1);
/// Ids in one `BatchGetAnchors`.
const IDS_PER_CALL: usize = 500;

/// The account of all floods of a run.
pub(super) struct FloodAccount {
    number: AccountNumber,
    api_key: String,
}

impl FloodAccount {
    pub(super) async fn create(run: &Run, rng: &mut StdRng) -> anyhow::Result<Self> {
        let (number, api_key) = make_account(&admin(run)?, "flood", SHARDS, None, rng).await?;
        Ok(Self { number: AccountNumber(number), api_key })
    }

    /// Runs one flood.
    pub(super) async fn flood(
        &self,
        run: &Run,
        (writers, batch): (u32, u32),
        lasts: Duration,
        rng: &mut StdRng,
    ) -> anyhow::Result<()> {
        let nodes = run.driver.access().await?.nodes;
        let endpoints = nodes.iter().map(|node| &node.endpoint);
        let config = client_config(endpoints, run.driver.ca_file(), &self.api_key, CALL_DEADLINE);
        let client = Client::connect(config.clone()).await?;
        let mut terms = Terms::default();
        terms.read(run).await?;
        let (account, seed, clock) = (self.number, rng.random(), run.clock);
        let flood = Writers { config, account, writers, batch, lasts, seed, clock };
        let mut flood = pin!(flood.run());
        let written = loop {
            match timeout(TERMS_INTERVAL, &mut flood).await {
                Ok(written) => break written?,
                // An overloaded node may not answer. The next reading shows the same rise.
                Err(_) => drop(terms.read(run).await),
            }
        };
        terms.read(run).await?;
        let event = FloodEvent {
            searched: written.refused_ids.len() as u64,
            found: stored(&client, &written.refused_ids).await?,
            terms_compared: terms.compared,
            elections: terms.elections,
            ..written.event
        };
        run.events.append(EventKind::Flood(event)).map(drop)
    }
}

/// Those of the ids that an anchor has.
async fn stored(client: &Client, ids: &[String]) -> anyhow::Result<Vec<String>> {
    use v1::batch_get_anchors_result::Result as Item;
    let mut found = Vec::new();
    for ids in ids.chunks(IDS_PER_CALL) {
        let reply = client.batch_get_anchors(ids.to_vec()).await;
        for result in reply.context("looking for refused writes")?.results {
            match result.result.context("an item has no result")? {
                Item::Anchor(anchor) => found.push(anchor.id),
                Item::Error(error) => {
                    let error = ClientError::from(&error);
                    anyhow::ensure!(error.reason() == Some(Reason::AnchorNotFound), error);
                }
            }
        }
    }
    Ok(found)
}

/// Follows the terms of all shards.
#[derive(Default)]
struct Terms {
    /// Each shard's latest term that had a leader, and that leader.
    latest: BTreeMap<u64, (u64, u64)>,
    compared: u64,
    elections: Vec<Election>,
}

impl Terms {
    async fn read(&mut self, run: &Run) -> anyhow::Result<()> {
        let admin = admin(run)?;
        let mut request = admin_v1::ListShardsRequest { page_size: 1_000, ..Default::default() };
        loop {
            let page = admin.list_shards(request.clone()).await.context("reading the terms")?;
            page.shards.iter().for_each(|shard| self.note(shard, run.clock.now_ns()));
            if page.next_page_token.is_empty() {
                return Ok(());
            }
            request.page_token = page.next_page_token;
        }
    }

    fn note(&mut self, shard: &admin_v1::Shard, seen_ns: u64) {
        let admin_v1::Shard { shard_id, leader_node_id, term, .. } = *shard;
        if leader_node_id == 0 || term == 0 {
            return;
        }
        if let Some(&(old_term, old_leader)) = self.latest.get(&shard_id) {
            self.compared += 1;
            if term <= old_term {
                return;
            }
            self.elections.push(Election { shard_id, old_leader, term, seen_ns });
        }
        self.latest.insert(shard_id, (term, leader_node_id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_later_term_with_a_leader_is_one_election() {
        let mut terms = Terms::default();
        for (term, leader_node_id) in [(1, 7), (1, 7), (2, 0), (3, 8), (1, 7), (3, 8), (4, 8)] {
            terms.note(&admin_v1::Shard { term, leader_node_id, ..Default::default() }, 0);
        }
        let seen: Vec<_> = terms.elections.iter().map(|it| (it.old_leader, it.term)).collect();
        assert_eq!(seen, [(7, 3), (8, 4)]);
    }
}
