use anchorhold_model::{AccountNumber, AnchorId, NodeId, ReplicaRole, RequestId, ShardId, Version};
use anchorhold_proto::convert::{AnchorDraft, FilterSpec, ReadLevel, ReadSpec, pose_from_wire};
use anchorhold_proto::{SessionToken, WatchPosition};

use super::*;
use crate::protocol::{Level, Served};

/// A state of one of some anchors. The watch's filter wants the tag `in`.
fn anchor(item: u32, revision: u64, tag: &str, expire_time: Option<u64>) -> Arc<Anchor> {
    let draft = AnchorDraft {
        pose: pose_from_wire(Some(v1::Pose::on_earth(1.0, 2.0, 3.0))).unwrap(),
        accuracy: anchorhold_model::Accuracy::default(),
        properties: Default::default(),
        tags: [tag.to_owned()].into(),
        expire_time: None,
        creator: String::new(),
        quality: None,
        audience: [].into(),
        links: Vec::new(),
    };
    let id = AnchorId::derive(AccountNumber(1), &draft.pose, RequestId(1), item, 0);
    let (version, expire_time) = (Version { incarnation: 1, revision }, expire_time.map(Timestamp));
    Arc::new(Anchor { version, expire_time, ..draft.into_anchor(id) })
}

/// The event of a change at time 200, for a watch that has the expiries up to 100.
fn event(before: Option<&Arc<Anchor>>, after: Option<&Arc<Anchor>>) -> Option<Event> {
    let scope = PageQuery {
        account: AccountNumber(1),
        space: None,
        region: None,
        filter: FilterSpec { tags_all: vec!["in".to_owned()], ..FilterSpec::default() },
        after: None,
        limit: 1,
        read: ReadSpec { level: ReadLevel::Local, session: SessionToken::default() },
        passes_over: false,
    };
    let change = Change { time: Timestamp(200), before: before.cloned(), after: after.cloned() };
    of_change(&scope, ExpiryCursor::through(Timestamp(100)), &change)
}

#[test]
fn a_change_is_named_by_what_it_means_for_a_mirror() {
    let (old, new) = (anchor(0, 1, "in", None), anchor(0, 2, "in", None));
    let outside = anchor(0, 3, "out", None);
    let (announced, unannounced) = (anchor(0, 4, "in", Some(90)), anchor(0, 5, "in", Some(150)));
    for (before, after, expected) in [
        (None, Some(&new), Some((Type::Created, 2))),
        (Some(&old), Some(&new), Some((Type::Updated, 2))),
        (Some(&old), None, Some((Type::Deleted, 1))),
        (Some(&outside), Some(&new), Some((Type::Entered, 2))),
        (Some(&old), Some(&outside), Some((Type::Left, 1))),
        (None, Some(&outside), None),
        (Some(&outside), None, None),
        // An expired row is erased, or replaced by a restore.
        (Some(&announced), None, None),
        (Some(&unannounced), None, Some((Type::Expired, 5))),
        (Some(&announced), Some(&new), Some((Type::Created, 2))),
    ] {
        let found = event(before, after).map(|it| (it.kind, it.anchor.version.revision));
        assert_eq!(found, expected);
    }
    assert_eq!(event(Some(&unannounced), None).unwrap().time, Timestamp(150));
}

#[test]
fn a_page_waits_for_the_changes_that_it_may_show_and_takes_them_in() {
    let (deleted, updated) = (anchor(0, 5, "in", None), anchor(1, 21, "in", None));
    let mut page =
        Page { anchors: vec![Arc::clone(&deleted), Arc::clone(&updated)], ..Page::default() };
    page.contributions.note(Served {
        shard: ShardId(1),
        range: KeyRange::FULL,
        incarnation: 1,
        revision: 20,
        shard_time: Timestamp(0),
        staleness: None,
        node: NodeId(1),
        role: ReplicaRole::Voter,
        leader: true,
        level: Level::Linearizable,
    });
    let mut page = HeldPage::new(KeyRange::FULL, page);
    let is_exact_at = |revision| {
        let (mut token, expired) = (ResumeToken::default(), ExpiryCursor::through(Timestamp(0)));
        token
            .positions
            .set(KeyRange::FULL, Some(WatchPosition { incarnation: 1, revision, expired }));
        page.is_exact(&token)
    };
    assert_eq!([19, 20, 21].map(is_exact_at), [false, false, true]);
    let earlier = anchor(1, 18, "in", None);
    page.apply(event(None, Some(&earlier)).unwrap());
    page.apply(event(Some(&deleted), None).unwrap());
    page.apply(event(None, Some(&anchor(2, 20, "in", None))).unwrap());
    page.apply(event(Some(&earlier), Some(&updated)).unwrap());
    let mut events = Events::default();
    assert_eq!(page.release(&RangeMap::default(), &mut events), (KeyRange::FULL, Vec::new()));
    let sent = events.into_wire().into_iter().map(|it| (it.anchor.unwrap().revision, it.r#type));
    let existing = i32::from(Type::Existing);
    assert_eq!(BTreeMap::from_iter(sent), BTreeMap::from([(20, existing), (21, existing)]));
}
