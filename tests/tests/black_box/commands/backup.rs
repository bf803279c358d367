//! `anchorhold backup`: from a cluster under faults into another one, and through S3.

mod azure;
mod buckets;
mod defaults;
mod follow;
mod outage;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use anchorhold_client::{Client, ClientConfig, Reason, admin_v1, v1};
use anchorhold_cluster::Topology;
use anchorhold_tests::rpc::local_anchor;
use anchorhold_tests::s3::{BUCKET, S3Server};
use serde_json::json;
use sha2::Digest as _;

use super::*;
use crate::faults::client;
use crate::split::{nearest, operator, place, shards, writes};

const DAMAGED: i32 = 7;

fn is_long() -> bool {
    std::env::var_os("ANCHORHOLD_LONG").is_some()
}

/// The first so many anchors have feature maps.
const MAPS: u32 = 60;

type Anchors = BTreeMap<String, v1::Anchor>;

/// What the source held before the backup began.
struct Source {
    main: TestAccount,
    small: TestAccount,
    anchors: Anchors,
    /// A named key of the main account.
    reader_key: String,
    /// The accounts, with all of their credentials.
    accounts: Vec<admin_v1::BackupAccount>,
    /// Anchors whose maps were replaced while the backup ran, as they were afterwards.
    changed: Anchors,
    /// An anchor of the small account.
    first: v1::Anchor,
}

fn sample(number: u32) -> v1::Anchor {
    let base = match number % 10 {
        9 => local_anchor(number % 3, f64::from(number) / 7.0, 0.1, -3.0),
        _ => place(number),
    };
    v1::Anchor {
        alias: if number.is_multiple_of(25) { format!("door-{number}") } else { String::new() },
        properties: [("número".to_owned(), "x".repeat(number as usize % 200))].into(),
        tags: vec![format!("tag-{}", number % 4)],
        audience: Vec::from_iter((number % 3 == 1).then(|| "group:staff".to_owned())),
        quality: Some(0.1),
        expire_time: (number % 7 == 3)
            .then_some(prost_types::Timestamp { seconds: 9_000_000_000, nanos: 1_000_000 }),
        ..base
    }
}

async fn set_map(client: &Client, id: &str, seed: u32) -> v1::Anchor {
    let content = seed.to_be_bytes().repeat(5_000).into();
    let feature_map = Some(v1::FeatureMap { format: "test/1".to_owned(), content });
    let request = v1::SetFeatureMapRequest { id: id.to_owned(), feature_map, ..Default::default() };
    client.set_feature_map(request).await.unwrap().anchor.unwrap()
}

async fn stored(client: &Client) -> Anchors {
    let request = v1::ListAnchorsRequest { page_size: 1_000, ..Default::default() };
    let (mut pages, mut anchors) = (client.list_all(request), Anchors::new());
    while let Some(anchor) = pages.next().await.unwrap() {
        anchors.insert(anchor.id.clone(), anchor);
    }
    anchors
}

async fn fill(client: &Client, anchors: u32, maps: u32) -> Anchors {
    for start in (0..anchors).step_by(500) {
        let batch: Vec<_> = (start..anchors.min(start + 500)).map(sample).collect();
        client.batch_create_anchors(batch).await.unwrap();
    }
    for (seed, id) in (0..maps).zip(stored(client).await.keys()) {
        set_map(client, id, seed).await;
    }
    let filled = stored(client).await;
    assert_eq!(filled.len(), anchors as usize);
    filled
}

/// Gives an account a named key that has signed a token, and returns the key.
async fn add_credentials(cluster: &TestCluster, account: &TestAccount) -> String {
    let (name, role) = ("viewer".to_owned(), v1::AccessRole::Reader.into());
    let request = admin_v1::CreateNamedApiKeyRequest {
        account: account.number,
        name,
        role,
        ..Default::default()
    };
    let key = operator(cluster).create_named_api_key(request).await.unwrap().api_key;
    let reader = client(cluster, &TestAccount { key: key.clone(), ..account.clone() }).await;
    let token = v1::CreateTokenRequest { subject: "phone".to_owned(), role, ..Default::default() };
    reader.create_token(token).await.unwrap();
    key
}

/// Without their regions.
async fn accounts_of(cluster: &TestCluster) -> Vec<admin_v1::BackupAccount> {
    let listed = operator(cluster).list_backup_accounts(Default::default()).await.unwrap().accounts;
    let accounts = listed.into_iter().filter_map(|listed| listed.account);
    accounts.map(|account| admin_v1::BackupAccount { region: None, ..account }).collect()
}

