//! Two clusters that back up into one location.

use std::sync::Mutex;

use super::chains::{Begun, app, tags_of};
use super::*;
use crate::cluster::Cluster;
use crate::{Event, Point, PointOptions, source};

/// Writes a backup of production between two of staging, and returns its name. The anchor's tag names
/// the cluster.
async fn write_both(location: &Location) -> String {
    for (time_ms, cluster) in [(1_000, "staging"), (2_000, "production"), (3_000, "staging")] {
        let mut begun = Begun::new(location, time_ms, 1, &[app(1, cluster)]).await;
        begun.header.cluster_id = cluster.to_owned();
        begun.finish(location).await;
    }
    manifest::backup_name(2_000, 0)
}

fn keep_note(notes: &Mutex<String>, event: Event) {
    if let Event::Note(note) = event {
        notes.lock().unwrap().push_str(&note);
    }
}

/// The tag that a restore into a cluster would write.
async fn restored(
    location: &Location,
    into: &str,
    options: PointOptions<'_>,
) -> Result<String, BackupError> {
    let cluster = Cluster { id: into.to_owned(), ..Cluster::default() };
    tags_of(Point::find_for(&cluster, location, options, &drop).await?).await
}

#[tokio::test]
async fn a_restore_takes_its_own_clusters_point_unless_another_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let location = open(&directory);
    write_both(&location).await;
    for (into, cluster, taken) in [
        ("production", None, "production"),
        ("production", Some("stag"), "staging"),
        ("rebuilt", Some("staging"), "staging"),
        ("rebuilt", Some("production"), "production"),
    ] {
        let options = PointOptions { cluster, ..PointOptions::default() };
        assert_eq!(restored(&location, into, options).await.unwrap(), taken);
    }
    for prefix in ["", "other"] {
        let error = source::find_cluster(&location, prefix).await.unwrap_err().to_string();
        assert!(error.ends_with("production, staging"), "{error}");
    }
}

#[tokio::test]
async fn a_new_cluster_does_not_choose_among_several_even_if_one_is_damaged() {
    let directory = tempfile::tempdir().unwrap();
    let location = open(&directory);
    let production = write_both(&location).await;
    let check = async || {
        let error = restored(&location, "rebuilt", PointOptions::default()).await.unwrap_err();
        assert!(error.to_string().contains("--cluster with one of production, staging"), "{error}");
    };
    check().await;
    location.remove(&manifest::path(&production, manifest::MANIFEST)).await.unwrap();
    check().await;
}

#[tokio::test]
async fn a_backup_of_one_account_does_not_pass_for_one_of_all() {
    let directory = tempfile::tempdir().unwrap();
    let location = open(&directory);
    let mut one = Begun::new(&location, 2_000, 1, &[app(1, "one")]).await;
    one.header.only_account = Some("app".to_owned());
    one.finish(&location).await;
    let all = PointOptions::default();
    assert_eq!(restored(&location, "rebuilt", all).await.unwrap(), "one");
    Begun::new(&location, 1_000, 2, &[app(1, "all")]).await.finish(&location).await;
    let error = restored(&location, "rebuilt", all).await.unwrap_err().to_string();
    assert!(error.contains("such as other: pass --account"), "{error}");
    let named = PointOptions { account: Some("app"), ..all };
    assert_eq!(restored(&location, "rebuilt", named).await.unwrap(), "one");
    let earlier = PointOptions { at_ms: Some(1_500), ..all };
    assert_eq!(restored(&location, "rebuilt", earlier).await.unwrap(), "all");
}

#[tokio::test]
async fn neither_an_early_time_nor_damage_leads_to_another_clusters_point() {
    let directory = tempfile::tempdir().unwrap();
    let location = open(&directory);
    let own = write_both(&location).await;
    let early = PointOptions { at_ms: Some(1_500), ..PointOptions::default() };
    let error = restored(&location, "production", early).await.unwrap_err().to_string();
    assert!(error.ends_with("the points of another: staging"), "{error}");
    location.remove(&manifest::path(&own, manifest::MANIFEST)).await.unwrap();
    let found = restored(&location, "production", PointOptions::default()).await;
    assert!(matches!(found, Err(BackupError::Damaged(_))), "{found:?}");
}

#[tokio::test]
async fn writers_and_the_status_tell_clusters_apart() {
    let directory = tempfile::tempdir().unwrap();
    let location = open(&directory);
    write_both(&location).await;
    assert_eq!(crate::status(&location, 4_000).await.unwrap().clusters.len(), 2);
    for (cluster, newest_ms, is_warned) in [("production", 2_000, true), ("staging", 3_000, false)]
    {
        let status = crate::status(&location.of_cluster(cluster), 4_000).await.unwrap();
        assert_eq!(status.accounts[0].newest.begin_time_ms, newest_ms);
        let notes = Mutex::new(String::new());
        source::warn_of_other_writer(&location, cluster, &|it| keep_note(&notes, it)).await;
        assert_eq!(notes.into_inner().unwrap().contains("another cluster"), is_warned);
    }
}
