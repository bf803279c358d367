//! Local spaces, which have a forest only while they have many public anchors.

use anchorhold_index::FOREST_POINTS;
use anchorhold_localization::Neighbor;
use anchorhold_model::LocalPosition;

use super::horizontal::{ANY_HEIGHT, open};
use super::*;

pub(super) fn local_anchor(item: u32, space: u32) -> Anchor {
    let position = LocalPosition::new([item % 5, item % 7, item % 1_009].map(f64::from)).unwrap();
    let pose = Pose::Local { space, position, orientation: Orientation::IDENTITY };
    let id = AnchorId::derive(ACCOUNT, &pose, RequestId(1), item, 0);
    Anchor { id, pose, ..Arc::unwrap_or_clone(anchor(item, 0.0, None)) }
}

/// Compares a listing, and searches of space 2, with brute force.
fn check(index: &ShardIndex, anchors: &[Arc<Anchor>]) {
    let (space, center) = (Space::Local(2), Ecef::new([2.0, 3.0, 0.0]));
    let mut sorted = anchors.to_vec();
    sorted.sort_by_key(|it| it.id);
    if !index.is_inheriting() {
        let listed = index.candidate_ids(KeyRange::FULL, &FilterSpec::default(), 1_000);
        assert_eq!(listed, Vec::from_iter(sorted.iter().map(|it| it.id)));
        assert_eq!(index.contents.lock().points(), anchors.len());
    }
    sorted.retain(|it| it.pose.space() == space);
    for horizontal in [None, Some(&ANY_HEIGHT)] {
        let mut expected = Vec::from_iter(sorted.iter().map(|it| {
            let at = if horizontal.is_some() { it.pose.projection() } else { it.pose.position() };
            Neighbor { item: it.id, distance_m: at.distance_m(center) }
        }));
        expected.sort_by(|a, b| a.distance_m.total_cmp(&b.distance_m));
        let view = index.view(Frame { account: ACCOUNT, space });
        let found = view.search(center, horizontal, 1_000, f64::INFINITY, &mut |_, _| true);
        assert_eq!(found.unwrap(), expected);
    }
}

#[tokio::test]
async fn a_space_is_searched_exactly_while_it_gains_and_loses_its_forest() {
    let mut bench = Bench::new();
    let mut items = 0..;
    let mut next = |space| Arc::new(local_anchor(items.next().unwrap(), space));
    let mut all = Vec::from_iter([1, 3].into_iter().chain([2; FOREST_POINTS]).map(&mut next));
    let (records, index) = open(&bench, &all);
    bench.run_work();
    // The first round runs during the build of the projections.
    assert!(!bench.indexes.request_projections(&index));
    let (many, half) = (FOREST_POINTS, FOREST_POINTS / 2);
    for _ in 0..2 {
        for (count, forests) in [(half, 1), (half - 1, 0), (3, 0), (many - 1, 0), (many, 1)] {
            while all.len() != 2 + count {
                if all.len() < 2 + count {
                    all.push(next(2));
                    bench.put(1, &all[all.len() - 1]);
                } else {
                    bench.apply(1, &[(all.remove(2).id, None)]);
                }
                check(&index, &all);
            }
            assert_eq!(index.contents.lock().trees().len(), forests);
        }
        bench.run_work();
        assert!(bench.indexes.request_projections(&index));
    }
    bench.apply(1, &Vec::from_iter(all.drain(9..).map(|it| (it.id, None))));
    let (_, descriptor) = bench.state.descriptor.split(all[5].id.key(), ShardId(6));
    let child = Some(Box::new(ShardState { descriptor, ..bench.state.clone() }));
    bench.indexes.applied(SHARD, &Changes { child, ..no_changes(&bench.state) });
    let index = bench.indexes.shard(SHARD).unwrap();
    check(&index, &all);
    records.0.lock().anchors.clone_from(&all);
    index.build(&*records, bench.indexes.config);
    check(&index, &all);
}
