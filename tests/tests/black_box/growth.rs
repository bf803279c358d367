//! The benchmark of growth: what feature maps of 0.8 MB cost in bytes, CPU time and memory.
//!
//! Each test prints all its figures before it asserts, so run it with `--ignored --nocapture`.
//! `ANCHORHOLD_GROWTH_MAPS` replaces the number of maps. The figures come from Linux's `/proc`.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anchorhold_client::{AdminClient, Client};
use anchorhold_cluster::Topology;
use anchorhold_proto::{admin_v1, v1};
use anchorhold_tests::cluster::{TestAccount, TestCluster};
use anchorhold_tests::wait::{LIVENESS_MAX, until};
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use crate::faults::client;
use crate::feature_maps::map;
use crate::purge::{ONE_NODE, files};
use crate::split::{operator, place, shards};

const MAP_BYTES: usize = 800_000;
const WRITERS: u32 = 4;
const MB: u64 = 1_000_000;
const GIB: u64 = 1 << 30;
/// The maps and properties of the user who is erased contain this.
const ERASED: &str = "erased-5d1c9e";
/// Only a rebuild that hangs takes this long.
const REBUILD_TIMEOUT: Duration = Duration::from_secs(3_600);

fn map_count(default: u32) -> u32 {
    std::env::var("ANCHORHOLD_GROWTH_MAPS").map_or(default, |count| count.parse().unwrap())
}

/// What a node's process has used since its start.
struct Usage {
    /// By all read calls, whether or not the page cache served them.
    read_bytes: u64,
    written_bytes: u64,
    cpu: Duration,
    memory_bytes_max: u64,
}

impl Usage {
    fn of(cluster: &TestCluster, node: usize) -> Self {
        let pid = cluster.process_ids().unwrap()[node];
        let read = |file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap();
        let (text, stat) = (read("io") + &read("status"), read("stat"));
        let field = |name: &str| -> u64 {
            let rest = text.lines().find_map(|line| line.strip_prefix(name)).unwrap();
            rest.split_whitespace().next().unwrap().parse().unwrap()
        };
        // User and system time, in hundredths of a second.
        let times = stat.rsplit_once(')').unwrap().1.split_whitespace().skip(11).take(2);
        let ticks: u64 = times.map(|ticks| ticks.parse::<u64>().unwrap()).sum();
        let stored = field("write_bytes:");
        Self {
            read_bytes: field("rchar:"),
            // A file system in memory counts no writes to a device.
            written_bytes: if stored == 0 { field("wchar:") } else { stored },
            cpu: Duration::from_millis(10 * ticks),
            memory_bytes_max: field("VmHWM:") << 10,
        }
    }

    fn print(self, what: &str, maps_bytes: u64) -> Self {
        println!(
            "{what}: read {}, wrote {}, {:.1?} of CPU time, peak memory {} MiB",
            share(self.read_bytes, maps_bytes),
            share(self.written_bytes, maps_bytes),
            self.cpu,
            self.memory_bytes_max >> 20
        );
        self
    }
}

fn share(bytes: u64, maps_bytes: u64) -> String {
    let percent = bytes * 100 / maps_bytes;
    format!("{} MB ({}.{:02}x)", bytes / MB, percent / 100, percent % 100)
}

fn disk_bytes(paths: &[PathBuf]) -> u64 {
    paths.iter().filter_map(|path| Some(path.metadata().ok()?.blocks() * 512)).sum()
}

/// What a data directory holds beside its log and its ballast.
fn kept_bytes(dir: &Path) -> u64 {
    let mut paths = files(dir);
    paths.retain(|path| !path.starts_with(dir.join("log")) && !path.ends_with("ballast"));
    disk_bytes(&paths)
}

/// The files that contain [`ERASED`], one in a line. Unoptimized code would search for minutes.
fn files_of_erased_user(dir: &Path) -> String {
    let found = Command::new("grep").env("LC_ALL", "C").args(["-rlF", ERASED]).arg(dir).output();
    String::from_utf8(found.unwrap().stdout).unwrap()
}

