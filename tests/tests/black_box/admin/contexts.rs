//! Named contexts: how they are kept, and when they apply.

use anchorhold_tests::cluster::shared;
use serde_json::json;

use super::{CONFLICT, NOT_FOUND, USAGE, User};

const FILE: &str = ".config/anchorhold/contexts.toml";

#[test]
fn contexts_are_added_selected_and_removed() {
    let user = User::new();
    assert_eq!(user.json("context list"), json!([]));
    user.write("api.key", "ahk_none_0123456789abcdef0123\n");
    let added =
        user.json("context add a --endpoint a.example:1,b.example:1 --api-key-file api.key");
    assert_eq!(added["current"], false);
    let key_file = std::path::Path::new(added["api_key_file"].as_str().unwrap());
    assert_eq!(key_file, user.path("api.key").canonicalize().unwrap());
    assert!(!user.read(FILE).contains("ahk_"));
    user.says("context add a --endpoint c.example:1", CONFLICT, "--replace");
    assert_eq!(user.json("context show a"), added);
    for (flags, problem) in [
        ("--admin-key-file api.key", "holds no admin key"),
        ("--api-key-file missing", "cannot read the key file"),
        ("--ca-file api.key", "api.key"),
        ("--endpoint d.example:99999", "a port is at most 65535"),
        ("--endpoint https://d.example:1", "only some endpoints use TLS"),
    ] {
        user.says(&format!("context add b --endpoint c.example:1 {flags}"), USAGE, problem);
    }
    user.says("context use b", NOT_FOUND, "no context named b");
    user.run("context use a", 0);
    user.run("context add a --endpoint c.example:1 --replace", 0);
    assert_eq!(user.json("context show")["endpoints"], json!(["c.example:1"]));
    let elsewhere = format!("XDG_CONFIG_HOME={} context ls", user.path("other").display());
    assert_eq!(user.json(&elsewhere), json!([]));
    user.says("context rm a", 0, "no context is selected");
    user.says("context show", NOT_FOUND, "no context is selected");
    assert!(user.path("api.key").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_context_applies_whole_and_only_if_nothing_else_names_a_cluster() {
    let cluster = shared().await;
    let (account, other) = (cluster.account(0).await.unwrap(), cluster.account(0).await.unwrap());
    let (user, endpoints) = (User::new(), cluster.endpoints().join(","));
    user.write("admin.key", cluster.admin_key());
    user.write("api.key", &account.key);
    let keys = "--admin-key-file admin.key --api-key-file api.key";
    user.run(&format!("context add full --endpoint {endpoints} {keys}"), 0);
    user.run(&format!("context add bare --endpoint {endpoints}"), 0);
    user.run("context use bare", 0);
    user.says("node list", USAGE, "no admin key");
    user.run("node list --admin-key-file admin.key", 0);
    user.run("ANCHORHOLD_CONTEXT=full node list", 0);
    user.run("ANCHORHOLD_CONTEXT=bare node list --context full", 0);
    user.says("node list --context gone", NOT_FOUND, "no context named gone");

    user.run("context use full", 0);
    let created = user.json("anchor create --lat=1 --lon=2");
    assert_eq!(user.json("anchor list"), json!([created]));
    assert_eq!(user.json(&format!("ANCHORHOLD_API_KEY={} anchor list", other.key)), json!([]));
    let by_flag = format!("ANCHORHOLD_API_KEY={} anchor list --context full", other.key);
    assert_eq!(user.json(&by_flag), json!([created]));
    // The same nodes, named in another way, get neither key.
    user.says(&format!("node list --endpoint {endpoints}"), USAGE, "no admin key");
    let exported = format!("ANCHORHOLD_ENDPOINTS={endpoints} ANCHORHOLD_API_KEY={}", other.key);
    for flag in
        ["--context full", "--api-key-file api.key", "--context bare --api-key-file api.key"]
    {
        assert_eq!(
            user.json(&format!("{exported} anchor list {flag}")),
            json!([created]),
            "{flag}"
        );
    }
    user.says("anchor list --api-key-file api.key --api-key k", USAGE, "give one of them");
    let both = format!("anchor list --endpoint {endpoints} --context full");
    user.says(&both, USAGE, "--context full cannot be used with");
    let both = format!("ANCHORHOLD_CONTEXT=full anchor list --endpoint {endpoints}");
    user.says(&both, USAGE, "no API key");
    user.says(&both, USAGE, "the context full is not used");
    let both = format!("{exported} ANCHORHOLD_CONTEXT=full anchor list");
    user.says(&both, USAGE, "unset one of the variables");

    user.write(FILE, "current = ");
    for line in ["node list", "context use --none", "context add c --endpoint c.example:1"] {
        user.says(line, USAGE, "contexts.toml:1: ");
    }
    assert_eq!(user.read(FILE), "current = ");
    user.run(&format!("node list --endpoint {endpoints} --admin-key-file admin.key"), 0);
}
