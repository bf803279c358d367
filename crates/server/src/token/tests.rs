use anchorhold_consensus::seams::BoxFuture;
use anchorhold_model::catalog::{AccessRole, Issuer};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use jsonwebtoken::{Algorithm, DecodingKey};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};

use super::key_store::{KeyStore, StoredKeySet};
use super::signing_key::SigningKey;
use super::*;

/// A public key, and tokens that PyJWT signed with it.
const RSA_MODULUS: &str = "vLLsRA8Gpa-_VUPjl7USv3Eb9ubSB1QMoDmdwE8RHPa_XnabAEuWmNwsQqjHDLPgDFwj-Qw2_rcrcNJVRcQmfd8n6G78\
    35juQ-u2Sc144FWom3iotdaPqNZKZmiuXh0utldj3F2jdFeSpnxNC28_D7njV_Ue2K2WB-K5ay7E369n_Lq9mGVK4dAW\
    LFYWUN9TkXnzKjMYXrXqMrYEuOo3puGEzbypUApAd57Drhe3XXywe3aa8QPv2l_XGpFmuxViGYeWGHI4mg_fGXiz5ERl\
    iOezk97ZR0Hhx8EAwM9ZVXZ9Vb_ASHf55T7uK8bXK7dxC7FNJDVRbzZBwj8INklNgw";
const RS256: &str = "eyJhbGciOiJSUzI1NiIsInR5cCI6IkpXVCJ9.eyJpc3MiOiJodHRwczovL2lkLmV4YW1wbGUiLCJhdWQiOiJhcHAiLCJ\
    zdWIiOiJhbm4iLCJleHAiOjF9.TpOtkYv92iB3Q9VnVhrTulRxqfHjwjrqh7Le5305HPfSQfub8SKMcpa-K5Yl-Rnnoy\
    mt138K3GVkChA1q67O4lE1w9cfklIX9qWHsPbs9BMm0iYxz1wsP0r8-MgY2oT16dshJ8EE9f_hPmBL1DFpPF4TmxB1Ta\
    ngr5zkI2WPrDX5hAv7F0oaWGdd6TkX6pXHVYrLGE8qWlfvKtGHziwdwO1vGRvSt6rMFHsebGTXV_o2iPAdtv2VkvrTpo\
    Bm-5Q-XvqOvxuk0DHH4k1CmaXv4afQ7q4f8M3SZAgDD8FNTi5L5Rb6MBZMYM-MEj2RIVfA44yGTQJSsJBkV1qb2tNkUA";
const PS384: &str = "eyJhbGciOiJQUzM4NCIsInR5cCI6IkpXVCJ9.eyJpc3MiOiJodHRwczovL2lkLmV4YW1wbGUiLCJhdWQiOiJhcHAiLCJ\
    zdWIiOiJhbm4iLCJleHAiOjF9.QNa_8E3JIVQJSrbmP3tETnLUSQMP9WaYl4C8XvxV903b1Izk-jq3QXyZVN2oWXVj0v\
    7QPa0ekb7Vk9TGF5ESuA4UnYXZudshDXTmuGs1u67sq5RcOwAFh00oZ7dVoehuqWC6jEp2cmb9dvkrqZIKKbctAVWleB\
    skoyWJltmuFYdm0yJ5QPp-R1HGaNynaXBHqxmXjq0Z5LVVyxf_eXv1D_5pWTh6v69qf5nRuoB-3hj4JbkeLMXjraywCN\
    tDb2-EeRUlCHWzaOi5GtwZMktGs9NlntvMNvDRLQkQNvuAPQ899qO767dT6DcDa05WS_VexlkATi-YeU-9LXSnC_PqfA";

#[test]
fn rsa_signatures_of_another_library_are_verified() {
    provider::install();
    let key = DecodingKey::from_rsa_components(RSA_MODULUS, "AQAB").unwrap();
    for (algorithm, token) in [(Algorithm::RS256, RS256), (Algorithm::PS384, PS384)] {
        let check = |token: &str, audience| {
            let claims =
                decode::<Value>(token, (algorithm, &key), "https://id.example", Some(audience));
            claims.map(|claims| claims["sub"].clone()).map_err(|failure| failure.message)
        };
        assert_eq!(check(token, "app").unwrap(), "ann");
        assert!(check(token, "other").unwrap_err().contains("audience"));
        let (signed, signature) = token.rsplit_once('.').unwrap();
        let changed = format!("{signed}.AAAA{}", &signature[4..]);
        assert!(check(&changed, "app").unwrap_err().contains("signature"));
    }
}

