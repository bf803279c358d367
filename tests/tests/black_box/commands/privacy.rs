//! Restricted anchors and subjects on the command line.

use serde_json::json;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn an_anchor_stays_restricted_through_files_until_its_creator_is_erased() {
    let (cluster, directory) = (shared().await, tempfile::tempdir().unwrap());
    let account = cluster.account(2).await.unwrap();
    let shell = Shell::new(&cluster, &account);
    let run = |line: &str| shell.json(&Vec::from_iter(line.split(' ')));
    let fails = |line: &str, code, why| shell.fails(&Vec::from_iter(line.split(' ')), code, why);
    let token = |flags: &str| {
        format!("--api-key {}", text(&run(&format!("token create --own {flags}"))["token"]))
    };
    let (ann, bob, cyd) =
        (token("ann --known-ids"), token("bob --group kin --search"), token("cyd"));
    let shown = run(&format!("token show {bob}"));
    assert_eq!(json!([shown["groups"], shown["known_ids"]]), json!([["kin"], false]));
    let with_maps = token("dan --known-ids --maps");
    let maps = [&ann, &with_maps, &cyd, &bob, &token("dan --maps"), &token("dan --search --maps")]
        .map(|it| run(&format!("token show {it}"))["maps"].clone());
    assert_eq!(maps, [false, true, false, false, true, true]);
    fails("token create dan --known-ids --search", 2, "--search");
    fails(&format!("anchor list {cyd}"), 1, "--search");
    fails(&format!("locate --near 1,2 {ann}"), 1, "PERMISSION_DENIED");

    let note = run(&format!("anchor create --lat=1 --lon=2 --audience group:kin {ann}"));
    let id = text(&note["id"]);
    let is_restricted = || {
        assert_eq!(run(&format!("anchor get {id} {bob}"))["audience"], json!(["group:kin"]));
        fails(&format!("anchor get {id} {cyd}"), NOT_FOUND, id);
    };
    is_restricted();
    assert_eq!(run(&format!("anchor count --linked-to {id} {ann}"))["anchors"], 0);
    for name in ["ann.csv", "ann.ndjson", "ann.geojson"] {
        let file = directory.path().join(name).display().to_string();
        assert_eq!(run(&format!("export {file} --creator ann"))["anchors"], 1);
        run(&format!("anchor rm {id}"));
        run(&format!("import {file} --keep-ids"));
        is_restricted();
    }
    run(&format!("anchor update {id} --clear-audience {ann}"));
    run(&format!("anchor get {id} {cyd}"));

    let other = run(&format!("anchor create --lat=1 --lon=2 {cyd}"));
    assert_eq!(run("subject erase ann --dry-run")["matched"], 1);
    assert_eq!(run("subject erase ann --yes")["anchors_removed"], 1);
    fails(&format!("anchor get {id}"), NOT_FOUND, id);
    let get_other = format!("anchor get {} {ann}", text(&other["id"]));
    fails(&get_other, 1, "SUBJECT_BLOCKED");
    run("subject unblock ann");
    assert_eq!(run(&get_other), other);

    // An import leaves out what was erased, and takes what she has stored since.
    let later = run(&format!("anchor create --lat=1 --lon=2 {ann}"));
    for name in ["ann.csv", "ann.ndjson", "ann.geojson"] {
        let file = directory.path().join(name).display().to_string();
        let import = || {
            let imported = run(&format!("import {file} --keep-ids"));
            json!([imported["anchors"], imported["erased"]])
        };
        assert_eq!(import(), json!([0, 1]));
        std::fs::remove_file(&file).unwrap();
        run(&format!("export {file} --creator ann"));
        run(&format!("anchor rm {}", text(&later["id"])));
        assert_eq!(import(), json!([1, 0]));
    }
    fails(&format!("anchor get {id}"), NOT_FOUND, id);
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_becomes_public_or_unreachable_without_a_word() {
    let (cluster, directory) = (shared().await, tempfile::tempdir().unwrap());
    let shell = Shell::new(&cluster, &cluster.account(1).await.unwrap());
    let create = ["anchor", "create", "--lat=1", "--lon=2", "--alias=diary", "--audience"];
    shell.fails(&[&create[..], &["group:day, group:night"]].concat(), 2, "each group by itself");
    shell.fails(&["token", "create", "bob", "--group", " day"], 2, "space");
    shell.json(&[&create[..], &["creator"]].concat());
    let file = directory.path().join("names.csv").display().to_string();
    std::fs::write(&file, "code,name,audience\ndiary,My diary,\n").unwrap();
    let update = ["import", &file, "--column", "alias=code", "--update"];
    let audience = || shell.json(&["anchor", "get", "alias:diary"])["audience"].clone();
    shell.json(&[&update[..], &["--column", "audience="]].concat());
    for flags in [&["--dry-run"][..], &[]] {
        shell.fails(&[&update[..], flags].concat(), 2, "\"diary\" public; give --make-public");
        assert_eq!(audience(), json!(["creator"]));
    }
    assert_eq!(shell.json(&[&update[..], &["--skip-bad"]].concat())["rows_skipped"], 1);
    assert_eq!(audience(), json!(["creator"]));
    shell.json(&[&update[..], &["--make-public"]].concat());
    assert!(audience().is_null());
}
