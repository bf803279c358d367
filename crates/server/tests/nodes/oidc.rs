//! An account trusts an issuer that the test runs on loopback, over HTTPS.

mod rights;

use std::sync::Arc;
use std::time::Duration;

use anchorhold_proto::v1::AccessRole;
use anchorhold_proto::{Reason, admin_v1, v1};
use anchorhold_tls::generate::Authority;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use parking_lot::Mutex;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair as _};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use crate::cluster::{Cluster, eventually, geo};
use crate::credentials::reason;
use crate::tls::Files;

struct SigningKey(&'static str, EcdsaKeyPair);

impl SigningKey {
    fn new(id: &'static str) -> Self {
        let random = SystemRandom::new();
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(&ES256, &random).unwrap();
        Self(id, EcdsaKeyPair::from_pkcs8(&ES256, pkcs8.as_ref(), &random).unwrap())
    }

    fn jwk(&self) -> Value {
        let point = self.1.public_key().as_ref();
        let (x, y) = (BASE64.encode(&point[1..33]), BASE64.encode(&point[33..]));
        json!({"kty": "EC", "crv": "P-256", "kid": self.0, "x": x, "y": y})
    }

    fn sign_as(&self, algorithm: &str, claims: &Value) -> String {
        self.sign_with(&json!({"alg": algorithm, "kid": self.0}), claims)
    }

    fn sign_with(&self, header: &Value, claims: &Value) -> String {
        let signed = [header, claims].map(|part| BASE64.encode(part.to_string())).join(".");
        let signature = self.1.sign(&SystemRandom::new(), signed.as_bytes()).unwrap();
        format!("{signed}.{}", BASE64.encode(signature))
    }

    fn sign(&self, claims: &Value) -> String {
        self.sign_as("ES256", claims)
    }
}

struct Issuer {
    url: String,
    ca_pem: String,
    keys: Arc<Mutex<Vec<Value>>>,
    /// How long each response takes.
    delay: Arc<Mutex<Duration>>,
    server: JoinHandle<()>,
}

impl Issuer {
    async fn start(keys: Vec<Value>) -> Self {
        let ca = Authority::new("issuer", 30).unwrap();
        let tls = Files::new(&ca, &[&ca]).load();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}/realm", listener.local_addr().unwrap());
        let discovery = json!({"issuer": url, "jwks_uri": format!("{url}/keys")});
        let keys = Arc::new(Mutex::new(keys));
        let published = Arc::clone(&keys);
        let delay = Arc::<Mutex<Duration>>::default();
        let wanted_delay = Arc::clone(&delay);
        let server = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let Ok(stream) = tls.accept_client(stream).await else { continue };
                let (mut stream, mut head) = (BufReader::new(stream), String::new());
                while stream.read_line(&mut head).await.is_ok_and(|read| 2 < read) {}
                let delay = *wanted_delay.lock();
                tokio::time::sleep(delay).await;
                let body = match head.split(' ').nth(1) {
                    Some("/realm/.well-known/openid-configuration") => discovery.to_string(),
                    // As in Kubernetes, the key set has only its own media type.
                    Some("/realm/keys") if head.contains("application/jwk-set+json") => {
                        json!({"keys": *published.lock()}).to_string()
                    }
                    _ => String::new(),
                };
                let response =
                    format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
                drop(stream.write_all(response.as_bytes()).await);
                drop(stream.shutdown().await);
            }
        });
        Self { url, ca_pem: ca.certificate_pem().to_owned(), keys, delay, server }
    }

    fn settings(&self) -> admin_v1::Issuer {
        admin_v1::Issuer {
            url: self.url.clone(),
            audience: "app".to_owned(),
            ca_pem: self.ca_pem.clone(),
            role_claim: "roles".to_owned(),
            ..Default::default()
        }
    }

    /// Valid claims, with these changed.
    fn claims(&self, changes: Value) -> Value {
        let mut claims = json!({"iss": self.url, "aud": ["account", "app"], "sub": "ann", "exp": 9e9, "roles": ["reader"]});
        claims.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        claims
    }
}