/// Whether a set of one RSA key, with these members, verifies a token.
fn verifies(members: Value, token: &str) -> bool {
    provider::install();
    let mut key = json!({"kty": "RSA", "n": RSA_MODULUS, "e": "AQAB"});
    key.as_object_mut().unwrap().extend(members.as_object().unwrap().clone());
    let header = jsonwebtoken::decode_header(token).unwrap();
    let keys = SigningKey::all_of(&json!({"keys": [7, key]})).unwrap();
    keys.iter().filter(|key| key.fits(&header)).any(|key| {
        decode::<Value>(token, (header.alg, &key.key), "https://id.example", Some("app")).is_ok()
    })
}

#[test]
fn a_key_verifies_only_with_its_algorithm_and_only_if_it_is_for_signatures() {
    let padded = format!("{RSA_MODULUS}==");
    for members in [
        json!({}),
        json!({"alg": "RS256", "use": "sig", "x5c": ["AAAA"], "x5t": "a", "x5t#S256": "b"}),
        json!({"use": "sig", "issuer": "https://id.example/{tenantid}", "cloud_instance_name": "a"}),
        json!({"alg": "RSA", "key_ops": []}),
        json!({"key_ops": ["verify"]}),
        json!({"key_ops": ["encrypt", "sign"]}),
        json!({"n": padded}),
        json!({"n": padded.replace('-', "+").replace('_', "/")}),
    ] {
        assert!(verifies(members.clone(), RS256), "{members}");
    }
    for members in [
        json!({"alg": "PS384"}),
        json!({"use": "enc"}),
        json!({"alg": "RSA-OAEP-512"}),
        json!({"key_ops": ["encrypt", "wrapKey"]}),
    ] {
        assert!(!verifies(members.clone(), RS256), "{members}");
    }
    assert!(verifies(json!({}), PS384) && !verifies(json!({"alg": "RS256"}), PS384));
}

#[test]
fn an_explicit_type_must_be_that_of_an_access_or_id_token() {
    for typ in
        ["JWT", "jose", "Bearer", "at+JWT", "application/at+jwt", "id_token+jwt", "vendor-at+jwt"]
    {
        assert!(oidc::is_credential_type(typ), "{typ}");
    }
    for typ in
        ["logout+jwt", "application/secevent+JWT", "dpop+jwt", "rt+jwt", "token-introspection+jwt"]
    {
        assert!(!oidc::is_credential_type(typ), "{typ}");
    }
}

fn issuer(claim: &str) -> Issuer {
    Issuer {
        url: String::new(),
        audience: String::new(),
        jwks_url: None,
        ca_pem: None,
        role_claim: Some(claim.to_owned()),
        default_role: None,
        own: false,
        role_map: [].into(),
        groups_claim: None,
        known_ids: false,
        maps: true,
        reject_bound_tokens: false,
        subject_prefix: String::new(),
    }
}

#[test]
fn names_may_have_dots_and_roles_may_be_keys() {
    let role = |claim: &str, claims: Value| roles::role(&issuer(claim), &claims);
    let clients = json!({"access": {"org": {"x": 1}, "org.example": {"roles": ["owner"]}}});
    assert_eq!(role("access.org.example.roles", clients), Some(AccessRole::Owner));
    let under_url = json!({"https://x.example/app": {"role": "owner"}});
    assert_eq!(role("https://x.example/app.role", under_url), Some(AccessRole::Owner));
    for denied in [json!(false), json!(null), json!("bob"), json!([]), json!(0)] {
        let roles = json!({"reader": {"1": "a.example"}, "owner": denied});
        assert_eq!(role("r", json!({"r": [roles]})), Some(AccessRole::Reader));
        assert_eq!(role("r", json!({"r": roles})), Some(AccessRole::Reader));
    }
}

