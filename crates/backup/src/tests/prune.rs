//! What a prune removes, and what it must leave.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::chains::{Begun, Followed, app, state};
use super::*;
use crate::{PruneOptions, prune, verify_points};

pub(super) const DAY: u64 = 86_400_000;

/// Prunes with `--keep 2d`: the backups removed, and the maps retired and removed.
async fn prune_on(
    location: &Location,
    day: u64,
    dry_run: bool,
) -> Result<(Vec<String>, u64, u64), BackupError> {
    let keep = Duration::from_millis(2 * DAY);
    let options = PruneOptions { keep, now_ms: day * DAY, dry_run };
    let pruned = prune(location, &options, &drop).await?;
    Ok((pruned.backups_removed, pruned.maps_retired, pruned.maps_removed))
}

#[tokio::test]
async fn a_chain_goes_when_its_last_point_is_old_and_a_verified_one_replaces_it() {
    let directory = tempfile::tempdir().unwrap();
    let location = open(&directory);
    let mut old = Followed::new(&location, DAY, 1, &[app(1, "a1")]).await;
    old.change(3 * DAY, &[app(1, "a2")], &[]).await;
    assert_eq!(prune_on(&location, 9, false).await.unwrap(), (vec![], 0, 0), "it is the only one");
    let mut new = Followed::new(&location, 4 * DAY, 1, &[app(1, "a2")]).await;
    new.change(5 * DAY, &[app(1, "a3")], &[]).await;
    assert_eq!(
        prune_on(&location, 5, false).await.unwrap(),
        (vec![], 0, 0),
        "it has a recent point"
    );

    let (files, pages) = (location.files("").await.unwrap(), format!("{}/anchors/", new.name()));
    let page = files.keys().find(|path| path.contains(&pages)).unwrap();
    let content = location.read(page).await.unwrap().unwrap();
    location.write(page, "xx".into()).await.unwrap();
    assert!(matches!(prune_on(&location, 6, false).await, Err(BackupError::Damaged(_))));
    location.write(page, content).await.unwrap();
    assert_eq!(prune_on(&location, 6, true).await.unwrap(), (vec![old.name()], 1, 0));
    assert_eq!(location.files("").await.unwrap(), files);

    assert_eq!(prune_on(&location, 6, false).await.unwrap(), (vec![old.name()], 1, 0));
    assert_eq!(prune_on(&location, 6, false).await.unwrap(), (vec![], 0, 0));
    assert_eq!(prune_on(&location, 8, false).await.unwrap(), (vec![], 0, 1));
    assert!(location.files("").await.unwrap().keys().all(|path| !path.contains(&old.name())));
    assert_eq!(state(&location, None, 4 * DAY + 1).await.unwrap(), "a2");
    assert_eq!(state(&location, None, u64::MAX).await.unwrap(), "a3");
}

#[tokio::test]
async fn a_backup_stays_if_it_was_renamed_or_no_newer_one_has_its_accounts() {
    let directory = tempfile::tempdir().unwrap();
    let location = open(&directory);
    let renamed = Followed::new(&location, DAY, 1, &[app(1, "a1")]).await.name();
    let backups = directory.path().join("backups");
    std::fs::rename(backups.join(&renamed), backups.join(format!("{renamed}-keep"))).unwrap();
    Followed::new(&location, 2 * DAY, 2, &[]).await;
    let mut begun = Vec::new();
    for day in 3..6 {
        begun.push(Begun::new(&location, day * DAY, 1, &[]).await);
    }
    begun[0].header.cluster_id = "another".to_owned();
    begun[1].header.only_account = Some("app".to_owned());
    begun[2]
        .left_out
        .push(manifest::LeftOut { account: "other".to_owned(), reason: String::new() });
    for begun in begun {
        begun.finish(&location).await;
    }
    assert_eq!(prune_on(&location, 30, false).await.unwrap(), (vec![], 0, 0));
}

#[tokio::test]
async fn a_prune_that_stops_at_any_file_leaves_the_kept_points_and_is_finished_by_the_next() {
    for removed in 0..=6 {
        let directory = tempfile::tempdir().unwrap();
        let location = open(&directory);
        let mut old = Followed::new(&location, DAY, 1, &[app(1, "a1")]).await;
        old.change(2 * DAY, &[app(1, "a2")], &[]).await;
        Followed::new(&location, 4 * DAY, 1, &[app(1, "a2")]).await;
        manifest::write_json(&location, &prune::mark_path(&old.name()), &0).await.unwrap();
        let paths = location.files("").await.unwrap().into_keys().rev();
        let paths = paths.filter(|path| path.contains(&old.name()) && !path.starts_with("pruning"));
        for path in paths.take(removed) {
            location.remove(&path).await.unwrap();
        }
        verify_points(&location, None, &drop).await.unwrap();
        let status = crate::status(&location, 6 * DAY).await.unwrap();
        assert_eq!(status.accounts[0].oldest.begin_time_ms, 4 * DAY);
        assert_eq!(prune_on(&location, 6, false).await.unwrap(), (vec![old.name()], 1, 0));
        assert!(location.files("").await.unwrap().keys().all(|path| !path.contains(&old.name())));
        assert_eq!(state(&location, None, u64::MAX).await.unwrap(), "a2");
    }
}

