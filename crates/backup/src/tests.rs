//! Backups that are written by hand into a temporary directory.

mod chains;
mod clocks;
mod completeness;
mod plan;
mod prune;
mod revocations;
mod sources;

use std::collections::BTreeMap;
use std::path::PathBuf;

use anchorhold_client::{admin_v1, v1};
use anchorhold_model::{AccountNumber, AnchorId, Key, KeyRange, RequestId, Timestamp};
use anchorhold_proto::convert::{pose_from_wire, time_to_wire};
use prost::Message as _;

use crate::cluster::ClusterAccount;
use crate::manifest::{self, AnchorFile, Header, HexKey, Sha256, Shard};
use crate::{Access, BackupError, Location, Status, create, find, list, verify};

const ACCOUNT: AccountNumber = AccountNumber(1);
const MAP: &[u8] = b"a feature map";

fn anchor() -> v1::Anchor {
    let pose = Some(v1::Pose::on_earth(47.0, 8.0, 0.0));
    let id = AnchorId::derive(ACCOUNT, &pose_from_wire(pose).unwrap(), RequestId(1), 0, 0);
    let sha256 = Sha256::of(MAP).0.to_vec().into();
    let size_bytes = u32::try_from(MAP.len()).unwrap();
    v1::Anchor {
        id: id.to_string(),
        pose,
        etag: "1-1".to_owned(),
        update_time: Some(time_to_wire(Timestamp(5))),
        feature_map: Some(v1::FeatureMapSummary {
            format: "f".to_owned(),
            size_bytes,
            sha256,
            ..Default::default()
        }),
        ..v1::Anchor::default()
    }
}

fn account(number: u32, name: &str) -> admin_v1::BackupAccount {
    admin_v1::BackupAccount { number, name: name.to_owned(), ..Default::default() }
}

fn header(begin_time_ms: u64) -> Header {
    Header { cluster_id: "c".to_owned(), begin_time_ms, only_account: None }
}

fn shard(range: KeyRange, files: Vec<AnchorFile>) -> Shard {
    let (start, end) = (HexKey(range.start), range.end.map(HexKey));
    Shard { shard_id: 7, start, end, time_ms: 2, incarnation: 1, revision: 3, files }
}

fn open(directory: &tempfile::TempDir) -> Location {
    Location::open(directory.path().to_str().unwrap(), &Access::default()).unwrap()
}

/// Writes a backup of one anchor with a map. Its name, and the paths of all four files.
async fn write_backup(location: &Location, time_ms: u64) -> (String, [String; 4]) {
    let name = manifest::backup_name(time_ms, 0xab);
    let content =
        admin_v1::BackupAnchors { anchors: vec![anchor()], ..Default::default() }.encode_to_vec();
    let (sha256, bytes) = (Sha256::of(&content), content.len() as u64);
    let file = AnchorFile { sha256, bytes, anchors: 1, feature_maps: 1, feature_map_bytes: 13 };
    let paths = [
        file.path(&name),
        manifest::map_path(Sha256::of(MAP)),
        manifest::path(&name, manifest::ACCOUNTS),
        manifest::path(&name, manifest::MANIFEST),
    ];
    location.write(&paths[0], content.into()).await.unwrap();
    location.write(&paths[1], MAP.into()).await.unwrap();
    let whole = KeyRange::of_account(ACCOUNT);
    let (accounts, shards) = (vec![account(1, "app")], [(whole.start, shard(whole, vec![file]))]);
    create::finish(location, &name, header(time_ms), accounts, &shards.into(), Vec::new())
        .await
        .unwrap();
    (name, paths)
}

async fn verify_newest(location: &Location) -> Result<String, BackupError> {
    let backup = find(location, None, None, &drop).await?;
    verify(location, &backup, &drop).await.map(|()| backup.name)
}

