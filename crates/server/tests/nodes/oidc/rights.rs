//! What an issuer's tokens reach, when that widens, and whose users they are.

use anchorhold_proto::admin_v1::backup_service_client::BackupServiceClient;
use anchorhold_proto::admin_v1::{SetIssuerRequest, TrustedIssuer};
use anchorhold_proto::{Reason, admin_v1, v1};
use serde_json::json;
use tonic::Status;

use super::{Issuer, SigningKey, role, trust, trusting};
use crate::cluster::{ADMIN_KEY, Cluster, geo};
use crate::credentials::reason;
use crate::hosting::assert_refused;
use crate::token_defaults::{finalize, rights};

/// A running issuer, and the token of its user `42`.
async fn issuer_with_user() -> (Issuer, String) {
    let key = SigningKey::new("key");
    let issuer = Issuer::start(vec![key.jwk()]).await;
    let token = key.sign(&issuer.claims(json!({"sub": "42", "roles": "owner"})));
    (issuer, token)
}

fn plain(issuer: &Issuer) -> TrustedIssuer {
    TrustedIssuer { issuer: Some(issuer.settings()), ..Default::default() }
}

fn prefixed(issuer: &Issuer, prefix: &str) -> TrustedIssuer {
    TrustedIssuer { subject_prefix: Some(prefix.to_owned()), ..plain(issuer) }
}

async fn set(
    cluster: &Cluster,
    account: u32,
    issuer: TrustedIssuer,
    widen: bool,
) -> Result<(), Status> {
    let request =
        SetIssuerRequest { account, trusted_issuer: Some(issuer), widen, ..Default::default() };
    cluster.accounts(0).set_issuer(request).await.map(drop)
}

