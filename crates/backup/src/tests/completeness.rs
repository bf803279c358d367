//! The check fails exactly if the newest point lacks a file.

use super::chains::{Begun, Followed, app};
use super::*;
use crate::point::Limit;
use crate::{Point, check_complete, status};

async fn check(location: &Location) -> Result<(), BackupError> {
    check_complete(location, &status(location, 9_000).await?).await
}

fn map(text: &str) -> String {
    manifest::map_path(Sha256::of(text.as_bytes()))
}

#[tokio::test]
async fn the_check_fails_for_each_file_without_which_a_restore_does() {
    let directory = tempfile::tempdir().unwrap();
    let location = open(&directory);
    let mut chain = Followed::new(&location, 1_000, 1, &[app(1, "kept"), app(2, "old")]).await;
    chain.change(2_000, &[app(2, "new")], &[]).await;
    let mut needed = Vec::new();
    for path in location.files("").await.unwrap().into_keys() {
        let content = location.read(&path).await.unwrap().unwrap();
        location.remove(&path).await.unwrap();
        let restorable = async {
            let point = Point::within(&location, None, Limit::EndedBy(9_000), &drop).await?;
            verify(&point.location, &point.backup, &drop).await
        };
        let is_needed = restorable.await.is_err();
        assert_eq!(check(&location).await.is_err(), is_needed, "{path}");
        location.write(&path, content).await.unwrap();
        needed.extend(is_needed.then_some(path));
    }
    assert_eq!(["kept", "new", "old"].map(|it| needed.contains(&map(it))), [true, true, false]);

    let retired = manifest::retired_path("batch", Sha256::of(b"new"));
    location.rename(&map("new"), &retired).await.unwrap();
    check(&location).await.unwrap();
    location.write(&map("kept"), "ke".into()).await.unwrap();
    assert!(check(&location).await.unwrap_err().to_string().contains("truncated"));
}

#[tokio::test]
async fn pages_without_maps_and_accounts_outside_the_last_backup_are_checked() {
    let directory = tempfile::tempdir().unwrap();
    let location = open(&directory);
    let both = Begun::new(&location, 1_000, 2, &[]).await.finish(&location).await;
    let unmapped = v1::Anchor { feature_map: None, ..app(1, "a") };
    let mut one = Begun::new(&location, 2_000, 1, &[unmapped]).await;
    one.header.only_account = Some("app".to_owned());
    let one = one.finish(&location).await;
    check(&location).await.unwrap();
    let page = one.manifest.files().next().unwrap().path(&one.name);
    for path in [manifest::path(&both.name, manifest::ACCOUNTS), page] {
        location.remove(&path).await.unwrap();
        assert!(check(&location).await.unwrap_err().to_string().contains(&path));
    }
}

#[tokio::test]
async fn the_check_reads_the_oldest_map_of_each_size_class() {
    let directory = tempfile::tempdir().unwrap();
    let location = open(&directory);
    // Oldest first, and whether the check reads it.
    let maps = [("a", true), ("older", true), ("newer", false), ("later", false)];
    let anchors = Vec::from_iter((1..).zip(maps).map(|(number, (text, _))| app(number, text)));
    Followed::new(&location, 1_000, 1, &anchors).await;
    for (altered, is_read) in maps {
        for (second, (text, _)) in (1..).zip(maps) {
            let path = directory.path().join(map(text));
            let content = if text == altered { text.to_uppercase() } else { text.to_owned() };
            std::fs::write(&path, content).unwrap();
            let time = std::time::UNIX_EPOCH + std::time::Duration::from_secs(second);
            std::fs::File::open(path).unwrap().set_modified(time).unwrap();
        }
        assert_eq!(check(&location).await.is_err(), is_read, "{altered}");
    }
}

#[tokio::test]
async fn an_account_that_is_left_out_fails_the_check_unless_it_is_exempt() {
    let directory = tempfile::tempdir().unwrap();
    let location = open(&directory);
    let problem_after = async |time_ms, reason: &str| {
        let mut begun = Begun::new(&location, time_ms, 1, &[]).await;
        begun.left_out.push(manifest::LeftOut { account: "other".into(), reason: reason.into() });
        begun.finish(&location).await;
        status(&location, time_ms).await.unwrap().problem(std::time::Duration::from_secs(1))
    };
    let (pinned, exempt) = ("is pinned to south", manifest::WITHOUT_PINNED);
    assert_eq!(problem_after(2_000, pinned).await.unwrap(), "the newest backup lacks other");
    assert_eq!(problem_after(3_000, exempt).await, None);
    assert_eq!(problem_after(4_000, manifest::DELETED_MEANWHILE).await, None);

    // It has a point from before it was pinned, which does not count as deleted.
    Begun::new(&location, 1_000, 2, &[]).await.finish(&location).await;
    assert_eq!(problem_after(5_000, pinned).await.unwrap(), "the newest backup lacks other");
    assert_eq!(problem_after(6_000, exempt).await, None);
    assert!(!status(&location, 6_000).await.unwrap().accounts[1].is_deleted);

    // A job of its own in this location is still checked.
    let mut own = Begun::new(&location, 1_500, 2, &[]).await;
    own.header.only_account = Some("other".to_owned());
    own.finish(&location).await;
    assert!(problem_after(7_000, exempt).await.unwrap().ends_with("1s for other"));
}