pub(crate) async fn one_node() -> TestCluster {
    let topology = Topology::parse("one.toml", ONE_NODE).unwrap();
    TestCluster::start_topology(topology, "[disk]\npurge_interval_s = 0").await.unwrap()
}

/// Kills the node of [`one_node`] and starts it again.
pub(crate) async fn restart(cluster: &mut TestCluster, purge_interval_s: u64) {
    cluster.kill(0).unwrap();
    let config = format!("[disk]\npurge_interval_s = {purge_interval_s}");
    fs::write(cluster.data_dir().with_file_name("node.toml"), config).unwrap();
    cluster.restart(0).unwrap();
    cluster.wait_ready(&[0]).await.unwrap();
}

/// Turns on the purges of [`one_node`], and waits for the end of its first one.
pub(crate) async fn purge(cluster: &mut TestCluster) {
    restart(cluster, 1).await;
    let marker = cluster.nodes()[0].data_dir.join("purged");
    until("a purge has ended", || {
        let written_mb = || Usage::of(cluster, 0).written_bytes / MB;
        std::future::ready(if marker.exists() { Ok(()) } else { Err(written_mb()) })
    })
    .await;
}

/// Creates an anchor with a map, and returns its id.
pub(crate) async fn store(client: &Client, anchor: v1::Anchor, map: v1::FeatureMap) -> String {
    let id = client.create_anchor(anchor).await.unwrap().anchor.unwrap().id;
    let request =
        v1::SetFeatureMapRequest { id: id.clone(), feature_map: Some(map), ..Default::default() };
    client.set_feature_map(request).await.unwrap();
    id
}

/// Stores maps that differ in their first bytes.
struct MapLoad {
    client: Client,
    template: v1::FeatureMap,
}

impl MapLoad {
    async fn new(cluster: &TestCluster, account: &TestAccount) -> Self {
        let client = client(cluster, account).await.with_deadline(LIVENESS_MAX);
        Self { client, template: map(1, MAP_BYTES) }
    }

    /// Three of the anchors are Ann's.
    async fn store(&self, number: u32) {
        let is_anns = [1, 20, 300].contains(&number);
        let (creator, note) = if is_anns { ("ann", ERASED) } else { ("bob", "kept") };
        let label = format!("{note} {number} ");
        let mut content = self.template.content.to_vec();
        content[..label.len()].copy_from_slice(label.as_bytes());
        let map = v1::FeatureMap { format: self.template.format.clone(), content: content.into() };
        let properties = [("note".to_owned(), label)].into();
        let anchor = v1::Anchor { creator: creator.to_owned(), properties, ..place(number) };
        store(&self.client, anchor, map).await;
    }

    /// Returns the largest size that the log in `dir` had meanwhile.
    async fn fill(&self, count: u32, dir: &Path) -> u64 {
        let begun = Instant::now();
        let writers = (0..WRITERS).map(|writer| async move {
            let mut log_bytes_max = 0_u64;
            for number in (0..count).filter(|number| number % WRITERS == writer) {
                self.store(number).await;
                let log_bytes = disk_bytes(&files(&dir.join("log")));
                log_bytes_max = log_bytes_max.max(log_bytes);
                if (number + 1).is_multiple_of(200) {
                    let (done, time) = (number + 1, begun.elapsed());
                    println!("{done} of {count} maps in {time:.1?}, log {} MiB", log_bytes >> 20);
                }
            }
            log_bytes_max
        });
        join_all(writers).await.into_iter().max().unwrap()
    }

    /// Makes small writes, and stores about four maps a second. Returns the slowest small write.
    async fn run_until(&self, first: u32, stop: &AtomicBool) -> Duration {
        let numbers = || (first..).take_while(|_| !stop.load(Ordering::Relaxed));
        let small = async {
            let mut slowest = Duration::ZERO;
            for number in numbers() {
                let begun = Instant::now();
                self.client.create_anchor(place(number)).await.unwrap();
                slowest = slowest.max(begun.elapsed());
                sleep(Duration::from_millis(20)).await;
            }
            slowest
        };
        let large = async {
            for number in numbers() {
                self.store(number).await;
                sleep(Duration::from_millis(250)).await;
            }
        };
        let (slowest, ()) = tokio::join!(small, large);
        slowest
    }
}

