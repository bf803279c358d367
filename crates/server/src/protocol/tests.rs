use super::*;

#[test]
fn a_message_survives_the_way() {
    let call = NodeRequest::Shard(Box::new(ShardCall {
        shard: ShardId(7),
        epoch: Epoch { incarnation: 1, version: 2, conf_version: 3 },
        range: KeyRange::FULL,
        budget_ms: 900,
        request: ShardRequest::Tick { due: Timestamp(5) },
    }));
    let bytes = encode(&call).unwrap();
    let NodeRequest::Shard(back) = decode(&bytes).unwrap() else { panic!() };
    assert_eq!((back.shard, back.budget_ms), (ShardId(7), 900));
}

#[test]
fn another_version_and_broken_bytes_are_refused() {
    let mut bytes = encode(&NodeRequest::Status { known: None }).unwrap().to_vec();
    let next = FORMAT_VERSION + 1;
    bytes[0] = next;
    assert_eq!(decode::<NodeRequest>(&bytes).unwrap_err(), DecodeError::Version(next));
    assert_eq!(decode::<NodeRequest>(&[]).unwrap_err(), DecodeError::Empty);
    let error = decode::<NodeRequest>(&[FORMAT_VERSION, 200, 1]).unwrap_err();
    assert!(matches!(error, DecodeError::Malformed(_)));
}
