//! `anchor create`, `update` and `delete`, and stored text on a terminal.

use serde_json::json;

use super::*;

/// Clears the screen, forges a row and reverses what follows.
const HOSTILE: &str = "\x1b[2J\nforged\u{9b}\u{202e}";
const SHOWN: &str = r"\u001b[2J\nforged\u009b\u202e";

/// Both streams of a command for people.
fn for_people(shell: &Shell, line: &[&str]) -> String {
    let mut command = Command::new(binary::anchorhold().unwrap());
    command.args(line).args(["--endpoint", &shell.endpoints, "--api-key", &shell.api_key]);
    let output = command.output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_changes_what_is_given_and_every_verb_has_a_json_result() {
    let cluster = shared().await;
    let shell = Shell::new(&cluster, &cluster.account(0).await.unwrap());
    let words = |line: &'static str| line.split(' ').collect::<Vec<_>>();
    let created = shell.json(&words(
        "anchor create --lat=1 --lon=2 --height=3 --orientation=[0,0,0.6,0.8] --tag=a \
         --property=name=Door --horizontal-accuracy=4 --expire-time=7d",
    ));
    let (id, etag) = (text(&created["id"]), text(&created["etag"]));
    let update = |line| shell.json(&[vec!["anchor", "update", id], words(line)].concat());
    let raised = update("--height=5 --vertical-accuracy=6 --quality=0.5");
    for (name, value) in [("height_m", 5.0), ("vertical_accuracy_m", 6.0), ("quality", 0.5)] {
        assert_eq!(raised[name], value, "{name}");
    }
    for name in words("latitude orientation tags properties horizontal_accuracy_m expire_time") {
        assert!(raised[name] == created[name] && !raised[name].is_null(), "{name}");
    }
    let cleared = update("--clear-tags --clear-expire-time");
    assert!(cleared["expire_time"].is_null() && cleared["tags"][0].is_null(), "{cleared}");
    shell.fails(&["anchor", "update", id, "--tag=b", "--etag", etag], CONFLICT, "ETAG_MISMATCH");
    assert_eq!(shell.json(&["anchor", "ls"]), json!([cleared]));

    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("map").to_str().unwrap().to_owned();
    std::fs::write(&file, vec![7; 1 << 20]).unwrap();
    shell.json(&["anchor", "map", "put", id, &file, "--format=orb/1"]);
    let fetched = json!({"id": id, "file": file, "format": "orb/1", "size_bytes": 1 << 20});
    assert_eq!(shell.json(&["anchor", "map", "get", id, &file]), fetched);
    assert_eq!(shell.json(&["anchor", "delete", id]), json!({"removed": [id]}));
}

#[tokio::test(flavor = "multi_thread")]
async fn single_properties_are_set_and_removed() {
    let cluster = shared().await;
    let shell = Shell::new(&cluster, &cluster.account(0).await.unwrap());
    let properties = ["--property=kept=1", "--property=old=2", "--property=a.`b c=3"];
    let created =
        shell.json(&[&["anchor", "create", "--lat=1", "--lon=2"][..], &properties].concat());
    let change = ["--remove-property=old", "--remove-property=a.`b c", "--property=größe=4"];
    let changed = shell.json(&[&["anchor", "update", text(&created["id"])][..], &change].concat());
    assert_eq!(changed["properties"], json!({"kept": "1", "größe": "4"}));
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_text_cannot_control_a_terminal() {
    let cluster = shared().await;
    let shell = Shell::new(&cluster, &cluster.account(0).await.unwrap());
    let (tag, property) = (format!("--tag={HOSTILE}"), format!("--property={HOSTILE}={HOSTILE}"));
    let created = shell.json(&["anchor", "create", "--lat=1", "--lon=2", &tag, &property]);
    assert_eq!(created["properties"][HOSTILE], HOSTILE);
    let id = text(&created["id"]);
    for line in [
        &["anchor", "get", id][..],
        &["anchor", "ls"],
        &["locate", "--near=1,2,0"],
        &["anchor", "get", id, "-o", "json"],
        &["anchor", "get", HOSTILE],
        &["anchor", "ls", "--limit", HOSTILE],
    ] {
        let shown = for_people(&shell, line);
        let is_raw = shown.contains(['\x1b', '\u{9b}', '\u{202e}']) || shown.contains("\nforged");
        assert!(shown.contains(SHOWN) && !is_raw, "{line:?}: {shown:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_prints_lines_and_continues_from_its_token_file() {
    let cluster = shared().await;
    let shell = Shell::new(&cluster, &cluster.account(2).await.unwrap());
    let dir = tempfile::tempdir().unwrap();
    let file = format!("--token-file={}", dir.path().join("token").display());
    let watch = ["anchor", "watch", "--tag=a", "--existing", "--limit=1", &file];
    let name = format!("--property=name={HOSTILE}");
    let created = shell.json(&["anchor", "create", "--lat=1", "--lon=2", "--tag=a", &name]);
    let output = shell.run(&watch);
    assert!(output.status.success(), "{output:?}");
    let lines = String::from_utf8(output.stdout).unwrap();
    let lines: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let [.., event, progress] = &lines[..] else { panic!("{lines:?}") };
    assert_eq!((text(&event["type"]), &event["anchor"]), ("existing", &created));
    let token = text(&progress["resume_token"]);

    shell.json(&["anchor", "create", "--lat=1", "--lon=2", "--tag=b"]);
    shell.json(&["anchor", "rm", text(&created["id"])]);
    let shown = for_people(&shell, &watch);
    let rows: Vec<&str> = shown.lines().collect();
    assert!(rows.len() == 2 && rows[1].contains("deleted") && rows[1].ends_with(SHOWN), "{shown}");
    shell.fails(&["anchor", "watch", "--tag=b", "--resume", token], USAGE, "RESUME_TOKEN_INVALID");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_that_catches_up_once_names_its_ranges_and_ends_by_itself() {
    let cluster = shared().await;
    let shell = Shell::new(&cluster, &cluster.account(2).await.unwrap());
    let dir = tempfile::tempdir().unwrap();
    let file = format!("--token-file={}", dir.path().join("token").display());
    let watch =
        ["anchor", "watch", "--property=site=a", "--existing", "--catch-up", "--once", &file];
    let run = || {
        let output = shell.run(&watch);
        assert!(output.status.success(), "{output:?}");
        let lines = String::from_utf8(output.stdout).unwrap();
        let lines = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        Vec::from_iter(lines.filter(|line| line["type"] != "progress"))
    };
    let created = shell.json(&["anchor", "create", "--lat=1", "--lon=2", "--property=site=a"]);
    let id = text(&created["id"]);
    let [existing, listed] = run().try_into().unwrap();
    assert_eq!((text(&existing["type"]), &existing["anchor"]), ("existing", &created));
    assert_eq!((text(&listed["type"]), &listed["unchanged"]), ("listed", &json!([])));
    assert!((text(&listed["start"])..text(&listed["end"])).contains(&id), "{listed}");
    assert!(run().is_empty());

    let moved = shell.json(&["anchor", "update", id, "--property=site=b"]);
    let [left] = run().try_into().unwrap();
    assert_eq!(text(&left["type"]), "left");
    assert_eq!((&left["anchor"], &left["anchor_after"]), (&created, &moved));
    shell.fails(&["anchor", "watch", "--once"], USAGE, "--catch-up");
}