/// Waits until the first node has written next to nothing for longer than a checkpoint interval.
async fn settle(cluster: &TestCluster) {
    until("the node is idle", || async {
        let before = Usage::of(cluster, 0).written_bytes;
        sleep(Duration::from_secs(3)).await;
        let after = Usage::of(cluster, 0).written_bytes;
        if after < before + 2 * MB { Ok(()) } else { Err(after) }
    })
    .await;
}

async fn grow_one_node(count: u32) {
    let mut cluster = one_node().await;
    let (account, dir) = (cluster.account(1).await.unwrap(), cluster.nodes()[0].data_dir.clone());
    let bytes = u64::from(count) * MAP_BYTES as u64;
    let load = MapLoad::new(&cluster, &account).await;
    let log_bytes_max = load.fill(count, &dir).await;
    settle(&cluster).await;
    let log_bytes_max = log_bytes_max.max(disk_bytes(&files(&dir.join("log"))));
    let filled = Usage::of(&cluster, 0).print("the load", bytes);
    let (kept, shard_count) = (kept_bytes(&dir), shards(&operator(&cluster), &account).await.len());
    println!("{count} maps in {shard_count} shards: kept {}", share(kept, bytes));
    println!("the log took at most {} MiB", log_bytes_max >> 20);

    restart(&mut cluster, 0).await;
    cluster.wait_serving(0, &account).await;
    Usage::of(&cluster, 0).print("a start after SIGKILL", bytes);

    let before = files_of_erased_user(&dir);
    until("the user is erased", || async {
        let request = v1::EraseSubjectRequest { subject: "ann".to_owned(), ..Default::default() };
        let erased = load.client.erase_subject(request).await.unwrap();
        if erased.complete { Ok(()) } else { Err(erased) }
    })
    .await;
    purge(&mut cluster).await;
    let purged = Usage::of(&cluster, 0).print("a start and a purge", bytes);
    cluster.kill(0).unwrap();
    let after = files_of_erased_user(&dir);
    println!("kept after the purge: {}", share(kept_bytes(&dir), bytes));
    println!("files of the user: {}, then {}", before.lines().count(), after.lines().count());
    // A failed assertion would leave gigabytes behind.
    drop(cluster);

    assert!(kept <= bytes / 10 * 12, "it keeps too much");
    assert!(log_bytes_max <= GIB, "its log is too large");
    assert!(filled.written_bytes <= bytes / 10 * 23, "the load wrote too much");
    assert!(purged.written_bytes < bytes / 10, "the purge wrote too much");
    assert_ne!(before, "", "the search does not find the user's bytes");
    assert_eq!(after, "");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: stores 320 MB of maps"]
async fn one_node_keeps_400_maps_once() {
    grow_one_node(map_count(400)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: stores 3.2 GB of maps"]
async fn one_node_keeps_4000_maps_once() {
    grow_one_node(map_count(4_000)).await;
}

fn mb_per_second(bytes: u64, time: Duration) -> u128 {
    u128::from(bytes) / time.as_micros().max(1)
}

/// Copies up to a thousand of a node's maps, and then makes the copies durable.
fn plain_copy_mb_per_second(dir: &Path) -> u128 {
    let (target, maps) = (tempfile::tempdir().unwrap(), files(&dir.join("maps")));
    let begun = Instant::now();
    // Not `fs::copy`, which may share the blocks.
    for (number, map) in maps.iter().flat_map(fs::read).take(1_000).enumerate() {
        fs::write(target.path().join(number.to_string()), map).unwrap();
    }
    let copies = files(target.path());
    copies.iter().for_each(|copy| File::open(copy).unwrap().sync_all().unwrap());
    mb_per_second(disk_bytes(&copies), begun.elapsed())
}

/// Waits until every shard has three live voters, one of them on a node that is not among `old`.
async fn until_rebuilt(admin: &AdminClient, account: &TestAccount, old: &[u64]) {
    let (begun, mut shown) = (Instant::now(), None);
    loop {
        let all = shards(admin, account).await;
        let rebuilt = all.iter().filter(|shard| {
            shard.replicas.len() == 3
                && shard.replicas.iter().all(|it| it.live && it.role() == v1::ReplicaRole::Voter)
                && shard.replicas.iter().any(|it| !old.contains(&it.node_id))
        });
        let count = rebuilt.count();
        if shown.replace(count) != Some(count) {
            println!("{count} of {} shards rebuilt in {:.1?}", all.len(), begun.elapsed());
        }
        if count != 0 && count == all.len() {
            return;
        }
        assert!(begun.elapsed() < REBUILD_TIMEOUT, "{all:?}");
        sleep(Duration::from_millis(500)).await;
    }
}

async fn assert_equal_replicas(admin: &AdminClient, account: &TestAccount) {
    until("all replicas are compared", || async {
        for admin_v1::Shard { shard_id, .. } in shards(admin, account).await {
            let reply = admin.compare_replicas(admin_v1::CompareReplicasRequest { shard_id }).await;
            let reply = reply.map_err(|error| error.to_string())?;
            assert!(!reply.different, "shard {shard_id}: {reply:?}");
            if reply.replicas.iter().filter(|it| !it.digest.is_empty()).count() != 3 {
                return Err(format!("shard {shard_id}: {reply:?}"));
            }
        }
        Ok::<(), String>(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: stores 8 GB of maps on each of three nodes"]
async fn three_nodes_take_10000_maps_and_rebuild_a_lost_disk_under_load() {
    let count = map_count(10_000);
    let bytes = u64::from(count) * MAP_BYTES as u64;
    let mut cluster = TestCluster::start("").await.unwrap();
    let (account, admin) = (cluster.account(1).await.unwrap(), operator(&cluster));
    cluster.wait_healthy().await;
    let first = shards(&admin, &account).await.remove(0);
    let old: Vec<u64> = first.replicas.iter().map(|replica| replica.node_id).collect();
    let dirs = [0, 1, 2].map(|node: usize| cluster.nodes()[node].data_dir.clone());
    let load = MapLoad::new(&cluster, &account).await;
    let log_bytes_max = load.fill(count, &dirs[0]).await;
    println!("the first node's log took at most {} MiB", log_bytes_max >> 20);
    cluster.wait_healthy().await;
    let measure = |cluster: &TestCluster, when: &str| {
        [0, 1, 2].map(|node| Usage::of(cluster, node).print(&format!("node {node} {when}"), bytes))
    };
    let filled = measure(&cluster, "after the load");

    cluster.kill(2).unwrap();
    cluster.nodes()[2].empty().unwrap();
    cluster.restart(2).unwrap();
    let (begun, stop) = (Instant::now(), AtomicBool::new(false));
    let rebuild = async {
        until_rebuilt(&admin, &account, &old).await;
        stop.store(true, Ordering::Relaxed);
        begun.elapsed()
    };
    let (slowest, time) = tokio::join!(load.run_until(count, &stop), rebuild);
    let rebuilt = measure(&cluster, "after the rebuild");
    let kept = kept_bytes(&dirs[2]);
    println!("the slowest small write took {slowest:.2?}");
    println!("rebuilt {} in {time:.1?}: {} MB/s", share(kept, bytes), mb_per_second(kept, time));
    println!("a plain copy: {} MB/s", plain_copy_mb_per_second(&dirs[0]));

    assert_equal_replicas(&admin, &account).await;
    // A failed assertion would leave gigabytes behind.
    drop(cluster);
    // Digests cover the hashes of maps, not their files.
    assert!(bytes <= kept, "the new node lacks maps");
    assert!(filled.iter().chain(&rebuilt).all(|usage| usage.memory_bytes_max <= GIB));
}
