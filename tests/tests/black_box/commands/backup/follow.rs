//! `backup follow` under writes and faults. Restored points are judged against what the writers recorded.

use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anchorhold_client::AdminClient;
use anchorhold_cluster::{Region, Zone};

use super::*;
use crate::split::until_shards;

const WRITERS: u32 = 3;
/// Anchors that one writer changes in turn.
const ANCHORS: usize = 12;
const FOLLOW_KEY: &str = "aha_0123456789abcdef0123456789";

/// One write, and the anchor after it.
struct Write {
    sent: SystemTime,
    acknowledged: SystemTime,
    anchor: Option<v1::Anchor>,
}

/// The writes to each anchor, in order.
type History = BTreeMap<String, Vec<Write>>;

/// A cluster with one account, and a location.
struct Scene {
    cluster: TestCluster,
    account: TestAccount,
    admin: AdminClient,
    shell: Shell,
    directory: tempfile::TempDir,
    location: String,
}

/// The nodes' clock.
fn now() -> SystemTime {
    UNIX_EPOCH + UNIX_EPOCH.elapsed().unwrap()
}

fn time_of(value: &Value) -> SystemTime {
    text(value).parse::<prost_types::Timestamp>().unwrap().try_into().unwrap()
}

fn time_text(time: SystemTime) -> String {
    prost_types::Timestamp::from(time).to_string()
}