/// Runs the backup, and holds it still in the middle of a shard while the faults happen.
async fn back_up_under_faults(location: &str) -> Source {
    let mut cluster = TestCluster::start("").await.unwrap();
    let (main, small) = (cluster.account(2).await.unwrap(), cluster.account(1).await.unwrap());
    let (app, other) = (client(&cluster, &main).await, client(&cluster, &small).await);
    let (shell, admin) = (Shell::new(&cluster, &main), operator(&cluster));
    let anchors = fill(&app, 2_000, MAPS).await;
    let first = fill(&other, 10, 0).await.pop_first().unwrap().1;
    let reader_key = add_credentials(&cluster, &main).await;
    shell.json(&["account", "quota", "set", &format!("+{}", small.number), "--anchors=1000"]);
    let accounts = accounts_of(&cluster).await;

    // A file in the place of the maps' directory interrupts the first run.
    let maps = Path::new(location).join("maps");
    std::fs::write(&maps, "").unwrap();
    shell.fails(&["backup", "create", location], 1, "--resume");
    std::fs::remove_file(&maps).unwrap();
    let unfinished = shell.json(&["backup", "list", location])[0].clone();
    assert_eq!(unfinished["state"], "unfinished");
    shell.fails(&["backup", "verify", location], NOT_FOUND, "no finished backup");

    let (stop, mut changed) = (AtomicBool::new(false), Anchors::new());
    let faults = async {
        let mut command = shell.command(&["backup", "create", location, "--resume"]);
        let backup = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let backup = Resumed(Some(backup));
        until("the first map", || async { std::fs::metadata(&maps) }).await;
        backup.signal(Signal::STOP);
        for (seed, id) in (1_000..1_000 + MAPS / 2).zip(anchors.keys().step_by(2)) {
            changed.insert(id.clone(), set_map(&app, id, seed).await);
        }
        for shard in shards(&admin, &main).await {
            let (shard_id, version) = (shard.shard_id, shard.epoch.unwrap().version);
            let request = admin_v1::SplitShardRequest { shard_id, version, ..Default::default() };
            admin.split_shard(request).await.unwrap();
        }
        cluster.kill(1).unwrap();
        let output = tokio::task::spawn_blocking(|| backup.finish()).await.unwrap();
        stop.store(true, Ordering::Relaxed);
        output
    };
    let patient = app.with_deadline(std::time::Duration::from_secs(60));
    let (output, _) = tokio::join!(faults, writes(&patient, 1_000_000, &stop));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let created: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((&created["name"], &created["feature_maps"]), (&unfinished["name"], &json!(MAPS)));
    Source { main, small, anchors, reader_key, accounts, changed, first }
}

/// A process that is not left stopped if the test fails.
struct Resumed(Option<std::process::Child>);

impl Resumed {
    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(self.0.as_ref().unwrap()), signal).unwrap();
    }

    fn finish(mut self) -> Output {
        self.signal(Signal::CONT);
        self.0.take().unwrap().wait_with_output().unwrap()
    }
}

impl Drop for Resumed {
    fn drop(&mut self) {
        self.0.iter_mut().for_each(|process| drop(process.kill()));
    }
}

async fn check_damage_stops_a_restore(target: &TestCluster, shell: &Shell, location: &str) {
    let first_in = |path: &Path| std::fs::read_dir(path).unwrap().next().unwrap().unwrap().path();
    let backup = first_in(&Path::new(location).join("backups"));
    let file = first_in(&backup.join("anchors"));
    let (content, name) = (std::fs::read(&file).unwrap(), file.file_name().unwrap());
    std::fs::write(&file, &content[1..]).unwrap();
    for verb in ["verify", "restore"] {
        shell.fails(
            &["backup", verb, location],
            DAMAGED,
            &format!("{}: truncated", name.display()),
        );
    }
    let accounts = operator(target).list_accounts(Default::default()).await.unwrap().accounts;
    assert_eq!(accounts, []);
    std::fs::write(&file, content).unwrap();
}

/// Leaves the small account as a restore does that was interrupted after one anchor.
async fn begin_to_restore(target: &TestCluster, source: &Source, verified: &Value) {
    let (admin, anchor) = (operator(target), source.first.clone());
    let account = source.accounts[1].clone();
    let backup_time = Some(text(&verified["backup"]["begin_time"]).parse().unwrap());
    let begin = admin_v1::BeginRestoreRequest { account: Some(account), backup_time, cuts: vec![] };
    admin.begin_restore(begin).await.unwrap();
    let anchors = vec![admin_v1::AnchorToRestore { anchor: Some(anchor), ..Default::default() }];
    let mut write = admin_v1::RestoreAnchorsRequest { anchors, ..Default::default() };
    let refused = admin.restore_anchors(write.clone()).await.unwrap_err();
    assert_eq!(refused.reason(), Some(Reason::RestoreMismatch));
    write.backup_time = backup_time;
    admin.restore_anchors(write).await.unwrap();
    let (endpoints, api_key) = (target.endpoints(), source.small.key.clone());
    let closed = Client::connect(ClientConfig { endpoints, api_key, ..Default::default() }).await;
    assert!(closed.unwrap_err().message().contains("being restored"));
}

