//! Searches on the command line, with and without a height.

use anchorhold_tests::cluster::shared;
use serde_json::Value;

use super::{NOT_FOUND, Shell, USAGE, list, text};

/// Names and rounded distances.
fn found(result: &Value) -> Vec<String> {
    let one = |anchor: &Value| {
        format!(
            "{} {:.0}",
            text(&anchor["properties"]["name"]),
            anchor["distance_m"].as_f64().unwrap()
        )
    };
    list(&result["anchors"]).iter().map(one).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_point_without_a_height_is_searched_horizontally_and_a_cut_is_told() {
    let cluster = shared().await;
    let shell = Shell::new(&cluster, &cluster.account(0).await.unwrap());
    let dir = tempfile::tempdir().unwrap();
    for case in ["01-near-without-height.csv", "17-radius-cut-at-k.csv"] {
        // An import writes its checkpoint beside the file.
        let copy = dir.path().join(case);
        std::fs::copy(format!("{}/cases/{case}", env!("CARGO_MANIFEST_DIR")), &copy).unwrap();
        shell.json(&["import", copy.to_str().unwrap()]);
    }
    let locate =
        |line: &str| shell.json(&[&["locate"], &*Vec::from_iter(line.split(' '))].concat());
    let told = |line: &[&str]| String::from_utf8(shell.run(line).stderr).unwrap();

    let all = locate("--near 47.377,8.54 --radius-m 100");
    assert_eq!(found(&all), ["Front door 0", "Hill bench 30", "River steps 67"]);
    assert_eq!(all["truncated"], false);
    assert_eq!(found(&locate("--near 47.377,8.54,0 -k 1")), ["River steps 452"]);
    let hint = told(&["locate", "--near=47.377,8.54,0", "--radius-m=100"]);
    assert!(hint.contains("0.00 m away horizontally"), "{hint}");
    assert_eq!(
        list(&shell.json(&["anchor", "ls", "--near=47.377,8.54", "--radius-m=50"])).len(),
        2
    );
    assert_eq!(
        found(&locate("--near 47.377,8.54 --radius-m 100 --heights ,450")),
        ["River steps 67"]
    );
    assert_eq!(found(&locate("--near 47.377,8.54 --radius-m 20 --accuracy-m 15")).len(), 2);
    let door = text(&all["anchors"][0]["id"]);
    assert_eq!(
        found(&locate(&format!("--near-anchor {door} --horizontal -k 1"))),
        ["Hill bench 30"]
    );

    let cut = locate("--near 10,20,5 --radius-m 50");
    assert_eq!((list(&cut["anchors"]).len(), &cut["truncated"]), (10, &Value::Bool(true)));
    assert!(told(&["locate", "--near=10,20,5", "--radius-m=50"]).contains("raise -k"));
    assert_eq!(locate("--near 10,20,5 --radius-m 50 -k 12")["truncated"], false);

    shell.json(&[
        "anchor",
        "create",
        "--space=7",
        "--x=3",
        "--y=4",
        "--z=12",
        "--property=name=Shelf",
    ]);
    assert_eq!(found(&locate("--space 7 --near 0,0")), ["Shelf 5"]);
    assert_eq!(found(&locate("--space 7 --near 0,0,0")), ["Shelf 13"]);
    assert_eq!(list(&locate("--space 7 --within 0,0,5,5")["anchors"]).len(), 1);

    shell.fails(&["locate", "--near=47,8", "--heights=5,1"], USAGE, "heights.max_m");
    shell.json(&["anchor", "delete", door]);
    shell.fails(&["locate", "--near-anchor", door], NOT_FOUND, "ANCHOR_NOT_FOUND");
}
