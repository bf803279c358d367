use anchorhold_model::catalog::{AccessRole, Issuer};
use serde_json::{Value, json};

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
            let claims = decode::<Value>(token, (algorithm, &key), "https://id.example", audience);
            claims.map(|claims| claims["sub"].clone()).map_err(|failure| failure.message)
        };
        assert_eq!(check(token, "app").unwrap(), "ann");
        assert!(check(token, "other").unwrap_err().contains("audience"));
        let (signed, signature) = token.rsplit_once('.').unwrap();
        let changed = format!("{signed}.AAAA{}", &signature[4..]);
        assert!(check(&changed, "app").unwrap_err().contains("signature"));
    }
}

#[test]
fn the_highest_role_that_the_claim_names_counts() {
    use AccessRole::{Contributor, Owner, Reader};
    let role = |claim: &str, default_role, claims: Value| {
        let (url, audience, role_claim) = (String::new(), String::new(), Some(claim.to_owned()));
        let issuer = Issuer {
            url,
            audience,
            jwks_url: None,
            ca_pem: None,
            role_claim,
            default_role,
            own: false,
        };
        oidc::role(&issuer, &claims)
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