#[test]
fn a_role_map_matches_whole_values_and_replaces_the_usual_names() {
    use AccessRole::{Contributor, Owner, Reader};
    let role = |claim: &str, value: Value| {
        let pairs = [("AR editors", Contributor), ("admins", Owner), ("42", Reader)];
        let role_map = pairs.map(|(value, role)| (value.to_owned(), role)).into();
        roles::role(&Issuer { role_map, ..issuer(claim) }, &json!({claim: value}))
    };
    assert_eq!(role("groups", json!("AR editors")), Some(Contributor));
    assert_eq!(role("groups", json!([42, "AR editors", "former admins"])), Some(Contributor));
    assert_eq!(role("groups", json!([42])), Some(Reader));
    for value in ["former admins", "Admins", "owner"] {
        assert_eq!(role("groups", json!(value)), None, "{value}");
    }
    assert_eq!(role("scope", json!("openid admins")), Some(Owner));
}

#[test]
fn the_highest_role_that_the_claim_names_counts() {
    use AccessRole::{Contributor, Owner, Reader};
    let role = |claim: &str, default_role, claims: Value| {
        roles::role(&Issuer { default_role, ..issuer(claim) }, &claims)
    };
    assert_eq!(role("role", None, json!({"role": "owner"})), Some(Owner));
    assert_eq!(
        role("scope", None, json!({"scope": "openid contributor reader"})),
        Some(Contributor)
    );
    assert_eq!(role("a.b", None, json!({"a": {"b": [7, "reader", "admin"]}})), Some(Reader));
    let namespaced = json!({"https://x.example/role": "owner"});
    assert_eq!(role("https://x.example/role", None, namespaced), Some(Owner));
    assert_eq!(role("role", None, json!({"role": "owners", "other": "owner"})), None);
    assert_eq!(role("role", Some(Reader), json!({"role": true})), Some(Reader));
}

#[test]
fn keys_are_fetched_over_https_or_from_loopback_only() {
    for url in
        ["https://id.example/a", "http://127.0.0.1:8/a", "http://[::1]:8", "http://localhost"]
    {
        assert!(check_url(url).is_ok(), "{url}");
    }
    let refused = [
        "",
        own::ISSUER,
        "http://id.example",
        "http://localhost.example",
        "http://127.0.0.1@id.example",
        "https://ann:secret@id.example",
        "file:///keys",
    ];
    for url in refused {
        assert!(check_url(url).is_err(), "{url}");
    }
}

#[test]
fn groups_are_the_texts_whole_numbers_or_keys_of_the_named_claim() {
    let groups = |claim: Option<&str>, claims| {
        let issuer = Issuer { groups_claim: claim.map(str::to_owned), ..issuer("role") };
        Vec::from_iter(roles::groups(&issuer, &claims).0)
    };
    assert_eq!(groups(Some("teams"), json!({"teams": "red team"})), ["red team"]);
    let mixed =
        json!({"org": {"teams": ["b", 7, "", "a", "x".repeat(65), ["c"], 1.5, {"id": "d"}]}});
    assert_eq!(groups(Some("org.teams"), mixed), ["7", "a", "b"]);
    let claim = "urn:zitadel:iam:org:project:roles";
    let keys = json!({claim: {"staff": {"1001": "m.example"}, "x": true, "y": false, "z": null}});
    assert_eq!(groups(Some(claim), keys), ["staff", "x"]);
    assert!(groups(Some("teams"), json!({"groups": ["a"]})).is_empty());
    assert!(groups(None, json!({"groups": ["a"]})).is_empty());
}

#[test]
fn a_group_with_too_long_a_name_is_reported_as_dropped() {
    let issuer = Issuer { groups_claim: Some("teams".to_owned()), ..issuer("role") };
    let long = "x".repeat(65);
    let (_, dropped) = roles::groups(&issuer, &json!({"teams": ["a", long]}));
    assert_eq!(Vec::from_iter(dropped), [long]);
}