async fn subject(cluster: &Cluster, token: &str) -> String {
    role(cluster, token).await.unwrap();
    cluster.who(0, token).await.unwrap().subject
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_issuer_reaches_known_ids_and_its_limits_are_lifted_only_on_request() {
    let (issuer, token) = issuer_with_user().await;
    let (mut cluster, account) = trusting(1, &issuer).await;
    role(&cluster, &token).await.unwrap();
    let id = cluster.put(&token, geo(47.0, 8.5, 0.0)).await.unwrap().id;
    assert_eq!(rights(&cluster, &token, &id).await, "");

    let own = TrustedIssuer { own: true, ..plain(&issuer) };
    set(&cluster, account, own.clone(), false).await.unwrap();
    let searching = TrustedIssuer { search: Some(true), ..own.clone() };
    for (wider, words) in [(plain(&issuer), "--own"), (searching.clone(), "--search")] {
        assert_refused(set(&cluster, account, wider, false).await, Reason::FieldInvalid, words);
    }
    assert!(cluster.who(0, &token).await.unwrap().own);
    assert_eq!(rights(&cluster, &token, &id).await, "");

    set(&cluster, account, searching, true).await.unwrap();
    assert_eq!(rights(&cluster, &token, &id).await, "search");
    set(&cluster, account, own, false).await.unwrap();
    assert_eq!(rights(&cluster, &token, &id).await, "search", "what is not stated stays");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn namesakes_of_two_issuers_are_different_users_unless_they_are_shared_on_purpose() {
    let ((first, ann), (second, namesake)) = (issuer_with_user().await, issuer_with_user().await);
    let (mut cluster, account) = trusting(1, &first).await;
    assert_eq!(trust(&cluster, account, second.settings()).await, Err(Reason::FieldInvalid));
    for (bad, words) in
        [(plain(&second), "--subject-prefix"), (prefixed(&second, &"x".repeat(65)), "64 bytes")]
    {
        assert_refused(set(&cluster, account, bad, true).await, Reason::FieldInvalid, words);
    }
    set(&cluster, account, prefixed(&second, "b:"), false).await.unwrap();
    // Neither new settings nor another audience lose the prefix.
    trust(&cluster, account, second.settings()).await.unwrap();
    let web = admin_v1::Issuer { audience: "web".to_owned(), ..second.settings() };
    let web = trust(&cluster, account, web).await.unwrap().trusted_issuer.unwrap();
    assert_eq!(web.subject_prefix(), "b:");
    assert_eq!([subject(&cluster, &ann).await, subject(&cluster, &namesake).await], ["42", "b:42"]);

    let note = v1::Anchor { audience: vec!["creator".to_owned()], ..geo(47.0, 8.5, 0.0) };
    let id = cluster.put(&ann, note).await.unwrap().id;
    let read = async || {
        let request = v1::GetAnchorRequest::from(id.as_str());
        cluster.anchors(0, &namesake).get_anchor(request).await.err().map(reason)
    };
    assert_eq!(read().await, Some(Reason::AnchorNotFound));
    let refused = set(&cluster, account, prefixed(&first, "b"), true).await;
    assert_refused(refused, Reason::FieldInvalid, "must not overlap");
    let refused = set(&cluster, account, prefixed(&second, ""), false).await;
    assert_refused(refused, Reason::FieldInvalid, "--widen");
    set(&cluster, account, prefixed(&second, ""), true).await.unwrap();
    assert_eq!(read().await, None);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_issuer_from_before_the_upgrade_keeps_its_rights() {
    let ((first, ann), (second, bob)) = (issuer_with_user().await, issuer_with_user().await);
    let mut cluster = Cluster::start(1).await;
    cluster.unfinalize().await;
    let key = cluster.account("mine", 1).await;
    let account = cluster.who(0, &key).await.unwrap().account;
    let id = cluster.put(&key, geo(47.0, 8.5, 0.0)).await.unwrap().id;
    trust(&cluster, account, first.settings()).await.unwrap();
    let early = set(&cluster, account, prefixed(&second, "b:"), false).await;
    assert_refused(early, Reason::NotFinalized, "subject prefix");
    let searching = TrustedIssuer { search: Some(true), ..plain(&second) };
    set(&cluster, account, searching, false).await.unwrap();

    finalize(&cluster).await;
    trust(&cluster, account, first.settings()).await.unwrap();
    for token in [&ann, &bob] {
        assert_eq!(subject(&cluster, token).await, "42");
        assert_eq!(rights(&cluster, token, &id).await, "search maps");
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_keeps_a_prefix_and_searches_without_maps_or_fails() {
    let (issuer, token) = issuer_with_user().await;
    let (mut source, account) = trusting(1, &issuer).await;
    let limited = TrustedIssuer { own: true, search: Some(true), ..prefixed(&issuer, "b:") };
    set(&source, account, limited, true).await.unwrap();
    let list = async |cluster: &Cluster, keeps_further_issuers| {
        let request =
            admin_v1::ListBackupAccountsRequest { keeps_further_issuers, ..Default::default() };
        let mut client = BackupServiceClient::new(cluster.authorized(0, ADMIN_KEY));
        client
            .list_backup_accounts(request)
            .await
            .map(|it| it.into_inner().accounts.remove(0).account)
    };
    assert_refused(list(&source, false).await, Reason::FieldInvalid, "0.9.0");
    let kept = list(&source, true).await.unwrap().unwrap();
    // Release 0.8.0 would trust an issuer of these lists without its limits.
    assert_eq!(kept.issuers.len() + kept.own_issuers.len() + kept.known_ids_issuers.len(), 0);
    source.stop_all().await;

    let mut target = Cluster::start(1).await;
    target.unfinalize().await;
    let backup_time = kept.create_time;
    let begin = admin_v1::BeginRestoreRequest {
        account: Some(kept.clone()),
        backup_time,
        ..Default::default()
    };
    let mut client = BackupServiceClient::new(target.authorized(0, ADMIN_KEY));
    assert_refused(client.begin_restore(begin.clone()).await, Reason::NotFinalized, "prefix");
    finalize(&target).await;
    client.begin_restore(begin).await.unwrap();
    let finish = admin_v1::FinishRestoreRequest { accounts: vec![account], backup_time };
    client.finish_restore(finish).await.unwrap();
    assert_eq!(list(&target, true).await.unwrap().unwrap().further_issuers, kept.further_issuers);
    assert_eq!(subject(&target, &token).await, "b:42");
    let id = target.put(&token, geo(47.0, 8.5, 0.0)).await.unwrap().id;
    assert_eq!(rights(&target, &token, &id).await, "search");
    target.stop_all().await;
}
