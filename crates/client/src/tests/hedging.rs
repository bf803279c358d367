//! How many calls are hedged at a slow node, and at a frozen one.

use std::time::Duration;

use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};

use super::fake::{self, Answer, Node};
use super::{anchor, config};
use crate::{Client, method};

const CALLS: usize = 100;

async fn impatient_client(nodes: &[Node]) -> Client {
    let mut config = config(nodes);
    config.retry.hedge_after = Duration::from_millis(20);
    config.retry.attempt_timeout = Duration::from_secs(600);
    Client::connect(config).await.unwrap()
}

#[tokio::test]
async fn all_calls_leave_a_frozen_node_whatever_the_budget() {
    let nodes = fake::start(2).await;
    let client = impatient_client(&nodes).await;
    *nodes[0].always.lock() = Some(Answer::Hang);
    let created = join_all((0..CALLS).map(|_| client.create_anchor(anchor()))).await;
    assert!(created.iter().all(Result::is_ok));
}

#[tokio::test]
async fn a_node_that_answers_other_calls_keeps_its_traffic_and_a_twentieth_is_hedged() {
    // On a busy machine, the call for the routes or a hedge could be late, and be hedged from the same
    // budget. So the clock stands still, which a paused one does while a blocking task runs.
    tokio::time::pause();
    let (clock_hold, released) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || released.recv_timeout(Duration::from_secs(60)));
    let nodes = fake::start(2).await;
    let client = impatient_client(&nodes).await;
    // As if answers to other writes kept coming.
    let pool = client.transport().pool();
    let leader = pool.node(&nodes[0].address.to_string()).unwrap();
    let in_an_hour = tokio::time::Instant::now() + Duration::from_secs(3_600);
    pool.note_answer(&leader, method::CREATE_ANCHOR, in_an_hour);
    *nodes[0].always.lock() = Some(Answer::Hang);
    let mut calls: FuturesUnordered<_> =
        (0..CALLS).map(|_| client.create_anchor(anchor())).collect();
    while nodes[0].received_count() < CALLS {
        assert!(calls.next().now_or_never().is_none());
        tokio::task::yield_now().await;
    }
    tokio::time::advance(Duration::from_millis(30)).await;
    for _ in 0..CALLS / 20 {
        calls.next().await.unwrap().unwrap();
    }
    tokio::time::resume();
    drop(clock_hold);
    assert!(tokio::time::timeout(Duration::from_millis(300), calls.next()).await.is_err());
    assert_eq!(nodes[1].received_count(), CALLS / 20);
    assert!(!leader.is_suspect());
}
