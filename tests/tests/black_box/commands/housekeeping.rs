//! Importing by alias, `anchor count`, `anchor rm` by filter and `account delete`.

use serde_json::json;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_file_with_aliases_is_imported_once_and_removed_by_filter() {
    let cluster = shared().await;
    let shell = Shell::new(&cluster, &cluster.account(2).await.unwrap());
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let (file, export) = (path("assets.csv"), path("export.geojson"));
    let row = |n: u32| format!("A-{n},10,{},{}\n", n % 170, ["even", "odd"][n as usize % 2]);
    std::fs::write(
        &file,
        format!("asset,lat,lon,tags\n{}", (0..1_100).map(row).collect::<String>()),
    )
    .unwrap();
    let import = ["import", &file, "--column=alias=asset"];
    let stored = |line: &[&str]| {
        let result = shell.json(line);
        (number(&result["anchors"]), number(&result["stored_before"]))
    };
    let count =
        |filter: &[&str]| number(&shell.json(&[&["anchor", "count"], filter].concat())["anchors"]);
    assert_eq!(stored(&import), (1_100, 0));
    shell.fails(&import, 0, "1,100 rows not stored again");
    assert_eq!((count(&[]), count(&["--tag=odd"])), (1_100, 550));
    assert_eq!(shell.json(&["anchor", "update", "alias:A-7", "--height=3"])["alias"], "A-7");
    shell.fails(
        &["anchor", "create", "--lat=1", "--lon=2", "--alias=A-7"],
        CONFLICT,
        "ALIAS_EXISTS",
    );
    shell.json(&["export", &export]);

    shell.fails(&["anchor", "rm"], USAGE, "exactly one of");
    shell.fails(&["anchor", "rm", "alias:A-7", "--tag=even"], USAGE, "exactly one of");
    shell.fails(&["anchor", "rm", "--tag=odd"], USAGE, "would remove 550 anchors");
    let planned = shell.json(&["anchor", "rm", "--tag=odd", "--dry-run"]);
    assert_eq!((number(&planned["matched"]), list(&planned["first_anchors"]).len()), (550, 10));
    assert_eq!(shell.json(&["anchor", "rm", "--tag=odd", "--yes"])["anchors_removed"], 550);
    assert_eq!((count(&[]), count(&["--tag=odd"])), (550, 0));
    assert_eq!(stored(&import), (1_100, 550));

    // The odd ones have new ids by now.
    shell.fails(&["import", &export, "--keep-ids"], CONFLICT, "550 anchors not restored");
    assert_eq!(shell.json(&["anchor", "rm", "--all", "--yes"])["anchors_removed"], 1_100);
    assert_eq!(stored(&["import", &export, "--keep-ids"]), (1_100, 0));
    assert_eq!(shell.json(&["anchor", "get", "alias:A-7"])["height_m"], 3.0);
    assert_eq!(shell.json(&["anchor", "rm", "alias:A-7"]), json!({"removed": ["alias:A-7"]}));
    many_ids_are_removed_up_to_the_first_bad_one(&shell);
}

/// The anchors A-8 to A-1099 exist, and A-7 does not.
fn many_ids_are_removed_up_to_the_first_bad_one(shell: &Shell) {
    let aliases =
        |numbers: std::ops::Range<u32>| numbers.map(|it| format!("alias:A-{it}")).collect();
    let twice = shell.json(&["anchor", "get", "alias:A-1050"]);
    let cases: [(Vec<String>, &str); 3] = [
        (aliases(8..1_050), "alias:A-7"),
        (aliases(1_050..1_060), text(&twice["id"])),
        (aliases(1_060..1_070), "malformed"),
    ];
    for (before, bad) in cases {
        let mut line = vec!["anchor", "rm"];
        line.extend(before.iter().map(String::as_str).chain([bad, "alias:A-1099"]));
        let output = shell.run(&line);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && error.contains(&format!("cannot remove {bad}")),
            "{error}"
        );
        let result: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(result, json!({ "removed": before }));
    }
    assert_eq!(shell.json(&["anchor", "get", "alias:A-1099"])["alias"], "A-1099");
    assert_eq!(shell.json(&["anchor", "count"])["anchors"], 37);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_account_is_deleted_after_confirmation_and_again_without_harm() {
    let cluster = shared().await;
    let mut shell = Shell::new(&cluster, &cluster.account(0).await.unwrap());
    let created = shell.json(&["account", "create", "to-be-deleted"]);
    shell.api_key = text(&created["api_key"]).to_owned();
    shell.json(&["anchor", "create", "--lat=1", "--lon=2"]);
    shell.fails(&["account", "delete", "to-be-deleted"], USAGE, "with 1 anchor");
    for deleted_before in [false, true] {
        let deleted = shell.json(&["account", "delete", "to-be-deleted", "--yes"]);
        assert_eq!(
            (&deleted["account"], &deleted["deleted_before"]),
            (&created["number"], &json!(deleted_before))
        );
    }
    shell.fails(&["account", "delete", "never-there", "--yes"], NOT_FOUND, "ACCOUNT_NOT_FOUND");
    assert_ne!(shell.json(&["account", "create", "to-be-deleted"])["number"], created["number"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_stops_at_the_quota_and_goes_on_once_that_is_cleared() {
    let cluster = shared().await;
    let account = cluster.account(1).await.unwrap();
    let (mut shell, name) = (Shell::new(&cluster, &account), format!("+{}", account.number));
    shell.endpoints = cluster.endpoints().remove(0);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("rows.csv").to_str().unwrap().to_owned();
    let rows: String = (0..30).map(|row| format!("10,{row}\n")).collect();
    std::fs::write(&file, format!("lat,lon\n{rows}")).unwrap();

    shell.fails(&["account", "quota", "set", &name], USAGE, "--anchors");
    shell.fails(&["account", "quota", "set", &name, "--bytes=much"], USAGE, "MiB");
    shell.json(&["account", "quota", "set", &name, "--bytes=20MiB"]);
    let set = shell.json(&["account", "quota", "set", &name, "--anchors=20"]);
    let quota = json!({"anchors": 20, "bytes": 20 << 20, "calls_per_second": null,
        "creator_anchors": null, "creator_bytes": null});
    assert_eq!(set["quota"], quota);
    shell.fails(&["import", &file], UNAVAILABLE, "quota of 20 anchors, of which it uses 20");
    let accounts = shell.json(&["account", "list"]);
    let listed = list(&accounts).iter().find(|it| it["number"] == account.number).unwrap();
    assert_eq!((&listed["anchors"], &listed["quota"]), (&json!(20), &set["quota"]));

    assert!(shell.json(&["account", "quota", "clear", &name])["quota"]["anchors"].is_null());
    shell.json(&["import", &file]);
    assert_eq!(shell.json(&["account", "quota", "show", &name])["anchors"], 30);
}
