//! Tokens and issuers with the rule `own`: who creates them, when, and that the rule is never lost.
//! What such a token may change is in `grants` and `permissions`.

use anchorhold_proto::admin_v1::backup_service_client::BackupServiceClient;
use anchorhold_proto::v1::AccessRole::{Contributor, Reader};
use anchorhold_proto::{Reason, admin_v1, v1};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use serde_json::Value;
use tokio::net::TcpListener;

use crate::cluster::{ADMIN_KEY, Cluster, geo, request_id};
use crate::credentials::{own_terms, reason, terms};

fn claims(token: &str) -> Value {
    serde_json::from_slice(&BASE64.decode(token.split('.').nth(1).unwrap()).unwrap()).unwrap()
}

async fn backed_up(cluster: &Cluster, node: usize) -> Vec<admin_v1::BackupAccount> {
    let mut client = BackupServiceClient::new(cluster.authorized(node, ADMIN_KEY));
    let listed = client.list_backup_accounts(admin_v1::ListBackupAccountsRequest::default()).await;
    listed.unwrap().into_inner().accounts.into_iter().map(|it| it.account.unwrap()).collect()
}

/// Trusts an issuer whose tokens may search and download maps.
fn searching(account: u32, issuer: admin_v1::Issuer, own: bool) -> admin_v1::SetIssuerRequest {
    let (issuer, search, maps) = (Some(issuer), Some(true), Some(true));
    let trusted = admin_v1::TrustedIssuer { issuer, own, search, maps, subject_prefix: None };
    admin_v1::SetIssuerRequest { account, trusted_issuer: Some(trusted), ..Default::default() }
}

/// Restores an account without keys that trusts only this issuer.
async fn restore(cluster: &Cluster, issuer: &admin_v1::Issuer) -> Result<(), Reason> {
    let time = Some(prost_types::Timestamp::date(2020, 1, 1).unwrap());
    let account = Some(admin_v1::BackupAccount {
        number: 77,
        name: "restored".to_owned(),
        create_time: time,
        own_issuers: vec![issuer.clone()],
        ..Default::default()
    });
    let request =
        admin_v1::BeginRestoreRequest { account, backup_time: time, ..Default::default() };
    let mut client = BackupServiceClient::new(cluster.authorized(1, ADMIN_KEY));
    client.begin_restore(request).await.map(drop).map_err(reason)
}

async fn only_owners_create_them_and_their_anchors_are_their_own(cluster: &Cluster, key: &str) {
    let contributor = cluster.named_key(key, Contributor).await;
    assert_eq!(cluster.token(&contributor, own_terms("ann")).await, Err(Reason::PermissionDenied));
    let both = v1::CreateTokenRequest { subject: "bob".to_owned(), ..own_terms("ann") };
    for invalid in [both, own_terms(&"x".repeat(129))] {
        assert_eq!(cluster.token(key, invalid).await, Err(Reason::FieldInvalid));
    }
    // The previous release rejects a token with a claim that it does not know.
    let token = cluster.token(key, own_terms("ann")).await.unwrap();
    assert_eq!(claims(&token)["own"], true);
    assert_eq!(claims(&cluster.token(key, terms("ann", Reader)).await.unwrap()).get("own"), None);

    let mut client = cluster.anchors(1, &token);
    let anchor =
        v1::Anchor { creator: "bob".to_owned(), alias: "door".to_owned(), ..geo(47.0, 8.5, 0.0) };
    let created = client.create_anchor(v1::CreateAnchorRequest::from(anchor)).await.unwrap();
    let created = created.into_inner().anchor.unwrap();
    assert_eq!(created.creator, "ann");
    let delete = v1::DeleteAnchorRequest { request_id: request_id(1), .."alias:door".into() };
    for _ in 0..2 {
        client.delete_anchor(delete.clone()).await.unwrap();
    }
    let again = v1::BatchCreateAnchorsRequest { keep_ids: true, ..vec![created].into() };
    let results = client.batch_create_anchors(again).await.unwrap().into_inner().results;
    assert!(format!("{results:?}").contains("PERMISSION_DENIED"), "{results:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_own_rule_and_role_maps_reach_every_node_and_backup() {
    let mut cluster = Cluster::start(3).await;
    let key = cluster.account("mine", 1).await;
    let account = cluster.who(0, &key).await.unwrap().account;
    // It takes connections and closes them.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let closing = tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    let issuer = |audience: &str| admin_v1::Issuer {
        url: url.clone(),
        audience: audience.to_owned(),
        default_role: Contributor.into(),
        ..Default::default()
    };
    let mapped = admin_v1::Issuer {
        role_claim: "groups".to_owned(),
        role_map: vec![admin_v1::RoleMapping { value: "AR guests".into(), role: Reader.into() }],
        ..issuer("mapped")
    };
    let map = async |cluster: &Cluster, node: usize| {
        let request = searching(account, mapped.clone(), false);
        cluster.accounts(node).set_issuer(request).await.map(drop).map_err(reason)
    };
    let trust = async |cluster: &Cluster, node: usize| {
        let request = searching(account, issuer(&node.to_string()), true);
        cluster.accounts(node).set_issuer(request).await.map(drop).map_err(reason)
    };

    only_owners_create_them_and_their_anchors_are_their_own(&cluster, &key).await;
    // At least one of the two forwards the command to the catalog's leader.
    for node in 0..2 {
        trust(&cluster, node).await.unwrap();
    }
    restore(&cluster, &issuer("restored")).await.unwrap();
    // New issuers reject bound tokens. One from a backup without that rule does not.
    let as_stored =
        |it: admin_v1::Issuer| admin_v1::Issuer { reject_bound_tokens: Some(true), ..it };
    for node in 0..2 {
        let accounts = backed_up(&cluster, node).await;
        assert!(accounts.iter().all(|account| account.issuers.is_empty()));
        assert_eq!(accounts[0].own_issuers, [issuer("0"), issuer("1")].map(as_stored));
        assert_eq!(accounts[1].own_issuers, [issuer("restored")]);
    }
    for node in 0..2 {
        map(&cluster, node).await.unwrap();
        assert_eq!(backed_up(&cluster, node).await[0].issuers, [as_stored(mapped.clone())]);
    }
    closing.abort();
    cluster.stop_all().await;
}
