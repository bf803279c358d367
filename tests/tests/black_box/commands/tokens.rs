//! Named keys, tokens and issuers on the command line, and a token's replacement in the SDK.

use anchorhold_client::{Client, ClientConfig, Reason};
use anchorhold_cluster::http_get;
use anchorhold_tests::cluster::shared;
use anchorhold_tests::rpc::geo_anchor;
use serde_json::json;

use super::{NOT_FOUND, Shell, USAGE, text};

const FAILED: i32 = 1;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_named_key_creates_tokens_that_end_with_it_and_no_secret_is_logged() {
    let cluster = shared().await;
    let account = cluster.account(0).await.unwrap();
    let (shell, number) = (Shell::new(&cluster, &account), format!("+{}", account.number));
    let run = |line: &str| shell.json(&words(line));
    let made = run(&format!("account key create {number} --name backend --role contributor"));
    let (key, key_id) = (text(&made["api_key"]), text(&made["key_id"]));
    let keys = run(&format!("account key list {number}"));
    assert_eq!(json!([keys[0]["role"], keys[1]["name"]]), json!(["owner", "backend"]));

    let token = |flags: &str| {
        text(&run(&format!("token create {flags} --api-key {key}"))["token"]).to_owned()
    };
    let reader = token("ann");
    let confined = token("bob --role contributor --lifetime 15m --near -33.9,18.4 --radius-m 500");
    let shown = run(&format!("token show --api-key {confined}"));
    assert_eq!(json!([shown["subject"], shown["area"]["radius_m"]]), json!(["bob", 500.0]));
    shell.fails(
        &words(&format!("token create x --role owner --api-key {key}")),
        FAILED,
        "higher role",
    );
    shell.fails(&words(&format!("token create x --own --api-key {key}")), FAILED, "role owner");
    let own = run("token create cyd --own");
    let shown = run(&format!("token show --api-key {}", text(&own["token"])));
    assert_eq!(
        json!([shown["subject"], shown["role"], shown["own"]]),
        json!(["cyd", "contributor", true])
    );
    for length in [13_000, 100_000] {
        let line = format!("token show --api-key ey{}", "J".repeat(length));
        shell.fails(&words(&line), FAILED, "the token is longer than 12 KiB");
    }
    shell.fails(&words("token create x --lifetime 25h"), USAGE, "24 hours");
    shell.fails(&words(&format!("locate --near 47,8 --api-key {confined}")), FAILED, "confined");

    let config = ClientConfig {
        endpoints: cluster.endpoints(),
        api_key: reader.clone(),
        ..Default::default()
    };
    let client = Client::connect(config).await.unwrap();
    let create = async || client.create_anchor(geo_anchor(-33.9, 18.4, 9.0)).await;
    // The stream of each node is opened with the first token.
    for _ in 0..6 {
        assert_eq!(create().await.unwrap_err().reason(), Some(Reason::PermissionDenied));
    }
    client.set_credential(&confined).unwrap();
    create().await.unwrap();
    run(&format!("account key revoke {number} {key_id}"));
    let refused =
        super::until("the token ends", || async { create().await.err().ok_or("it works") }).await;
    assert_eq!(refused.reason(), Some(Reason::CredentialInvalid));

    let mut told = refused.to_string();
    for node in cluster.nodes() {
        told += &std::fs::read_to_string(&node.log_file).unwrap();
        told += &super::until("metrics", || http_get(node.http_address, "/metrics")).await.body;
    }
    for secret in [key, &account.key, cluster.admin_key(), &reader, &confined] {
        assert!(!told.contains(&secret[secret.len() - 16..]));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_issuer_is_trusted_with_a_warning_while_it_is_down() {
    let cluster = shared().await;
    let account = cluster.account(0).await.unwrap();
    let (shell, number) = (Shell::new(&cluster, &account), format!("+{}", account.number));
    // It takes connections and closes them.
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let closing = tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    let issuer = format!("{number} {url} --audience app");
    let set =
        shell.json(&words(&format!("account issuer set {issuer} --default-role reader --own")));
    assert!(text(&set["fetch_error"]).contains("openid-configuration"), "{set}");
    let plain =
        format!("account issuer set {number} http://id.example --audience a --role-claim r");
    shell.fails(&words(&plain), USAGE, "https://");
    let listed = || {
        let listed = shell.json(&["account", "issuer", "list", &number]);
        json!([listed[0]["url"], listed[0]["own"], listed[1]])
    };
    assert_eq!(listed(), json!([url, true, null]));
    let again = format!("account issuer set {issuer} --default-role reader");
    shell.fails(&words(&again), USAGE, "--widen");
    assert_eq!(listed(), json!([url, true, null]));
    shell.json(&words(&format!("{again} --widen")));
    assert_eq!(listed(), json!([url, false, null]));
    for (flag, rejects) in [
        ("", true),
        (" --allow-bound-tokens", false),
        ("", false),
        (" --reject-bound-tokens", true),
    ] {
        let line = format!("account issuer set {issuer} --default-role reader{flag}");
        assert_eq!(shell.json(&words(&line))["reject_bound_tokens"], rejects, "{line}");
    }
    let mapped = format!("account issuer set {issuer} --role-claim groups --role-map");
    shell.json(&[&words(&mapped)[..], &["CN=AR editors,OU=a=owner"]].concat());
    let role_map = &shell.json(&["account", "issuer", "list", &number])[0]["role_map"];
    assert_eq!(*role_map, json!({"CN=AR editors,OU=a": "owner"}));
    shell.fails(&words(&format!("{mapped} a=admin")), USAGE, "reader, contributor or owner");
    shell.json(&words(&format!("account issuer remove {issuer}")));
    shell.fails(&words(&format!("account issuer remove {issuer}")), NOT_FOUND, "no issuer");
    closing.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_issuer_gets_searches_maps_and_a_second_url_only_by_their_flags() {
    let cluster = shared().await;
    let account = cluster.account(0).await.unwrap();
    let (shell, number) = (Shell::new(&cluster, &account), format!("+{}", account.number));
    // It takes connections and closes them.
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let closing = tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    let line = |rest: &str| {
        format!("account issuer set {number} --audience app --default-role reader {url}/{rest}")
    };
    let rights =
        |it: &serde_json::Value| json!([it["known_ids"], it["maps"], it["subject_prefix"]]);
    let set = |rest: &str| rights(&shell.json(&words(&line(rest))));
    assert_eq!(set("a"), json!([true, false, ""]));
    assert_eq!(set("a --maps"), json!([true, true, ""]));
    shell.fails(&words(&line("a --search")), USAGE, "--widen");
    assert_eq!(set("a --search --maps --widen"), json!([false, true, ""]));
    assert_eq!(set("a"), json!([false, true, ""]));
    shell.fails(&words(&line("b")), USAGE, "--subject-prefix");
    assert_eq!(set("b --search --subject-prefix b:"), json!([false, false, "b:"]));
    let listed = shell.json(&["account", "issuer", "list", &number]);
    assert_eq!(rights(&listed[1]), json!([false, false, "b:"]));
    assert_eq!(set("c --subject-prefix="), json!([true, false, ""]));
    closing.abort();
}
