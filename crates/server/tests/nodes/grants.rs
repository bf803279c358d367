//! Whatever masks and values a restricted token sends, nothing outside its grant changes, and nothing is
//! moved out of it.

use std::collections::BTreeMap;

use anchorhold_proto::convert::{Scope, pose_from_wire};
use anchorhold_proto::v1::AccessRole::Owner;
use anchorhold_proto::v1::MultiplexedMethod;
use anchorhold_proto::{Reason, v1};
use futures::future::join_all;
use proptest::prelude::*;
use proptest::sample::{Index, select, subsequence};
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;
use prost::Message as _;
use prost_types::FieldMask;

use crate::cluster::{Cluster, geo};
use crate::credentials::{area, local_space, own_terms, reason, terms};
use crate::multiplex::Line;

const SUBJECT: &str = "phone";
const GEO_PATHS: [&str; 4] = [
    "pose.geo.latitude_deg",
    "pose.geo.longitude_deg",
    "pose.geo.height_m",
    "pose.geo.orientation",
];
const LOCAL_PATHS: [&str; 3] = ["pose.local.x_m", "pose.local.y_m", "pose.local.space"];
const OTHER_PATHS: [&str; 8] =
    ["pose", "pose.geo", "pose.local", "*", "creator", "alias", "properties.a", "quality"];

/// So many meters north and east of the center of the tests' circle.
fn at(north_m: f64, east_m: f64) -> v1::Anchor {
    geo(47.0 + north_m / 111_170.0, 8.5 + east_m / 76_050.0, 400.0)
}

fn indoors(space: u32, x_m: f64) -> v1::Anchor {
    v1::Anchor { pose: Some(v1::Pose::in_space(space, [x_m, 0.0, 0.0])), ..Default::default() }
}

fn update(id: &str, values: v1::Anchor, paths: &[&str]) -> v1::UpdateAnchorRequest {
    let update_mask = Some(FieldMask { paths: paths.iter().map(ToString::to_string).collect() });
    v1::UpdateAnchorRequest { update_mask, ..v1::Anchor { id: id.to_owned(), ..values }.into() }
}