async fn trust(
    cluster: &Cluster,
    account: u32,
    issuer: admin_v1::Issuer,
) -> Result<admin_v1::SetIssuerResponse, Reason> {
    let request =
        admin_v1::SetIssuerRequest { account, issuer: Some(issuer), ..Default::default() };
    cluster.accounts(0).set_issuer(request).await.map(tonic::Response::into_inner).map_err(reason)
}

/// What a node says to a token, once it could ask the issuer.
async fn role(cluster: &Cluster, token: &str) -> Result<AccessRole, Reason> {
    eventually("the issuer answers", || async {
        let role = cluster.who(0, token).await.map(|who| who.role());
        (role != Err(Reason::IssuerUnavailable)).then_some(role)
    })
    .await
}

async fn bad_tokens_are_refused(cluster: &Cluster, issuer: &Issuer, key: &SigningKey) {
    let (valid, invalid) = (issuer.claims(json!({})), Reason::CredentialInvalid);
    let with = |changes| key.sign(&issuer.claims(changes));
    let logout = json!({"alg": "ES256", "kid": key.0, "typ": "logout+jwt"});
    let events = json!({"http://schemas.openid.net/event/backchannel-logout": {}});
    let unsigned = key.sign_as("none", &valid);
    for (what, token, expected) in [
        ("no signature", unsigned[..=unsigned.rfind('.').unwrap()].to_owned(), invalid),
        ("alg none", unsigned, invalid),
        ("a shared secret", key.sign_as("HS256", &valid), invalid),
        ("another algorithm", key.sign_as("RS256", &valid), invalid),
        ("another key", SigningKey::new(key.0).sign(&valid), invalid),
        ("an unknown key", SigningKey::new("unknown").sign(&valid), invalid),
        ("audience", with(json!({"aud": "other"})), invalid),
        ("only the client", with(json!({"aud": "other", "client_id": "app"})), invalid),
        ("another client", with(json!({"aud": null, "client_id": "other"})), invalid),
        ("no audience", with(json!({"aud": null})), invalid),
        ("a logout token", key.sign_with(&logout, &valid), invalid),
        ("a logout token without a type", with(json!({"events": events})), invalid),
        ("21 KB", with(json!({"groups": "g".repeat(16_000)})), invalid),
        ("issuer", with(json!({"iss": "https://id.example"})), invalid),
        ("no expiry", with(json!({"exp": null})), invalid),
        ("no subject", with(json!({"sub": ""})), invalid),
        ("not yet valid", with(json!({"nbf": 8e9})), invalid),
        ("expired", with(json!({"exp": 1e9})), Reason::CredentialExpired),
        ("no role", with(json!({"roles": ["admin"]})), Reason::PermissionDenied),
    ] {
        assert_eq!(role(cluster, &token).await, Err(expected), "{what}");
    }
}

/// For each provider: its `typ`, the role claim, the value that is mapped, and the claims of a token.
fn providers() -> Vec<(Option<&'static str>, &'static str, Option<&'static str>, Value)> {
    let group = "0f1e2d3c-4b5a-4978-8695-a4b3c2d1e0f9";
    let keycloak = json!({
        "aud": ["app", "account"], "typ": "Bearer", "azp": "org.example.tours", "scope": "openid profile",
        "realm_access": {"roles": ["offline_access"]}, "groups": ["/AR editors"],
        "resource_access": {"org.example.tours": {"roles": ["contributor"]}},
    });
    let auth0 = json!({
        "aud": ["app", "https://id.example/userinfo"], "sub": "auth0|5f7c", "client_id": "spa",
        "scope": "openid write:anchors", "permissions": ["write:anchors"],
        "https://tours.example/roles": ["contributor"],
    });
    let entra = json!({
        "aud": "app", "nbf": 1_600_000_000, "tid": group, "ver": "2.0", "groups": [group],
        "roles": ["Anchors.Write"], "scp": "User.Read Anchors.Write",
    });
    let cognito_access =
        json!({"client_id": "app", "token_use": "access", "cognito:groups": ["editors"]});
    let cognito_id = json!({"aud": "app", "token_use": "id", "custom:role": "AR editors"});
    let zitadel = json!({
        "aud": ["1042", "app"], "client_id": "1042",
        "urn:zitadel:iam:org:project:roles": {"contributor": {"7": "tours.example"}},
    });
    let workload = "system:serviceaccount:tours:backend";
    let kubernetes = json!({
        "aud": ["app"], "sub": workload, "nbf": 1_600_000_000,
        "kubernetes.io": {"namespace": "tours", "serviceaccount": {"name": "backend", "uid": group}},
    });
    let jwt = Some("JWT");
    vec![
        (jwt, "resource_access.org.example.tours.roles", None, keycloak.clone()),
        (jwt, "groups", Some("/AR editors"), keycloak),
        (jwt, "https://tours.example/roles", None, auth0.clone()),
        (Some("at+jwt"), "permissions", Some("write:anchors"), auth0),
        (jwt, "groups", Some(group), entra.clone()),
        (jwt, "scp", Some("Anchors.Write"), entra),
        (None, "cognito:groups", Some("editors"), cognito_access),
        (None, "custom:role", Some("AR editors"), cognito_id),
        (jwt, "urn:zitadel:iam:org:project:roles", None, zitadel),
        (None, "sub", Some(workload), kubernetes.clone()),
        (None, "kubernetes.io.namespace", Some("tours"), kubernetes),
    ]
}

