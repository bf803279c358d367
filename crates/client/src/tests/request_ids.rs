//! A request id that the caller uses twice.

use super::*;

const ID: &str = "6f9619ff-8b86-4011-b42d-00c04fc964ff";

/// An anchor `steps` times 11 m north of the usual one.
fn create(request_id: &str, steps: u8) -> v1::CreateAnchorRequest {
    let pose = Some(v1::Pose::on_earth(52.5 + f64::from(steps) * 1e-4, 13.4, 80.0));
    let anchor = Some(v1::Anchor { pose, ..anchor() });
    v1::CreateAnchorRequest { anchor, request_id: request_id.to_owned() }
}

#[tokio::test]
async fn an_id_is_sent_again_for_the_same_place_and_refused_for_any_other() {
    let nodes = fake::start(1).await;
    let client = connect(&nodes).await;
    client.create_anchor(create(ID, 0)).await.unwrap();
    client.create_anchor(create(ID, 0)).await.unwrap();
    // A refused retry does not undo the first write.
    nodes[0].script([fail(Reason::DiskFull)]);
    client.create_anchor(create(ID, 0)).await.unwrap_err();
    let (session, request_id) = (client.session(), ID.to_uppercase());
    let delete = v1::DeleteAnchorRequest { id: anchor_id(), request_id, ..Default::default() };
    let anchors = vec![anchor(), anchor()];
    let batch =
        v1::BatchCreateAnchorsRequest { anchors, request_id: ID.into(), ..Default::default() };
    for error in [
        session.create_anchor(create(ID, 1)).await.unwrap_err(),
        client.delete_anchor(delete).await.unwrap_err(),
        client.batch_create_anchors(batch).await.unwrap_err(),
    ] {
        assert_eq!((error.reason(), error.attempts()), (Some(Reason::RequestIdReused), 0));
    }
    assert_eq!(counts(&nodes), [3]);
}

#[tokio::test]
async fn the_id_of_a_rejected_write_is_free_and_that_of_an_unknown_outcome_is_not() {
    let nodes = fake::start(1).await;
    let client = connect(&nodes).await;
    nodes[0].script([fail(Reason::FieldInvalid)]);
    client.create_anchor(create(ID, 0)).await.unwrap_err();
    client.create_anchor(create(ID, 1)).await.unwrap();

    nodes[0].script([fail(Reason::CommitUnknown), fail(Reason::DiskFull)]);
    let unknown = client.create_anchor(create("", 0)).await.unwrap_err();
    let made = unknown.unknown_request_id().unwrap();
    let moved = client.create_anchor(create(made, 1)).await.unwrap_err();
    assert_eq!(moved.reason(), Some(Reason::RequestIdReused));
    client.create_anchor(create(made, 0)).await.unwrap();
}