/// Creates, updates and deletes anchors of its own, and sets their maps.
async fn write(client: &Client, writer: u32, stop: &AtomicBool) -> History {
    let (mut history, mut ids) = (History::new(), vec![None::<String>; ANCHORS]);
    for (step, slot) in
        (1_u32..).zip((0..ANCHORS).cycle()).take_while(|_| !stop.load(Ordering::Relaxed))
    {
        let (sent, seed) = (now(), step * WRITERS + writer);
        let anchor = match (ids[slot].clone(), step % 5) {
            (None, _) => {
                let request =
                    v1::CreateAnchorRequest { anchor: Some(place(seed)), ..Default::default() };
                client.create_anchor(request).await.unwrap().anchor
            }
            (Some(id), 0) => client.delete_anchor(id.as_str()).await.map(|_| None).unwrap(),
            (Some(id), 1) => Some(set_map(client, &id, seed).await),
            (Some(id), _) => {
                let properties = [("step".to_owned(), format!("{seed:0>500}"))].into();
                let anchor = Some(v1::Anchor { id, properties, ..Default::default() });
                let request = v1::UpdateAnchorRequest { anchor, ..Default::default() };
                client.update_anchor(request).await.unwrap().anchor
            }
        };
        let id = anchor.as_ref().map(|anchor| anchor.id.clone());
        let written = std::mem::replace(&mut ids[slot], id.clone()).or(id).unwrap();
        history.entry(written).or_default().push(Write { sent, acknowledged: now(), anchor });
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    history
}

/// Checks that a point has every write acknowledged before it began, and none sent after it ended.
fn judge(history: &History, restored: &Anchors, begin: SystemTime, end: SystemTime) {
    assert!(restored.keys().all(|id| history.contains_key(id)));
    for (id, writes) in history {
        let certain = writes.partition_point(|write| write.acknowledged < begin);
        let possible = writes.partition_point(|write| write.sent <= end);
        let after = |count: usize| writes[..count].last().and_then(|write| write.anchor.as_ref());
        let found = restored.get(id);
        assert!(
            (certain..=possible).any(|count| after(count) == found),
            "{id}: {found:?} after {certain} writes"
        );
    }
}

impl Scene {
    async fn start(settings: &str) -> Self {
        Self::start_topology(Topology::three_zones(1), settings).await
    }

    async fn start_topology(topology: Topology, settings: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (key, location) = (directory.path().join("key"), directory.path().join("vault"));
        std::fs::write(&key, FOLLOW_KEY).unwrap();
        std::fs::create_dir(&location).unwrap();
        let settings =
            format!("{settings}\n[admin_keys.follow]\nrole = 'backup'\nfile = {key:?}\n");
        let cluster = TestCluster::start_topology(topology, &settings).await.unwrap();
        let account = cluster.account(2).await.unwrap();
        let (admin, shell) = (operator(&cluster), Shell::new(&cluster, &account));
        Self { cluster, account, admin, shell, directory, location: location.display().to_string() }
    }

    /// Its log goes to the file `log`.
    fn follow(&self, flags: &[&str]) -> Resumed {
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.directory.path().join("log"));
        let mut command =
            self.shell.command(&["backup", "follow", &self.location, "--interval=200ms"]);
        command.args(flags).env("ANCHORHOLD_ADMIN_KEY", FOLLOW_KEY).stderr(log.unwrap());
        Resumed(Some(command.spawn().unwrap()))
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.directory.path().join("log")).unwrap()
    }

    fn backup(&self, verb: &str, flags: &[&str]) -> Value {
        tokio::task::block_in_place(|| {
            self.shell.json(&[&["backup", verb, &self.location], flags].concat())
        })
    }

    /// Waits for a point that begins after this call, and returns its end.
    async fn next_point(&self) -> SystemTime {
        let since = now();
        until("a new point", || async {
            let status = self.shell.command(&["backup", "status", &self.location]);
            let output = tokio::process::Command::from(status).output().await.unwrap();
            assert!(output.status.success(), "{output:?}");
            let status: Value = serde_json::from_slice(&output.stdout).unwrap();
            let account = list(&status["accounts"]).first();
            let account = account.filter(|account| since < time_of(&account["newest_begin_time"]));
            account.map(|account| time_of(&account["newest_time"])).ok_or_else(|| self.log())
        })
        .await
    }

    async fn client(&self) -> Client {
        client(&self.cluster, &self.account).await.with_deadline(Duration::from_secs(60))
    }

    async fn split(&self, index: usize) {
        let shard = shards(&self.admin, &self.account).await.remove(index);
        let (shard_id, version) = (shard.shard_id, shard.epoch.unwrap().version);
        let request = admin_v1::SplitShardRequest { shard_id, version, ..Default::default() };
        until("the split", || self.admin.split_shard(request.clone())).await;
        until_shards(&self.admin, &self.account, 3).await;
    }

    async fn merge(&self, index: usize) {
        let shard_id = shards(&self.admin, &self.account).await[index].shard_id;
        until("the merge", || self.admin.merge_shard(admin_v1::MergeShardRequest { shard_id }))
            .await;
        until_shards(&self.admin, &self.account, 2).await;
    }

    /// Deletes the account and restores it. Returns what it then holds, and the report.
    async fn restore_at(&self, time: SystemTime) -> (Anchors, Value) {
        let account = self.account.number;
        let request = admin_v1::DeleteAccountRequest { account, ..Default::default() };
        self.admin.delete_account(request).await.unwrap();
        let report = self.backup("restore", &["--at", &time_text(time)]);
        assert!(time_of(&report["point_time"]) <= time, "{report}");
        (stored(&self.client().await).await, report)
    }

    /// Follows through faults, and returns times to restore with the number of shards at each.
    async fn cause_faults(&mut self, kills_nodes: bool) -> Vec<(SystemTime, usize)> {
        let rounds = if is_long() { 6 } else { 1 };
        let flags: &[&str] = if is_long() { &["--full-every=5s"] } else { &[] };
        let (mut follow, mut times) = (self.follow(flags), Vec::new());
        self.next_point().await;
        for round in 0..rounds {
            // The cut moves left and right in turns, so that no shard runs out of anchors.
            let side = round % 2;
            self.next_point().await;
            self.split(side).await;
            times.push((self.next_point().await, 3));
            // The writes of this time are in the next increment, which a new process takes.
            drop(follow);
            self.merge(2 - side).await;
            follow = self.follow(flags);
            self.next_point().await;
            if kills_nodes {
                self.cluster.kill(round % 3).unwrap();
                times.push((self.next_point().await, 2));
                self.cluster.restart(round % 3).unwrap();
                self.cluster.wait_ready(&[round % 3]).await.unwrap();
            }
            self.next_point().await;
            times.push((self.next_point().await, 2));
        }
        times
    }

    async fn check_points_under_faults(&mut self, kills_nodes: bool) {
        let (client, stop) = (self.client().await, AtomicBool::new(false));
        let writers = futures::future::join_all((0..WRITERS).map(|it| write(&client, it, &stop)));
        let faults = async {
            let times = self.cause_faults(kills_nodes).await;
            stop.store(true, Ordering::Relaxed);
            times
        };
        let (histories, times) = tokio::join!(writers, faults);
        let history: History = histories.into_iter().flatten().collect();
        for backup in list(&self.backup("list", &[])).iter().filter(|it| it["state"] == "finished")
        {
            self.backup("verify", &[text(&backup["name"])]);
        }
        for (time, count) in times {
            let (restored, report) = self.restore_at(time).await;
            judge(
                &history,
                &restored,
                time_of(&report["point_begin_time"]),
                time_of(&report["point_time"]),
            );
            assert_eq!(shards(&self.admin, &self.account).await.len(), count);
        }
    }

    /// The text of all increments.
    fn increments(&self) -> String {
        let files = files_below(&Path::new(&self.location).join("increments")).into_iter();
        let files = files.filter(|path| path.extension().is_some_and(|it| it == "json"));
        files.map(|path| std::fs::read_to_string(path).unwrap()).collect()
    }

    /// Undoes a delete by its alias, in an account that was deleted and restored between two rounds.
    async fn check_undelete(&self) {
        let follow = self.follow(&["--metrics-address=127.0.0.1:0"]);
        let earlier = self.next_point().await;
        self.shell.json(&["anchor", "put", "--lat=1", "--lon=1", "--alias=lost"]);
        self.next_point().await;
        follow.signal(Signal::STOP);
        self.restore_at(earlier).await;
        follow.signal(Signal::CONT);
        let door = self.shell.json(&["anchor", "put", "--lat=2", "--lon=2", "--alias=door"]);
        let before = time_text(self.next_point().await);
        self.client().await.delete_anchor("alias:door").await.unwrap();
        self.next_point().await;
        let restore =
            |flags: &[&str]| self.backup("restore", flags)["accounts"][0]["restored"].clone();
        assert_eq!(restore(&["--missing-only"]), 0, "the newest point has neither anchor");
        assert_eq!(restore(&["--missing-only", "--at", &before, "--id=alias:door"]), 1);
        assert_eq!(self.shell.json(&["anchor", "get", "alias:door"])["id"], door["id"]);
        let early =
            ["backup", "restore", &self.location, "--missing-only", "--at=2001-01-01T00:00:00Z"];
        self.shell.fails(&early, NOT_FOUND, "had ended by 2001");

        let log = self.log();
        let address =
            log.split_once("metrics are at http://").unwrap().1.split_once('/').unwrap().0;
        let (mut port, mut page) = (std::net::TcpStream::connect(address).unwrap(), String::new());
        std::io::Write::write_all(&mut port, b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
        std::io::Read::read_to_string(&mut port, &mut page).unwrap();
        let age = format!("\nanchorhold_backup_point_age_seconds{{location={:?}}} ", self.location);
        assert!(page.contains(&age), "{page}");
        follow.signal(Signal::TERM);
        assert!(follow.finish().status.success());
        self.backup("status", &["--check", "--max-age=1h"]);
        let stale = ["backup", "status", &self.location, "--check", "--max-age=1ms"];
        self.shell.fails(&stale, UNHEALTHY, &self.account.name);
    }
}

