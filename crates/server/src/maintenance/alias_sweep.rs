//! Erases the claims of aliases whose anchors are deleted or expired, or were never written.
//!
//! A stale claim blocks nothing, because the next create replaces it; this only returns its space. The
//! leader of a shard reads its claims a batch at a time, and looks at their anchors on any replica,
//! which wakes no shard. Only claims that look stale are checked through the log and released.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::Replica;
use anchorhold_model::{AliasClaim, AnchorId, Key, KeyRange, ShardId};
use anchorhold_proto::SessionToken;
use anchorhold_proto::convert::{ReadLevel, ReadSpec};
use metrics::counter;

use crate::coordinator::alias::{Aliases, Checked};
use crate::core::Core;
use crate::telemetry::name;

/// Time between two rounds.
const INTERVAL: Duration = Duration::from_secs(5);
/// Time between two passes over one shard, by the wall clock.
const PASS_PAUSE_MS: u64 = 5 * 60 * 1000;
/// Claims in one batch, at most.
const BATCH_CLAIMS_MAX: usize = 1_000;
/// Batches of one shard in one round, at most. A batch without a stale claim ends the round.
const BATCHES_MAX: usize = 16;
/// How long one batch may take.
const BATCH_TIMEOUT: Duration = Duration::from_secs(10);

/// How far the pass over a shard has come.
#[derive(Clone, Copy)]
struct Pass {
    next: Key,
    not_before_ms: u64,
}

/// Sweeps the shards that are led here, until the node ends.
pub(crate) async fn run(core: Arc<Core>) {
    let mut passes: BTreeMap<ShardId, Pass> = BTreeMap::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        passes.retain(|shard, _| core.host.replica(*shard).is_some());
        for replica in core.host.replicas().iter().filter(|replica| replica.is_leader()) {
            let first = Pass { next: Key::FIRST, not_before_ms: 0 };
            let pass = passes.entry(replica.shard_id()).or_insert(first);
            if pass.not_before_ms <= core.clock.wall().0 {
                *pass = match advance(&core, replica, pass.next).await {
                    Some(next) => Pass { next, ..first },
                    None => Pass { not_before_ms: core.clock.wall().0 + PASS_PAUSE_MS, ..first },
                };
            }
        }
    }
}

/// Sweeps from a key on. Returns where to go on, or `None` at the end of the shard.
async fn advance(core: &Core, replica: &Replica, mut next: Key) -> Option<Key> {
    let range = replica.state().descriptor.range;
    let aliases = KeyRange::of_aliases(range.start.account()).intersect(&range);
    for _ in 0..BATCHES_MAX {
        let rest = aliases.intersect(&KeyRange { start: next, end: None });
        if rest.is_empty() {
            return None;
        }
        let mut claims = Ok(Vec::new());
        core.offload.in_place(&mut || claims = replica.claims(rest, BATCH_CLAIMS_MAX));
        let claims =
            claims.inspect_err(|error| tracing::warn!(%error, "cannot read aliases")).ok()?;
        let released = release_stale(core, &claims).await;
        counter!(name::SWEPT_TOTAL).increment(released as u64);
        next = claims.get(BATCH_CLAIMS_MAX - 1)?.0.key().next()?;
        if released == 0 {
            break;
        }
    }
    Some(next)
}

/// Returns how many claims were erased. Those that cannot be judged wait for the next pass.
async fn release_stale(core: &Core, claims: &[(AnchorId, AliasClaim)]) -> usize {
    let deadline = core.deadline(BATCH_TIMEOUT);
    let ids: Vec<_> = claims.iter().map(|(_, claim)| claim.anchor).collect();
    let read = ReadSpec { level: ReadLevel::Local, session: SessionToken::default() };
    let (anchors, _) = core.get_all(&ids, &read, &deadline).await;
    let mut suspects = Vec::new();
    for (&(slot, claim), anchor) in claims.iter().zip(anchors) {
        let Ok(anchor) = anchor else { continue };
        let alias = anchor.as_ref().and_then(|anchor| anchor.alias.as_ref());
        if alias.is_none_or(|alias| alias.slot(slot.account()) != slot) {
            suspects.push((slot, claim));
        }
    }
    let mut aliases = Aliases::new(core, &deadline);
    let checked = aliases.check(&suspects).await;
    let stale = suspects.into_iter().zip(checked).filter_map(|(claim, checked)| {
        matches!(checked, Ok(Checked { is_held: false, is_pending: false })).then_some(claim)
    });
    let stale: Vec<_> = stale.collect();
    aliases.release(&stale).await
}
