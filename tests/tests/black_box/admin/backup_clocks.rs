//! Backups of a node whose clock jumps.

mod mistakes;

use std::fs::{self, File};
use std::net::SocketAddr;
use std::process::{Child, Stdio};

use anchorhold_cluster::pick_ports;
use anchorhold_tests::cluster::reserve_nodes;
use anchorhold_tests::wait::until;
use serde_json::{Value, json};

use super::{CONFLICT, USAGE, User};

const UNHEALTHY: i32 = 3;
const DAY_MS: i64 = 86_400_000;

/// A process that is killed when this is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// One node with the account `app`.
struct Scene {
    node: Running,
    http: SocketAddr,
    user: User,
    /// The variables that commands need.
    variables: String,
    generation: u64,
}

fn spawn(user: &User, line: &str, log: &str) -> Running {
    let log = File::create(user.path(log)).unwrap();
    Running(user.command(line).stdin(Stdio::piped()).stderr(log).spawn().unwrap())
}

/// Waits until a file has these words so many times, and returns the first line with them.
async fn written(user: &User, file: &str, words: &str, count: usize) -> String {
    until(words, || async {
        let text = user.read(file);
        let line = text.lines().find(|line| line.contains(words)).map(str::to_owned);
        line.filter(|_| count <= text.matches(words).count()).ok_or(text)
    })
    .await
}

impl Scene {
    async fn start(offset_days: i64) -> Self {
        let user = User::new();
        user.write("admin.key", "aha_0123456789abcdef0");
        user.write("control.json", &json!({"clock_offset_ms": offset_days * DAY_MS}).to_string());
        let http = pick_ports(1).unwrap()[0];
        let line = "ANCHORHOLD_CHAOS_CONTROL=control.json start --exit-with-stdin --bootstrap one \
                    --client-address 127.0.0.1:0 --peer-address 127.0.0.1:0 \
                    --log-format json --admin-key-file admin.key";
        let node = spawn(&user, &format!("{line} --http-address {http}"), "log");
        let serves: Value =
            serde_json::from_str(&written(&user, "log", "this node serves", 1).await).unwrap();
        let endpoint = serves["client"].as_str().unwrap();
        let admin = format!("ANCHORHOLD_ENDPOINTS={endpoint} ANCHORHOLD_ADMIN_KEY_FILE=admin.key");
        let key = user.json(&format!("{admin} account create app"))["api_key"].clone();
        let variables = format!("{admin} ANCHORHOLD_API_KEY={}", key.as_str().unwrap());
        Self { node, http, user, variables, generation: 0 }
    }

    async fn set_clock(&mut self, offset_days: i64) {
        self.generation += 1;
        let wanted =
            json!({"generation": self.generation, "clock_offset_ms": offset_days * DAY_MS});
        self.user.write("next.json", &wanted.to_string());
        fs::rename(self.user.path("next.json"), self.user.path("control.json")).unwrap();
        until("the clock", || async {
            let answer: Value =
                serde_json::from_str(&self.user.read("control.applied.json")).unwrap_or_default();
            if answer["generation"] == self.generation { Ok(()) } else { Err(answer) }
        })
        .await;
    }

    fn line(&self, words: &str) -> String {
        format!("{} {words}", self.variables)
    }

    fn back_up(&self) -> String {
        self.user.json(&self.line("backup create vault"))["name"].as_str().unwrap().to_owned()
    }

    fn backups(&self) -> Vec<String> {
        let listed = self.user.json("backup list vault");
        listed.as_array().unwrap().iter().map(|it| it["name"].as_str().unwrap().into()).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: takes backups under a shifted clock"]
async fn old_points_and_one_from_the_future_mislead_no_command() {
    let _permit = reserve_nodes(1).await;
    let mut scene = Scene::start(-45).await;
    let oldest = scene.back_up();
    scene.set_clock(-2).await;
    let old = scene.back_up();
    let restore = scene.line("backup restore vault --overwrite --dry-run");
    scene.user.says(&format!("{restore} --at 3h"), 0, "ended 1day 2");
    scene.user.says("backup prune vault --keep 2m", USAGE, "write min, months or d");
    scene.user.says("backup prune vault --keep 2M", USAGE, "write min, months or d");
    scene.user.says("backup prune vault --keep 1y2m", USAGE, "write min, months or d");
    scene.user.run("backup prune vault --keep 1y2min", 0);
    assert_eq!(scene.backups(), [&*oldest, &old]);

    scene.set_clock(20).await;
    let future = scene.back_up();
    scene.set_clock(0).await;
    scene.user.says(&restore, CONFLICT, "--allow-future");
    assert_eq!(scene.user.json(&format!("{restore} --allow-future"))["backup"], future);
    let present = scene.back_up();
    let Scene { user, .. } = &scene;
    user.says("backup status vault --check --max-age 1h", UNHEALTHY, &future);
    user.says("backup status vault", 0, "in the future");
    user.says("backup verify vault", 0, "in the future");
    assert_eq!(user.json(&restore)["backup"], present);
    let recent = user.json("backup status vault")["accounts"][0]["newest_time"].clone();
    let (_, words) = user.run(&format!("{restore} --at {}", recent.as_str().unwrap()), 0);
    assert!(!words.contains("warning"), "{words}");
    user.run("backup prune vault --keep 1ms", 0);
    assert_eq!(scene.backups(), [present, future]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: takes backups under a shifted clock"]
async fn follow_prunes_nothing_by_a_clock_that_is_ahead_and_begins_anew_when_it_is_set_back() {
    let _permit = reserve_nodes(1).await;
    let mut scene = Scene::start(0).await;
    let first = scene.back_up();
    scene.set_clock(20).await;
    let line = scene.line("backup follow vault --interval 100ms --keep 7d");
    let _follow = spawn(&scene.user, &line, "follow.log");
    written(&scene.user, "follow.log", "pruned: 0 backups", 1).await;
    written(&scene.user, "follow.log", "adding increments", 2).await;
    assert_eq!(scene.backups()[0], first);

    scene.set_clock(0).await;
    written(&scene.user, "follow.log", "one of these clocks is wrong", 1).await;
    scene.user.json(&scene.line("anchor create --lat 1 --lon 2 --alias late"));
    let restore = scene.line("backup restore vault --missing-only --id alias:late --dry-run");
    until("a point with the anchor", || async {
        let output = scene.user.command(&restore).output().unwrap();
        if output.status.success() { Ok(()) } else { Err((output, scene.user.read("follow.log"))) }
    })
    .await;
    assert!(scene.backups().len() <= 3, "{:?}", scene.backups());
}
