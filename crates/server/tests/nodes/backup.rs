//! What an incremental backup asks of the nodes, through one that has no replica of the shard.

use anchorhold_model::{AnchorId, KeyRange, ShardId};
use anchorhold_proto::admin_v1::backup_service_client::BackupServiceClient;
use anchorhold_proto::admin_v1::{self as wire, ShardPosition};
use anchorhold_proto::convert::range_to_wire;
use anchorhold_proto::{Reason, reason_of, v1};
use prost::Message as _;

use crate::cluster::{ADMIN_KEY, Cluster, eventually, geo};
use crate::healing::write;
use crate::splitting::{core, quick};

/// What the pages of one view hold.
struct Read {
    position: ShardPosition,
    only_changes: bool,
    pages: usize,
    ids: Vec<String>,
    deleted_keys: Vec<u8>,
}

struct Reader {
    node: usize,
    range: KeyRange,
}

impl Reader {
    async fn read(&self, cluster: &Cluster, after: Option<ShardPosition>) -> Read {
        let mut client = BackupServiceClient::new(cluster.authorized(self.node, ADMIN_KEY));
        let v1::KeyRange { start, end } = range_to_wire(&self.range);
        let mut request =
            wire::ReadShardRequest { start, end, after, format: 3, ..Default::default() };
        let (mut pages, mut all) = (0, wire::BackupAnchors::default());
        loop {
            let page = client.read_shard(request.clone()).await.unwrap().into_inner();
            all.merge(page.anchors).unwrap();
            (request.cursor, pages) = (page.next_cursor, pages + 1);
            if request.cursor.is_empty() {
                let wire::ReadShardResponse {
                    shard_id, incarnation, revision, only_changes, ..
                } = page;
                let position = ShardPosition { shard_id, incarnation, revision };
                let ids = all.anchors.into_iter().map(|anchor| anchor.id).collect();
                return Read {
                    position,
                    only_changes,
                    pages,
                    ids,
                    deleted_keys: all.deleted_keys.into(),
                };
            }
        }
    }

    /// Whether the shard is listed as changed, and as unavailable.
    async fn listed(
        &self,
        cluster: &Cluster,
        position: ShardPosition,
    ) -> Result<(bool, bool), Option<Reason>> {
        let mut client = BackupServiceClient::new(cluster.authorized(self.node, ADMIN_KEY));
        let v1::KeyRange { start, end } = range_to_wire(&self.range);
        let shards = vec![wire::KnownShard { start, end, position: Some(position) }];
        let request = wire::ListChangedShardsRequest { shards, ..Default::default() };
        let listed = client.list_changed_shards(request).await;
        let listed = listed.map_err(|status| reason_of(&status))?.into_inner();
        Ok((listed.changed == [0], listed.unavailable == [0]))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_shard_is_not_woken_and_a_changed_one_sends_only_its_changes() {
    let mut cluster = Cluster::start_with(4, |config| {
        quick(config);
        config.consensus.quiesce_after_ms = 1_000;
    })
    .await;
    let key = cluster.account("app", 1).await;
    let ids = write(&cluster, &key, 3, 1).await;
    let deleted: AnchorId = ids[0].parse().unwrap();
    let range = KeyRange::of_account(deleted.account());
    let first = Reader { node: 0, range }.read(&cluster, None).await;
    assert_eq!((first.only_changes, first.ids.len()), (false, 3));
    let replica = |node| core(&cluster, node).host.replica(ShardId(first.position.shard_id));
    let reader = Reader { node: (0..4).find(|node| replica(*node).is_none()).unwrap(), range };
    let is_quiesced = || (0..4).filter_map(replica).all(|replica| replica.is_quiesced());
    // If the call woke the shard, it would never be quiesced right after one.
    eventually("the shard is unchanged and quiesced", || async {
        let listed = reader.listed(&cluster, first.position).await;
        (listed == Ok((false, false)) && is_quiesced()).then_some(())
    })
    .await;

    let delete = v1::DeleteAnchorRequest { id: ids[0].clone(), ..Default::default() };
    cluster.anchors(0, &key).delete_anchor(delete).await.unwrap();
    assert!(reader.listed(&cluster, first.position).await.unwrap().0);
    let mut created = write(&cluster, &key, 2, 10).await;
    created.sort();
    let second = reader.read(&cluster, Some(first.position)).await;
    assert_eq!((second.only_changes, second.ids), (true, created));
    assert_eq!(second.deleted_keys, deleted.to_bytes());

    // More changes than a page holds.
    let properties = (0..4).map(|key| (key.to_string(), "x".repeat(900))).collect();
    let anchors = vec![v1::Anchor { properties, ..geo(1.0, 2.0, 3.0) }; 700];
    let batch = v1::BatchCreateAnchorsRequest { anchors, ids_only: true, ..Default::default() };
    cluster.anchors(0, &key).batch_create_anchors(batch).await.unwrap();
    let third = reader.read(&cluster, Some(second.position)).await;
    assert_eq!((third.only_changes, third.pages, third.ids.len()), (true, 2, 700));
    let stranger = ShardPosition { incarnation: 9, ..third.position };
    let whole = reader.read(&cluster, Some(stranger)).await;
    assert_eq!((whole.only_changes, whole.ids.len()), (false, 704));

    let request = wire::DeleteAccountRequest { account: deleted.account().0, ..Default::default() };
    cluster.accounts(0).delete_account(request).await.unwrap();
    assert_eq!(reader.listed(&cluster, whole.position).await, Ok((true, false)));
    cluster.stop_all().await;
}
