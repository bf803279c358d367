// Corrections of the tracker. `examples/notes` tests them in a WebXR session.

import assert from "node:assert/strict";
import { test } from "node:test";
import { AnchoredSpace, Capture } from "../dist/index.js";

const WALL_M = 2.2;
const poseAt = (x, y = 0, z = 0) => ({ position: { x, y, z }, orientation: { x: 0, y: 0, z: 0, w: 1 } });

function noise(u, v) {
  const [a, b] = [Math.floor(u), Math.floor(v)];
  const at = (column, row) => Math.abs(Math.sin(12.9898 * column + 78.233 * row) * 43758.5453) % 1;
  const along = (row) => at(a, row) * (a + 1 - u) + at(a + 1, row) * (u - a);
  return along(b) * (b + 1 - v) + along(b + 1) * (v - b);
}

/** A phone in landscape, in steps of 16 cm along a wall. */
const camera = { width: 640, height: 296, fx: 490, fy: 490, cx: 320, cy: 148 };
const IMAGES = [0, 1, 2, 3, 4].map((step) => new Uint8Array(640 * 296).map((_, at) => (
  255 * noise(30 * (0.16 * step + (((at % 640) - 319.5) * WALL_M) / 490), (30 * Math.floor(at / 640) * WALL_M) / 490)
)));

/** The tracking shifts in the frame with the index `from`. */
function scan(steps, from, [x, y, z], isLost) {
  const capture = new Capture(poseAt(0.3, 0, -WALL_M));
  for (const [index, step] of steps.entries()) {
    const pose = index < from ? poseAt(0.16 * step) : poseAt(0.16 * step + x, y, z);
    if (isLost && index === from) capture.track(undefined, 500 * index - 33);
    for (const ms of [0, 400]) {
      capture.track(pose, 500 * index + ms);
      if (capture.wants(pose)) capture.add({ pixels: IMAGES[step], camera, pose });
    }
  }
  return capture;
}

test("the images tell a step from a shift, with and without a loss of tracking", () => {
  const steps = [0, 0, 1, 2, 2, 3, 4];
  for (const [from, isLost] of [1, 2, 3, 4, 5].flatMap((it) => [[it, false], [it, true]])) {
    const { interruptions, frames } = scan(steps, from, [0, 0, 0], isLost);
    assert.deepEqual([interruptions, frames.length], [0, 5], `no shift at ${from}`);
    for (const shift of [0.1, -0.1, 0.3, -0.3].flatMap((it) => [[it, 0, 0], [0, it, 0], [0, 0, it]])) {
      assert.ok(scan(steps, from, shift, isLost).needsRescan, `${shift} at ${from}`);
    }
  }
});

test("a frame is withheld until the length of its step is confirmed", () => {
  assert.equal(scan([0, 1], 1, [0.1, 0, 0], false).frames.length, 1);
});

test("an anchored space follows its nearest anchor, and does not jump to the next", async () => {
  const [space, anchors] = [new AnchoredSpace(), []];
  const create = async (pose) => anchors[anchors.push({ pose, delete() { this.isDeleted = true; } }) - 1];
  const originSeenFrom = (x) => {
    space.update(poseAt(x), ({ pose }) => pose);
    return space.toSession(poseAt(0)).position.x;
  };
  space.hold([0, 0.2, 8].map((x) => poseAt(x).position), create);
  space.hold([poseAt(1).position], () => Promise.reject(new Error("refused")));
  await Promise.resolve();
  anchors[0].pose = poseAt(0.25);
  assert.deepEqual([originSeenFrom(1), originSeenFrom(7)], [0.25, 0.25]);
  space.hold([poseAt(20).position], create);
  space.reset();
  await Promise.resolve();
  assert.deepEqual([originSeenFrom(1), ...anchors.map(({ isDeleted }) => isDeleted)], [0, true, true, true]);
});

/** The wall, to crop the images of a walk from. */
const WALL = new Uint8Array(1000 * 296).map((_, at) => 255 * noise((30 * (at % 1000) * WALL_M) / 490, (30 * Math.floor(at / 1000) * WALL_M) / 490));

/** Each move has its duration in ms, its step in meters, and perhaps a shift of the tracking. */
function walk(moves) {
  const capture = new Capture(poseAt(0.7, 0, -WALL_M));
  let [timeMs, x, shift] = [0, 0, 0];
  for (const [ms, stepM, shiftM = 0] of moves) {
    [timeMs, x, shift] = [timeMs + ms, x + stepM, shift + shiftM];
    const [pose, left] = [poseAt(x + shift), Math.round((490 * x) / WALL_M)];
    capture.track(pose, timeMs);
    if (!capture.wants(pose)) continue;
    const pixels = new Uint8Array(640 * 296);
    for (let row = 0; row < 296; row++) pixels.set(WALL.subarray(1000 * row + left, 1000 * row + left + 640), 640 * row);
    capture.add({ pixels, camera, pose });
  }
  return capture;
}

const stride = (frames, stepM = 0.033) => Array(frames).fill([33, stepM]);

test("a shift against the walk is noticed in a slow frame", () => {
  const cases = [50, 67, 83, 100, 117, 133, 167].flatMap((ms) => [2, 9, 10, 11, 12].map((frames) => [ms, frames]));
  const rescans = ([ms, frames], shiftM) => walk([...stride(frames), [ms, ms / 1000, shiftM], ...stride(8)]).needsRescan;
  assert.deepEqual(cases.filter((it) => rescans(it, 0) || !rescans(it, -0.1)), []);
});

test("turning back is no shift", () => {
  for (const frames of [9, 10, 11, 12]) {
    for (const ms of [33, 67, 133]) assert.equal(walk([...stride(frames), [ms, -0.033], ...stride(6, -0.033)]).interruptions, 0, `${ms} ms at ${frames}`);
  }
  assert.equal(walk([...stride(4, 0.16), ...stride(3, -0.16)]).interruptions, 0);
  assert.equal(scan([0, 1, 2, 3, 2, 1, 2], 0, [0, 0, 0], false).interruptions, 0);
});

test("a capture that has ended still settles a doubt, and keeps its frames", () => {
  const capture = walk(stride(44));
  const { frames } = capture;
  capture.interrupt();
  for (const pose of [poseAt(0), undefined, poseAt(0)]) capture.track(pose, 2000);
  assert.ok(capture.suspectsJump && capture.wants(poseAt(0)));
  capture.add({ pixels: IMAGES[0], camera, pose: poseAt(0) });
  assert.deepEqual([capture.suspectsJump, capture.interruptions, capture.hint, capture.frames], [false, 2, "done", frames]);
});

test("a refused anchor is asked for again, after a pause", async () => {
  const [space, asked] = [new AnchoredSpace(), []];
  for (let frame = 0; frame < 100; frame++) {
    space.hold([poseAt(0).position], async () => {
      if (asked.push(frame) === 1) throw new Error("refused");
      return {};
    });
    await Promise.resolve();
  }
  space.update(poseAt(0), () => poseAt(0.25));
  assert.deepEqual([asked, space.toSession(poseAt(0)).position.x], [[0, 30], 0.25]);
});