#[tokio::test]
async fn every_truncated_altered_or_missing_file_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let location = open(&directory);
    // No damage may lead to this one instead.
    write_backup(&location, 1_000).await;
    let (name, paths) = write_backup(&location, 2_000).await;
    for path in paths {
        let file: PathBuf = directory.path().join(&path);
        let content = std::fs::read(&file).unwrap();
        let mut altered = content.clone();
        altered[content.len() / 2] ^= 1;
        let truncated = content[..content.len() / 2].to_vec();
        for (how, bytes) in
            [("truncated", Some(truncated)), ("altered", Some(altered)), ("missing", None)]
        {
            bytes
                .map_or_else(|| std::fs::remove_file(&file), |it| std::fs::write(&file, it))
                .unwrap();
            let found = verify_newest(&location).await;
            let Err(BackupError::Damaged(problems)) = found else {
                panic!("{path} {how}: {found:?}")
            };
            assert_eq!(problems.len(), 1, "{problems:?}");
            assert!(problems[0].to_string().starts_with(&format!("{path}: {how}")), "{problems:?}");
        }
        std::fs::write(&file, content).unwrap();
    }
    assert_eq!(verify_newest(&location).await.unwrap(), name);
}

#[tokio::test]
async fn the_newest_backup_is_finished_whatever_its_name_and_a_later_format_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let location = open(&directory);
    assert!(matches!(verify_newest(&location).await, Err(BackupError::NotFound(_))));
    let (old, _) = write_backup(&location, 1_000).await;
    let backups = directory.path().join("backups");
    std::fs::rename(backups.join(old), backups.join("keep")).unwrap();
    let (finished, [.., path]) = write_backup(&location, 2_000).await;
    let begun = manifest::backup_name(3_000, 0);
    let mark = manifest::path(&begun, manifest::UNFINISHED);
    manifest::write_json(&location, &mark, &header(3_000)).await.unwrap();
    assert_eq!(verify_newest(&location).await.unwrap(), finished);
    assert!(matches!(
        find(&location, Some(&begun), None, &drop).await,
        Err(BackupError::Conflict(_))
    ));
    verify(&location, &find(&location, Some("keep"), None, &drop).await.unwrap(), &drop)
        .await
        .unwrap();
    let listed = list(&location).await.unwrap();
    assert!(listed.iter().map(|it| &it.name).eq(["keep", &finished, &begun]), "by time");
    assert!(matches!(listed[2].status, Status::Unfinished(_)));

    std::fs::rename(backups.join(&finished), backups.join("a-name")).unwrap();
    assert_eq!(verify_newest(&location).await.unwrap(), "a-name");
    std::fs::rename(backups.join("a-name"), backups.join(&finished)).unwrap();

    let file = directory.path().join(path);
    let text = std::fs::read_to_string(&file).unwrap();
    assert!(text.starts_with("{\"format\": 3,"), "{text}");
    let set_format = |format: u32| {
        let stamp = format!("\"format\": {format}");
        std::fs::write(&file, text.replace("\"format\": 3", &stamp)).unwrap();
    };
    for earlier in [1, 2] {
        set_format(earlier);
        assert_eq!(verify_newest(&location).await.unwrap(), finished);
    }
    set_format(4);
    let refused = verify_newest(&location).await;
    assert!(matches!(refused, Err(BackupError::UnknownFormat { found: 4, .. })), "{refused:?}");
}

