//! One of the two sides runs the previous release, whose binary `ANCHORHOLD_PREVIOUS_BINARY` names. That
//! release ends the side that it takes for outdated.

use std::fs;

use anchorhold_tests::binary;
use anchorhold_tests::cluster::reserve_nodes;
use anchorhold_tests::input::required_path;

use super::{Move, Side};
use crate::copies::{Site, USAGE, exits};

/// The stopped old machine of one node and the running new one, both on the previous release.
async fn move_one_node() -> (Move, Side, Side) {
    let site = Site::start_with(required_path("ANCHORHOLD_PREVIOUS_BINARY"), 1).await;
    let (mut test, mut old) = Move::prepare(site).await;
    old.stop().await;
    let mut new = old.copy();
    new.serve(&mut test.site).await;
    test.write(&new, 5).await;
    (test, old, new)
}

fn upgrade(test: &mut Move, side: &Side) {
    test.site.cluster.set_binary(&side.nodes[0].name, Some(binary::anchorhold().unwrap()));
}

#[tokio::test]
#[ignore = "needs ANCHORHOLD_PREVIOUS_BINARY"]
async fn an_upgraded_moved_node_reports_its_old_machine_and_can_be_rolled_back() {
    let _permit = reserve_nodes(2).await;
    let (mut test, mut old, mut new) = move_one_node().await;
    new.stop().await;
    upgrade(&mut test, &new);
    new.serve(&mut test.site).await;
    old.serve(&mut test.site).await;
    test.check_reports(&new, &old, "other").await;
    test.write(&new, 5).await;
    test.check_serves(&old, 10).await;
    test.check_serves(&new, 20).await;

    old.stop().await;
    new.stop().await;
    test.site.cluster.set_binary(&new.nodes[0].name, None);
    new.serve(&mut test.site).await;
    test.check_serves(&new, 20).await;
}

#[tokio::test]
#[ignore = "needs ANCHORHOLD_PREVIOUS_BINARY"]
async fn a_directory_that_the_previous_release_has_refused_stays_so_until_that_is_lifted() {
    let _permit = reserve_nodes(2).await;
    let (mut test, mut old, new) = move_one_node().await;
    old.boot_next(&mut test.site);
    exits(&old.running[0], &old.nodes[0], &new.nodes[0]).await;
    old.kill();
    upgrade(&mut test, &old);
    assert_eq!(test.site.refused(&old.nodes[0], &new.nodes[0]).await, USAGE);

    // The two now call each other, and neither exits.
    fs::remove_file(old.nodes[0].data_dir.join("refused-copy")).unwrap();
    old.serve(&mut test.site).await;
    test.check_reports(&old, &new, "other").await;
    test.check_serves(&old, 10).await;
    test.check_serves(&new, 15).await;
}
