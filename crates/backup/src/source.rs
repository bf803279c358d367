//! Tells apart the clusters that have written to one location.
//!
//! A rebuilt cluster follows its predecessor there, and a copied backup job adds a second cluster by
//! mistake. The files do not show which of the two happened, so writers only warn.
//!
//! Invariant: a cluster that has points in a location is restored from no other's, unless the user says so.

use std::collections::BTreeSet;

use crate::inventory::Inventory;
use crate::latest::Latest;
use crate::{BackupError, Event, Location, Observer};

/// The id of the only cluster in a location that begins with `prefix`.
///
/// # Errors
/// [`BackupError::NotFound`] if there is none, or there are several. Others if the location cannot be read.
pub async fn find_cluster(location: &Location, prefix: &str) -> Result<String, BackupError> {
    let clusters = Inventory::read(location).await?.clusters(None);
    let mut found = clusters.iter().filter(|id| id.starts_with(prefix));
    if let (Some(id), None) = (found.next(), found.next()) {
        return Ok(id.clone());
    }
    Err(BackupError::NotFound(format!(
        "--cluster {prefix} must match exactly one of the clusters in {}: {}",
        location.name(),
        listed(&clusters)
    )))
}

/// Whether a cluster has points in a location, even if they are damaged.
pub(crate) async fn has_points(
    location: &Location,
    inventory: &Inventory,
    cluster_id: &str,
    account: Option<&str>,
) -> Result<bool, BackupError> {
    if inventory.clusters(None).contains(cluster_id) {
        return Ok(true);
    }
    // An unreadable manifest does not tell its cluster.
    for scope in BTreeSet::from([None, account]) {
        let latest = Latest::read(location, cluster_id, scope).await?.backup;
        if inventory.broken.iter().any(|broken| broken.name == latest) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Warns if another cluster wrote the location's newest point.
pub(crate) async fn warn_of_other_writer(location: &Location, own: &str, observer: Observer<'_>) {
    // A backup does not depend on reading the earlier ones.
    let chains = Inventory::read(location).await.unwrap_or_default().chains;
    let Some(newest) = chains.iter().max_by_key(|chain| chain.head.period) else { return };
    let other = &newest.head.header.cluster_id;
    if other != own {
        observer(Event::Note(format!(
            "warning: another cluster, {other}, wrote the newest point in {}; unless this cluster, \
             {own}, replaces it, give each a location of its own",
            location.name()
        )));
    }
}

/// Says whose point a restore takes, if several `clusters` have one.
pub(crate) fn warn_of_choice(
    clusters: &BTreeSet<String>,
    taken: &str,
    own: &str,
    observer: Observer<'_>,
) {
    if 1 < clusters.len() {
        let whose = if taken == own { "this cluster" } else { "another cluster" };
        observer(Event::Note(format!(
            "warning: several clusters have points here ({}); taking that of {whose}, {taken}. \
             --cluster ID chooses, and `anchorhold backup status` shows the points of each",
            listed(clusters)
        )));
    }
}

pub(crate) fn listed(clusters: &BTreeSet<String>) -> String {
    let ids = Vec::from_iter(clusters.iter().map(String::as_str));
    if ids.is_empty() { "none".to_owned() } else { ids.join(", ") }
}