async fn tokens_of_common_providers_are_accepted(
    cluster: &Cluster,
    account: u32,
    issuer: &Issuer,
    key: &SigningKey,
) {
    for (typ, claim, value, own_claims) in providers() {
        let mapping = |value: &str| admin_v1::RoleMapping {
            value: value.into(),
            role: AccessRole::Contributor.into(),
        };
        let role_map = value.map(mapping).into_iter().collect();
        let settings = admin_v1::Issuer { role_claim: claim.into(), role_map, ..issuer.settings() };
        trust(cluster, account, settings).await.unwrap();
        let mut header = json!({"alg": "ES256", "kid": key.0});
        header.as_object_mut().unwrap().extend(typ.map(|typ| ("typ".to_owned(), typ.into())));
        let mut claims = json!({"iss": issuer.url, "sub": "ann", "iat": 1_600_000_000, "exp": 9_000_000_000_u64});
        claims.as_object_mut().unwrap().extend(own_claims.as_object().unwrap().clone());
        let token = key.sign_with(&header, &claims);
        assert_eq!(role(cluster, &token).await, Ok(AccessRole::Contributor), "{claim}");
    }
    trust(cluster, account, issuer.settings()).await.unwrap();
}

async fn a_new_key_needs_no_new_id(cluster: &Cluster, issuer: &Issuer, old: &SigningKey) {
    for header in [json!({"alg": "ES256", "kid": old.0}), json!({"alg": "ES256"})] {
        let key = SigningKey::new(old.0);
        *issuer.keys.lock() = vec![old.jwk(), key.jwk()];
        let token = key.sign_with(&header, &issuer.claims(json!({})));
        assert_eq!(role(cluster, &token).await, Ok(AccessRole::Reader), "{header}");
    }
}