fn files_below(directory: &Path) -> Vec<std::path::PathBuf> {
    let paths = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: follows a cluster of its own"]
async fn every_point_is_right_under_splits_merges_and_kills() {
    let mut scene = Scene::start(IMPATIENT).await;
    scene.check_points_under_faults(true).await;
    assert!(scene.increments().contains("\"only_changes\": true"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: follows a cluster of its own"]
async fn every_point_is_right_with_a_tiny_history_and_a_delete_can_be_undone() {
    let settings = format!("{IMPATIENT}[limits]\nwatch_history_bytes_max = 4096\n");
    let mut scene = Scene::start(&settings).await;
    scene.check_points_under_faults(is_long()).await;
    scene.check_undelete().await;
    for file in files_below(Path::new(&scene.location)) {
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o077, 0, "{file:?}");
    }
    scene.shell.fails(&["backup", "prune", &scene.location, "--keep=7"], USAGE, "needs a unit");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: follows a cluster of its own"]
async fn an_account_in_a_region_that_works_gets_points_while_the_catalog_has_no_quorum() {
    let mut topology = Topology::three_zones(1);
    let zones = vec![Zone { name: "x".to_owned(), nodes: 1 }];
    topology.regions.push(Region { name: "island".to_owned(), zones });
    let mut scene = Scene::start_topology(topology, "").await;
    // `next_point` looks at the first account by name.
    let created = scene.shell.json(&["account", "create", "app", "--region=island"]);
    scene.shell.api_key = text(&created["api_key"]).to_owned();
    scene.shell.endpoints = scene.cluster.endpoints().remove(3);
    let follow = scene.follow(&["--timeout=3"]);
    scene.next_point().await;
    (0..3).for_each(|node| scene.cluster.kill(node).unwrap());

    scene.shell.json(&["anchor", "put", "--lat=1", "--lon=1", "--alias=buoy"]);
    scene.next_point().await;
    assert!(scene.log().contains("the catalog has no quorum"), "{}", scene.log());
    // So does a follower that starts now.
    drop(follow);
    let follow = scene.follow(&["--timeout=3"]);
    let at = time_text(scene.next_point().await);
    drop(follow);
    let status = scene.backup("status", &[]);
    assert!(list(&status["accounts"]).iter().all(|it| it["deleted"] == false), "{status}");
    assert_eq!(scene.backup("create", &["--account=app", "--timeout=3"])["anchors"], 1);

    (0..3).for_each(|node| scene.cluster.restart(node).unwrap());
    scene.cluster.wait_ready(&[0, 1, 2]).await.unwrap();
    scene.shell.run(&["anchor", "rm", "alias:buoy"]);
    let restored = scene.backup("restore", &["--account=app", "--missing-only", "--at", &at]);
    assert_eq!(restored["accounts"][0]["restored"], 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: follows a cluster of its own"]
async fn nodes_that_have_not_heard_of_their_recovery_give_no_point() {
    let mut scene = Scene::start(IMPATIENT).await;
    let nodes = scene.shell.json(&["node", "list"]);
    let survivor = scene.cluster.nodes()[0].client_address.to_string();
    let is_lost = |node: &&Value| node["client_address"] != survivor;
    let lost = list(&nodes).iter().filter(is_lost).map(|node| number(&node["node_id"]) & 0xffff);
    let lost = lost.map(|counter| format!("n{counter}")).collect::<Vec<_>>().join(",");
    scene.cluster.wait_healthy().await;
    (1..3).for_each(|node| scene.cluster.kill(node).unwrap());
    let recover = ["cluster", "recover", "--lost", &lost, "--apply", "--confirm-lost", &lost];
    until("the recovery", || async {
        let output = tokio::task::block_in_place(|| scene.shell.run(&recover));
        if output.status.success() { Ok(()) } else { Err(output) }
    })
    .await;
    let follow = scene.follow(&["--timeout=3"]);
    scene.next_point().await;

    // Nobody tells the old nodes, and they have a quorum.
    scene.cluster.kill(0).unwrap();
    (1..3).for_each(|node| scene.cluster.restart(node).unwrap());
    scene.cluster.wait_ready(&[1, 2]).await.unwrap();
    let before = scene.backup("status", &[]);
    let create = ["backup", "create", &scene.location, "--timeout=3"];
    until("the refusals", || async {
        let output = tokio::task::block_in_place(|| scene.shell.run(&create));
        assert!(!output.status.success());
        let words = [String::from_utf8(output.stderr).unwrap(), scene.log()];
        if words.iter().all(|it| it.contains("has seen epoch 2")) { Ok(()) } else { Err(words) }
    })
    .await;
    drop(follow);
    assert_eq!(scene.backup("status", &[]), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_gives_an_alias_to_the_anchor_that_has_not_expired() {
    let (cluster, directory) = (shared().await, tempfile::tempdir().unwrap());
    let (account, location) = (cluster.account(1).await.unwrap(), directory.path().join("vault"));
    std::fs::create_dir(&location).unwrap();
    let (shell, location) = (Shell::new(&cluster, &account), location.to_str().unwrap());
    let only = format!("--account={}", account.name);
    let backup = |verb: &str, flags: &[&str]| {
        shell.json(&[&["backup", verb, location, &only], flags].concat())
    };
    let first = shell.json(&["anchor", "put", "--lat=1", "--lon=1", "--alias=hatch"]);
    let name = backup("create", &[])["name"].clone();
    shell.run(&["anchor", "rm", "alias:hatch"]);
    let mut follow = shell.command(&["backup", "follow", location, &only, "--interval=200ms"]);
    let _follow = Resumed(Some(follow.stderr(Stdio::null()).spawn().unwrap()));
    let next_point = async || {
        let since = now();
        until("a new point", || async {
            let status = shell.json(&["backup", "status", location]);
            let is_new = since < time_of(&status["accounts"][0]["newest_begin_time"]);
            if is_new { Ok(()) } else { Err(status) }
        })
        .await;
    };
    let get = ["anchor", "get", "alias:hatch"];
    // An increment must hold the second anchor before it expires, however slow this machine is.
    for seconds in (1..).map(|power| 1_u32 << power) {
        let expiry = format!("--expire-time={seconds}s");
        shell.run(&["anchor", "put", "--lat=2", "--lon=2", "--alias=hatch", &expiry]);
        next_point().await;
        if shell.run(&get).status.success() {
            break;
        }
        assert!(seconds < 60, "no point has the anchor");
    }
    until("the expiry", || async {
        let output = shell.run(&get);
        if output.status.code() == Some(NOT_FOUND) { Ok(()) } else { Err(output) }
    })
    .await;
    backup("restore", &[text(&name), "--missing-only"]);
    next_point().await;
    let at = time_text(now());
    shell.run(&["anchor", "rm", "alias:hatch"]);
    assert_eq!(backup("restore", &["--missing-only", "--at", &at])["accounts"][0]["restored"], 1);
    assert_eq!(shell.json(&["anchor", "get", "alias:hatch"])["id"], first["id"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: follows a cluster of its own"]
async fn no_restore_brings_an_erased_user_back_unless_it_is_told_to() {
    let one_node = || {
        let mut topology = Topology::three_zones(1);
        topology.regions[0].zones.truncate(1);
        topology
    };
    let scene = Scene::start_topology(one_node(), "").await;
    let run = |shell: &Shell, line: &str| {
        tokio::task::block_in_place(|| shell.json(&Vec::from_iter(line.split(' '))))
    };
    let create = |creator: &str| {
        run(&scene.shell, &format!("anchor create --lat=1 --lon=2 --creator={creator}"))
    };
    let location = scene.location.clone();
    let restore = |shell: &Shell, flags: &str| {
        let report = run(shell, format!("backup restore {location} {flags}").trim());
        ["restored", "erased"].map(|count| number(&report["accounts"][0][count]))
    };
    let [_, _, bobs] = ["ann", "ann", "bob"].map(create);
    let old = text(&scene.backup("create", &[])["name"]).to_owned();
    assert_eq!(run(&scene.shell, "subject erase ann --yes")["recorded"], true);
    run(&scene.shell, &format!("anchor rm {}", text(&bobs["id"])));
    // Only the cluster knows of the erasure so far.
    assert_eq!(restore(&scene.shell, "--missing-only --dry-run"), [1, 2]);
    assert_eq!(restore(&scene.shell, "--overwrite"), [1, 2]);
    let delete =
        admin_v1::DeleteAccountRequest { account: scene.account.number, ..Default::default() };
    scene.admin.delete_account(delete.clone()).await.unwrap();
    assert_eq!(restore(&scene.shell, ""), [1, 2]);

    // The location learns of it by an increment, after which the account is deleted.
    let follower = scene.follow(&[]);
    scene.next_point().await;
    create("cyd");
    let middle = time_text(scene.next_point().await);
    for line in ["subject erase cyd --yes", "subject unblock cyd", "subject block eve"] {
        run(&scene.shell, line);
    }
    create("cyd");
    scene.next_point().await;
    scene.admin.delete_account(delete.clone()).await.unwrap();
    until("the deletion is recorded", || async {
        let status = scene.backup("status", &[]);
        if status["accounts"][0]["deleted"] == true { Ok(()) } else { Err(status) }
    })
    .await;
    // A test may run only one cluster at a time.
    drop((follower, scene.cluster));

    let target = TestCluster::start_topology(one_node(), "").await.unwrap();
    let shell = Shell::new(&target, &scene.account);
    assert_eq!(restore(&shell, &old), [1, 2]);
    assert_eq!(restore(&shell, &format!("--missing-only --at {middle}")), [0, 1]);
    assert_eq!(restore(&shell, "--missing-only"), [1, 0], "what cyd stored after the block");
    shell.fails(&["token", "create", "eve"], 1, "SUBJECT_BLOCKED");
    assert_eq!(list(&run(&shell, "subject list")).len(), 3);
    assert!(run(&shell, "subject list ann")[0]["erase_time"].is_string());

    assert_eq!(restore(&shell, &format!("--missing-only --at {middle} --include-erased")), [1, 0]);
    run(&shell, "subject forget-erasure ann");
    assert_eq!(restore(&shell, &format!("{old} --missing-only")), [2, 0]);
}
