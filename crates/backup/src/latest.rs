//! The file `latest/CLUSTER.json`, or `latest/CLUSTER.ACCOUNT.json`: which backup got a point last.
//!
//! Points are ordered by the nodes' clocks, which may have been wrong. This file depends on no clock. It
//! also holds the highest cluster epoch that a point was read in.
//!
//! It is a file of its own because earlier releases compute the checksums of manifests and increments from
//! the members that they know.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::manifest::{self, Header};
use crate::{BackupError, Location};

const LATEST: &str = "latest";

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Latest {
    pub(crate) backup: String,
    /// 0 if no node has told it.
    pub(crate) cluster_epoch: u32,
}

impl Latest {
    /// The default if the file is missing or damaged: the next point replaces it.
    pub(crate) async fn read(
        location: &Location,
        cluster_id: &str,
        only_account: Option<&str>,
    ) -> Result<Self, BackupError> {
        match manifest::read_json(location, &path(cluster_id, only_account)).await {
            Err(BackupError::Damaged(_)) => Ok(Self::default()),
            read => read.map(Option::unwrap_or_default),
        }
    }

    /// Whether the backup with this header and name got a point last.
    pub(crate) async fn is(
        location: &Location,
        header: &Header,
        backup: &str,
    ) -> Result<bool, BackupError> {
        let latest = Self::read(location, &header.cluster_id, header.only_account.as_deref());
        Ok(latest.await?.backup == backup)
    }

    /// Records that a backup has just got a point. Writes only a change.
    pub(crate) async fn record(
        location: &Location,
        header: &Header,
        backup: &str,
        cluster_epoch: u32,
    ) -> Result<(), BackupError> {
        let (cluster_id, only_account) = (&header.cluster_id, header.only_account.as_deref());
        let old = Self::read(location, cluster_id, only_account).await?;
        let cluster_epoch = cluster_epoch.max(old.cluster_epoch);
        let new = Self { backup: backup.to_owned(), cluster_epoch };
        if new == old {
            return Ok(());
        }
        manifest::write_json(location, &path(cluster_id, only_account), &new).await
    }

    /// The ids of the clusters whose last backup `is_wanted` accepts.
    pub(crate) async fn clusters(
        location: &Location,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<BTreeSet<String>, BackupError> {
        let mut clusters = BTreeSet::new();
        for name in location.json_names(LATEST).await? {
            if is_wanted(&Self::read(location, &name, None).await?.backup) {
                clusters.extend(name.split('.').next().map(str::to_owned));
            }
        }
        Ok(clusters)
    }

    /// The backups that all such files of a location name. Fails if one is damaged.
    pub(crate) async fn backups(location: &Location) -> Result<BTreeSet<String>, BackupError> {
        let mut backups = BTreeSet::new();
        for name in location.json_names(LATEST).await? {
            let latest: Option<Self> = manifest::read_json(location, &path(&name, None)).await?;
            backups.extend(latest.map(|latest| latest.backup));
        }
        Ok(backups)
    }
}

fn path(cluster_id: &str, only_account: Option<&str>) -> String {
    match only_account {
        Some(account) => format!("{LATEST}/{cluster_id}.{account}.json"),
        None => format!("{LATEST}/{cluster_id}.json"),
    }
}
