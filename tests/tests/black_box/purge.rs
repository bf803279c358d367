//! A purge on a disk that is sized as the manual says, with kills, splits and a drained
//! node; and on one that is too small.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use anchorhold_cluster::Topology;
use anchorhold_proto::{admin_v1, v1};
use anchorhold_tests::cluster::{TestAccount, TestCluster};
use anchorhold_tests::rpc::{geo_anchor, request_id};
use anchorhold_tests::wait::until;

pub(crate) const ONE_NODE: &str =
    "name = 'one'\n[[region]]\nname = 'local'\n[[region.zone]]\nname = 'a'\nnodes = 1";
/// The thresholds of a disk of some hundred megabytes.
const SMALL_DISK: &str = "[disk]\nalmost_full_bytes = 4000000\nfull_bytes = 1000000\nballast_bytes = 0\n\
                          check_interval_ms = 100\n";
/// A copy of the state takes some seconds.
const SLOW_PURGES: &str =
    "purge_interval_s = 1\nrenew_interval_s = 1\nrenew_bytes_per_second = 5000000";
const ERASED: &str = "erased-7f3a";

pub(crate) fn files(directory: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

fn sizes(files: Vec<PathBuf>) -> impl Iterator<Item = u64> {
    files.into_iter().filter_map(|path| Some(path.metadata().ok()?.blocks() * 512))
}

struct Node {
    cluster: TestCluster,
    account: TestAccount,
    dir: PathBuf,
    kept: BTreeSet<String>,
}

impl Node {
    /// With 40 MB of rows in eight shards.
    async fn start() -> Self {
        let topology = Topology::parse("one.toml", ONE_NODE).unwrap();
        Self::first_of(TestCluster::start_topology(topology, SMALL_DISK).await.unwrap()).await
    }

    async fn first_of(cluster: TestCluster) -> Self {
        let (account, dir) =
            (cluster.account(8).await.unwrap(), cluster.nodes()[0].data_dir.clone());
        let mut node = Self { cluster, account, dir, kept: BTreeSet::new() };
        for _ in 0..50 {
            let stored = node.store("kept-91c2-x", 200).await;
            node.kept.extend(stored);
        }
        node
    }

    async fn store(&self, note: &str, count: i32) -> Vec<String> {
        let anchors = (0..count).map(|at| v1::Anchor {
            properties: [("note".to_owned(), note.repeat(350))].into(),
            ..geo_anchor(f64::from(at * 37 % 170 - 85), f64::from(at * 101 % 360 - 180), 0.0)
        });
        let rpc = self.cluster.account_rpc(0, &self.account);
        let (stored, _) = rpc.create_all(anchors.collect(), &request_id()).await.unwrap();
        stored.into_iter().map(|anchor| anchor.id).collect()
    }

    fn used_bytes(&self) -> u64 {
        sizes(files(&self.dir)).sum()
    }

    /// A disk of which a third is free once the log is purged. A kill during a purge can leave a second
    /// segment, which the next one frees. A disk that was sized with it would have room for a whole copy.
    fn disk_for_purged_log(&self) -> u64 {
        let (log, others): (Vec<_>, Vec<_>) =
            files(&self.dir).into_iter().partition(|path| path.starts_with(self.dir.join("log")));
        (sizes(others).sum::<u64>() + sizes(log).max().unwrap()) / 2 * 3
    }

    async fn restart(&mut self, bytes_max: u64, purge_interval_s: u64) {
        self.restart_with(bytes_max, &format!("purge_interval_s = {purge_interval_s}")).await;
    }

    async fn restart_with(&mut self, bytes_max: u64, settings: &str) {
        self.cluster.kill(0).unwrap();
        let config = format!("{SMALL_DISK}bytes_max = {bytes_max}\n{settings}");
        std::fs::write(self.cluster.data_dir().with_file_name("node.toml"), config).unwrap();
        self.cluster.restart(0).unwrap();
        self.cluster.wait_ready(&[0]).await.unwrap();
    }

    fn log(&self) -> String {
        std::fs::read_to_string(&self.cluster.nodes()[0].log_file).unwrap()
    }

    async fn wait_for_a_purge(&self) {
        let now_ms = UNIX_EPOCH.elapsed().unwrap().as_millis();
        until("a purge has ended", || async {
            let begun = std::fs::read_to_string(self.dir.join("purged")).unwrap_or_default();
            if begun.trim().parse().is_ok_and(|begun: u128| now_ms < begun) {
                Ok(())
            } else {
                Err(self.log())
            }
        })
        .await;
    }

    /// Waits for a line after the first `from` bytes of the log, and returns its position.
    async fn wait_for_line(&self, from: usize, line: &str) -> usize {
        until(line, || async {
            let log = self.log().split_off(from);
            log.find(line).map(|at| from + at).ok_or(log)
        })
        .await
    }

    async fn split_largest_shard(&self) {
        let admin = self.cluster.admin(0);
        let list =
            admin_v1::ListShardsRequest { account: self.account.number, ..Default::default() };
        let shards =
            admin.clusters().list_shards(admin.request(list)).await.unwrap().into_inner().shards;
        let largest = shards.iter().max_by_key(|shard| shard.bytes).unwrap();
        let (shard_id, version) = (largest.shard_id, largest.epoch.unwrap().version);
        until("the split", || async {
            let split = admin_v1::SplitShardRequest { shard_id, version, ..Default::default() };
            admin.clusters().split_shard(admin.request(split)).await
        })
        .await;
    }

    /// The copy of the state that is made meanwhile must take over.
    async fn split_during_a_purge(&mut self, bytes_max: u64) {
        let from = self.log().len();
        self.restart_with(bytes_max, SLOW_PURGES).await;
        let begun = self.wait_for_line(from, "compacting the state").await;
        self.split_largest_shard().await;
        let stored = self.store("kept-91c2-x", 20).await;
        self.kept.extend(stored);
        let ended = self.wait_for_line(begun, "purged what was deleted").await;
        let log = &self.log()[begun..ended];
        assert!(
            log.contains("a purge needs its room") && !log.contains("a purge has failed"),
            "{log}"
        );
        self.assert_whole().await;
        self.restart(bytes_max, 0).await;
        self.assert_whole().await;
    }

    async fn assert_whole(&self) {
        let rpc = self.cluster.account_rpc(0, &self.account);
        let (mut request, mut ids) =
            (v1::ListAnchorsRequest { page_size: 500, ..Default::default() }, Vec::new());
        loop {
            let page = rpc.list(request.clone()).await.unwrap();
            ids.extend(page.anchors.into_iter().map(|anchor| anchor.id));
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() {
                return assert!(ids.iter().eq(&self.kept), "{} of {}", ids.len(), self.kept.len());
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits for purges"]
async fn with_a_third_of_the_disk_free_a_purge_ends_and_kills_lose_nothing() {
    let mut node = Node::start().await;
    // First the rows are in the log, and then in snapshots, which leaves less room for the copy.
    let kills = ["compacting the state", "a purge needs its room", "state compaction finished"];
    for kills in [&[][..], &kills] {
        let erased = v1::BatchDeleteAnchorsRequest::from(node.store(ERASED, 100).await);
        let rpc = node.cluster.account_rpc(0, &node.account);
        rpc.anchors().batch_delete_anchors(rpc.request(erased)).await.unwrap();
        let bytes_max =
            if kills.is_empty() { node.used_bytes() / 2 * 3 } else { node.disk_for_purged_log() };
        for line in kills {
            let before = node.log().matches(line).count();
            node.restart(bytes_max, 1).await;
            // A write that the copy must take too.
            let stored = node.store("kept-91c2-x", 20).await;
            node.kept.extend(stored);
            until(line, || async {
                if before < node.log().matches(line).count() { Ok(()) } else { Err(node.log()) }
            })
            .await;
            node.restart(bytes_max, 0).await;
            node.assert_whole().await;
        }
        node.restart(bytes_max, 1).await;
        node.wait_for_a_purge().await;
        node.assert_whole().await;
        node.restart(bytes_max, 0).await;
        let holds = |path: &PathBuf| {
            String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).contains(ERASED)
        };
        assert_eq!(files(&node.dir).into_iter().find(holds), None);
        node.assert_whole().await;
    }
    assert!(!node.log().contains("a purge has failed"), "{}", node.log());
    node.split_during_a_purge(node.disk_for_purged_log()).await;

    // With a twentieth free it cannot end, and says so until there is room.
    let filler = node.dir.join("other-files");
    let bytes_max = node.used_bytes() / 2 * 3;
    std::fs::write(
        &filler,
        vec![1; usize::try_from(bytes_max / 20 * 19 - node.used_bytes()).unwrap()],
    )
    .unwrap();
    node.restart(bytes_max, 1).await;
    let admin = node.cluster.admin(0);
    until("the status names the missing space", || async {
        let status = admin
            .clusters()
            .get_cluster_status(admin.request(admin_v1::GetClusterStatusRequest {}))
            .await;
        let problems = status.map(|it| it.into_inner().problems).unwrap_or_default();
        if problems.iter().any(|it| it.contains("MiB more of free disk space")) {
            Ok(())
        } else {
            Err(problems)
        }
    })
    .await;
    let metrics = node.cluster.nodes()[0].http_port().metrics().await.unwrap();
    assert_eq!(metrics.sum("anchorhold_purge_failing"), Some(1));
    std::fs::remove_file(filler).unwrap();
    node.wait_for_a_purge().await;
    node.cluster.wait_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits for several purges"]
async fn a_purge_stops_no_replica_while_another_voter_is_drained_and_ends_afterwards() {
    let mut node = Node::first_of(TestCluster::start(SMALL_DISK).await.unwrap()).await;
    // The first purge moves the rows from the log into snapshots.
    node.restart(1 << 40, 1).await;
    node.wait_for_line(0, "purged what was deleted").await;
    node.restart(1 << 40, 0).await;
    node.cluster.wait_healthy().await;
    let (admin, from) = (node.cluster.admin(1), node.log().len());
    let list = admin.request(admin_v1::ListShardsRequest::default());
    let shards = admin.clusters().list_shards(list).await.unwrap().into_inner().shards;
    let node_id = shards[0].replicas.iter().map(|replica| replica.node_id).max().unwrap();
    node.restart_with(node.disk_for_purged_log(), SLOW_PURGES).await;
    let begun = node.wait_for_line(from, "compacting the state").await;
    let drain = admin.request(admin_v1::DrainNodeRequest { node_id });
    admin.placements().drain_node(drain).await.unwrap();

    let waits = node.wait_for_line(begun, "a purge waits").await;
    node.split_largest_shard().await;
    assert!(!node.log()[waits..].contains("a purge needs its room"), "{}", node.log());
    let resume = admin.request(admin_v1::ResumeNodeRequest { node_id });
    admin.placements().resume_node(resume).await.unwrap();
    let ended = node.wait_for_line(waits, "purged what was deleted").await;
    assert!(!node.log()[begun..ended].contains("a purge has failed"), "{}", node.log());
    node.assert_whole().await;
}
