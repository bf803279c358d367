//! Feature maps through a throttling proxy with a bottomless buffer.
//!
//! Times are a tenth of the defaults, so a map that takes 1.6 s here takes 16 s there: 512 kbit/s.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::*;
use fake::MAP_BYTES;

const BYTES_PER_SECOND: u32 = 640 << 10;

/// One direction of the link, shared by all connections.
struct Wire {
    free_at: parking_lot::Mutex<Instant>,
    bytes: AtomicUsize,
    /// After so many bytes nothing gets through any more.
    bytes_max: usize,
}

impl Wire {
    fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { free_at: Instant::now().into(), bytes: AtomicUsize::new(0), bytes_max })
    }

    /// Takes everything at once, and delivers it at the link's speed.
    fn carry(self: Arc<Self>, mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
        let (queue, mut queued) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            let mut buffer = [0; 4_096];
            while let Ok(count @ 1..) = from.read(&mut buffer).await {
                if self.bytes.fetch_add(count, Ordering::Relaxed) < self.bytes_max {
                    let time = Duration::from_secs(count as u64) / BYTES_PER_SECOND;
                    let mut free_at = self.free_at.lock();
                    *free_at = Instant::now().max(*free_at) + time;
                    drop(queue.send((*free_at, buffer[..count].to_vec())));
                }
            }
        });
        tokio::spawn(async move {
            while let Some((due, bytes)) = queued.recv().await {
                sleep_until(due).await;
                drop(to.write_all(&bytes).await);
            }
        });
    }
}

/// Puts a node behind the link; returns the address that leads to it.
async fn proxy(node: &Node, up: &Arc<Wire>, down: &Arc<Wire>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (target, up, down) = (node.address, up.clone(), down.clone());
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let server = TcpStream::connect(target).await.unwrap();
            [&client, &server].iter().for_each(|stream| stream.set_nodelay(true).unwrap());
            let (client, server) = (client.into_split(), server.into_split());
            up.clone().carry(client.0, server.1);
            down.clone().carry(server.0, client.1);
        }
    });
    address
}

fn scaled(endpoints: Vec<String>) -> ClientConfig {
    let ms = Duration::from_millis;
    let mut config = ClientConfig { endpoints, direct: false, deadline: ms(1_000), ..config(&[]) };
    // Twice the scale, for a busy machine: still a quarter of what a map takes.
    config.retry.keepalive = ms(400);
    config.retry.attempt_timeout = ms(200);
    config.retry.hedge_after = ms(200);
    config
}

fn map() -> v1::SetFeatureMapRequest {
    let map = v1::FeatureMap { format: "orb/1".into(), content: vec![7; MAP_BYTES].into() };
    v1::SetFeatureMapRequest { id: anchor_id(), feature_map: Some(map), ..Default::default() }
}

/// A client with two nodes behind one link, and the link's two directions.
async fn behind_link() -> (Client, Arc<Wire>, Arc<Wire>) {
    let nodes = fake::start(2).await;
    let (up, down) = (Wire::new(usize::MAX), Wire::new(usize::MAX));
    let endpoints = vec![proxy(&nodes[0], &up, &down).await, proxy(&nodes[1], &up, &down).await];
    (Client::connect(scaled(endpoints)).await.unwrap(), up, down)
}

#[tokio::test]
async fn a_map_is_sent_although_it_takes_longer_than_keepalive_and_deadline() {
    let (client, up, _) = behind_link().await;
    client.set_feature_map(map()).await.unwrap();
    let bytes = up.bytes.load(Ordering::Relaxed);
    assert!(bytes < 2 * MAP_BYTES, "it was sent more than once: {bytes} bytes");
}

#[tokio::test]
async fn maps_are_fetched_although_each_takes_longer_than_keepalive_and_deadline() {
    let (client, ..) = behind_link().await;
    let id = anchor_id();
    for reply in join_all((0..3).map(|_| client.get_feature_map(id.as_str()))).await {
        assert_eq!(reply.unwrap().feature_map.unwrap().content.len(), MAP_BYTES);
    }
}

#[tokio::test]
async fn a_deadline_that_the_caller_sets_for_a_call_is_not_extended() {
    let (client, ..) = behind_link().await;
    let client = client.with_deadline(Duration::from_millis(500));
    let id = anchor_id();
    let (sent, fetched) =
        tokio::join!(client.set_feature_map(map()), client.get_feature_map(id.as_str()));
    assert_eq!(sent.unwrap_err().reason(), Some(Reason::CommitUnknown));
    assert!(fetched.is_err());
}

#[tokio::test]
async fn a_node_that_goes_silent_during_a_transfer_is_left_for_another() {
    let transfer = async |is_upload: bool| {
        let nodes = fake::start(2).await;
        let (dying, open) = (Wire::new(MAP_BYTES / 4), Wire::new(usize::MAX));
        let (up, down) = if is_upload { (&dying, &open) } else { (&open, &dying) };
        let mut routes = fake::routes(&nodes, 1);
        routes.nodes[0].address = proxy(&nodes[0], up, down).await;
        *nodes[1].routes.lock() = routes;
        let mut config = scaled(vec![nodes[1].address.to_string()]);
        // Neither a try's limit nor the hedge delay ends the wait, only the lack of progress.
        let long = Duration::from_secs(600);
        (config.deadline, config.retry.attempt_timeout, config.direct) = (long, long, true);
        config.retry.hedge_after = long;
        let client = Client::connect(config).await.unwrap();
        if is_upload {
            client.set_feature_map(map()).await.unwrap();
        } else {
            client.get_feature_map(anchor_id().as_str()).await.unwrap();
        }
        assert!(dying.bytes_max < dying.bytes.load(Ordering::Relaxed));
        assert_eq!(nodes[1].received_count(), 1);
    };
    tokio::join!(transfer(true), transfer(false));
}
