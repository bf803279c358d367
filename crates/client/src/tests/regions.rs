//! Two regions of three scripted nodes: north has nodes 1 to 3, south has 4 to 6.

use anchorhold_proto::failure::{METADATA_ENDPOINTS, METADATA_PAIR};

use super::*;

const NORTH: std::ops::Range<usize> = 0..3;
const SOUTH: std::ops::Range<usize> = 3..6;

/// Routes in which the leader's region votes and the other has learners. Both have zones a, b, c.
fn paired(nodes: &[Node], leader: u64, epoch: v1::Epoch) -> v1::GetRoutesResponse {
    let mut routes = fake::routes(nodes, leader);
    for (index, node) in routes.nodes.iter_mut().enumerate() {
        node.region = ["north", "south"][index / 3].to_owned();
        node.zone = ["a", "b", "c"][index % 3].to_owned();
    }
    routes.routes[0].epoch = Some(epoch);
    for replica in &mut routes.routes[0].replicas {
        if (replica.node_id <= 3) != (leader <= 3) {
            replica.role = v1::ReplicaRole::Learner.into();
        }
    }
    routes
}

/// Lets these nodes report a leader and an epoch.
fn report(nodes: &[Node], which: std::ops::Range<usize>, leader: u64, epoch: v1::Epoch) {
    for node in &nodes[which] {
        *node.routes.lock() = paired(nodes, leader, epoch);
        *node.serving_leader.lock() = leader;
        node.incarnation.store(epoch.incarnation, Ordering::Relaxed);
    }
}

const BEFORE: v1::Epoch = v1::Epoch { incarnation: 1, version: 9, conf_version: 1 };
/// The failover has undone splits.
const AFTER: v1::Epoch = v1::Epoch { incarnation: 2, version: 4, conf_version: 1 };

async fn start() -> Vec<Node> {
    let nodes = fake::start(6).await;
    report(&nodes, 0..6, 1, BEFORE);
    nodes
}

fn always(nodes: &[Node], answer: &Answer) {
    nodes.iter().for_each(|node| *node.always.lock() = Some(answer.clone()));
}

fn total(nodes: &[Node]) -> usize {
    counts(nodes).iter().sum()
}

fn local_read() -> v1::GetAnchorRequest {
    v1::GetAnchorRequest { id: anchor_id(), read: Some(v1::ReadOptions::local()) }
}

/// Writes until the client's first choice for calls without a key is a node of south.
async fn write_until_south_is_preferred(client: &Client, nodes: &[Node]) {
    let prefers_south = || {
        let routes = client.transport().routes().unwrap();
        routes.candidates(crate::routes::Target::Any)[0][0].address == nodes[3].address.to_string()
    };
    let writing = async {
        while !prefers_south() {
            client.create_anchor(anchor()).await.unwrap();
        }
    };
    tokio::time::timeout(Duration::from_secs(30), writing).await.expect("the routes are refreshed");
}

fn wrong_region(home: &[Node]) -> Answer {
    let addresses: Vec<String> = home.iter().map(|node| node.address.to_string()).collect();
    Answer::Fail(
        Failure::new(Reason::WrongRegion, "").with(METADATA_ENDPOINTS, addresses.join(",")),
    )
}

#[tokio::test]
async fn calls_go_to_voters_while_no_leader_is_known() {
    let nodes = start().await;
    let client = connect(&nodes).await;
    for _ in 0..6 {
        nodes[0].script([fail(Reason::NoLeader)]);
        client.create_anchor(anchor()).await.unwrap();
        client.list_anchors(v1::ListAnchorsRequest::default()).await.unwrap();
        client.get_anchor(local_read()).await.unwrap();
    }
    assert_eq!(total(&nodes[SOUTH]), 0);
}

