//! Tells apart the clusters that have written to one location.
//!
//! A rebuilt cluster follows its predecessor there, and a copied backup job adds a second cluster by
//! mistake. The files do not show which of the two happened, so writers only warn.
//!
//! Invariant: a cluster that has points in a location is restored from no other's, unless the user says so.
//! Nor does a restore choose among several other clusters.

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

/// The cluster whose points a restore takes if the user names none: its own if that has any, even damaged
/// ones. `None` if only one other cluster has points of this account or, without one, of any.
pub(crate) async fn default_cluster(
    location: &Location,
    inventory: &Inventory,
    own: &str,
    account: Option<&str>,
) -> Result<Option<String>, BackupError> {
    // An unreadable manifest does not tell its cluster.
    let is_broken = |name: &str| inventory.broken.iter().any(|broken| broken.name == name);
    let mut clusters = Latest::clusters(location, is_broken).await?;
    if clusters.contains(own) || inventory.clusters(None).contains(own) {
        return Ok(Some(own.to_owned()));
    }
    clusters.extend(inventory.clusters(account));
    if clusters.len() <= 1 {
        return Ok(None);
    }
    Err(BackupError::Conflict(format!(
        "several clusters have points in {}, and this one has none: pass --cluster with one of {}; \
         `anchorhold backup status` shows the points of each",
        location.name(),
        listed(&clusters)
    )))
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

pub(crate) fn listed(clusters: &BTreeSet<String>) -> String {
    let ids = Vec::from_iter(clusters.iter().map(String::as_str));
    if ids.is_empty() { "none".to_owned() } else { ids.join(", ") }
}