#[tokio::test]
async fn a_map_that_a_running_backup_has_skipped_outlives_every_prune() {
    let directory = tempfile::tempdir().unwrap();
    let location = open(&directory);
    let old = Followed::new(&location, DAY, 1, &[app(1, "a1")]).await.name();
    Followed::new(&location, 2 * DAY, 1, &[]).await;
    let paused = Begun::new(&location, 5 * DAY, 1, &[app(1, "a1")]).await;
    assert_eq!(prune_on(&location, 5, false).await.unwrap(), (vec![old], 1, 0));
    assert_eq!(prune_on(&location, 20, false).await.unwrap(), (vec![], 0, 0));
    paused.finish(&location).await;
    assert_eq!(state(&location, None, u64::MAX).await.unwrap(), "a1");
    assert_eq!(prune_on(&location, 21, false).await.unwrap().2, 0);
    assert!(location.files(manifest::RETIRED).await.unwrap().is_empty());
    assert_eq!(state(&location, None, u64::MAX).await.unwrap(), "a1");
}

#[tokio::test]
async fn one_unreadable_file_stops_the_collection_of_maps() {
    let directory = tempfile::tempdir().unwrap();
    let location = open(&directory);
    Followed::new(&location, DAY, 1, &[app(1, "a1")])
        .await
        .change(2 * DAY, &[app(1, "a2")], &[])
        .await;
    location.write(&manifest::map_path(Sha256::of(b"unused")), "unused".into()).await.unwrap();
    let files = location.files("").await.unwrap();
    for path in files.keys().filter(|path| !path.starts_with("maps/")) {
        let content = location.read(path).await.unwrap().unwrap();
        location.write(path, content.slice(1..)).await.unwrap();
        assert!(
            matches!(prune_on(&location, 9, false).await, Err(BackupError::Damaged(_))),
            "{path}"
        );
        location.write(path, content).await.unwrap();
    }
    assert_eq!(location.files("").await.unwrap(), files);
}

#[tokio::test]
async fn a_keep_of_minutes_removes_backups_of_any_greater_age() {
    const MINUTE: u64 = 60_000;
    let directory = tempfile::tempdir().unwrap();
    let location = open(&directory);
    let keep = Duration::from_millis(30 * MINUTE);
    let prune_at = async |now_ms| {
        let pruned = prune(&location, &PruneOptions { keep, now_ms, dry_run: false }, &drop).await;
        pruned.map(|pruned| pruned.backups_removed.len())
    };
    // After an old backup, a script backs up and prunes every 20 minutes.
    Followed::new(&location, DAY, 1, &[]).await;
    let mut removed = Vec::new();
    for now_ms in (0..5).map(|run| 1_000 * DAY + run * 20 * MINUTE) {
        Followed::new(&location, now_ms, 1, &[]).await;
        removed.push(prune_at(now_ms).await.unwrap());
    }
    assert_eq!(removed, [1, 0, 1, 1, 1]);

    Followed::new(&location, 1_002 * DAY - 60 * MINUTE, 1, &[]).await;
    Followed::new(&location, 1_002 * DAY, 1, &[]).await;
    assert_eq!(prune_at(1_002 * DAY).await.unwrap(), 3);
    assert_eq!(list(&location).await.unwrap().len(), 1);
}

#[tokio::test]
async fn a_prune_reads_under_a_tenth_of_the_maps_and_a_month_of_prunes_reads_them_all() {
    let directory = tempfile::tempdir().unwrap();
    let location = open(&directory);
    let anchors = Vec::from_iter((100..200).map(|number| app(number, &format!("m{number}"))));
    Followed::new(&location, DAY, 1, &[]).await;
    Followed::new(&location, 2 * DAY, 1, &anchors).await;
    let stored: u64 = location.files(manifest::MAPS).await.unwrap().values().sum();
    let mut total = 0;
    for day in 10..=40 {
        assert_eq!(prune_on(&location, day, day < 40).await.unwrap().0.len(), 1);
        let read = location.map_bytes_read.swap(0, Ordering::Relaxed);
        assert!(10 * read < stored, "{read} of {stored} bytes on day {day}");
        total += read;
    }
    assert_eq!(total, stored);
}

#[tokio::test]
async fn a_damaged_map_is_reported_and_set_aside_and_stops_no_prune() {
    // The listing shows a wrong size on every day, and other damage shows on the map's own day.
    for (content, days_expected) in [("x", 31), ("xx", 1)] {
        let directory = tempfile::tempdir().unwrap();
        let (location, map) = (open(&directory), manifest::map_path(Sha256::of(b"a1")));
        Followed::new(&location, DAY, 1, &[app(1, "a1")]).await;
        Followed::new(&location, 2 * DAY, 1, &[app(1, "a1")]).await;
        location.write(&map, content.into()).await.unwrap();
        let mut days = Vec::new();
        for day in 10..=40 {
            if prune_on(&location, day, true).await.is_err() {
                days.push(day);
            }
        }
        assert_eq!(days.len(), days_expected);
        let error = prune_on(&location, days[0], false).await.unwrap_err().to_string();
        assert!(error.contains(&map), "{error}");
        assert_eq!(list(&location).await.unwrap().len(), 1);
        assert_eq!(location.files(manifest::DAMAGED).await.unwrap().len(), 1);

        Followed::new(&location, 50 * DAY, 1, &[app(1, "a1")]).await;
        assert_eq!(state(&location, None, u64::MAX).await.unwrap(), "a1");
        prune_on(&location, 51, false).await.unwrap();
        assert!(location.files(manifest::DAMAGED).await.unwrap().is_empty());
    }
}