#[tokio::test]
async fn a_resumed_backup_reads_what_is_not_finished_and_intact() {
    let directory = tempfile::tempdir().unwrap();
    let (location, whole) = (open(&directory), KeyRange::of_account(ACCOUNT));
    let key = |at: u128| Key(whole.start.0 + at);
    let range = |start, end| KeyRange { start: key(start), end: Some(key(end)) };
    let lost = AnchorFile {
        sha256: Sha256([0; 32]),
        bytes: 1,
        anchors: 1,
        feature_maps: 0,
        feature_map_bytes: 0,
    };
    let overlapping = shard(range(20, 40), vec![]);
    for shard in [shard(range(10, 30), vec![]), overlapping, shard(range(50, 60), vec![lost])] {
        let path = manifest::path("b", &format!("progress/{}.json", String::from(shard.start)));
        manifest::write_json(&location, &path, &shard).await.unwrap();
    }
    let done = create::finished_shards(&location, "b").await.unwrap();
    let cuts = vec![key(20), key(50)];
    let one = ClusterAccount { account: account(1, "app"), cuts, restoring: None };
    let rest = KeyRange { start: key(50), ..whole };
    assert_eq!(create::missing_ranges(&one, &done), [range(0, 10), range(30, 50), rest]);
}

#[tokio::test]
async fn of_two_runs_that_finish_one_backup_only_one_succeeds_and_its_files_stand() {
    let directory = tempfile::tempdir().unwrap();
    let (location, whole) = (open(&directory), KeyRange::of_account(ACCOUNT));
    for round in 0..10 {
        let name = manifest::backup_name(round, 0);
        let run = async |revision: u64| {
            let shards = [(whole.start, Shard { revision, ..shard(whole, vec![]) })].into();
            // The runs saw different keys.
            let keys =
                vec![admin_v1::BackupKey { key_id: revision.to_string(), ..Default::default() }];
            let accounts = vec![admin_v1::BackupAccount { keys, ..account(1, "app") }];
            create::finish(&location, &name, header(round), accounts, &shards, Vec::new()).await
        };
        let ((Ok(manifest), Err(BackupError::Conflict(_)))
        | (Err(BackupError::Conflict(_)), Ok(manifest))) = tokio::join!(run(1), run(2))
        else {
            panic!("both runs have ended alike");
        };
        assert_eq!(find(&location, None, None, &drop).await.unwrap().manifest, manifest);
        verify_newest(&location).await.unwrap();
    }
}

#[tokio::test]
async fn a_page_of_too_many_anchors_is_refused_before_it_is_decoded() {
    let directory = tempfile::tempdir().unwrap();
    let location = open(&directory);
    // Empty anchors, and last one that cannot be decoded: its id is not UTF-8.
    let content = [&[0x0a, 0].repeat(8_192)[..], &[0x0a, 3, 0x0a, 1, 0xff]].concat();
    let file = AnchorFile { anchors: 8_193, ..AnchorFile::of(&content, &[]) };
    location.write("page", content.into()).await.unwrap();
    let error = verify::read_page(&location, "page", &file).await.unwrap_err().to_string();
    assert!(error.contains("8193 anchors, more than"), "{error}");
}

#[tokio::test]
async fn a_path_inside_a_location_is_refused_with_the_location_and_the_backup() {
    let directory = tempfile::tempdir().unwrap();
    // A location may itself have this name.
    let root = directory.path().canonicalize().unwrap().join("backups").display().to_string();
    let open = |path: &str| Location::open(path, &Access { creates: true, ..Access::default() });
    let (name, _) = write_backup(&open(&root).unwrap(), 1_000).await;
    crate::check_root(&open(&root).unwrap()).await.unwrap();
    for inside in [format!("{root}/backups/"), format!("{root}/backups/{name}")] {
        let error = crate::check_root(&open(&inside).unwrap()).await.unwrap_err().to_string();
        assert!(error.ends_with(&format!("location is {root}, and the backup {name}")), "{error}");
    }
}

