//! The commands that end a credential fail, and name the nodes, unless all have confirmed it.

use anchorhold_tests::cluster::TestCluster;
use anchorhold_tests::wait::until;

use crate::commands::Shell;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: kills nodes of its own cluster"]
async fn revoking_blocking_and_erasing_name_a_node_that_is_down() {
    let mut cluster = TestCluster::start("").await.unwrap();
    let account = cluster.account(1).await.unwrap();
    let shell = Shell::new(&cluster, &account);
    shell.json(&["account", "create", "acme", "--shards=1"]);
    let spare = shell.json(&["account", "key", "create", "acme", "--role=reader"]);
    let revoke = ["account", "key", "revoke", "acme", spare["key_id"].as_str().unwrap()];
    // The first node has bootstrapped the cluster, so its id is 1.
    cluster.kill(0).unwrap();
    let lines: [&[&str]; 5] = [
        &revoke,
        // A repetition finds no key.
        &revoke,
        // From its second run on, it revokes a key.
        &["account", "key", "rotate", "acme"],
        &["subject", "block", "ann"],
        &["subject", "erase", "bob", "--yes"],
    ];
    for line in lines {
        until("the command names the node", || async {
            let output = shell.command(line).output().unwrap();
            let is_named =
                String::from_utf8_lossy(&output.stderr).contains("stored, but not confirmed by n1");
            if output.status.code() == Some(6) && is_named {
                Ok(())
            } else {
                Err(format!("{output:?}"))
            }
        })
        .await;
    }
    let revoked = ["token", "show", "--api-key", spare["api_key"].as_str().unwrap()];
    shell.fails(&revoked, 1, "CREDENTIAL_INVALID");
}
