//! What `debug bundle` packs, what it leaves out, and that failures do not stop it.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::net::TcpListener;

use anchorhold_tests::cluster::shared;
use serde_json::Value;

use super::{CONFLICT, User};

/// The files of a bundle, by their path within its folder.
fn unpack(user: &User) -> BTreeMap<String, String> {
    let packed = std::fs::File::open(user.path("b.tar.gz")).unwrap();
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(packed));
    let mut files = BTreeMap::new();
    for entry in archive.entries().unwrap() {
        let (mut entry, mut text) = (entry.unwrap(), String::new());
        entry.read_to_string(&mut text).unwrap();
        let path = entry.path().unwrap().display().to_string();
        files.insert(path.split_once('/').unwrap().1.to_owned(), text);
    }
    files
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bundle_holds_the_status_and_neither_keys_nor_anchors() {
    let cluster = shared().await;
    let (user, account) = (User::new(), cluster.account(0).await.unwrap());
    let (endpoints, admin_key) = (cluster.endpoints().join(","), cluster.admin_key());
    user.write("admin.key", admin_key);
    user.write("api.key", &account.key);
    user.write("node.toml", &format!("[admin_key]\nplain = '{admin_key}'"));
    let keys = "--admin-key-file admin.key --api-key-file api.key";
    user.run(&format!("context add c --endpoint {endpoints} {keys}"), 0);
    let anchor = user.json("anchor create --lat=1 --lon=2 --property=name=Hideout --context c");
    let http = cluster.nodes()[0].http_address;
    let line = format!("debug bundle b.tar.gz --metrics {http} --config node.toml --context c");
    let written = user.json(&format!("{line} --timeout 60"));
    assert_eq!(written["failed"], serde_json::json!([]));

    let files = unpack(&user);
    let status: Value = serde_json::from_str(&files["cluster.json"]).unwrap();
    assert_eq!(status["nodes"], cluster.nodes().len());
    let logs = files.keys().filter(|name| name.ends_with("/log.json"));
    assert_eq!(logs.count(), cluster.nodes().len());
    let metrics = &files[&format!("http/127.0.0.1_{}/metrics.txt", http.port())];
    assert!(metrics.contains("anchorhold_build_info"));
    assert!(files["accounts.json"].contains(&account.name));
    assert!(files["config.toml"].contains("(given)"));
    let secrets = [admin_key, &account.key].map(|key| key.rsplit('_').next().unwrap());
    for hidden in secrets.into_iter().chain([anchor["id"].as_str().unwrap(), "Hideout"]) {
        assert_eq!(files.iter().find(|(_, text)| text.contains(hidden)), None, "{hidden}");
    }
    user.says(&line, CONFLICT, "exists already");
    assert_eq!(unpack(&user), files);
}

#[test]
fn a_bundle_is_written_when_nobody_answers_and_names_what_failed() {
    let (user, silent) = (User::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let address = silent.local_addr().unwrap();
    user.write("node.toml", "zone = 'b'");
    let flags = "--admin-key aha_0123456789abcdef0123 --timeout 200ms --config node.toml";
    let (table, _) = user.run(&format!("debug bundle b.tar.gz --endpoint {address} {flags}"), 0);
    let files = unpack(&user);
    assert_eq!(files.keys().collect::<Vec<_>>(), ["config.toml", "manifest.json"]);
    for part in ["cluster.json", "shards.json", "--metrics"] {
        assert!(files["manifest.json"].contains(part) && table.contains(part), "{part}: {table}");
    }
}