async fn the_own_rule_applies_to_tokens_in_use(
    cluster: &Cluster,
    account: u32,
    issuer: &Issuer,
    key: &SigningKey,
) {
    let token =
        |sub: &str, role: &str| key.sign(&issuer.claims(json!({"sub": sub, "roles": role})));
    let (ann, bob) = (token("ann", "contributor"), token("bob", "owner"));
    assert!(!cluster.who(0, &bob).await.unwrap().own);
    let own_issuer = Some(issuer.settings());
    let request = admin_v1::SetIssuerRequest { account, own_issuer, ..Default::default() };
    cluster.accounts(0).set_issuer(request).await.unwrap();
    let create = async |token: &str| {
        let request = v1::CreateAnchorRequest::from(geo(47.0, 8.5, 0.0));
        let created = cluster.anchors(0, token).create_anchor(request).await;
        created.map(|created| created.into_inner().anchor.unwrap()).map_err(reason)
    };
    let anchor = create(&ann).await.unwrap();
    assert_eq!(anchor.creator, "ann");
    for refused in [token("ann", "reader"), token(&"x".repeat(129), "contributor")] {
        assert_eq!(create(&refused).await, Err(Reason::PermissionDenied));
    }
    let delete = async |token: &str| {
        let request = v1::DeleteAnchorRequest::from(&*anchor.id);
        cluster.anchors(0, token).delete_anchor(request).await.map(drop).map_err(reason)
    };
    assert_eq!(delete(&bob).await, Err(Reason::PermissionDenied));
    assert_eq!(delete(&ann).await, Ok(()));
    let settings = admin_v1::Issuer { groups_claim: "teams".to_owned(), ..issuer.settings() };
    let known_ids_issuer =
        Some(admin_v1::KnownIdsIssuer { issuer: Some(settings), own: true, maps: true });
    let request = admin_v1::SetIssuerRequest { account, known_ids_issuer, ..Default::default() };
    cluster.accounts(0).set_issuer(request).await.unwrap();
    let who = cluster.who(0, &ann).await.unwrap();
    assert_eq!(
        (who.own, who.scope, &*who.groups_claim),
        (true, crate::credentials::known_ids_with_maps(), "teams")
    );
    let listed = cluster.anchors(0, &ann).list_anchors(v1::ListAnchorsRequest::default()).await;
    assert_eq!(listed.map_err(reason).err(), Some(Reason::PermissionDenied));
    assert_eq!(trust(cluster, account, issuer.settings()).await, Err(Reason::FieldInvalid));
    assert!(cluster.who(0, &bob).await.unwrap().own);
    let issuer = Some(issuer.settings());
    let request = admin_v1::SetIssuerRequest { account, issuer, widen: true, ..Default::default() };
    cluster.accounts(0).set_issuer(request).await.unwrap();
    assert!(!cluster.who(0, &bob).await.unwrap().own);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_issuers_tokens_work_through_key_rotation_and_an_outage_until_trust_ends() {
    let (old, new) = (SigningKey::new("old"), SigningKey::new("new"));
    let unusable = [json!({"kty": "oct", "k": "c2VjcmV0"}), json!({"kty": "future"})];
    let issuer = Issuer::start([old.jwk()].into_iter().chain(unusable).collect()).await;
    let mut cluster = Cluster::start(1).await;
    let account = cluster.who(0, &cluster.account("mine", 1).await).await.unwrap().account;
    let other = cluster.who(0, &cluster.account("other", 1).await).await.unwrap().account;

    let ca_pem = Authority::new("another", 30).unwrap().certificate_pem().to_owned();
    let set =
        trust(&cluster, account, admin_v1::Issuer { ca_pem, ..issuer.settings() }).await.unwrap();
    assert!(set.signing_keys == 0 && set.fetch_error.contains("--issuer-ca-file"), "{set:?}");
    let set = trust(&cluster, account, issuer.settings()).await.unwrap();
    assert_eq!((set.signing_keys, &*set.fetch_error), (1, ""));
    assert_eq!(trust(&cluster, other, issuer.settings()).await, Err(Reason::IssuerConflict));

    let reader = old.sign(&issuer.claims(json!({})));
    let who = cluster.who(0, &reader).await.unwrap();
    assert_eq!((who.account, &*who.subject, &who.issuer), (account, "ann", &issuer.url));
    let create = async |token: &str| {
        let request = v1::CreateAnchorRequest::from(geo(47.0, 8.5, 0.0));
        cluster.anchors(0, token).create_anchor(request).await.map(drop).map_err(reason)
    };
    assert_eq!(create(&reader).await, Err(Reason::PermissionDenied));
    assert_eq!(create(&old.sign(&issuer.claims(json!({"roles": "contributor"})))).await, Ok(()));
    bad_tokens_are_refused(&cluster, &issuer, &old).await;
    the_own_rule_applies_to_tokens_in_use(&cluster, account, &issuer, &old).await;
    tokens_of_common_providers_are_accepted(&cluster, account, &issuer, &old).await;
    a_new_key_needs_no_new_id(&cluster, &issuer, &old).await;

    // A token of the new key makes the node fetch again, which ends the old key's tokens.
    *issuer.keys.lock() = vec![new.jwk()];
    assert_eq!(role(&cluster, &new.sign(&issuer.claims(json!({})))).await, Ok(AccessRole::Reader));
    assert_eq!(role(&cluster, &reader).await, Err(Reason::CredentialInvalid));

    issuer.server.abort();
    cluster.pass(Duration::from_secs(3_600));
    let unknown = SigningKey::new("newer").sign(&issuer.claims(json!({})));
    eventually("the issuer is down", || async {
        (cluster.who(0, &unknown).await == Err(Reason::IssuerUnavailable)).then_some(())
    })
    .await;
    let token = new.sign(&issuer.claims(json!({"sub": "bob", "roles": "owner"})));
    assert_eq!(cluster.who(0, &token).await.unwrap().role(), AccessRole::Owner);

    let (url, audience) = (issuer.url.clone(), "app".to_owned());
    let request = admin_v1::DeleteIssuerRequest { account, url, audience, ..Default::default() };
    cluster.accounts(0).delete_issuer(request).await.unwrap();
    let refused = eventually("trust ends", || async { cluster.who(0, &token).await.err() }).await;
    assert_eq!(refused, Reason::CredentialInvalid);
    cluster.stop_all().await;
}

/// A cluster, and an account that trusts the issuer.
async fn trusting(nodes: usize, issuer: &Issuer) -> (Cluster, u32) {
    let cluster = Cluster::start(nodes).await;
    let account = cluster.who(0, &cluster.account("mine", 1).await).await.unwrap().account;
    trust(&cluster, account, issuer.settings()).await.unwrap();
    (cluster, account)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: restarts a node three times"]
async fn a_restart_keeps_the_keys_of_an_issuer_that_is_down_but_no_withdrawn_one() {
    let (old, new) = (SigningKey::new("old"), SigningKey::new("new"));
    let issuer = Issuer::start(vec![old.jwk()]).await;
    let [withdrawn, valid] = [&old, &new].map(|key| key.sign(&issuer.claims(json!({}))));
    let (mut cluster, _) = trusting(1, &issuer).await;
    assert_eq!(role(&cluster, &withdrawn).await, Ok(AccessRole::Reader));

    cluster.stop(0).await;
    *issuer.keys.lock() = vec![new.jwk()];
    cluster.restart(0).await;
    eventually("the new key works", || async { cluster.who(0, &valid).await.ok() }).await;
    assert_eq!(role(&cluster, &withdrawn).await, Err(Reason::CredentialInvalid));

    issuer.server.abort();
    cluster.stop(0).await;
    cluster.restart(0).await;
    eventually("the stored key works", || async { cluster.who(0, &valid).await.ok() }).await;
    assert_eq!(cluster.who(0, &withdrawn).await, Err(Reason::IssuerUnavailable));
    eventually("the node warns", || async {
        let warnings = cluster.nodes[0].as_ref().unwrap().core().report().findings;
        warnings.iter().any(|it| it.message.contains("the last ones stay in use")).then_some(())
    })
    .await;
    cluster.wait_healthy().await;

    cluster.stop(0).await;
    std::fs::write(cluster.dir(0).join("issuer-keys"), "damaged").unwrap();
    cluster.restart(0).await;
    eventually("the lockout is a problem", || async {
        assert!(cluster.who(0, &valid).await.is_err());
        let problems = cluster.problems().await?;
        problems.iter().any(|it| it.contains("its tokens are rejected")).then_some(())
    })
    .await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_that_is_bound_to_a_key_works_only_while_its_issuer_allows_that() {
    let key = SigningKey::new("one");
    let issuer = Issuer::start(vec![key.jwk()]).await;
    let (mut cluster, account) = trusting(1, &issuer).await;
    let bound = key.sign(&issuer.claims(json!({"cnf": {"jkt": "AAAA"}})));
    assert_eq!(role(&cluster, &bound).await, Err(Reason::CredentialInvalid));
    let allowing = admin_v1::Issuer { reject_bound_tokens: Some(false), ..issuer.settings() };
    trust(&cluster, account, allowing).await.unwrap();
    assert_eq!(role(&cluster, &bound).await, Ok(AccessRole::Reader));
    let rejecting = admin_v1::Issuer { reject_bound_tokens: Some(true), ..issuer.settings() };
    for settings in [rejecting, issuer.settings()] {
        assert!(trust(&cluster, account, settings).await.unwrap().reject_bound_tokens);
        assert_eq!(role(&cluster, &bound).await, Err(Reason::CredentialInvalid));
    }
    issuer.server.abort();
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_issuer_that_accepts_bound_tokens_does_so_until_it_is_told_otherwise() {
    let key = SigningKey::new("one");
    let issuer = Issuer::start(vec![key.jwk()]).await;
    let bound = key.sign(&issuer.claims(json!({"cnf": {"jkt": "AAAA"}})));
    let rejecting = admin_v1::Issuer { reject_bound_tokens: Some(true), ..issuer.settings() };
    let mut cluster = Cluster::start(1).await;
    let account = cluster.who(0, &cluster.account("mine", 1).await).await.unwrap().account;
    let accepting = admin_v1::Issuer { reject_bound_tokens: Some(false), ..issuer.settings() };
    trust(&cluster, account, accepting).await.unwrap();
    assert_eq!(role(&cluster, &bound).await, Ok(AccessRole::Reader));
    assert!(!trust(&cluster, account, issuer.settings()).await.unwrap().reject_bound_tokens);
    assert_eq!(role(&cluster, &bound).await, Ok(AccessRole::Reader));
    trust(&cluster, account, rejecting).await.unwrap();
    assert_eq!(role(&cluster, &bound).await, Err(Reason::CredentialInvalid));
    issuer.server.abort();
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: restarts one of three nodes"]
async fn a_node_that_missed_a_rotation_gets_the_keys_from_the_others_while_the_issuer_is_down() {
    let (old, new) = (SigningKey::new("old"), SigningKey::new("new"));
    let issuer = Issuer::start(vec![old.jwk()]).await;
    let [withdrawn, valid] = [&old, &new].map(|key| key.sign(&issuer.claims(json!({}))));
    let (mut cluster, _) = trusting(3, &issuer).await;
    eventually("the old key works", || async { cluster.who(2, &withdrawn).await.ok() }).await;

    cluster.stop(2).await;
    *issuer.keys.lock() = vec![new.jwk()];
    eventually("the new key works", || async { cluster.who(0, &valid).await.ok() }).await;
    issuer.server.abort();
    cluster.restart(2).await;
    eventually("the node has the new key", || async { cluster.who(2, &valid).await.ok() }).await;
    assert_eq!(cluster.who(2, &withdrawn).await, Err(Reason::IssuerUnavailable));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for a slow issuer"]
async fn a_new_key_works_although_each_request_waits_as_for_a_silent_name_server() {
    let (old, new) = (SigningKey::new("old"), SigningKey::new("new"));
    let issuer = Issuer::start(vec![old.jwk()]).await;
    let [withdrawn, valid] = [&old, &new].map(|key| key.sign(&issuer.claims(json!({}))));
    let (mut cluster, _) = trusting(1, &issuer).await;
    assert_eq!(role(&cluster, &withdrawn).await, Ok(AccessRole::Reader));
    *issuer.delay.lock() = Duration::from_secs(5);
    *issuer.keys.lock() = vec![new.jwk()];
    assert_eq!(role(&cluster, &valid).await, Ok(AccessRole::Reader));
    assert!(cluster.who(0, &withdrawn).await.is_err());
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for a fetch to be late"]
async fn a_node_whose_fetch_hangs_gets_a_new_key_from_the_others() {
    let (old, new) = (SigningKey::new("old"), SigningKey::new("new"));
    let issuer = Issuer::start(vec![old.jwk()]).await;
    let [withdrawn, valid] = [&old, &new].map(|key| key.sign(&issuer.claims(json!({}))));
    let (mut cluster, _) = trusting(3, &issuer).await;
    eventually("the old key works", || async { cluster.who(2, &withdrawn).await.ok() }).await;
    *issuer.keys.lock() = vec![new.jwk()];
    eventually("the new key works", || async { cluster.who(0, &valid).await.ok() }).await;
    *issuer.delay.lock() = Duration::from_secs(3_600);
    eventually("the node has the new key", || async { cluster.who(2, &valid).await.ok() }).await;
    assert!(cluster.who(2, &withdrawn).await.is_err());
    cluster.stop_all().await;
}
