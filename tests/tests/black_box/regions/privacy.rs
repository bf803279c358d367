//! Audiences and links after the loss of a region.

use anchorhold_cluster::NodeExtras;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_restricted_anchor_stays_restricted_through_a_failover() {
    let _permit = reserve_nodes(6).await;
    let directory = tempfile::tempdir().unwrap();
    let regions = topology(&[("south", &["d", "e", "f"])]);
    let mut cluster = upgrade::prepare(directory.path(), regions, IMPATIENT);
    // A new cluster, which is finalized.
    for node in cluster.state().unwrap().nodes {
        cluster.set_extras(&node.name, NodeExtras::default());
    }
    cluster.start_all(|_| {}).await.unwrap();
    std::fs::write(directory.path().join("api.key"), "none").unwrap();
    let mut terminal = Terminal::new(cluster, directory);
    terminal.eventually("cluster status --check").await;
    let text = |value: Value, key: &str| value[key].as_str().unwrap().to_owned();
    terminal.api_key = text(terminal.json("account create app --region local"), "api_key");
    let create = "anchor create --lat 1 --lon 2 --creator ann --audience group:family";
    let id = text(terminal.json(create), "id");
    let links = vec![v1::Link { anchor_id: id.clone(), x_m: 0.3, ..Default::default() }];
    let note =
        v1::Anchor { pose: Some(v1::Pose::on_earth(1.0, 2.0, 0.0)), links, ..Default::default() };
    let north = sdk(terminal.state().endpoints()[..3].to_vec(), &terminal.api_key).await;
    let note = north.create_anchor(note).await.unwrap().anchor.unwrap();
    let [kin, stranger] = ["bob --group family", "eve"]
        .map(|terms| text(terminal.json(&format!("token create {terms}")), "token"));
    terminal.stdout("region pair local south --wait");
    terminal.eventually("region status --check").await;

    terminal.stdout("region kill local");
    terminal.eventually("region failover local --apply --confirm-stopped local").await;
    let south = terminal.state().endpoints().split_off(3);
    let seen = sdk(south.clone(), &kin).await.get_anchor(id.as_str()).await.unwrap();
    assert_eq!(seen.anchor.unwrap().audience, ["group:family"]);
    let kept = sdk(south.clone(), &kin).await.get_anchor(note.id.as_str()).await.unwrap();
    assert_eq!(kept.anchor.unwrap().links, note.links);
    let hidden = sdk(south, &stranger).await.get_anchor(id.as_str()).await.unwrap_err();
    assert_eq!(hidden.reason(), Some(Reason::AnchorNotFound));
}
