//! An administrator's mistakes with clocks and files lose nothing silently.

use std::fs;

use anchorhold_cluster::http_get;
use anchorhold_tests::cluster::reserve_nodes;
use anchorhold_tests::wait::until;
use serde_json::{Value, json};

use super::{CONFLICT, Scene, UNHEALTHY, USAGE, written};

const TROUBLESHOOTING: &str = include_str!("../../../../../docs/operate/troubleshooting.md");
/// From today, well past the year 2100.
const CENTURY_DAYS: i64 = 36_500;
const EXPIRING: &str = "anchor create --lat 1 --lon 2 --expire-time 2100-01-01T00:00:00Z";

impl Scene {
    fn json(&self, words: &str) -> Value {
        self.user.json(&self.line(words))
    }

    /// Repeats a command until it exits with this code, and returns its standard output.
    async fn until_exit(&self, words: &str, code: i32) -> String {
        until(words, || async {
            let output = self.user.command(&self.line(words)).output().unwrap();
            let printed = String::from_utf8_lossy(&output.stdout).into_owned();
            if output.status.code() == Some(code) { Ok(printed) } else { Err(output) }
        })
        .await
    }

    /// Waits for a sweep. It erases old request ids in one batch with the anchors that are due.
    async fn until_swept(&self) {
        until("a sweep", || async {
            let metrics = http_get(self.http, "/metrics").await.unwrap().body;
            let swept =
                metrics.lines().find_map(|it| it.strip_prefix("anchorhold_swept_rows_total "));
            if swept.is_some_and(|rows| rows != "0") { Ok(()) } else { Err("nothing is swept") }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: restarts a node and restores backups"]
async fn the_manual_brings_back_the_anchors_that_a_wrong_clock_has_hidden() {
    let _permit = reserve_nodes(1).await;
    let mut scene = Scene::start(0).await;
    scene.json(&format!("{EXPIRING} --alias early"));
    scene.back_up();
    scene.json(&format!("{EXPIRING} --alias unsaved"));
    scene.user.write("map", "landmarks");
    scene.json("anchor map put --format example/1 alias:unsaved map");
    let mut anchors =
        ["early", "unsaved"].map(|it| scene.json(&format!("anchor get alias:{it}"))).to_vec();

    scene.set_clock(CENTURY_DAYS).await;
    scene.json("account create other");
    scene.until_swept().await;
    scene.set_clock(0).await;
    scene.json("anchor create --lat 1 --lon 2 --alias late --creator ann");
    anchors.push(scene.json("anchor get alias:late"));
    assert_eq!(scene.user.run(&scene.line("anchor count"), 0).0.trim(), "1");
    let status = scene.until_exit("cluster status --check", UNHEALTHY).await;
    for words in ["the time of shard", "(app)", "the catalog's time is 21"] {
        assert!(status.contains(words), "{status}");
    }
    let refused = scene.user.command(&scene.line(EXPIRING)).output().unwrap().stderr;
    let refused = String::from_utf8(refused).unwrap();
    let (_, restored) =
        scene.user.run(&scene.line("backup restore vault --missing-only"), CONFLICT);
    for words in [refused, restored] {
        assert!(words.contains("shard's time, 21") && words.contains("clock"), "{words}");
    }

    let section = TROUBLESHOOTING.split("\n## ").find(|it| it.starts_with("A clock was ahead"));
    for step in section.unwrap().lines().filter_map(|it| it.trim().strip_prefix("$ anchorhold ")) {
        let step = step.replace("my-app", "app");
        if step.ends_with("--check") {
            scene.until_exit(&step, 0).await;
        } else {
            scene.user.run(&scene.line(&step), 0);
        }
    }
    for (alias, anchor) in ["early", "unsaved", "late"].into_iter().zip(anchors) {
        assert_eq!(scene.json(&format!("anchor get alias:{alias}")), anchor);
    }
    scene.json(EXPIRING);

    // An erasure covers the anchor that is dated a century ahead.
    scene.json("subject erase ann --yes");
    assert_eq!(scene.json("backup restore rescue --missing-only")["accounts"][0]["erased"], 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: restarts a node and restores backups"]
async fn a_lost_map_fails_the_check_and_a_flag_restores_everything_else() {
    let _permit = reserve_nodes(1).await;
    const DAMAGED: i32 = 7;
    let scene = Scene::start(0).await;
    let door = scene.json("anchor create --lat 1 --lon 2 --alias door")["id"].clone();
    scene.json("anchor create --lat 1 --lon 2 --alias lamp");
    scene.user.write("map", "landmarks");
    scene.json("anchor map put --format example/1 alias:door map");
    scene.user.says(&scene.line("backup create s3:vault/maps"), USAGE, "s3://vault/maps");
    assert!(!scene.user.path("s3:vault").exists());
    let vault = scene.user.path("").canonicalize().unwrap().join("vault");
    scene.user.says(&scene.line("backup create vault"), 0, vault.to_str().unwrap());
    fs::remove_dir_all(scene.user.path("vault/maps")).unwrap();
    scene.user.says("backup status vault --check --max-age 1d", DAMAGED, "maps/");
    // The cluster's copy of the map is not overwritten.
    scene.json("anchor map put --format example/2 alias:door map");
    let kept = scene.json("backup restore vault --overwrite --allow-missing-maps");
    assert_eq!((&kept["accounts"][0]["kept"], &kept["without_map"]), (&json!(1), &json!(0)));

    scene.json("account delete app --yes");
    scene.user.says(&scene.line("backup restore vault"), DAMAGED, "--allow-missing-maps");
    let restored = scene.json("backup restore vault --allow-missing-maps");
    assert_eq!(restored["accounts"][0]["restored"], 2);
    assert_eq!(restored["without_map_ids"], json!([door]));
    let again = scene.line("backup restore vault --missing-only --allow-missing-maps");
    scene.user.says(&again, 0, door.as_str().unwrap());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: restarts a node and restores backups"]
async fn a_node_whose_log_is_cleared_stops_and_names_the_file() {
    let _permit = reserve_nodes(1).await;
    let mut scene = Scene::start(0).await;
    for file in fs::read_dir(scene.user.path("anchorhold-data/log")).unwrap() {
        fs::remove_file(file.unwrap().path()).unwrap();
    }
    let line = written(&scene.user, "log", "anchorhold: stopped: ", 1).await;
    assert!(
        line.contains("anchorhold-data/log/") && line.contains(".segment was removed"),
        "{line}"
    );
    // `wait` would close it, which asks the node for a clean exit.
    let _stdin = scene.node.0.stdin.take();
    assert_eq!(scene.node.0.wait().unwrap().code(), Some(70));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: restores backups under a shifted clock"]
async fn expired_anchors_come_back_without_an_expiry_and_erased_ones_do_not() {
    let _permit = reserve_nodes(1).await;
    let mut scene = Scene::start(-10).await;
    // The command counts from its own clock, which is not shifted.
    let create = "anchor create --lat 1 --lon 2 --expire-time 1h";
    let door = scene.json(&format!("{create} --alias door"))["id"].clone();
    scene.user.write("map", "landmarks");
    scene.json("anchor map put --format example/1 alias:door map");
    scene.json(&format!("{create} --creator ann"));
    let lasting = scene.json(&format!("{EXPIRING} --alias lasting"));
    let restore = format!("backup restore vault {} --missing-only", scene.back_up());
    scene.json("subject erase ann --yes");
    scene.back_up();
    scene.set_clock(1).await;
    // A write moves the shard's time on.
    scene.json("anchor update alias:lasting --tag new");
    assert_eq!(scene.user.run(&scene.line("anchor count"), 0).0.trim(), "1");

    let (_, words) = scene.user.run(&scene.line(&restore), 0);
    for hint in ["2 anchors whose expiry has passed; --clear-expire-time", "version; --overwrite"] {
        assert!(words.contains(hint), "{words}");
    }
    for restored in [1, 2] {
        let done = scene.json(&format!("{restore} --clear-expire-time"));
        let counts = ["restored", "expired", "erased"].map(|it| done["accounts"][0][it].clone());
        assert_eq!(counts, [restored, 0, 1]);
        let back = scene.json("anchor get alias:door");
        assert_eq!((&back["id"], &back["expire_time"]), (&door, &Value::Null));
        assert_eq!(back["feature_map"]["size_bytes"], 9);
        assert_eq!(scene.json("anchor get alias:lasting")["expire_time"], lasting["expire_time"]);
        scene.json("account delete app --yes");
    }
}
