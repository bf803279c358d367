//! Checks the outputs in `sdk/traces`, which the other SDKs replay. `UPDATE_EXPECT=1` writes them.

use std::path::Path;
use std::time::Duration;

use nalgebra::{Isometry3, Vector3};

use super::floor::Floor;
use super::found::Found;
use super::schedule::{Needs, Outcome, Schedule};
use super::search::SearchState;
use super::track::Track;
use crate::frame::{isometry, transform};
use crate::{Axes, Capture, v1};

/// The words of a line's input: a command, then `name=integer` or a flag.
struct Step<'a>(Vec<&'a str>);

impl Step<'_> {
    fn has(&self, flag: &str) -> bool {
        self.0.contains(&flag)
    }

    fn integer(&self, name: &str) -> i32 {
        let value = self.0.iter().find_map(|it| it.strip_prefix(name)?.strip_prefix('='));
        value.map_or(0, |it| it.parse().unwrap())
    }

    fn count(&self, name: &str) -> u32 {
        self.integer(name).try_into().unwrap()
    }
}

fn thousandths(value: i32) -> f64 {
    f64::from(value) / 1_000.0
}

fn pose(mm: i32, deg: i32) -> Isometry3<f64> {
    Isometry3::new(Vector3::x() * thousandths(mm), Vector3::y() * f64::from(deg).to_radians())
}