#[tokio::test]
async fn stale_reads_go_to_the_callers_zone_and_then_to_its_region() {
    let nodes = start().await;
    let at = async |zone: &str| {
        Client::connect(ClientConfig { zone: Some(zone.into()), ..config(&nodes) }).await.unwrap()
    };
    let client = at("south/b").await;
    client.get_anchor(local_read()).await.unwrap();
    let read = Some(v1::ReadOptions::local());
    client.list_anchors(v1::ListAnchorsRequest { read, ..Default::default() }).await.unwrap();
    assert_eq!(counts(&nodes), [0, 0, 0, 0, 2, 0]);
    nodes[4].script([fail(Reason::NodeStopping)]);
    for client in [client, at("south/").await] {
        for _ in 0..6 {
            client.get_anchor(local_read()).await.unwrap();
        }
        client.create_anchor(anchor()).await.unwrap();
    }
    assert_eq!(counts(&nodes[NORTH]), [2, 0, 0], "only the writes");
}

#[tokio::test]
async fn a_switchover_shows_no_error_and_changes_the_preferred_nodes() {
    let nodes = start().await;
    let client = connect(&nodes).await;
    report(&nodes, 0..6, 5, BEFORE);
    let moved = Failure::new(Reason::NotLeader, "").with(METADATA_LEADER, nodes[4].address);
    nodes[0].script([Answer::Fail(moved)]);
    nodes[4].script([fail(Reason::NoLeader), fail(Reason::CommitUnknown)]);
    write_until_south_is_preferred(&client, &nodes).await;
}

#[tokio::test]
async fn the_new_leader_is_found_when_every_voter_is_fenced_or_silent() {
    for north in [fail(Reason::NodeStopping), Answer::Hang] {
        let nodes = start().await;
        let mut config = config(&nodes[NORTH]);
        // A try at a silent node outlasts the test: only hedging can reach south.
        config.retry.hedge_after = Duration::from_millis(20);
        let client = Client::connect(config).await.unwrap().with_deadline(Duration::from_secs(30));
        always(&nodes[NORTH], &north);
        report(&nodes, SOUTH, 5, AFTER);
        write_until_south_is_preferred(&client, &nodes).await;
        // Not who gets the next write: a leader that was slower than the hedge once is passed over.
        let routes = client.transport().routes().unwrap();
        let leader = routes.leader(KeyRange::of_account(AccountNumber(ACCOUNT)).start).unwrap();
        assert_eq!(leader.address, nodes[4].address.to_string());
    }
}

#[tokio::test]
async fn routes_from_before_a_failover_do_not_replace_later_ones() {
    let nodes = start().await;
    report(&nodes, 0..6, 5, AFTER);
    let client = connect(&nodes).await;
    report(&nodes, 0..6, 1, BEFORE);
    nodes[4].script([fail(Reason::StaleEpoch)]);
    client.create_anchor(anchor()).await.unwrap();
    assert_eq!(counts(&nodes), [0, 0, 0, 0, 2, 0]);
}

#[tokio::test]
async fn an_unavailable_region_is_retried_and_then_reported() {
    let nodes = start().await;
    let mut config = config(&nodes);
    config.retry.node_rest = Duration::ZERO;
    let client = Client::connect(config).await.unwrap();
    let dark = Failure::new(Reason::RegionUnavailable, "").with(METADATA_PAIR, "south");
    always(&nodes[NORTH], &fail(Reason::NodeStopping));
    nodes[SOUTH].iter().for_each(|node| node.script([Answer::Fail(dark.clone())]));
    client.create_anchor(anchor()).await.expect("the region came back in time");

    // The tries after the first say less, and the last one is not answered at all.
    always(&nodes, &Answer::Hang);
    nodes[0].script([Answer::Fail(dark.clone()), fail(Reason::NodeStopping)]);
    let hasty = client.with_deadline(Duration::from_secs(2));
    let error = hasty.get_anchor(anchor_id().as_str()).await.unwrap_err();
    assert_eq!(error.reason(), Some(Reason::RegionUnavailable), "{error:?}");
    assert_eq!(error.metadata()[METADATA_PAIR], "south");

    // A write with an unknown outcome says so, and still names the region's pair.
    nodes[0].script([Answer::Fail(dark), fail(Reason::CommitUnknown)]);
    let error = hasty.create_anchor(anchor()).await.unwrap_err();
    assert_eq!(error.reason(), Some(Reason::CommitUnknown), "{error:?}");
    assert_eq!(error.metadata()[METADATA_PAIR], "south");
}

