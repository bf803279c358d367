//! The runbook for a lost paired region.

use anchorhold_client::v1;
use anchorhold_tests::cluster::reserve_nodes;
use anchorhold_tests::wait::until;
use serde_json::json;

use super::page::{Runbook, SpareKey};
use super::{CONFLICT, FAILED, NOT_FOUND, UNAVAILABLE, UNCONFIRMED, map_of, sdk, start};
use crate::regions::terminal::Terminal;
use crate::regions::topology;

const UNHEALTHY: i32 = 3;

/// What north has acknowledged and south has not received.
struct LostWrites {
    /// An anchor with a feature map.
    created: String,
    /// An anchor that took the alias `door` of a deleted one.
    new_door: String,
    /// An anchor that got the tag `later`.
    updated: String,
    revoked: SpareKey,
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: runs the runbook for a lost region"]
async fn the_runbook_brings_back_lost_anchors_and_no_erased_ones() {
    let _permit = reserve_nodes(6).await;
    let mut regions = topology(&[("south", &["d", "e", "f"])]);
    regions.regions[0].name = "north".to_owned();
    let terminal = &start(regions, 1).await;
    let lost = lose_north(terminal).await;
    let nodes = terminal.state().nodes;
    let runbook = Runbook { terminal, survivor: nodes[3].client_address.to_string() };
    let [plan, apply, revoke, erase, repair, check, fail_back] =
        runbook.commands("A paired region is lost");

    let printed = terminal.eventually(&plan).await;
    assert!(printed.contains("my-app") && printed.trim_end().ends_with(&apply), "{printed}");
    assert!(terminal.eventually(&apply).await.contains("1 of 1 shards are served by south"));
    for id in [&lost.created, &lost.new_door] {
        terminal.fails(&format!("anchor get {id}"), NOT_FOUND, "ANCHOR_NOT_FOUND");
    }
    // Only the erasure that reported success has outlasted the failover.
    assert!(!runbook.has_anchors_of("ann") && runbook.has_anchors_of("bob"));
    terminal.fails("token create ann", FAILED, "SUBJECT_BLOCKED");

    runbook.revoke(&revoke, &lost.revoked).await;
    runbook.erase(&erase, "bob").await;
    // Only the old disks have cyd's anchor.
    runbook.erase(&erase, "cyd").await;
    assert!(terminal.stdout(&repair).starts_with("1 anchor with an alias checked"));

    terminal.stdout("region start north --salvage");
    runbook.salvage(&nodes[0].name, &lost.new_door, "door").await;
    assert_eq!(
        terminal.json("import lost.ndjson --keep-ids --feature-maps lost-maps")["erased"],
        1
    );
    assert!(!["ann", "bob", "cyd"].into_iter().any(|name| runbook.has_anchors_of(name)));
    assert!(terminal.read("lost.ndjson").contains("later"));
    assert!(!terminal.stdout(&format!("anchor get {}", lost.updated)).contains("later"));
    let salvaged = terminal.stdout("export --no-feature-maps");
    assert_eq!(salvaged.lines().count(), 3, "{salvaged}");

    terminal.fails(&check, UNHEALTHY, "no copy");
    terminal.stdout("region start north --empty");
    terminal.eventually(&check).await;
    assert!(terminal.eventually(&fail_back).await.contains("served by north. Nothing was lost."));
    assert_eq!(terminal.stdout("export --no-feature-maps"), salvaged);
    let request = v1::GetFeatureMapRequest { id: lost.created.clone(), read: None };
    let stored = sdk(terminal).await.get_feature_map(request).await.unwrap();
    assert_eq!(stored.feature_map, Some(map_of(&lost.created)));
}

/// Pairs the regions and erases ann. Then writes and erases bob while south is down, kills north,
/// and starts south again.
async fn lose_north(terminal: &Terminal) -> LostWrites {
    let create = |flags: &str| {
        let anchor = terminal.json(&format!("anchor create --lat=1 --lon=2 {flags}"));
        anchor["id"].as_str().unwrap().to_owned()
    };
    let [updated, ..] =
        ["--tag early", "--alias door", "--creator ann", "--creator bob"].map(create);
    let revoked = SpareKey::create(terminal);
    terminal.stdout("region pair north south --wait");
    until("the catalog's voters are in north", || async {
        let status = terminal.json("region status");
        if status["catalog_regions"] == json!(["north"]) { Ok(()) } else { Err(status) }
    })
    .await;
    terminal.eventually("subject erase ann --yes").await;

    terminal.stdout("region kill south");
    terminal.fails("subject erase bob --yes", CONFLICT, "ERASURE_NOT_COPIED");
    assert_eq!(terminal.stdout("export --creator bob"), "");
    terminal.fails(&format!("account key revoke my-app {}", revoked.id), UNAVAILABLE, UNCONFIRMED);
    terminal.stdout(&format!("anchor put --id {updated} --tag later"));
    terminal.stdout("anchor rm alias:door");
    let [created, new_door, _] = ["--tag mapped", "--alias door", "--creator cyd"].map(create);
    let (id, feature_map) = (created.clone(), Some(map_of(&created)));
    let request = v1::SetFeatureMapRequest { id, feature_map, ..Default::default() };
    sdk(terminal).await.set_feature_map(request).await.unwrap();

    terminal.stdout("region kill north");
    terminal.start_without_waiting("south");
    LostWrites { created, new_door, updated, revoked }
}