fn check(name: &str, mut run: impl FnMut(&Step<'_>) -> Vec<String>) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../sdk/traces/{name}.txt"));
    let (is_update, mut written) = (std::env::var_os("UPDATE_EXPECT").is_some(), String::new());
    for line in std::fs::read_to_string(&path).unwrap().lines() {
        let mut actual = line.split(" -> ").next().unwrap().to_owned();
        if !line.is_empty() && !line.starts_with('#') {
            let output = run(&Step(actual.split(' ').collect()));
            if !output.is_empty() {
                actual = format!("{actual} -> {}", output.join(" ").to_lowercase());
            }
        }
        assert!(is_update || actual == line, "expected {line}\n but got {actual}");
        written.extend([actual.as_str(), "\n"]);
    }
    if is_update {
        std::fs::write(path, written).unwrap();
    }
}

#[test]
fn schedule_follows_its_trace() {
    let (mut schedule, mut ms, mut mm, mut deg) = (Schedule::new(0.0, 0.0, false), 0, 0, 0);
    check("schedule", |step| {
        if step.has("new") {
            let [search, rest] = ["search_ms", "rest_ms"].map(|it| thousandths(step.integer(it)));
            (schedule, ms, mm, deg) = (Schedule::new(search, rest, step.has("ids")), 0, 0, 0);
        } else if step.has("ask") {
            schedule.ask();
        }
        let needs = Needs {
            has_anchors: step.has("anchors"),
            has_candidates: step.has("candidates"),
            has_doubts: step.has("doubts"),
        };
        let outcome = Outcome {
            has_trusted: step.has("trusted"),
            has_added: step.has("added"),
            has_jumped: step.has("jumped"),
            has_sighted: step.has("sighted"),
            has_new_doubt: step.has("doubted"),
            is_cut: step.has("cut"),
            is_weak: step.has("weak"),
        };
        let mut sent = Vec::new();
        for index in 0..step.count("frames") {
            ms += step.integer("ms");
            (mm, deg) = (mm + step.integer("mm"), deg + step.integer("deg"));
            // As `wants` and then `add` do.
            schedule.plan(thousandths(ms), pose(mm, deg), needs);
            let Some(plan) = schedule.plan(thousandths(ms), pose(mm, deg), needs) else { continue };
            let is_large = !outcome.has_trusted && schedule.take_large(&plan, step.has("near"));
            schedule.record(plan, outcome);
            ms += step.integer("latency_ms");
            let marks = [(plan.is_search, "s"), (plan.is_refresh, "r"), (is_large, "+")];
            let marks = marks.map(|(is_set, mark)| if is_set { mark } else { "" });
            sent.push(format!("{index}{}", marks.concat()));
        }
        sent
    });
}

#[test]
fn track_follows_its_trace() {
    let mut track = Track::new(v1::LocalizedAnchor::default(), 0, 0.0);
    check("track", |step| {
        let mut anchor = v1::Anchor::default();
        anchor.feature_map.get_or_insert_default().sha256 = step.count("map").to_string().into();
        let result = v1::LocalizedAnchor {
            anchor: Some(anchor),
            tracking_from_anchor: Some(transform(&pose(step.integer("mm"), step.integer("deg")))),
            inliers: step.count("inliers"),
            ..Default::default()
        };
        let distance_m = f64::from(step.integer("distance_m"));
        if step.has("new") {
            track = Track::new(result, 0, distance_m);
            return Vec::new();
        }
        track.is_stale |= step.has("stale");
        let change = track.add(result, 0, distance_m);
        let drawn_mm = 1_000.0 * super::track::pose(track.drawn()).translation.x;
        vec![format!("{change:?} {drawn_mm:.0} {} {}", track.drawn().inliers, track.has_doubt())]
    });
}

#[test]
fn capture_follows_its_trace() {
    let (mut capture, mut mm, mut deg) = (Capture::new(Axes::OpenGl), 0, 0);
    let (mut frame, mut time) = (v1::Observation::default(), Duration::ZERO);
    check("capture", |step| {
        if step.has("new") {
            let new = Capture::new(Axes::OpenGl);
            capture = if step.has("surroundings") { new } else { new.without_surroundings() };
            (frame, mm, deg) = (blank_frame(step), 0, 0);
        } else if step.has("place") {
            let [x, ahead] = ["mm", "ahead_mm"].map(|it| thousandths(step.integer(it)));
            capture.place(transform(&Isometry3::translation(x, 0.0, -ahead)));
        } else if step.has("interrupt") {
            capture.interrupt();
        } else if step.has("state") {
            return vec![format!("{} {}", capture.interruptions(), capture.needs_rescan())];
        } else if step.has("list") {
            let describe = |it: v1::Observation| {
                let x = isometry(it.tracking_from_camera.unwrap()).translation.x;
                format!("{:.0}:{}", 1_000.0 * x, it.camera.unwrap().width)
            };
            return capture.frames().into_iter().map(describe).collect();
        }
        let mut marks = String::new();
        for _ in 0..step.count("frames") {
            (mm, deg) = (mm + step.integer("mm"), deg + step.integer("deg"));
            frame.tracking_from_camera = Some(transform(&pose(mm, deg)));
            if 0 < step.count("ms") {
                time += Duration::from_millis(u64::from(step.count("ms")));
                capture.track(transform(&pose(mm, deg)), time);
            }
            marks.push(if capture.add(frame.clone()) { 'x' } else { '.' });
        }
        let (count, progress) = (capture.frames().len(), 1_000.0 * capture.progress());
        let (hint, needs) = (capture.hint(), capture.needs_surroundings());
        vec![format!("[{marks}] {count} {progress:.0} {hint:?} {needs}")]
    });
}

fn blank_frame(step: &Step<'_>) -> v1::Observation {
    let [width, height, jpeg_bytes] = ["width", "height", "jpeg_bytes"].map(|it| step.count(it));
    let params = [width, width, width, height].map(|it| f64::from(it) / 2.0).to_vec();
    let model = "PINHOLE".to_owned();
    let pixels = if jpeg_bytes == 0 { width * height } else { 0 };
    v1::Observation {
        camera: Some(v1::Camera { model, width, height, params, ..Default::default() }),
        pixels: vec![0; pixels as usize].into(),
        jpeg: vec![0; jpeg_bytes as usize].into(),
        ..Default::default()
    }
}

#[test]
fn floors_follow_their_trace() {
    let mut found = Found::default();
    check("floor", |step| {
        let text = |name| (0 < step.count(name)).then(|| step.count(name).to_string());
        let tags = |names: &[&'static str]| {
            Vec::from_iter(names.iter().filter_map(|it| Some(format!("floor:{}", text(it)?))))
        };
        let id = text("id").unwrap_or_default();
        let anchor = v1::Anchor { id, tags: tags(&["floor", "also"]), ..Default::default() };
        if step.has("new") {
            let filter = v1::Filter { tags_all: tags(&["filter"]), ..Default::default() };
            found = Found::new(Floor::new(&text("floor").unwrap_or_default(), Some(&filter)));
        } else if step.has("set") {
            found.set_floor(text("floor"));
        } else if step.has("read") {
            found.update([(anchor.id.clone(), Some(anchor))].into());
        } else if step.has("see") {
            found.keep(&floor_response(step, anchor, text("note")), &Isometry3::identity());
        } else {
            let height = Vector3::y() * thousandths(step.integer("up_mm"));
            found.move_to(height, Vector3::y(), step.has("waiting"));
        }
        let drawn = Vec::from_iter(found.shown().map(|(id, _)| id.as_str())).join(",");
        let linked = found.linked.iter().map(|it| it.anchor.as_ref().unwrap().id.as_str());
        let (floor, linked) = (found.floor.name.as_deref(), Vec::from_iter(linked).join(","));
        vec![format!("{} [{drawn}] [{linked}] {}", floor.unwrap_or("-"), found.needs_floor())]
    });
}

fn floor_response(
    step: &Step<'_>,
    anchor: v1::Anchor,
    note: Option<String>,
) -> v1::LocalizeResponse {
    let links = vec![crate::link(&anchor.id, transform(&pose(0, 0)), transform(&pose(100, 0)))];
    let note = note.map(|id| v1::Anchor { id, links, ..Default::default() });
    let notes = note.map(|it| v1::LinkedAnchor { anchor: Some(it), ..Default::default() });
    let needs_floor = step.has("needs");
    let (linked_needing_floor, linked) = notes.into_iter().partition(|_| needs_floor);
    let anchors = vec![v1::LocalizedAnchor {
        anchor: Some(anchor),
        tracking_from_anchor: Some(transform(&pose(0, 0))),
        trusted: !needs_floor && !step.has("untrusted"),
        needs_floor,
        ..Default::default()
    }];
    v1::LocalizeResponse { anchors, linked, linked_needing_floor, ..Default::default() }
}

#[test]
fn hints_follow_their_trace() {
    check("hint", |step| {
        let results = ["trusted", "untrusted"].map(|it| v1::LocalizedAnchor {
            trusted: it == "trusted",
            inliers: step.count(it),
            ..Default::default()
        });
        let mut search = SearchState::default();
        search.advise(&v1::LocalizeResponse {
            anchors: results.into_iter().filter(|it| 0 < it.inliers).collect(),
            misses: vec![v1::LocalizeMiss { inliers: step.count("missed"), ..Default::default() }],
            hint: step.integer("hint"),
            progress: thousandths(step.integer("progress")),
            ..Default::default()
        });
        vec![format!("{:?} {:.0}", search.hint, 1_000.0 * search.progress)]
    });
}
