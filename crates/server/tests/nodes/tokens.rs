//! Tokens on a cluster: any node verifies them, they are confined and rate-limited, and the audit log
//! tells of it.

use std::path::Path;

use anchorhold_proto::v1::AccessRole::{Contributor, Owner, Reader};
use anchorhold_proto::v1::localization_service_client::LocalizationServiceClient;
use anchorhold_proto::v1::localize_request::Prior;
use anchorhold_proto::{Reason, v1};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use serde_json::{Value, json};

use crate::cluster::{ADMIN_KEY, Cluster, eventually, geo, request_id};
use crate::credentials::{area, local_space, reason, terms};
use crate::localize;

/// Degrees of latitude in 100 m.
const STEP_DEG: f64 = 0.0009;

async fn create(cluster: &Cluster, key: &str, anchor: v1::Anchor) -> Result<String, Reason> {
    let created =
        cluster.anchors(0, key).create_anchor(v1::CreateAnchorRequest::from(anchor)).await;
    Ok(created.map_err(reason)?.into_inner().anchor.unwrap().id)
}

async fn update(cluster: &Cluster, key: &str, anchor: v1::Anchor) -> Result<(), Reason> {
    let request = v1::UpdateAnchorRequest::from(anchor);
    cluster.anchors(0, key).update_anchor(request).await.map(drop).map_err(reason)
}

async fn list(cluster: &Cluster, node: usize, key: &str) -> Vec<String> {
    let mut request = v1::ListAnchorsRequest { page_size: 2, ..Default::default() };
    let mut ids = Vec::new();
    loop {
        let page =
            cluster.anchors(node, key).list_anchors(request.clone()).await.unwrap().into_inner();
        ids.extend(page.anchors.into_iter().map(|anchor| anchor.id));
        if page.next_page_token.is_empty() {
            return ids;
        }
        request.page_token = page.next_page_token;
    }
}

