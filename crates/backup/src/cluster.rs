//! What backups and restores need to know of a cluster, and their patience with it.

use std::time::Duration;

use anchorhold_client::{AdminClient, ClientError, Reason, admin_v1};
use anchorhold_model::{Key, Timestamp};
use anchorhold_proto::convert::{key_from_wire, time_from_wire};
use anchorhold_proto::limits::FEATURE_FORMAT_9;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tonic::Code;

use crate::latest::Latest;
use crate::{BackupError, Event, Location, Observer};

/// Calls for one request, at most. Each has the SDK's deadline and its retries.
const CALLS_MAX: u32 = 6;
const PAUSE: Duration = Duration::from_millis(500);

pub(crate) const STALE_CATALOG: &str =
    "warning: the catalog has no quorum; accounts and keys are backed up as one node last saw them";

const TOO_OLD: &str = "backups and restores need a cluster that is finalized at release 0.8.0 or \
    later: use the `anchorhold` of the cluster's own release, or upgrade the cluster first";

/// A cluster's catalog at one time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cluster {
    pub(crate) id: String,
    /// The highest cluster epoch that is known; 0 if the node does not tell it.
    pub(crate) epoch: u32,
    /// Whether it is one node's copy, which may lack the latest changes.
    pub(crate) is_stale: bool,
    /// Before it was read.
    pub(crate) time: Timestamp,
    pub(crate) regions: Vec<admin_v1::BackupRegion>,
    /// By number.
    pub(crate) accounts: Vec<ClusterAccount>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterAccount {
    pub(crate) account: admin_v1::BackupAccount,
    /// Where its shards meet.
    pub(crate) cuts: Vec<Key>,
    /// The beginning of the backup that it is being restored from.
    pub(crate) restoring: Option<Timestamp>,
}

impl Cluster {
    pub(crate) async fn read(admin: &AdminClient) -> Result<Self, BackupError> {
        Self::list(admin, 0, false).await
    }

    /// Reads no node of an earlier cluster epoch than the location's last point of these accounts. With
    /// `allows_stale`, a catalog without a quorum is read as one node has it.
    pub(crate) async fn read_for_backup(
        admin: &AdminClient,
        location: &Location,
        only_account: Option<&str>,
        allows_stale: bool,
    ) -> Result<Self, BackupError> {
        let read = |epoch_min| async move {
            let current = Self::list(admin, epoch_min, false).await;
            let is_out = matches!(&current, Err(BackupError::Cluster { source, .. }) if is_transient(source));
            if is_out && allows_stale {
                return Self::list(admin, epoch_min, true).await.or(current);
            }
            current
        };
        let cluster = read(0).await?;
        let recorded = Latest::read(location, &cluster.id, only_account).await?.cluster_epoch;
        if cluster.epoch < recorded { read(recorded).await } else { Ok(cluster) }
    }

    async fn list(admin: &AdminClient, epoch: u32, is_stale: bool) -> Result<Self, BackupError> {
        let info = admin.get_server_info(admin_v1::GetServerInfoRequest {}).await;
        let features = info.map_err(failed("list the accounts"))?.features;
        // An older cluster would leave parts of accounts and anchors out of a backup, or drop them in a restore.
        if !features.iter().any(|it| it == FEATURE_FORMAT_9) {
            return Err(BackupError::Conflict(TOO_OLD.to_owned()));
        }
        let mut cluster = Self { epoch, is_stale, ..Self::default() };
        loop {
            let after_number = cluster.accounts.last().map_or(0, |last| last.account.number);
            let request = admin_v1::ListBackupAccountsRequest {
                after_number,
                allow_stale: is_stale,
                cluster_epoch_min: cluster.epoch,
                keeps_further_issuers: true,
            };
            let page = admin.list_backup_accounts(request).await;
            let page = page.map_err(failed("list the accounts"))?;
            let is_later = cluster.epoch < page.cluster_epoch;
            cluster.epoch = cluster.epoch.max(page.cluster_epoch);
            if is_later && after_number != 0 {
                // The pages so far may be from nodes that were replaced.
                cluster.accounts.clear();
                continue;
            }
            if after_number == 0 {
                (cluster.id, cluster.regions) = (page.cluster_id, page.regions);
                cluster.time = time(page.time).ok_or(BackupError::InvalidAnswer("no time"))?;
            }
            if page.accounts.is_empty() {
                return Ok(cluster);
            }
            for listed in page.accounts {
                let account = listed.account.filter(|account| after_number < account.number);
                cluster.accounts.push(ClusterAccount {
                    account: account.ok_or(BackupError::InvalidAnswer("accounts out of order"))?,
                    cuts: listed.cuts.iter().filter_map(|cut| key_from_wire(cut).ok()).collect(),
                    restoring: time(listed.restoring),
                });
            }
        }
    }
}

/// The name of the region, if it is pinned and the endpoints are not all inside it.
pub(crate) fn pinned_elsewhere<'a>(
    region: Option<&'a admin_v1::BackupRegion>,
    endpoints_region: Option<&str>,
) -> Option<&'a str> {
    let pinned = region.filter(|region| region.policy() == admin_v1::RegionPolicy::Pinned);
    pinned.map(|region| region.name.as_str()).filter(|name| Some(*name) != endpoints_region)
}

/// Repeats a call that may succeed later: long work should outlast an election or a restart.
pub(crate) async fn patiently<T, Call: Future<Output = Result<T, ClientError>>>(
    observer: Observer<'_>,
    call: impl Fn() -> Call,
) -> Result<T, ClientError> {
    for _ in 1..CALLS_MAX {
        match call().await {
            Err(error) if is_transient(&error) => {
                observer(Event::Note(format!("trying again after {}", error.message())));
                tokio::time::sleep(error.retry_after().unwrap_or_default().max(PAUSE)).await;
            }
            result => return result,
        }
    }
    call().await
}

fn is_transient(error: &ClientError) -> bool {
    let by_code = matches!(error.code(), Code::Unavailable | Code::DeadlineExceeded);
    error.reason().map_or(by_code, Reason::is_transient)
}

/// Says what a failed call was for.
pub(crate) fn failed(action: impl Into<String>) -> impl FnOnce(ClientError) -> BackupError {
    move |source| BackupError::Cluster { action: action.into(), source }
}

pub(crate) fn time(time: Option<prost_types::Timestamp>) -> Option<Timestamp> {
    time_from_wire(time?).ok()
}

pub(crate) fn random<T>() -> T
where
    rand::distr::StandardUniform: rand::distr::Distribution<T>,
{
    StdRng::from_os_rng().random()
}
