//! Sixteen clients upsert one new alias after the other, all at once, and repeat their requests later.
//!
//! Not here: what a history of an alias may look like (`checker::upserts`).

use std::collections::BTreeMap;
use std::time::Duration;

use anchorhold_client::{Client, ClientError, Reason, v1};
use anchorhold_proto::convert::alias_ref;
use anchorhold_proto::text::uuid_text;
use futures::future::join_all;
use rand::Rng as _;
use rand::rngs::StdRng;
use tokio::time::Instant;

use super::{CALL_DEADLINE, note};
use crate::checker::upserts::{self, ABSENT, AliasCall, upserted};
use crate::checker::wgl::{Effect, Step, Verdict};
use crate::events::{RegionEvent, UpsertCheck};
use crate::history::value_of;
use crate::run::Run;

const CLIENTS: u64 = 16;
pub(super) const SHARDS: u32 = 4;
/// Calls for one upsert until it counts as unknown. Each unknown one doubles the checker's search.
const TRIES_MAX: usize = 3;

/// One client's calls on one alias.
struct Caller<'a> {
    run: &'a Run,
    client: &'a Client,
    alias: &'a str,
    calls: Vec<AliasCall>,
    faults: Vec<String>,
}

pub(super) async fn run(
    run: &Run,
    api_key: &str,
    for_s: u16,
    rng: &mut StdRng,
) -> anyhow::Result<()> {
    let prefix = format!("asset-{:016x}", rng.random::<u64>());
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        let config = run.driver.config_of(&run.driver.members(), api_key, CALL_DEADLINE);
        clients.push(Client::connect(config).await?);
    }
    let (end, mut check) =
        (Instant::now() + Duration::from_secs(for_s.into()), UpsertCheck::default());
    let mut histories: BTreeMap<String, Vec<AliasCall>> = BTreeMap::new();
    while Instant::now() < end {
        let alias = format!("{prefix}-{}", histories.len());
        let place = (rng.random_range(-80.0..80.0), rng.random_range(-179.0..179.0));
        // In every other race the anchor is deleted once.
        let deleter = rng.random_range(0..2 * CLIENTS);
        let races = (0..).zip(&clients).map(|(number, client)| {
            let caller =
                Caller { run, client, alias: &alias, calls: Vec::new(), faults: Vec::new() };
            let request = upsert(&alias, place, number + 1, rng);
            caller.race(request, number == deleter)
        });
        let mut calls = Vec::new();
        for caller in join_all(Vec::from_iter(races)).await {
            calls.extend(caller.calls);
            check.faults.extend(caller.faults);
        }
        histories.insert(alias, calls);
    }
    let start_ns = run.clock.now_ns();
    let mut stored = list(&clients[0]).await?;
    // So that a long run's data levels off. An anchor that is left does no harm.
    for alias in stored.keys() {
        if clients[0].delete_anchor(alias_ref(alias).as_str()).await.is_err() {
            break;
        }
    }
    for (alias, mut calls) in histories {
        let values = stored.remove(&alias).unwrap_or_default();
        if 1 < values.len() {
            check.faults.push(format!("{} anchors have the alias {alias}", values.len()));
        }
        let what = Effect::Read(values.first().copied().unwrap_or(ABSENT));
        calls.push(AliasCall {
            step: Step { start_ns, end_ns: run.clock.now_ns(), what },
            written: None,
        });
        match upserts::check(calls.clone()) {
            Verdict::Linearizable => check.calls += calls.len() as u64,
            Verdict::Violation => {
                check.faults.push(format!("no order fits the calls on {alias}: {calls:?}"))
            }
            Verdict::Unknown => check.undecided += 1,
        }
    }
    note(run, RegionEvent::UpsertsChecked(check))
}

fn upsert(
    alias: &str,
    (latitude, longitude): (f64, f64),
    value: u64,
    rng: &mut StdRng,
) -> v1::UpdateAnchorRequest {
    let anchor = v1::Anchor {
        alias: alias.to_owned(),
        pose: Some(v1::Pose::on_earth(latitude, longitude, 0.0)),
        properties: [("value".to_owned(), value.to_string())].into(),
        ..Default::default()
    };
    let request_id = uuid_text(rng.random());
    v1::UpdateAnchorRequest { request_id, ..v1::UpdateAnchorRequest::upsert(anchor) }
}

/// The values of all anchors, by alias.
async fn list(client: &Client) -> Result<BTreeMap<String, Vec<u64>>, ClientError> {
    let mut values: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    let mut request = v1::ListAnchorsRequest { page_size: 1_000, ..Default::default() };
    loop {
        let page = client.list_anchors(request.clone()).await?;
        for anchor in page.anchors {
            let value = value_of(&anchor);
            values.entry(anchor.alias).or_default().push(value);
        }
        if page.next_page_token.is_empty() {
            return Ok(values);
        }
        request.page_token = page.next_page_token;
    }
}

impl Caller<'_> {
    async fn race(mut self, request: v1::UpdateAnchorRequest, deletes: bool) -> Self {
        let value = request.anchor.as_ref().map_or(ABSENT, value_of);
        let start_ns = self.run.clock.now_ns();
        let mut first = None;
        for _ in 0..TRIES_MAX {
            first = self.client.update_anchor(request.clone()).await.ok();
            if first.is_some() {
                break;
            }
        }
        match &first {
            Some(reply) => {
                let own = reply.anchor.as_ref().filter(|anchor| value_of(anchor) == value);
                let written = own.map(|anchor| (anchor.id.clone(), anchor.revision));
                self.returned(start_ns, upserted(value, reply.created()), written);
            }
            None => self.unknown(start_ns, value),
        }
        if deletes {
            self.delete().await;
        }
        // It is no call of the history: it must have no effect of its own.
        let again = self.client.update_anchor(request).await.ok();
        if first.zip(again).is_some_and(|(first, again)| first.created != again.created) {
            self.faults.push(format!("a retry on {} differs in `created`", self.alias));
        }
        self.read().await;
        self
    }

    async fn delete(&mut self) {
        let start_ns = self.run.clock.now_ns();
        match self.client.delete_anchor(alias_ref(self.alias).as_str()).await {
            Ok(_) => {
                self.returned(start_ns, Effect::Overwrite { unless: ABSENT, value: ABSENT }, None)
            }
            Err(_) => self.unknown(start_ns, ABSENT),
        }
    }

    async fn read(&mut self) {
        let start_ns = self.run.clock.now_ns();
        let value = match self.client.get_anchor(alias_ref(self.alias).as_str()).await {
            Ok(reply) => value_of(&reply.anchor.unwrap_or_default()),
            Err(error) if error.reason() == Some(Reason::AnchorNotFound) => ABSENT,
            Err(_) => return,
        };
        self.returned(start_ns, Effect::Read(value), None);
    }

    fn returned(&mut self, start_ns: u64, what: Effect, written: Option<(String, u64)>) {
        let step = Step { start_ns, end_ns: self.run.clock.now_ns(), what };
        self.calls.push(AliasCall { step, written });
    }

    /// Records a write that may take effect at any later time, or never.
    fn unknown(&mut self, start_ns: u64, value: u64) {
        let step = Step { start_ns, end_ns: u64::MAX, what: Effect::Write(value) };
        self.calls.push(AliasCall { step, written: None });
    }
}
