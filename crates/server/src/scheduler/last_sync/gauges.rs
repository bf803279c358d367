//! Publishes the lag of the copies of paired regions, computed at each scrape. Both regions of a pair
//! publish it, so it is there while either one is down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::Timestamp;
use anchorhold_model::catalog::{CatalogState, ClassRecord};
use futures::future::join_all;
use metrics::gauge;

use super::{Copies, Summary, collect_in};
use crate::core::Core;
use crate::core::sync_state::GaugeKey;
use crate::telemetry::name;

/// Sets the gauges. Those of accounts and pairs that are gone become NaN.
pub(crate) async fn publish(core: &Arc<Core>) {
    let values = measure(core).await;
    let mut published = core.sync.gauges.lock();
    for (name, labels) in published.iter().filter(|key| !values.contains_key(*key)) {
        gauge!(*name, labels).set(f64::NAN);
    }
    for ((name, labels), value) in &values {
        gauge!(*name, labels).set(*value);
    }
    *published = values.into_keys().collect();
}

async fn measure(core: &Arc<Core>) -> BTreeMap<GaugeKey, f64> {
    let (catalog, own) = (core.catalog(), core.place.region.as_str());
    let (mut classes, mut asked) = (Vec::new(), Vec::new());
    for class in catalog.classes.values() {
        if let Some(copy) = class.copy_region()
            && (copy == own || class.home.as_deref() == Some(own))
        {
            classes.push(class);
            asked.push(collect_in(core, &catalog, copy));
        }
    }
    let copies = join_all(asked).await;
    gauges_of(core, &catalog, &classes, &copies)
}

/// The gauges of classes, given the copies of each.
fn gauges_of(
    core: &Core,
    catalog: &CatalogState,
    classes: &[&ClassRecord],
    copies: &[Copies],
) -> BTreeMap<GaugeKey, f64> {
    let (mut values, mut lags) = (BTreeMap::new(), Vec::<(GaugeKey, Summary)>::new());
    for (class, copies) in classes.iter().zip(copies) {
        let region = ("region", class.name.clone());
        let accounts = catalog.accounts.values().filter(|one| one.class == class.class_id);
        for account in accounts.clone() {
            let labels = vec![region.clone(), ("account", account.account.0.to_string())];
            lags.push(((name::ACCOUNT_SYNC_LAG, labels), copies.summary(catalog, [account])));
        }
        let all = copies.summary(catalog, accounts);
        lags.push(((name::REGION_SYNC_LAG, vec![region.clone()]), all));
        values
            .insert((name::SHARDS_WITHOUT_COPY, vec![region]), f64::from(all.shards_without_copy));
    }
    let now = core.host.common_wall();
    let mut times = core.sync.scraped_times.lock();
    let before = std::mem::take(&mut *times);
    for (key, summary) in lags {
        let time = last_known(summary, before.get(&key).copied());
        times.extend(time.map(|time| (key.clone(), time)));
        let lag = time.map(|time| Duration::from_millis(now.0.saturating_sub(time.0)));
        values.insert(key, lag.map_or(f64::NAN, |lag| lag.as_secs_f64()));
    }
    values
}

/// While no copy answers, its last sync time is the one of the last scrape, so its lag grows.
fn last_known(summary: Summary, before: Option<Timestamp>) -> Option<Timestamp> {
    summary.time.or(before.filter(|_| 0 < summary.shards_without_copy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_copy_keeps_its_last_sync_time_and_a_region_without_accounts_has_none() {
        let (before, later) = (Some(Timestamp(5)), Some(Timestamp(9)));
        assert_eq!(last_known(Summary { shards_without_copy: 0, time: later }, before), later);
        assert_eq!(last_known(Summary { shards_without_copy: 2, time: None }, before), before);
        assert_eq!(last_known(Summary::default(), before), None);
    }
}
