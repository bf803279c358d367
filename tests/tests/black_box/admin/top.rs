//! `anchorhold top` on a cluster that is in use.

use anchorhold_tests::cluster::shared;

use super::User;

#[tokio::test(flavor = "multi_thread")]
async fn top_shows_an_accounts_calls_and_errors_from_all_nodes() {
    let cluster = shared().await;
    let (user, account) = (User::new(), cluster.account(0).await.unwrap());
    let endpoints = cluster.endpoints().join(",");
    let as_account = format!("--endpoint {endpoints} --api-key {}", account.key);
    let line =
        format!("top --endpoint {endpoints} --admin-key {} --timeout 60", cluster.admin_key());
    // `top` shows the last 5 to 10 s, so the calls go on while it runs.
    let top = std::thread::scope(|scope| {
        let calls = || {
            let anchor = user.json(&format!("anchor create --lat=1 --lon=2 {as_account}"));
            let remove = format!("anchor rm {} {as_account}", anchor["id"].as_str().unwrap());
            user.run(&remove, 0);
            user.run(&remove, super::NOT_FOUND);
        };
        calls();
        let top = scope.spawn(|| user.json(&line));
        while !top.is_finished() {
            calls();
        }
        top.join().unwrap()
    });
    let accounts = top["accounts"].as_array().unwrap();
    let own = accounts.iter().find(|row| row["name"] == account.name.as_str()).unwrap();
    let figure = |name: &str| own[name].as_f64().unwrap();
    assert!(0.0 < figure("errors_per_second"), "{own}");
    assert!(figure("errors_per_second") < figure("calls_per_second"), "{own}");
    assert!(0.0 < figure("p50_ms") && figure("p50_ms") <= figure("p99_ms"), "{own}");
    assert!(!top["shards"].as_array().unwrap().is_empty());
    let nodes = top["nodes"].as_array().unwrap();
    assert_eq!(nodes.iter().filter(|node| node["error"].is_null()).count(), cluster.nodes().len());
    assert!(user.run(&line, 0).0.starts_with("NODE"), "without a terminal it prints once");
}
