//! Repairs an account's aliases after a failover or a recovery has forced one of its shards.
//!
//! A forced shard has a new incarnation. The node that leads the shard of the account's first alias
//! slot makes a pass over the account, and then stores the incarnation. So an interrupted repair starts
//! again, and a node that comes to lead that shard later makes one more pass, which only reads.
//!
//! Not here: the repair itself (`coordinator::alias::repair`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::{AccountNumber, Epoch, Key, KeyRange};

use crate::coordinator::alias::repair::Repair;
use crate::core::Core;

/// Time between two looks for work.
const INTERVAL: Duration = Duration::from_millis(500);
/// How long one page may take.
const PAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// For each account, the incarnation up to which this node has repaired it.
pub(crate) type RepairedUpTo = BTreeMap<AccountNumber, u32>;

/// How far the pass over an account has come.
#[derive(Default)]
struct Pass {
    incarnation: u32,
    after: Option<Key>,
    claimed: u64,
    lost: usize,
}

/// Repairs what is due, until the node ends. `save` may block.
pub(crate) async fn run(core: Arc<Core>, mut done: RepairedUpTo, save: impl Fn(&RepairedUpTo)) {
    let mut catalog = core.host.catalog();
    if catalog.wait_for(|catalog| 1 < catalog.cluster_epoch()).await.is_err() {
        return;
    }
    let mut passes: BTreeMap<AccountNumber, Pass> = BTreeMap::new();
    loop {
        let due = due(&core, &done);
        passes.retain(|account, pass| due.get(account) == Some(&pass.incarnation));
        let (mut has_advanced, mut has_finished) = (false, false);
        // A page of each in turn: an account with a shard that is still down holds up no other for long.
        for (account, incarnation) in due {
            let pass = passes.entry(account).or_insert(Pass { incarnation, ..Pass::default() });
            let Some(is_finished) = advance(&core, account, pass).await else { continue };
            done.extend(is_finished.then_some((account, incarnation)));
            (has_advanced, has_finished) = (true, has_finished || is_finished);
        }
        if has_finished {
            core.offload.in_place(&mut || save(&done));
        }
        if !has_advanced {
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

/// The accounts that this node has to repair, with the latest incarnation of their shards.
fn due(core: &Core, done: &RepairedUpTo) -> RepairedUpTo {
    let catalog = core.catalog();
    let led = core.host.replicas().into_iter().filter(|replica| replica.is_leader());
    let due = led.filter_map(|replica| {
        let range = replica.state().descriptor.range;
        let account = range.start.account();
        range.contains(KeyRange::of_aliases(account).start).then_some(())?;
        let latest = catalog.shards_of(account).map(|shard| shard.epoch.incarnation).max()?;
        let repaired = done.get(&account).copied().unwrap_or(Epoch::FIRST.incarnation);
        (repaired < latest).then_some((account, latest))
    });
    due.collect()
}

/// Repairs the next page. Returns whether it was the last; `None` if it has to be tried again.
async fn advance(core: &Core, account: AccountNumber, pass: &mut Pass) -> Option<bool> {
    let deadline = core.deadline(PAGE_TIMEOUT);
    let mut repair = Repair::new(core, account, &deadline);
    let next = repair.page(pass.after).await;
    pass.claimed += repair.repaired.claimed;
    pass.lost += repair.repaired.lost.len();
    let account = account.0;
    let reason = next.as_ref().err().map(|failure| failure.reason.as_str());
    reason.inspect(|reason| tracing::debug!(account, reason, "the repair of aliases waits"));
    pass.after = next.ok()?;
    if pass.after.is_some() {
        return Some(false);
    }
    if 0 < pass.lost {
        tracing::warn!(
            account,
            anchors = pass.lost,
            "anchors have lost their alias to a later one with the same alias; `anchorhold account \
             repair-aliases` lists them"
        );
    }
    tracing::info!(account, restored = pass.claimed, "the account's aliases are repaired");
    Some(true)
}