#[test]
fn ed25519_is_a_name_of_eddsa_and_an_unsupported_algorithm_is_named() {
    provider::install();
    let pair = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
    let point = BASE64.encode(pair.public_key());
    let jwk = json!({"kty": "OKP", "crv": "Ed25519", "alg": "Ed25519", "x": point});
    let keys = SigningKey::all_of(&json!({"keys": [jwk]})).unwrap();
    let rejection = |header: Value, issuer: &str, audience: Option<&str>| {
        let claims = json!({"iss": "id", "aud": ["app"]});
        let signed = [header, claims].map(|part| BASE64.encode(part.to_string())).join(".");
        let token = format!("{signed}.{}", BASE64.encode(pair.sign(signed.as_bytes())));
        let decoded = decode::<Value>(&token, (Algorithm::EdDSA, &keys[0].key), issuer, audience);
        decoded.err().map(|failure| failure.message)
    };
    for name in ["Ed25519", "EdDSA"] {
        assert_eq!(rejection(json!({"alg": name}), "id", Some("app")), None);
        for (issuer, audience) in [("other", Some("app")), ("id", Some("other")), ("id", None)] {
            assert!(rejection(json!({"alg": name}), issuer, audience).is_some());
        }
    }
    for (header, words) in [
        (json!({"alg": "ES512"}), "(ES512) is not supported"),
        (json!({"alg": "any text"}), "(unknown) is not supported"),
        (json!({"alg": "ES256"}), "not supported"),
        (json!({"alg": "EdDSA", "crit": ["exp"]}), "extension"),
        (json!(["alg"]), "no JWT"),
    ] {
        assert!(rejection(header, "id", Some("app")).unwrap().contains(words), "{words}");
    }
}

/// The points of a key set, and the time of its fetch.
type Fetch = (&'static [&'static str], u64);

fn key_set(points: &[&str]) -> Value {
    let keys: Vec<Value> = points.iter().map(|point| json!({"x": point})).collect();
    json!({"keys": keys})
}

/// A store that loads from and saves to `disk`, and whose only peer answers with `export`.
fn open_store(disk: &Arc<Mutex<String>>, export: &str) -> KeyStore {
    let (store, disk, export) = (KeyStore::default(), Arc::clone(disk), export.to_owned());
    let sets: Vec<Arc<StoredKeySet>> = serde_json::from_str(disk.lock().as_str()).unwrap();
    let save = move |sets: &[Arc<StoredKeySet>]| {
        *disk.lock() = serde_json::to_string(sets).unwrap();
        true
    };
    let ask = move |_: &Issuer| -> BoxFuture<'static, Vec<String>> {
        Box::pin(std::future::ready(vec![export.clone()]))
    };
    store.open(sets, Box::new(save), Box::new(ask));
    store
}

/// The set of a node that has made these fetches, has restarted, and has asked its peer.
async fn set_after_restart(own: &[Fetch], of_peer: Fetch) -> Value {
    let (issuer, peer) = (issuer("role"), KeyStore::default());
    peer.put(&issuer, key_set(of_peer.0), Timestamp(of_peer.1));
    let export = peer.export(&issuer.url, &issuer.audience).unwrap();
    let disk = Arc::new(Mutex::new("[]".to_owned()));
    let store = open_store(&disk, &export);
    for &(points, time) in own {
        store.put(&issuer, key_set(points), Timestamp(time));
        store.flush().await;
    }
    let store = open_store(&disk, &export);
    store.update_from_peers(&issuer).await;
    store.get(&issuer).unwrap()
}

#[tokio::test]
async fn a_restarted_node_takes_no_withdrawn_key_from_a_peer() {
    const A: &[&str] = &["a"];
    const B: &[&str] = &["b"];
    const BOTH: &[&str] = &["a", "b"];
    for (what, own, of_peer, expected) in [
        ("the peer's clock is ahead", vec![(A, 1), (B, 2), (B, 3)], (A, 9), B),
        ("only the peer has seen the key", vec![(A, 1), (A, 3)], (BOTH, 2), A),
        ("the peer has seen a rotation", vec![(A, 1)], (B, 2), B),
        ("the issuer has brought a key back", vec![(A, 1), (B, 2), (BOTH, 3)], (A, 4), A),
    ] {
        assert_eq!(set_after_restart(&own, of_peer).await, key_set(expected), "{what}");
    }
}

#[tokio::test]
async fn a_withdrawal_that_a_peer_has_reported_outlasts_a_restart() {
    let (issuer, peer) = (issuer("role"), KeyStore::default());
    let export = |point: &str, time: u64| {
        peer.put(&issuer, key_set(&[point]), Timestamp(time));
        peer.export(&issuer.url, &issuer.audience).unwrap()
    };
    let (outdated, current) = (export("b", 9), export("c", 3));
    let disk = Arc::new(Mutex::new("[]".to_owned()));
    let store = open_store(&disk, &current);
    store.put(&issuer, key_set(&["a"]), Timestamp(1));
    store.update_from_peers(&issuer).await;
    let store = open_store(&disk, &outdated);
    store.update_from_peers(&issuer).await;
    assert_eq!(store.get(&issuer), Some(key_set(&["c"])));
}
