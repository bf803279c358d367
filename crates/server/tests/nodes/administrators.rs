//! Named admin keys, reloading the configuration, differing settings, and deletes in the audit log.

use anchorhold_proto::admin_v1::cluster_service_client::ClusterServiceClient;
use anchorhold_proto::v1::AccessRole::Owner;
use anchorhold_proto::{Reason, admin_v1, v1};
use anchorhold_server::auth::{AdminRole, digest, to_hex};
use anchorhold_server::{AdminKey, NamedAdminKey, NodeConfig};
use futures::future::join_all;
use prost::Message as _;
use serde_json::{Value, json};

use crate::cluster::{ADMIN_KEY, Cluster, eventually, geo};
use crate::credentials::{own_terms, terms};
use crate::multiplex::Line;

pub(crate) const ROLES: [AdminRole; 3] = [AdminRole::Viewer, AdminRole::Backup, AdminRole::Admin];

pub(crate) fn named_key(role: AdminRole) -> String {
    format!("aha_0123456789abcdef{}", role.as_str())
}

/// Adds a key of each role, named `the-ROLE`.
pub(crate) fn add_named_keys(config: &mut NodeConfig) {
    for role in ROLES {
        let sha256 = Some(to_hex(&digest(named_key(role).as_bytes())));
        let key = NamedAdminKey { role: Some(role), sha256, file: None };
        config.admin_keys.insert(format!("the-{}", role.as_str()), key);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reload_rotates_keys_and_changes_limits_and_a_bad_one_changes_nothing() {
    const NEW_KEY: &str = "aha_fedcba9876543210";
    let mut cluster = Cluster::start(1).await;
    let token = cluster.token(&cluster.account("a", 1).await, terms("phone", Owner)).await.unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    let reload = |keys: &str, change: fn(&mut NodeConfig)| {
        std::fs::write(&file, keys).unwrap();
        cluster.reload(0, |config| {
            config.admin_key =
                AdminKey { file: Some(file.path().to_owned()), ..AdminKey::default() };
            change(config);
        })
    };
    let viewer = named_key(AdminRole::Viewer);
    let valid = async || {
        let answers = join_all([ADMIN_KEY, NEW_KEY, &viewer].map(|key| cluster.who(0, key))).await;
        answers.iter().map(Result::is_ok).collect::<Vec<_>>()
    };
    assert_eq!(valid().await, [true, false, false]);
    assert_eq!(
        reload(&format!("{ADMIN_KEY}\n# next\n{NEW_KEY}\n"), add_named_keys),
        Ok(Vec::new())
    );
    assert_eq!(valid().await, [true, true, true]);
    let who = cluster.who(0, &viewer).await.unwrap();
    assert_eq!((who.admin, &*who.admin_role, &*who.admin_key_name), (true, "viewer", "the-viewer"));

    reload("", |_| {}).unwrap_err();
    reload(NEW_KEY, |config| config.limits.requests_max = 0).unwrap_err();
    assert_eq!(valid().await, [true, true, true]);

    let is_limited = async || {
        join_all((0..30).map(|_| cluster.who(0, &token))).await.contains(&Err(Reason::RateLimited))
    };
    assert!(!is_limited().await);
    let unapplied = reload(NEW_KEY, |config| {
        (config.limits.subject_calls_per_second, config.limits.scans_max) = (1, 3);
        config.zone = "other".to_owned();
    });
    assert_eq!(unapplied.unwrap(), ["limits.scans_max", "zone"]);
    assert_eq!(valid().await, [false, true, false]);
    assert!(is_limited().await);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_names_a_placement_setting_that_differs() {
    let mut cluster = Cluster::start_with(3, |config| {
        config.placement.down_ms = if config.zone == "zone-0" { 400_000 } else { 500_000 };
    })
    .await;
    let notice = "placement.down_ms differs between nodes (400000 on n1; 500000 on n2, n3); the catalog \
                  leader's value applies";
    // A node that does not answer within a second is left out.
    eventually("the notice names all nodes", || async {
        let mut client = ClusterServiceClient::new(cluster.authorized(0, ADMIN_KEY));
        let status = client.get_cluster_status(admin_v1::GetClusterStatusRequest {}).await.unwrap();
        (status.into_inner().notices == [notice]).then_some(())
    })
    .await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deletes_are_logged_with_key_subject_and_count_and_without_ids() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_owned();
    let mut cluster = Cluster::start_with(1, move |config| {
        config.audit_log = Some(path.clone());
        add_named_keys(config);
    })
    .await;
    let key = cluster.account("a", 1).await;
    let admin_v1::WhoAmIResponse { account, key_id, .. } = cluster.who(0, &key).await.unwrap();
    let token = cluster.token(&key, terms("phone", Owner)).await.unwrap();
    let (mut anchors, mut ids) = (cluster.anchors(0, &key), Vec::new());
    for _ in 0..4 {
        let created =
            anchors.create_anchor(v1::CreateAnchorRequest::from(geo(1.0, 2.0, 3.0))).await;
        ids.push(created.unwrap().into_inner().anchor.unwrap().id);
    }
    let delete = |item: usize| v1::DeleteAnchorRequest::from(ids[item].as_str());
    anchors.delete_anchor(delete(0)).await.unwrap();
    anchors.delete_anchor(delete(0)).await.unwrap_err();
    let mut stream = Line::open(cluster.channel(0), &token).await;
    stream.call(v1::MultiplexedMethod::DeleteAnchor, delete(1).encode_to_vec()).await.unwrap();
    anchors.batch_delete_anchors(v1::BatchDeleteAnchorsRequest::from(ids.clone())).await.unwrap();
    let mut own = cluster.anchors(0, &cluster.token(&key, own_terms("ann")).await.unwrap());
    let created = own.create_anchor(v1::CreateAnchorRequest::from(geo(1.0, 2.0, 3.0))).await;
    let id = created.unwrap().into_inner().anchor.unwrap().id;
    own.delete_anchor(v1::DeleteAnchorRequest::from(id.as_str())).await.unwrap();
    let named = cluster.authorized(0, &named_key(AdminRole::Admin));
    let mut accounts = admin_v1::account_service_client::AccountServiceClient::new(named);
    let clear = admin_v1::ClearQuotaRequest { account, ..Default::default() };
    accounts.clear_quota(clear).await.unwrap();

    let log = eventually("the last action is logged", || async {
        let log = std::fs::read_to_string(&file).unwrap();
        (log.contains("ClearQuota") && log.ends_with('\n')).then_some(log)
    })
    .await;
    let lines: Vec<Value> = log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let deletes = lines.iter().filter(|line| line["event"] == "delete").map(|line| {
        assert_eq!((&line["caller"]["key_id"], &line["result"]), (&json!(key_id), &json!("OK")));
        json!([line["method"], line["caller"]["subject"], line["target"]["count"]])
    });
    let expected = json!([
        ["DeleteAnchor", null, 1],
        ["DeleteAnchor", "phone", 1],
        ["BatchDeleteAnchors", null, 2],
        ["DeleteAnchor", "ann", 1]
    ]);
    assert_eq!(Value::from_iter(deletes), expected);
    assert_eq!(lines.last().unwrap()["caller"]["key_name"], "the-admin");
    assert!(ids.iter().all(|id| !log.contains(id)));
    drop(stream);
    cluster.stop_all().await;
}