async fn locate(
    cluster: &Cluster,
    node: usize,
    key: &str,
    request: impl Into<v1::LocateRequest>,
) -> Vec<String> {
    let found = cluster.locates(node, key).locate(request.into()).await.unwrap().into_inner();
    found.anchors.into_iter().map(|found| found.anchor.unwrap().id).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_confined_token_sees_and_changes_only_its_part_on_every_node() {
    // With four nodes one has no replica, and forwards.
    let mut cluster = Cluster::start_with(4, |config| {
        config.limits.subject_calls_per_second = 0;
    })
    .await;
    let key = cluster.account("mine", 1).await;
    // Northwards, 100 m apart; the first three are in the area.
    let mut ids = Vec::new();
    for step in 0..8 {
        ids.push(
            create(&cluster, &key, geo(47.0 + f64::from(step) * STEP_DEG, 8.5, 400.0))
                .await
                .unwrap(),
        );
    }
    let indoors = v1::Anchor { pose: Some(v1::Pose::in_space(3, [0.0; 3])), ..Default::default() };
    let indoors = create(&cluster, &key, indoors).await.unwrap();
    let confined = async |scope| {
        let terms = v1::CreateTokenRequest { scope, ..terms("phone", Contributor) };
        cluster.token(&key, terms).await.unwrap()
    };
    let (token, indoor_token) =
        (confined(area(47.0, 8.5, 240.0)).await, confined(local_space(3)).await);
    let mut inside = ids[..3].to_vec();
    inside.sort();
    for node in 0..4 {
        assert_eq!(list(&cluster, node, &token).await, inside);
        assert_eq!(list(&cluster, node, &indoor_token).await, [&*indoors]);
        // Those outside are nearer, and take none of the two places.
        let mut near = v1::NearPoint::on_earth(47.0 + 4.0 * STEP_DEG, 8.5, 400.0, 2);
        near.radius_m = Some(1_000.0);
        assert_eq!(locate(&cluster, node, &token, near).await, [&*ids[2], &*ids[1]]);
        let around = v1::NearAnchor { id: ids[2].clone(), k: 10, ..Default::default() };
        assert_eq!(locate(&cluster, node, &token, around).await, [&*ids[1], &*ids[0]]);
    }
    let named = Prior::Anchors(v1::AnchorIds { ids: vec![ids[3].clone()] });
    let request = localize::request(&localize::recipe().scene(1).unwrap(), named);
    let mut client = LocalizationServiceClient::new(cluster.authorized(0, &token));
    let misses = client.localize(request).await.unwrap().into_inner().misses;
    assert_eq!(misses[0].reason(), v1::MissReason::AnchorNotFound);
    assert_eq!(misses[0].message, "there is no anchor with this id");

    let moved = |index: usize, steps: f64| v1::Anchor {
        id: ids[index].clone(),
        ..geo(47.0 + steps * STEP_DEG, 8.5, 400.0)
    };
    assert_eq!(update(&cluster, &token, moved(2, 2.3)).await, Ok(()));
    assert_eq!(update(&cluster, &token, moved(2, 2.5)).await, Err(Reason::OutsideScope));
    assert_eq!(update(&cluster, &token, moved(3, 2.3)).await, Err(Reason::OutsideScope));
    contributors_only_postpone_an_expiry(&cluster, &key, &token, &ids[0]).await;
    a_retried_create_shows_no_anchor_that_has_left(&cluster, &key, &token).await;

    // No other node is asked.
    eventually("the node knows the key", || async { cluster.who(3, &token).await.ok() }).await;
    let unseen = confined(None).await;
    for node in 0..3 {
        cluster.stop(node).await;
    }
    assert_eq!(cluster.who(3, &unseen).await.unwrap().subject, "phone");
    cluster.stop_all().await;
}

async fn a_retried_create_shows_no_anchor_that_has_left(
    cluster: &Cluster,
    owner: &str,
    token: &str,
) {
    let at = |steps: f64| geo(47.0 + steps * STEP_DEG, 8.5, 400.0);
    let request = v1::CreateAnchorRequest { request_id: request_id(1), ..at(2.2).into() };
    let created = cluster.anchors(0, token).create_anchor(request.clone()).await.unwrap();
    let id = created.into_inner().anchor.unwrap().id;
    update(cluster, owner, v1::Anchor { id, ..at(2.6) }).await.unwrap();
    let retried = cluster.anchors(0, token).create_anchor(request).await;
    assert_eq!(retried.map(drop).map_err(reason), Err(Reason::OutsideScope));
}

async fn contributors_only_postpone_an_expiry(
    cluster: &Cluster,
    owner: &str,
    token: &str,
    id: &str,
) {
    let in_year = |year: i64| v1::Anchor {
        id: id.to_owned(),
        expire_time: Some(prost_types::Timestamp::date(year, 1, 1).unwrap()),
        ..Default::default()
    };
    assert_eq!(update(cluster, token, in_year(2200)).await, Err(Reason::PermissionDenied));
    assert_eq!(update(cluster, owner, in_year(2200)).await, Ok(()));
    assert_eq!(update(cluster, token, in_year(2201)).await, Ok(()));
    assert_eq!(update(cluster, token, in_year(2200)).await, Err(Reason::PermissionDenied));
}

/// The token with one claim, or the header's `alg`, changed.
fn changed(token: &str, part: usize, name: &str, value: Value) -> String {
    let mut parts: Vec<String> = token.split('.').map(str::to_owned).collect();
    let mut fields: Value = serde_json::from_slice(&BASE64.decode(&parts[part]).unwrap()).unwrap();
    fields[name] = value;
    parts[part] = BASE64.encode(fields.to_string());
    parts.join(".")
}

async fn audit_lines(path: &Path, last: &str) -> (String, Vec<Value>) {
    let text = eventually("the last event is written", || async {
        std::fs::read_to_string(path)
            .ok()
            .filter(|text| text.contains(last) && text.ends_with('\n'))
    })
    .await;
    let lines = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    (text, lines)
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_tokens_and_eager_subjects_are_refused_and_the_audit_log_keeps_no_secret() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("audit.log");
    let audit_log = Some(path.clone());
    let mut cluster = Cluster::start_with(1, move |config| {
        config.audit_log = audit_log.clone();
        config.limits.subject_calls_per_second = 1;
    })
    .await;
    let primary = cluster.account("mine", 1).await;
    let key = cluster.named_key(&primary, Contributor).await;
    assert_eq!(cluster.token(&key, terms("phone", Owner)).await, Err(Reason::PermissionDenied));
    assert_eq!(cluster.token(&key, terms("", Reader)).await, Err(Reason::FieldInvalid));
    let confined =
        v1::CreateTokenRequest { scope: area(47.1234, 8.5, 99.0), ..terms("a\nb", Contributor) };
    let token = cluster.token(&key, confined).await.unwrap();
    let unsigned = changed(&token, 0, "alg", json!("none"));
    for forged in [
        unsigned[..=unsigned.rfind('.').unwrap()].to_owned(),
        unsigned,
        changed(&token, 0, "alg", json!("HS256")),
        changed(&token, 1, "role", json!("owner")),
        changed(&token, 1, "area", Value::Null),
        changed(&token, 1, "aud", json!("0")),
        "eyJ".to_owned(),
        format!("ahk_{}_0123456789abcdef", &key[21..]),
    ] {
        assert_eq!(cluster.who(0, &forged).await, Err(Reason::CredentialInvalid), "{forged}");
    }
    assert_eq!(create(&cluster, &token, geo(48.4321, 8.5, 0.0)).await, Err(Reason::OutsideScope));

    eventually("the subject is limited", || async {
        (cluster.who(0, &token).await == Err(Reason::RateLimited)).then_some(())
    })
    .await;
    let other = cluster.token(&key, terms("tablet", Reader)).await.unwrap();
    let who = cluster.who(0, &other).await.unwrap();

    // Rotation by renaming.
    let (first, lines) = audit_lines(&path, "OUTSIDE_SCOPE").await;
    std::fs::rename(&path, directory.path().join("audit.log.1")).unwrap();
    cluster.revoke(&key).await;
    let (second, later) = audit_lines(&path, "RevokeApiKey").await;
    let summary = |line: &Value| {
        json!([line["event"], line["method"], line["result"], line["caller"], line["target"]])
    };
    let (account, key_id, admin) = (who.account, who.key_id, json!({"admin": true}));
    let created =
        json!({"account": account, "key_id": key_id, "name": "app", "role": "contributor"});
    assert_eq!(
        summary(&lines[1]),
        json!(["admin_action", "CreateNamedApiKey", "OK", admin, created])
    );
    let phone = json!({
        "account": account, "key_id": key_id, "role": "contributor", "subject": "a\nb", "maps": true
    });
    let last = lines.last().unwrap();
    assert_eq!(summary(last), json!(["refused", "CreateAnchor", "OUTSIDE_SCOPE", phone, null]));
    assert!(last["remote"].as_str().unwrap().starts_with("127.0.0.1:"));
    assert_eq!(lines.iter().filter(|line| line["result"] == "CREDENTIAL_INVALID").count(), 8);
    assert_eq!(later[0]["target"], json!({"account": account, "key_id": key_id}));
    for secret in [&primary[21..], &key[21..], &ADMIN_KEY[4..], "eyJ", "47.1234", "48.4321"] {
        assert!(!first.contains(secret) && !second.contains(secret), "{secret}");
    }
    cluster.stop_all().await;
}
