// Replays `sdk/traces`, whose outputs the Rust SDK has written.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { Capture, link } from "../dist/index.js";
import { Floor } from "../dist/floor.js";
import { Found } from "../dist/found.js";
import { Schedule } from "../dist/schedule.js";
import { SearchState } from "../dist/search.js";
import { Track } from "../dist/track.js";

function poseAt(mm, deg, aheadMm = 0) {
  const half = (deg * Math.PI) / 360;
  return { position: { x: mm / 1000, y: 0, z: -aheadMm / 1000 }, orientation: { x: 0, y: Math.sin(half), z: 0, w: Math.cos(half) } };
}

/** `run` gets two functions: one reads a line's numbers, and one its flags. */
function check(name, run) {
  const lines = readFileSync(new URL(`../../traces/${name}.txt`, import.meta.url), "utf8").split(/\r?\n/);
  for (const [given, expected = ""] of lines.filter((it) => it && !it.startsWith("#")).map((it) => it.split(" -> "))) {
    const words = new Map(given.split(" ").map((it) => it.split("=")));
    const output = run((key) => Number(words.get(key) ?? 0), (key) => words.has(key));
    assert.deepEqual([given, output.join(" ").replaceAll("_", "")], [given, expected]);
  }
}

test("the schedule follows its trace", () => {
  let schedule, ms, mm, deg;
  check("schedule", (number, has) => {
    if (has("new")) [schedule, ms, mm, deg] = [new Schedule(number("search_ms") / 1000, number("rest_ms") / 1000, has("ids")), 0, 0, 0];
    if (has("ask")) schedule.ask();
    const needs = { hasAnchors: has("anchors"), hasCandidates: has("candidates"), hasDoubts: has("doubts") };
    const outcome = {
      hasTrusted: has("trusted"), hasAdded: has("added"), hasJumped: has("jumped"), hasSighted: has("sighted"), hasNewDoubt: has("doubted"), isCut: has("cut"),
      isWeak: has("weak"),
    };
    const sent = [];
    for (let index = 0; index < number("frames"); index++) {
      [ms, mm, deg] = [ms + number("ms"), mm + number("mm"), deg + number("deg")];
      const plan = schedule.plan(ms / 1000, poseAt(mm, deg), needs);
      if (!plan) continue;
      const isLarge = !has("trusted") && schedule.takeLarge(plan, has("near"));
      schedule.record(plan, outcome);
      ms += number("latency_ms");
      sent.push(`${index}${plan.isSearch ? "s" : ""}${plan.isRefresh ? "r" : ""}${isLarge ? "+" : ""}`);
    }
    return sent;
  });
});

test("a track follows its trace", () => {
  let track;
  check("track", (number, has) => {
    const result = { anchor: { featureMap: { sha256: `${number("map")}` } }, pose: poseAt(number("mm"), number("deg")), inliers: number("inliers") };
    if (has("new")) {
      track = new Track(result, 0, 0);
      return [];
    }
    track.isStale ||= has("stale");
    return [track.add(result, 0, number("distance_m")), Math.round(1000 * track.drawn.pose.position.x), track.drawn.inliers, track.doubted !== undefined];
  });
});

test("a capture follows its trace", () => {
  let capture, frame, mm, deg, ms = 0;
  check("capture", (number, has) => {
    if (has("new")) {
      const [width, height] = [number("width"), number("height")];
      const image = has("jpeg_bytes") ? { jpeg: new Uint8Array(number("jpeg_bytes")).fill(0xff).fill(0xd8, 1) } : { pixels: new Uint8Array(width * height) };
      frame = { ...image, camera: { width, height, fx: width / 2, fy: width / 2, cx: width / 2, cy: height / 2 } };
      [capture, mm, deg] = [new Capture(undefined, { surroundings: has("surroundings") }), 0, 0];
    }
    if (has("place")) capture.place(poseAt(number("mm"), 0, number("ahead_mm")));
    if (has("interrupt")) capture.interrupt();
    if (has("state")) return [capture.interruptions, capture.needsRescan];
    if (has("list")) return capture.frames.map(({ pose, camera }) => `${Math.round(1000 * pose.position.x)}:${camera.width}`);
    let marks = "";
    for (let index = 0; index < number("frames"); index++) {
      [mm, deg] = [mm + number("mm"), deg + number("deg")];
      if (has("ms")) capture.track(poseAt(mm, deg), (ms += number("ms")));
      marks += capture.add({ ...frame, pose: poseAt(mm, deg) }) ? "x" : ".";
    }
    return [`[${marks}]`, capture.frames.length, Math.round(1000 * capture.progress), capture.hint, capture.needsSurroundings];
  });
});

test("floors follow their trace", () => {
  let found;
  check("floor", (number, has) => {
    const text = (key) => (has(key) ? `${number(key)}` : undefined);
    const tags = (...keys) => keys.filter(has).map((key) => `floor:${number(key)}`);
    const anchor = { id: text("id"), tags: tags("floor", "also"), links: [] };
    if (has("new")) found = new Found(new Floor(text("floor"), { tagsAll: tags("filter") }));
    if (has("set")) found.setFloor(text("floor"));
    if (has("read")) found.update([{ id: anchor.id, anchor }]);
    if (has("up_mm")) found.moveTo(number("up_mm") / 1000, has("waiting"));
    if (has("see")) {
      const notes = has("note") ? [{ anchor: { id: text("note"), tags: [], links: [link(anchor, poseAt(0, 0), poseAt(100, 0))] } }] : [];
      const anchors = [{ anchor, trackingFromAnchor: poseAt(0, 0), inliers: 0, trusted: !has("needs") && !has("untrusted"), needsFloor: has("needs") }];
      found.keep({ anchors, linked: [], [has("needs") ? "linkedNeedingFloor" : "linked"]: notes }, poseAt(0, 0));
    }
    const ids = (all) => `[${all.map((it) => it.anchor.id).sort()}]`;
    return [found.floor.name ?? "-", ids(found.anchors()), ids(found.linked()), found.needsFloor];
  });
});

test("hints follow their trace", () => {
  check("hint", (number, has) => {
    const search = new SearchState();
    search.advise({
      anchors: ["trusted", "untrusted"].filter(has).map((it) => ({ trusted: it === "trusted", inliers: number(it) })),
      misses: [{ inliers: number("missed") }],
      hint: `RESOLVE_HINT_${["UNSPECIFIED", "LOOK_AROUND", "MOVE_CLOSER", "MOVE_SIDEWAYS"][number("hint")] ?? "NEWER"}`,
      progress: number("progress") / 1000,
    });
    return [search.hint, Math.round(1000 * search.progress)];
  });
});