#[tokio::test]
async fn a_client_keeps_to_the_region_that_its_account_is_pinned_to() {
    // A node of another region may refuse GetRoutes, or only the calls with anchors in them.
    for refuses_routes in [true, false] {
        let nodes = fake::start(6).await;
        let (home, abroad) = (&nodes[NORTH], &nodes[SOUTH]);
        nodes.iter().for_each(|node| *node.routes.lock() = fake::routes(home, 1));
        if refuses_routes {
            always(abroad, &wrong_region(home));
        }
        let client = connect(abroad).await;
        always(abroad, &wrong_region(home));
        for _ in 0..3 {
            home.iter().for_each(|node| node.script(vec![fail(Reason::NodeStopping); 2]));
            client.create_anchor(anchor()).await.unwrap();
        }
        assert_eq!(total(abroad), usize::from(!refuses_routes));
    }
}

#[tokio::test]
async fn a_client_behind_balancers_gives_up_those_of_other_regions() {
    let nodes = fake::start(3).await;
    always(&nodes[..1], &wrong_region(&nodes[2..]));
    let through = async |given| {
        Client::connect(ClientConfig { direct: false, ..config(given) }).await.unwrap()
    };
    let client = through(&nodes[..2]).await;
    for _ in 0..4 {
        client.create_anchor(anchor()).await.unwrap();
    }
    assert_eq!(counts(&nodes), [1, 4, 0]);
    let error = through(&nodes[..1]).await.create_anchor(anchor()).await.unwrap_err();
    assert_eq!((error.reason(), error.attempts()), (Some(Reason::WrongRegion), 1));
}

#[tokio::test]
async fn a_lost_session_is_reported_once_and_its_token_dropped() {
    let nodes = fake::start(1).await;
    let session = connect(&nodes).await.session();
    for is_batch in [false, true] {
        session.create_anchor(anchor()).await.unwrap();
        nodes[0].script([fail(Reason::SessionLost)]);
        if is_batch {
            let request = v1::BatchGetAnchorsRequest { ids: vec![anchor_id()], read: None };
            assert_eq!(session.batch_get_anchors(request).await.unwrap().results.len(), 1);
        } else {
            let error = session.get_anchor(local_read()).await.unwrap_err();
            assert_eq!((error.reason(), error.attempts()), (Some(Reason::SessionLost), 1));
        }
        session.get_anchor(local_read()).await.unwrap();
        assert_eq!(nodes[0].tokens.lock().last(), Some(&SessionToken::default()));
    }
}

#[tokio::test]
async fn a_write_after_a_failover_does_not_hide_that_the_session_is_lost() {
    let nodes = fake::start(1).await;
    let session = connect(&nodes).await.session();
    session.create_anchor(anchor()).await.unwrap();
    nodes[0].incarnation.store(2, Ordering::Relaxed);
    session.create_anchor(anchor()).await.unwrap();
    let error = session.get_anchor(local_read()).await.unwrap_err();
    assert_eq!(error.reason(), Some(Reason::SessionLost));
    session.get_anchor(local_read()).await.unwrap();
}

#[tokio::test]
async fn a_client_passes_over_fenced_nodes_and_gives_up_when_all_are() {
    let nodes = fake::start(3).await;
    let fence = |node: &Node| *node.always.lock() = Some(fail(Reason::NodeFenced));
    nodes[..2].iter().for_each(fence);
    let client = connect(&nodes).await;
    client.create_anchor(anchor()).await.unwrap();
    client.get_anchor(local_read()).await.unwrap();
    assert_eq!(nodes[2].received_count(), 2);

    nodes[2].script([fail(Reason::CommitUnknown)]);
    fence(&nodes[2]);
    let error = client.create_anchor(anchor()).await.unwrap_err();
    assert_eq!(error.reason(), Some(Reason::NodeFenced));
    assert!(error.unknown_request_id().is_some(), "a fenced node does not know the outcome");
}
