//! What each account stores, by the nodes' reports, and the metrics of that.
//!
//! The metrics are written as text at each scrape, because the recorder never forgets a series: so
//! their number stays bounded while accounts come and go.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Write as _;

use anchorhold_model::{AccountNumber, KeyRange, ShardId};

use super::cluster_status::Poll;
use crate::core::Core;
use crate::core::quota::Usage;
use crate::telemetry::name;

/// Series of each metric, at most, beside the sum of the other accounts.
const SERIES_MAX: usize = 100;

/// What an account stores.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reported {
    pub(crate) usage: Usage,
    /// Shards of which no replica has reported.
    pub(crate) shards_missing: u32,
}

/// The usage of every account, each shard by its most advanced replica.
pub(crate) fn by_account(survey: &Poll) -> BTreeMap<AccountNumber, Reported> {
    let mut accounts = BTreeMap::<AccountNumber, Reported>::new();
    for shard in survey.shards().iter().filter(|shard| !shard.descriptor.range.is_empty()) {
        let account = accounts.entry(shard.descriptor.range.start.account()).or_default();
        let running = shard.replicas.values().filter(|replica| !replica.stopped);
        match running.max_by_key(|replica| (replica.descriptor.epoch, replica.revision)) {
            Some(replica) => {
                let held = Usage { anchors: replica.anchors, bytes: replica.bytes };
                account.usage = account.usage + held;
            }
            None => account.shards_missing += 1,
        }
    }
    accounts
}

/// The metrics of usage in Prometheus' text format. Empty unless this node leads the catalog.
pub(crate) async fn metrics(core: &Core) -> String {
    if !core.host.catalog_replica().is_leader() {
        return String::new();
    }
    let survey = core.poll().await;
    let accounts = by_account(&survey);
    let largest = |figure: fn(Usage) -> u64| {
        largest(accounts.iter().map(|(account, it)| (*account, figure(it.usage))).collect())
    };
    let mut ratios = Vec::new();
    for (account, record) in survey.catalog.quotas.iter() {
        let usage = accounts.get(account).map(|it| it.usage).unwrap_or_default();
        let anchors = record.quota.anchors.map(|limit| ("anchors", ratio(usage.anchors, limit)));
        let bytes = record.quota.bytes.map(|limit| ("bytes", ratio(usage.bytes, limit)));
        for (resource, ratio) in anchors.into_iter().chain(bytes) {
            ratios.push((format!("account=\"{}\",resource=\"{resource}\"", account.0), ratio));
        }
    }
    ratios.sort_by(|(_, a), (_, b)| b.total_cmp(a));
    ratios.truncate(SERIES_MAX);
    [
        gauge(name::ACCOUNT_ANCHORS, "Anchors of an account", &largest(|usage| usage.anchors)),
        gauge(name::ACCOUNT_BYTES, "Bytes of an account", &largest(|usage| usage.bytes)),
        gauge(name::ACCOUNT_QUOTA_USED, "An account's usage divided by its quota", &ratios),
    ]
    .concat()
}

/// The labels and values of the largest accounts, and the sum of the others.
fn largest(mut values: Vec<(AccountNumber, u64)>) -> Vec<(String, u64)> {
    values.sort_by_key(|(account, value)| (Reverse(*value), *account));
    let (shown, others) = values.split_at(values.len().min(SERIES_MAX));
    let shown = shown.iter().map(|(account, value)| (format!("account=\"{}\"", account.0), *value));
    let sum = others.iter().map(|(_, value)| value).sum();
    shown.chain((!others.is_empty()).then(|| ("account=\"other\"".to_owned(), sum))).collect()
}

/// A quota of 0 is always used up.
#[expect(clippy::cast_precision_loss, reason = "gauges are floats")]
fn ratio(used: u64, limit: u64) -> f64 {
    if limit == 0 { 1.0 } else { used as f64 / limit as f64 }
}

fn gauge(name: &str, help: &str, series: &[(String, impl std::fmt::Display)]) -> String {
    let mut text = format!("# HELP {name} {help}\n# TYPE {name} gauge\n");
    for (labels, value) in series {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{name}{{{labels}}} {value}");
    }
    text
}

/// The anchors of each replica here that owns some of these keys, also of those that cannot be opened.
pub(crate) fn anchor_counts(core: &Core, keys: KeyRange) -> Vec<(ShardId, u64)> {
    let states = core.host.replicas().into_iter().map(|replica| replica.state());
    let open = states.filter(|state| state.descriptor.range.overlaps(&keys));
    let broken =
        core.host.broken_replicas().into_iter().filter(|it| it.descriptor.range.overlaps(&keys));
    let open = open.map(|state| (state.descriptor.shard_id, state.anchors));
    open.chain(broken.map(|it| (it.descriptor.shard_id, 0))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_accounts_get_a_series_each_and_the_others_share_one() {
        let series = largest((1..=1_000).map(|it| (AccountNumber(it), u64::from(it))).collect());
        assert_eq!(series.len(), SERIES_MAX + 1);
        assert_eq!(series[0], ("account=\"1000\"".to_owned(), 1_000));
        assert_eq!(series[SERIES_MAX], ("account=\"other\"".to_owned(), 900 * 901 / 2));
    }
}