/// Deletes one anchor, changes another, and undoes both.
async fn check_existing_account(app: &Client, shell: &Shell, location: &str, all: &Anchors) {
    let deleted = all.values().find(|anchor| anchor.alias == "door-25").unwrap();
    let old = all.values().find(|it| it.feature_map.is_some() && it.id != deleted.id).unwrap();
    app.delete_anchor(deleted.id.as_str()).await.unwrap();
    let new = set_map(app, &old.id, 9_999).await;
    assert!(all.values().all(|anchor| anchor.revision + 1_000_000 < new.revision), "{new:?}");
    let restore = |flags: &[&str]| {
        let done = shell.json(&[&["backup", "restore", location], flags].concat());
        ["restored", "overwritten", "kept"].map(|count| number(&done["accounts"][0][count]))
    };
    shell.fails(&["backup", "restore", location], CONFLICT, "--missing-only");
    assert_eq!(restore(&["--overwrite", "--dry-run"]), [1, 1, 0]);
    assert_eq!(restore(&["--missing-only"]), [1, 0, 1]);
    let repair = ["backup", "restore", location, "--maps-only", "--id", &old.id];
    shell.fails(&repair, CONFLICT, "lacks the current feature map");
    assert_eq!(restore(&["--overwrite", "--id", &old.id]), [0, 1, 0]);
    assert_eq!(restore(&["--maps-only", "--id", &old.id]), [0, 1, 0]);
    let now = stored(app).await;
    for old in [deleted, old] {
        let (etag, revision) = (old.etag.clone(), old.revision);
        assert!(now[&old.id].etag != etag && new.etag != etag);
        assert_eq!(&v1::Anchor { etag, revision, ..now[&old.id].clone() }, old);
    }
    assert_eq!(app.get_anchor("alias:door-25").await.unwrap().anchor.unwrap().id, deleted.id);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: backs up under faults, and restores into a second cluster"]
async fn a_backup_under_writes_splits_and_a_zone_kill_is_restored_into_a_smaller_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let location = directory.path().to_str().unwrap();
    let source = back_up_under_faults(location).await;
    let mut topology = Topology::three_zones(1);
    topology.regions[0].zones.truncate(1);
    topology.regions[0].name = "elsewhere".to_owned();
    let target = TestCluster::start_topology(topology, "").await.unwrap();
    let shell = Shell::new(&target, &source.main);
    check_damage_stops_a_restore(&target, &shell, location).await;
    begin_to_restore(&target, &source, &shell.json(&["backup", "verify", location])).await;
    let restored = shell.json(&["backup", "restore", location]);
    let small = &restored["accounts"][1];
    assert_eq!((&small["restored"], &small["unchanged"]), (&json!(9), &json!(1)));

    assert_eq!(accounts_of(&target).await, source.accounts);
    assert_eq!(source.accounts[0].named_keys[0].key.as_ref().unwrap().token_key.len(), 32);

    // With the old keys.
    let reader = TestAccount { key: source.reader_key.clone(), ..source.main.clone() };
    let app = client(&target, &source.main).await;
    assert_eq!(stored(&client(&target, &source.small).await).await.len(), 10);
    let all = stored(&client(&target, &reader).await).await;
    for (id, anchor) in &source.anchors {
        assert!(all[id] == *anchor || source.changed.get(id) == Some(&all[id]), "{anchor:?}");
    }
    for (seed, id) in (0..MAPS).zip(source.anchors.keys()) {
        let seed = if all[id] == source.anchors[id] { seed } else { 1_000 + seed / 2 };
        let map = app.get_feature_map(id.as_str()).await.unwrap().feature_map.unwrap();
        assert_eq!(map.content, seed.to_be_bytes().repeat(5_000));
    }
    let on_earth = |anchor: &&v1::Anchor| {
        matches!(anchor.pose.and_then(|pose| pose.frame), Some(v1::pose::Frame::Geo(_)))
    };
    nearest(&app, &all.values().filter(on_earth).cloned().collect::<Vec<_>>(), 77, true).await;
    assert!(app.get_anchor("alias:door-50").await.is_ok());
    check_existing_account(&app, &shell, location, &all).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ANCHORHOLD_WEED"]
async fn a_deleted_account_comes_back_from_s3_and_maps_are_sent_once() {
    let s3 = S3Server::start().await.unwrap();
    let cluster = shared().await;
    let account = cluster.account(2).await.unwrap();
    let shell = Shell::new(&cluster, &account);
    let anchors = fill(&client(&cluster, &account).await, 100, 5).await;
    let location = format!("s3://{BUCKET}/some/prefix");
    let run = |verb: &str, flags: &[&str], secret: Option<&str>| {
        // Nothing of the caller's own AWS or proxy settings.
        let mut command = Command::new(binary::anchorhold().unwrap());
        command.env_clear().envs(s3.variables());
        command.envs(secret.map(|secret| ("AWS_SECRET_ACCESS_KEY", secret)));
        command.args(["backup", verb, &location, "-o", "json", "--endpoint", &shell.endpoints]);
        command.env("ANCHORHOLD_ADMIN_KEY", &shell.admin_key).args(flags).output().unwrap()
    };
    let json = |verb: &str, flags: &[&str]| -> Value {
        let output = run(verb, flags, None);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice(&output.stdout).unwrap()
    };
    let only = ["--account", &account.name];
    assert_eq!(json("create", &only)["feature_maps_written"], 5);
    let second = json("create", &only);
    assert_eq!((&second["feature_maps"], &second["feature_maps_written"]), (&json!(5), &json!(0)));
    assert_eq!(list(&json("list", &[])).len(), 2);
    assert_eq!(json("verify", &[])["backup"]["name"], second["name"]);
    let refused = run("list", &[], Some("wrong"));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("403"), "{refused:?}");

    let request = admin_v1::DeleteAccountRequest { account: account.number, ..Default::default() };
    operator(&cluster).delete_account(request).await.unwrap();
    assert_eq!(json("restore", &[])["accounts"][0]["restored"], 100);
    assert_eq!(stored(&client(&cluster, &account).await).await, anchors);
    assert_eq!(shards(&operator(&cluster), &account).await.len(), 2);
    outage::check_a_backup_outlasts_it(&s3, &shell, &account).await;
}

