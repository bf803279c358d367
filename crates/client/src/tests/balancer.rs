//! One address whose connections lead to different nodes, some of them frozen.

use std::time::Duration;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

use super::fake::{self, Node};
use super::{anchor, config};
use crate::{Client, ClientConfig, v1};

/// A client whose first three connections lead to a frozen node. Its deadline ends before keepalive
/// pings have given up all three.
async fn behind_balancer(node: &Node, multiplexed: bool) -> Client {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoints = vec![listener.local_addr().unwrap().to_string()];
    let target = node.address;
    tokio::spawn(async move {
        let mut frozen = Vec::new();
        while let Ok((mut client, _)) = listener.accept().await {
            if frozen.len() < 3 {
                frozen.push(client);
                continue;
            }
            let mut server = TcpStream::connect(target).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
        }
    });
    let mut config = ClientConfig { endpoints, direct: false, multiplexed, ..config(&[]) };
    config.retry.keepalive = Duration::from_secs(4);
    config.deadline = Duration::from_secs(23);
    Client::connect(config).await.unwrap()
}

#[tokio::test]
async fn calls_and_watches_go_on_over_the_first_new_connection_that_answers() {
    let nodes = fake::start(1).await;
    let shared = behind_balancer(&nodes[0], true).await;
    let unary = behind_balancer(&nodes[0], false).await;
    let mut watch = behind_balancer(&nodes[0], true).await.watch(v1::WatchRequest::default());
    let (first, second, response) =
        tokio::join!(shared.create_anchor(anchor()), unary.create_anchor(anchor()), watch.next());
    first.unwrap();
    second.unwrap();
    assert_eq!(response.unwrap().resume_token, "a");
}
