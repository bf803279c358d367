//! What a token may do unless it asks for more, and when access counts as taken away, before and after an upgrade is finalized.

use anchorhold_proto::admin_v1::FinalizeClusterRequest;
use anchorhold_proto::admin_v1::cluster_service_client::ClusterServiceClient;
use anchorhold_proto::v1::AccessRole::{Contributor, Reader};
use anchorhold_proto::v1::routing_service_client::RoutingServiceClient;
use anchorhold_proto::v1::token_service_client::TokenServiceClient;
use anchorhold_proto::{Reason, admin_v1, v1};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;

use crate::cluster::{ADMIN_KEY, Cluster, eventually, geo};
use crate::credentials::{area, known_ids, only, reason, terms};

pub(crate) async fn finalize(cluster: &Cluster) {
    let mut admin = ClusterServiceClient::new(cluster.authorized(0, ADMIN_KEY));
    admin.finalize_cluster(FinalizeClusterRequest {}).await.unwrap();
}

/// Which of `search` and `maps` a token may use. It must see the anchor `id`, which has no map.
pub(crate) async fn rights(cluster: &Cluster, token: &str, id: &str) -> String {
    let mut anchors = cluster.anchors(0, token);
    anchors.get_anchor(v1::GetAnchorRequest::from(id)).await.unwrap();
    let listed = anchors.list_anchors(v1::ListAnchorsRequest::default()).await.err();
    let map = anchors.get_feature_map(v1::GetFeatureMapRequest::from(id)).await.err();
    let mut rights = Vec::new();
    for (right, status) in [("search", listed), ("maps", map)] {
        match status.map(|status| (reason(status.clone()), status)) {
            None | Some((Reason::FeatureMapNotFound, _)) => rights.push(right),
            Some((reason, status)) => {
                let names_flag = status.message().contains(&format!("--{right}"));
                assert!(reason == Reason::PermissionDenied && names_flag, "{status}");
            }
        }
    }
    let is_denied = cluster.who(0, token).await.unwrap().maps_denied();
    assert_eq!(is_denied, !rights.contains(&"maps"));
    rights.join(" ")
}