/// Opening sends no request.
#[test]
fn a_bucket_needs_credentials_and_a_usable_endpoint() {
    let refusal = |name: &str, variables: &[(&str, &str)]| {
        let variables = variables.iter().map(|(name, value)| (name.to_string(), value.to_string()));
        let access = Access { variables: BTreeMap::from_iter(variables), ..Access::default() };
        Location::open(name, &access).err().map(|error| error.to_string()).unwrap_or_default()
    };
    let (id, secret) = (("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret"));
    let endpoint = ("AWS_ENDPOINT_URL", "http://127.0.0.1:9");
    for (name, variables, words) in [
        ("s3://bucket/a", &[endpoint][..], "no S3 credentials"),
        ("s3://bucket/a", &[endpoint, id, ("AWS_SECRET_ACCESS_KEY", "")], "no S3 credentials"),
        ("s3://bucket/a", &[endpoint, id, secret], "AWS_ALLOW_HTTP"),
        ("s3://bucket/a", &[id, secret, ("AWS_ENDPOINT_URL", "127.0.0.1:9")], "https://HOST"),
        ("s3://bucket/a", &[endpoint, secret, ("AWS_ACCESS_KEY_ID", "id\n")], "holds a blank"),
        ("s3:///a", &[endpoint, id, secret], "name of a bucket"),
        (
            "s3://bucket",
            &[id, secret, ("AWS_CA_BUNDLE", "absent.pem")],
            "AWS_CA_BUNDLE, absent.pem",
        ),
        ("gs://bucket", &[id, secret], "no Google credentials"),
        ("az://bucket", &[("AZURE_CLIENT_ID", "id")], "no Azure credentials"),
        ("az://bucket", &[("AZURE_STORAGE_ACCOUNT_KEY", "a2V5")], "AZURE_STORAGE_ACCOUNT_NAME"),
        ("ftp://bucket", &[], "neither a path nor"),
    ] {
        let refusal = refusal(name, variables);
        assert!(refusal.contains(words), "{words}: {refusal}");
    }
}

#[test]
fn a_kind_of_google_credentials_that_cannot_work_is_refused_with_those_that_do() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("federated.json");
    std::fs::write(&file, r#"{"type": "external_account", "audience": "pool"}"#).unwrap();
    let variable = ("GOOGLE_APPLICATION_CREDENTIALS".to_owned(), file.display().to_string());
    let access = Access { variables: [variable].into(), ..Access::default() };
    let refusal = Location::open("gs://bucket", &access).err().unwrap().to_string();
    assert!(refusal.contains("service_account or authorized_user"), "{refusal}");
}

#[tokio::test]
async fn a_backup_that_begins_while_it_is_listed_is_not_called_damaged() {
    for polls_before in (0..8).cycle().take(40) {
        let directory = tempfile::tempdir().unwrap();
        let (location, name) = (open(&directory), manifest::backup_name(1_000, 0xab));
        let mark = manifest::path(&name, manifest::UNFINISHED);
        manifest::write_json(&location, &mark, &header(1_000)).await.unwrap();
        let (mark, aside) = (directory.path().join(mark), directory.path().join("aside"));
        std::fs::rename(&mark, &aside).unwrap();
        let (mut status, mut polls) = (Box::pin(crate::listing::status(&location, &name)), 0..);
        let status = std::future::poll_fn(|context| {
            if polls.next() == Some(polls_before) {
                std::fs::rename(&aside, &mark).unwrap();
            }
            status.as_mut().poll(context)
        });
        let status = status.await.unwrap();
        assert!(matches!(status, None | Some(Status::Unfinished(_))), "after {polls_before} polls");
    }
}

#[tokio::test]
async fn a_map_that_the_cluster_has_lost_is_taken_from_the_retired_ones_or_reported() {
    let directory = tempfile::tempdir().unwrap();
    let (location, map) = (open(&directory), (Sha256::of(MAP), MAP.len() as u64));
    let note = create::shard::keep_lost_map(&location, map, "ID").await.unwrap();
    assert!(note.contains("of ID, and this location has no copy"), "{note}");
    location.write(&manifest::retired_path("batch", map.0), MAP.into()).await.unwrap();
    let note = create::shard::keep_lost_map(&location, map, "ID").await.unwrap();
    assert!(note.contains("--maps-only --id ID"), "{note}");
    assert_eq!(location.size(&manifest::map_path(map.0)).await.unwrap(), Some(map.1));
}