/// Rewrites a backup of two shards: the first gets the anchors that it has in an older backup.
/// So it is as if the shards had been read at those two times.
fn take_first_shard_from(older: &Path, newer: &Path) {
    let read = |backup: &Path| -> Value {
        serde_json::from_slice(&std::fs::read(backup.join("manifest.json")).unwrap()).unwrap()
    };
    let mut content = read(newer)["content"].take();
    content["accounts"][0]["shards"][0] = read(older)["content"]["accounts"][0]["shards"][0].take();
    let sha256 = anchorhold_proto::text::to_hex(&sha2::Sha256::digest(content.to_string()));
    let manifest = json!({"format": 1, "sha256": sha256, "content": content});
    std::fs::write(newer.join("manifest.json"), manifest.to_string()).unwrap();
    for page in std::fs::read_dir(older.join("anchors")).unwrap().map(Result::unwrap) {
        std::fs::copy(page.path(), newer.join("anchors").join(page.file_name())).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_alias_that_a_backup_holds_twice_goes_to_the_later_anchor() {
    let (cluster, directory) = (shared().await, tempfile::tempdir().unwrap());
    let (account, location) =
        (cluster.account(2).await.unwrap(), directory.path().to_str().unwrap());
    let (app, shell) = (client(&cluster, &account).await, Shell::new(&cluster, &account));
    let back_up = || {
        let created = shell.json(&["backup", "create", location, "--account", &account.name]);
        directory.path().join("backups").join(text(&created["name"]))
    };
    // On the first face of the S2 cube, and on the last.
    let deleted = shell.json(&["anchor", "put", "--lat=0", "--lon=0", "--alias=door"]);
    let older = back_up();
    app.delete_anchor("alias:door").await.unwrap();
    let successor = shell.json(&["anchor", "put", "--lat=-89", "--lon=0", "--alias=door"]);
    take_first_shard_from(&older, &back_up());
    let request = admin_v1::DeleteAccountRequest { account: account.number, ..Default::default() };
    operator(&cluster).delete_account(request).await.unwrap();
    let conflict = format!("{}: another anchor has its alias \"door\"", text(&deleted["id"]));
    shell.fails(&["backup", "restore", location], CONFLICT, &conflict);
    assert_eq!(shell.json(&["anchor", "get", "alias:door"])["id"], successor["id"]);

    // The steps that the error advises give the alias back to the earlier anchor.
    let id = format!("--id={}", text(&deleted["id"]));
    let again = ["backup", "restore", location, "--overwrite", &id];
    shell.fails(&again, CONFLICT, "anchorhold anchor rm alias:TEXT");
    shell.json(&["anchor", "rm", "alias:door"]);
    shell.json(&again);
    assert_eq!(shell.json(&["anchor", "get", "alias:door"])["id"], deleted["id"]);
}
