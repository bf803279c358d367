//! Which calls share a stream, and what its end means to them.

use super::*;

fn streams(node: &Node) -> usize {
    node.streams.load(Ordering::Relaxed)
}

#[tokio::test]
async fn small_calls_share_one_stream_and_each_gets_its_own_answer() {
    let nodes = fake::start(1).await;
    let client = connect(&nodes).await;
    let named = |number: usize| v1::Anchor { creator: number.to_string(), ..anchor() };
    let calls = join_all((0..3_000).map(|number| client.create_anchor(named(number)))).await;
    for (number, created) in calls.into_iter().enumerate() {
        assert_eq!(created.unwrap().anchor, Some(named(number)));
    }
    assert_eq!(streams(&nodes[0]), 1);
}

#[tokio::test]
async fn a_call_that_hangs_holds_no_other_one_up() {
    let nodes = fake::start(1).await;
    let client = connect(&nodes).await;
    nodes[0].script([Answer::Hang]);
    tokio::select! {
        biased;
        hung = client.create_anchor(anchor()) => panic!("{hung:?}"),
        created = client.create_anchor(anchor()) => drop(created.unwrap()),
    }
}

#[tokio::test]
async fn what_is_large_or_long_has_a_stream_of_its_own_and_so_has_all_if_the_caller_says_so() {
    let nodes = fake::start(1).await;
    let client = connect(&nodes).await;
    let near = |k| v1::LocateRequest::from(v1::NearPoint::on_earth(52.5, 13.4, 80.0, k));
    client.create_anchor(v1::Anchor { creator: "x".repeat(9_000), ..anchor() }).await.unwrap();
    client.locate(near(1_000)).await.unwrap();
    client.locate(v1::LocateRequest { filter: Some(Default::default()), ..near(1) }).await.unwrap();
    let unary = Client::connect(ClientConfig { multiplexed: false, ..config(&nodes) });
    unary.await.unwrap().create_anchor(anchor()).await.unwrap();
    assert!(time_limit(&nodes[0]) <= config(&nodes).deadline);
    assert_eq!(streams(&nodes[0]), 0);
    client.locate(near(10)).await.unwrap();
    assert_eq!(streams(&nodes[0]), 1);
}

#[tokio::test]
async fn the_end_of_a_stream_is_no_refusal_of_its_calls_whatever_it_says() {
    let nodes = fake::start(1).await;
    let client = connect(&nodes).await;
    let end = Answer::Break(Failure::new(Reason::FieldInvalid, "of another call"));
    nodes[0].script([end, fail(Reason::DiskFull)]);
    let error = client.create_anchor(anchor()).await.unwrap_err();
    assert_eq!((error.reason(), error.attempts()), (Some(Reason::DiskFull), 2));
    assert_eq!(error.unknown_request_id(), Some(nodes[0].received.lock()[0].as_str()));
    assert_eq!(streams(&nodes[0]), 2);
}

#[tokio::test]
async fn a_stream_that_nobody_uses_is_ended_and_the_next_call_opens_one() {
    let nodes = fake::start(1).await;
    let client = connect(&nodes).await;
    client.create_anchor(anchor()).await.unwrap();
    tokio::time::pause();
    tokio::time::sleep(Duration::from_secs(20)).await;
    tokio::time::resume();
    client.create_anchor(anchor()).await.unwrap();
    assert_eq!((streams(&nodes[0]), nodes[0].received_count()), (2, 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_outlives_the_runtime_of_its_first_call() {
    let nodes = fake::start(1).await;
    let client = connect(&nodes).await;
    let first = client.clone();
    let elsewhere = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(first.create_anchor(anchor())).unwrap();
    };
    tokio::task::spawn_blocking(elsewhere).await.unwrap();
    client.create_anchor(anchor()).await.unwrap();
}