#[tokio::test(flavor = "multi_thread")]
async fn new_tokens_search_and_download_only_on_request_once_the_upgrade_is_finalized() {
    // A fast machine makes more calls as Bob than a subject may by default.
    let mut cluster =
        Cluster::start_with(1, |config| config.limits.subject_calls_per_second = 100_000).await;
    cluster.unfinalize().await;
    let key = cluster.account("app", 1).await;
    let id = cluster.put(&key, geo(47.0, 8.5, 0.0)).await.unwrap().id;
    let here = area(47.0, 8.5, 50.0);
    let cases = [
        // Scope, `search`, `maps`, and the rights before and after.
        (None, false, false, "search maps", ""),
        (None, false, true, "maps", "maps"),
        (None, true, false, "search maps", "search"),
        (None, true, true, "search maps", "search maps"),
        (here, false, false, "search maps", "search"),
        (here, false, true, "search maps", "search maps"),
        (known_ids(), false, false, "", ""),
        (known_ids(), false, true, "maps", "maps"),
    ];
    let create = async |scope, search, maps| {
        let request = v1::CreateTokenRequest { scope, search, maps, ..terms("bob", Reader) };
        cluster.token(&key, request).await
    };
    let mut earlier = Vec::new();
    for (scope, search, maps, before, _) in cases {
        let token = create(scope, search, maps).await.unwrap();
        assert_eq!(rights(&cluster, &token, &id).await, before, "{scope:?} {search} {maps}");
        let claims = BASE64.decode(token.split('.').nth(1).unwrap()).unwrap();
        assert!(!String::from_utf8(claims).unwrap().contains("no_maps"), "0.8.0 would reject it");
        earlier.push(token);
    }
    finalize(&cluster).await;
    for ((scope, search, maps, before, after), old) in cases.into_iter().zip(earlier) {
        let token = create(scope, search, maps).await.unwrap();
        assert_eq!(rights(&cluster, &token, &id).await, after, "{scope:?} {search} {maps}");
        assert_eq!(rights(&cluster, &old, &id).await, before, "{scope:?} {search} {maps}");
    }
    assert_eq!(create(known_ids(), true, false).await, Err(Reason::FieldInvalid));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_removes_what_any_token_of_the_subject_has_created() {
    let mut cluster = Cluster::start(1).await;
    cluster.unfinalize().await;
    let key = cluster.account("app", 1).await;
    let cat = cluster.token(&key, only(None, terms("cat", Contributor))).await.unwrap();
    let creator = async |credential: &str, given: &str| {
        let anchor = v1::Anchor { creator: given.to_owned(), ..geo(47.0, 8.5, 0.0) };
        cluster.put(credential, anchor).await.map(|anchor| anchor.creator)
    };
    assert_eq!(creator(&cat, "ann").await.unwrap(), "ann");
    finalize(&cluster).await;
    for given in ["", "ann"] {
        assert_eq!(creator(&cat, given).await.unwrap(), "cat");
        assert_eq!(creator(&key, given).await.unwrap(), given);
    }
    let long = cluster.token(&key, terms(&"x".repeat(129), Contributor)).await.unwrap();
    assert_eq!(creator(&long, "").await, Err(Reason::PermissionDenied));

    let erase = v1::EraseSubjectRequest { subject: "cat".to_owned(), ..Default::default() };
    let erased = TokenServiceClient::new(cluster.authorized(0, &key)).erase_subject(erase).await;
    assert_eq!(erased.unwrap().into_inner().anchors_removed, 2);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_routes_of_a_token_that_may_not_search_tell_no_anchors_place() {
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("app", 1).await;
    let bob = cluster.token(&key, only(None, terms("bob", Reader))).await.unwrap();
    let mut ids = Vec::new();
    for _ in 0..4 {
        ids.push(cluster.put(&key, geo(47.0, 8.5, 0.0)).await.unwrap().id);
    }
    let routes = async |credential: &str| {
        let mut routing = RoutingServiceClient::new(cluster.authorized(0, credential));
        routing.get_routes(v1::GetRoutesRequest {}).await.unwrap().into_inner().routes
    };
    let shard_id = routes(&key).await[0].shard_id;
    eventually("it splits", || async {
        let mut admin = ClusterServiceClient::new(cluster.authorized(0, ADMIN_KEY));
        let split = admin_v1::SplitShardRequest { shard_id, ..Default::default() };
        drop(admin.split_shard(split).await);
        (2 <= routes(&key).await.len()).then_some(())
    })
    .await;
    // Bytes 4 to 10 of an id are its place.
    let place = ids[0].parse::<anchorhold_model::AnchorId>().unwrap().to_bytes();
    assert_eq!(routes(&key).await[1].range.as_ref().unwrap().start[..10], place[..10]);
    let shown = Vec::from_iter(routes(&bob).await.into_iter().map(|it| it.range.unwrap()));
    assert!(shown.iter().all(|range| range.start[6..] == [0; 10]), "{shown:?}");
    assert!(shown.windows(2).all(|pair| pair[0].end == pair[1].start), "{shown:?}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn once_finalized_taking_access_away_fails_until_every_node_confirms_it() {
    let mut cluster = Cluster::start(3).await;
    cluster.unfinalize().await;
    let key = cluster.account("app", 1).await;
    let account = cluster.who(0, &key).await.unwrap().account;
    let named = cluster.named_key(&key, Reader).await;
    let key_id = cluster.who(0, &named).await.unwrap().key_id;
    let (tokens, accounts) =
        (TokenServiceClient::new(cluster.authorized(0, &key)), cluster.accounts(0));
    let block = async |allow_unconfirmed| {
        let subject = "ann".to_owned();
        let request = v1::BlockSubjectRequest { subject, allow_unconfirmed, ..Default::default() };
        tokens.clone().block_subject(request).await.map(drop).map_err(reason)
    };
    let erase = async |allow_unconfirmed| {
        let subject = "bob".to_owned();
        let request = v1::EraseSubjectRequest { subject, allow_unconfirmed, ..Default::default() };
        tokens.clone().erase_subject(request).await.map(|it| it.get_ref().complete).map_err(reason)
    };
    let revoke = async || {
        let key_id = key_id.clone();
        let request = admin_v1::RevokeApiKeyRequest { account, key_id, ..Default::default() };
        accounts.clone().revoke_api_key(request).await.map(drop).map_err(reason)
    };
    let rotate = async || {
        let request = admin_v1::RotateApiKeyRequest { account, ..Default::default() };
        let rotated = accounts.clone().rotate_api_key(request).await;
        rotated.map(|it| it.into_inner().revoked_key_id).map_err(reason)
    };
    cluster.stop(2).await;
    eventually("a block is stored", || async { block(false).await.ok() }).await;
    cluster.restart(2).await;
    cluster.wait_healthy().await;

    finalize(&cluster).await;
    cluster.stop(2).await;
    eventually("an erasure is stored", || async { erase(true).await.ok().filter(|it| *it) }).await;
    assert_eq!(block(true).await, Ok(()));
    assert_eq!(block(false).await, Err(Reason::AccessUnconfirmed));
    assert_eq!(erase(false).await, Err(Reason::AccessUnconfirmed));
    for _ in 0..2 {
        assert_eq!(revoke().await, Err(Reason::AccessUnconfirmed));
    }
    assert_eq!(cluster.who(0, &named).await.err(), Some(Reason::CredentialInvalid));
    let (url, audience) = ("https://issuer.example".to_owned(), "app".to_owned());
    let delete = admin_v1::DeleteIssuerRequest { account, url, audience, ..Default::default() };
    let deleted = accounts.clone().delete_issuer(delete).await;
    assert_eq!(deleted.err().map(reason), Some(Reason::AccessUnconfirmed));
    // Only the second rotation would revoke a key.
    assert_eq!(rotate().await, Ok(String::new()));
    assert_eq!(rotate().await, Err(Reason::AccessUnconfirmed));
    cluster.who(0, &key).await.unwrap();

    cluster.restart(2).await;
    eventually("the block is confirmed", || async { block(false).await.ok() }).await;
    assert_eq!(erase(false).await, Ok(true));
    assert_eq!(revoke().await, Err(Reason::ApiKeyNotFound));
    assert_ne!(rotate().await.unwrap(), "");
    drop((tokens, accounts));
    cluster.stop_all().await;
}