#[derive(Clone, Debug)]
enum Action {
    Update { paths: Vec<&'static str>, is_multiplexed: bool },
    Create,
    Delete,
    BatchDelete,
    SetMap,
    DeleteMap,
}

#[derive(Clone, Debug)]
struct Step {
    action: Action,
    target: Index,
    by_alias: bool,
    values: v1::Anchor,
}

fn any_step() -> impl Strategy<Value = Step> {
    let paths = prop_oneof![
        3 => subsequence(GEO_PATHS.to_vec(), 1..=2),
        1 => subsequence(LOCAL_PATHS.to_vec(), 1..=3),
        2 => subsequence([&GEO_PATHS[..], &OTHER_PATHS].concat(), 0..=3),
    ];
    let update = (paths, any::<bool>())
        .prop_map(|(paths, is_multiplexed)| Action::Update { paths, is_multiplexed });
    let others =
        [Action::Create, Action::Delete, Action::BatchDelete, Action::SetMap, Action::DeleteMap];
    let place = prop_oneof![
        3 => (-70.0..70.0, -70.0..70.0).prop_map(|(north_m, east_m)| at(north_m, east_m)),
        1 => (3..5_u32, -50.0..50.0).prop_map(|(space, x_m)| indoors(space, x_m)),
    ];
    let values = (place, select(vec!["", SUBJECT, "tablet"]))
        .prop_map(|(place, creator)| v1::Anchor { creator: creator.to_owned(), ..place });
    (prop_oneof![3 => update, 1 => select(others.to_vec())], any::<Index>(), any::<bool>(), values)
        .prop_map(|(action, target, by_alias, values)| Step { action, target, by_alias, values })
}

/// Takes a step. Its result does not matter, only its effect.
async fn take(cluster: &Cluster, token: &str, step: Step, target: &v1::Anchor) {
    let by_alias = step.by_alias && !target.alias.is_empty();
    let name = if by_alias { format!("alias:{}", target.alias) } else { target.id.clone() };
    let mut client = cluster.anchors(0, token);
    match step.action {
        Action::Update { paths, is_multiplexed: true } => {
            let request = update(&name, step.values, &paths).encode_to_vec();
            let mut line = Line::open(cluster.channel(0), token).await;
            drop(line.call(MultiplexedMethod::UpdateAnchor, request).await);
        }
        Action::Update { paths, .. } => {
            drop(client.update_anchor(update(&name, step.values, &paths)).await);
        }
        Action::Create => {
            drop(client.create_anchor(v1::CreateAnchorRequest::from(step.values)).await)
        }
        Action::Delete => drop(client.delete_anchor(v1::DeleteAnchorRequest::from(&*name)).await),
        Action::BatchDelete => {
            drop(
                client.batch_delete_anchors(v1::BatchDeleteAnchorsRequest::from(vec![name])).await,
            );
        }
        Action::SetMap => drop(client.set_feature_map(set_map(name)).await),
        Action::DeleteMap => {
            drop(client.delete_feature_map(v1::DeleteFeatureMapRequest::from(&*name)).await);
        }
    }
}

fn set_map(id: String) -> v1::SetFeatureMapRequest {
    let feature_map = Some(v1::FeatureMap { format: "mine".to_owned(), content: "map".into() });
    v1::SetFeatureMapRequest { id, feature_map, ..Default::default() }
}

async fn create(cluster: &Cluster, key: &str, anchor: v1::Anchor) -> v1::Anchor {
    let created =
        cluster.anchors(0, key).create_anchor(v1::CreateAnchorRequest::from(anchor)).await;
    created.unwrap().into_inner().anchor.unwrap()
}

async fn all(cluster: &Cluster, key: &str) -> BTreeMap<String, v1::Anchor> {
    let page = cluster.anchors(0, key).list_anchors(v1::ListAnchorsRequest::default()).await;
    page.unwrap().into_inner().anchors.into_iter().map(|it| (it.id.clone(), it)).collect()
}

/// Makes an account with anchors in and outside of every grant. Returns its key.
async fn populated(cluster: &Cluster, name: &str) -> String {
    let key = cluster.account(name, 1).await;
    let places = [
        at(0.0, 0.0),
        at(30.0, -30.0),
        at(-40.0, 10.0),
        at(0.0, 60.0),
        indoors(3, 0.0),
        indoors(4, 0.0),
    ];
    let anchors = places.iter().flat_map(|place| [(place, SUBJECT), (place, "tablet")]);
    join_all(anchors.enumerate().map(async |(number, (place, creator))| {
        let (alias, creator) = (number.to_string(), creator.to_owned());
        let anchor = create(cluster, &key, v1::Anchor { alias, creator, ..place.clone() }).await;
        cluster.anchors(0, &key).set_feature_map(set_map(anchor.id)).await.unwrap();
    }))
    .await;
    key
}

async fn check_grant(cluster: &Cluster, name: &str, terms: v1::CreateTokenRequest) {
    let key = populated(cluster, name).await;
    let scope = terms.scope.map(|scope| Scope::from_wire(scope).unwrap());
    let own = !terms.own_subject.is_empty();
    let is_granted = |anchor: &v1::Anchor| {
        (!own || anchor.creator == SUBJECT)
            && scope.is_none_or(|scope| scope.contains(&pose_from_wire(anchor.pose).unwrap()))
    };
    let token = cluster.token(&key, terms).await.unwrap();
    let (mut runner, mut changes) = (TestRunner::deterministic(), 0);
    let mut before = all(cluster, &key).await;
    for _ in 0..60 {
        // Two at once on one anchor, so that one may come between the other's check and its write.
        let steps = [any_step(), any_step()].new_tree(&mut runner).unwrap().current();
        // Ids differ from run to run.
        let mut anchors: Vec<_> = before.values().collect();
        anchors.sort_by_key(|anchor| {
            (&anchor.alias, anchor.create_time.map(|it| (it.seconds, it.nanos)))
        });
        let target = *steps[0].target.get(&anchors);
        join_all(steps.clone().map(|step| take(cluster, &token, step, target))).await;
        let after = all(cluster, &key).await;
        for id in before.keys().chain(after.keys()).filter(|id| before.get(*id) != after.get(*id)) {
            let (old, new) = (before.get(id), after.get(id));
            assert!(
                old.into_iter().chain(new).all(is_granted),
                "{name}: {steps:?}\n{old:?}\n{new:?}"
            );
            changes += 1;
        }
        before = after;
    }
    assert!(0 < changes, "{name} changed nothing inside its grant");
}

async fn single_coordinates_do_not_leave_a_circle(cluster: &Cluster) {
    let key = cluster.account("edits", 1).await;
    let confined = v1::CreateTokenRequest { scope: area(47.0, 8.5, 50.0), ..terms(SUBJECT, Owner) };
    let token = cluster.token(&key, confined).await.unwrap();
    let edit = async |id: &str, meters: f64, path: &str| {
        let request = update(id, at(meters, meters), &[path]);
        cluster.anchors(0, &token).update_anchor(request).await.map(drop).map_err(reason)
    };
    for _ in 0..10 {
        let id = create(cluster, &key, at(0.0, 0.0)).await.id;
        assert_eq!(edit(&id, 80.0, GEO_PATHS[0]).await, Err(Reason::OutsideScope));
        // Each stays inside; both together would be 57 m from the center.
        let both = join_all(GEO_PATHS[..2].iter().map(|path| edit(&id, 40.0, path))).await;
        assert!(both.contains(&Ok(())) && both.contains(&Err(Reason::OutsideScope)), "{both:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restricted_token_changes_nothing_outside_its_grant_and_moves_nothing_out() {
    let mut cluster = Cluster::start_with(1, |config| {
        config.limits.subject_calls_per_second = 0;
    })
    .await;
    single_coordinates_do_not_leave_a_circle(&cluster).await;
    let confined = |scope| v1::CreateTokenRequest { scope, ..terms(SUBJECT, Owner) };
    let grants = [
        ("circle", confined(area(47.0, 8.5, 50.0))),
        ("space", confined(local_space(3))),
        ("own", own_terms(SUBJECT)),
        (
            "own-in-circle",
            v1::CreateTokenRequest { scope: area(47.0, 8.5, 50.0), ..own_terms(SUBJECT) },
        ),
    ];
    join_all(grants.map(|(name, terms)| check_grant(&cluster, name, terms))).await;
    cluster.stop_all().await;
}
