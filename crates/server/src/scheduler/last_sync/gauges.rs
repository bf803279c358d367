//! Publishes the lag of the copies that this node's region keeps. Computed at each scrape from the
//! nodes of this region alone, so it works while the paired region is down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::catalog::ClassRecord;
use metrics::gauge;

use super::{Summary, collect_in};
use crate::core::Core;
use crate::core::sync_state::GaugeKey;
use crate::telemetry::name;

/// Sets the gauges. Those of copies that have moved to the other region become NaN.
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
    let classes: Vec<&ClassRecord> =
        catalog.classes.values().filter(|class| class.copy_region() == Some(own)).collect();
    let mut values = BTreeMap::new();
    if classes.is_empty() {
        return values;
    }
    let copies = collect_in(core, &catalog, own).await;
    let now = core.host.common_wall();
    let lag = |summary: Summary| {
        let lag_ms = summary.time.map(|time| now.0.saturating_sub(time.0));
        lag_ms.map_or(f64::NAN, |lag_ms| Duration::from_millis(lag_ms).as_secs_f64())
    };
    for class in classes {
        let region = ("region", class.name.clone());
        let accounts = catalog.accounts.values().filter(|one| one.class == class.class_id);
        for account in accounts.clone() {
            let labels = vec![region.clone(), ("account", account.account.0.to_string())];
            values
                .insert((name::ACCOUNT_SYNC_LAG, labels), lag(copies.summary(&catalog, [account])));
        }
        let all = copies.summary(&catalog, accounts);
        values.insert((name::REGION_SYNC_LAG, vec![region.clone()]), lag(all));
        values.insert((name::SHARDS_WITHOUT_COPY, vec![region]), all.shards_without_copy.into());
    }
    values
}
