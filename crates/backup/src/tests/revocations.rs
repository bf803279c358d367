//! Which keys an account gets that is restored from an earlier point.

use std::collections::BTreeSet;

use super::*;
use crate::chain::Chain;
use crate::cluster::Cluster;
use crate::follow::round::Writer;
use crate::restore::plan::{Planned, Target};
use crate::restore::subjects;
use crate::{Backup, Period, RestoreOptions};

const POINT_MS: u64 = 2_000;

/// The account with a key for each letter.
fn with_keys(letters: &str) -> admin_v1::BackupAccount {
    let key = |id: char| admin_v1::BackupKey { key_id: id.to_string(), ..Default::default() };
    admin_v1::BackupAccount { keys: letters.chars().map(key).collect(), ..account(1, "app") }
}

async fn back_up(location: &Location, cluster_id: &str, time_ms: u64, keys: &str) -> Backup {
    let name = manifest::backup_name(time_ms, 0);
    let header = Header { cluster_id: cluster_id.to_owned(), ..header(time_ms) };
    let (accounts, shards) = (vec![with_keys(keys)], BTreeMap::new());
    let manifest = create::finish(location, &name, header, accounts, &shards, Vec::new()).await;
    let backup = Backup { name, manifest: manifest.unwrap() };
    create::follow_up(location, &backup, 1, &drop).await;
    backup
}

/// Adds a round for each time and account.
async fn follow(location: &Location, base: Backup, rounds: &[(u64, admin_v1::BackupAccount)]) {
    let mut writer = Writer::open(location, Chain::of(base)).await.unwrap();
    for (time_ms, account) in rounds {
        let (period, accounts) = (Period::new(*time_ms, std::iter::empty()), vec![account.clone()]);
        writer.append(location, period, 1, accounts, BTreeSet::new(), Vec::new()).await.unwrap();
    }
}

/// The keys after a restore of the point, which has `a` and `b`, into its own cluster.
async fn keys_after(
    location: &Location,
    target: Target,
    allows: bool,
) -> Result<String, BackupError> {
    let (account, subjects) = (with_keys("ab"), Default::default());
    let mut planned = [Planned { index: 0, account, target, note: None, subjects }];
    let cluster = Cluster { id: "c".to_owned(), ..Cluster::default() };
    let options = RestoreOptions { allow_missing_revocations: allows, ..Default::default() };
    subjects::gather(location, &header(POINT_MS), &cluster, &mut planned, &options, &drop).await?;
    Ok(planned[0].account.keys.iter().map(|key| key.key_id.as_str()).collect())
}

#[tokio::test]
async fn keys_come_from_the_newest_record_of_the_account_and_never_from_a_third_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let location = open(&directory);
    let base = back_up(&location, "c", 1_000, "az").await;
    back_up(&location, "c", POINT_MS, "ab").await;
    back_up(&location, "c", 4_000, "bc").await;
    back_up(&location, "staging", 6_000, "ax").await;
    // This chain ends later, but has last seen the account before the revocation.
    follow(&location, base, &[(3_000, with_keys("ab")), (5_000, account(2, "other"))]).await;
    assert_eq!(keys_after(&location, Target::New, false).await.unwrap(), "bc");
}

#[tokio::test]
async fn a_revocation_holds_after_another_account_has_taken_the_name() {
    let directory = tempfile::tempdir().unwrap();
    let location = open(&directory);
    let base = back_up(&location, "c", POINT_MS, "ab").await;
    follow(&location, base, &[(3_000, with_keys("b")), (4_000, account(2, "app"))]).await;
    assert_eq!(keys_after(&location, Target::New, false).await.unwrap(), "b");
}

#[tokio::test]
async fn a_backup_from_the_future_gives_keys_only_if_it_was_written_last() {
    let directory = tempfile::tempdir().unwrap();
    let (location, future_ms) = (open(&directory), 2 * crate::now_ms());
    back_up(&location, "c", future_ms, "az").await;
    back_up(&location, "c", POINT_MS, "ab").await;
    assert_eq!(keys_after(&location, Target::New, false).await.unwrap(), "ab");
    back_up(&location, "c", future_ms + 1, "b").await;
    assert_eq!(keys_after(&location, Target::New, false).await.unwrap(), "b");
}

#[tokio::test]
async fn a_damaged_later_backup_needs_a_flag_unless_the_cluster_has_the_account() {
    for file in [manifest::ACCOUNTS, manifest::MANIFEST] {
        let directory = tempfile::tempdir().unwrap();
        let location = open(&directory);
        back_up(&location, "c", POINT_MS, "ab").await;
        let later = back_up(&location, "c", 3_000, "b").await;
        location.write(&manifest::path(&later.name, file), "damaged".into()).await.unwrap();
        let error = keys_after(&location, Target::New, false).await.unwrap_err().to_string();
        assert!(
            error.contains(&later.name) && error.contains("--allow-missing-revocations"),
            "{error}"
        );
        assert_eq!(keys_after(&location, Target::New, true).await.unwrap(), "ab");
        keys_after(&location, Target::InUse, false).await.unwrap();
    }
}
