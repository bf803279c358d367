// A place that was added offline, when tracking is interrupted. The images are blank, so they refute no jump.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import type { Client } from "anchorhold";
import { Board } from "../src/board.js";

const AT = { x: 0, y: 0, z: -2 };
const ignore = (): undefined => undefined;
const offline = {
  resolver: () => ({ anchors: [], poseOf: ignore, refresh: ignore }),
  mirror: () => ({ anchors: new Map(), live: false }),
} as unknown as Client;

/** Each view has the camera's x, and the correction by a platform anchor. */
async function boardAfter(...views: ([x: number, correctionM: number] | "lost")[]): Promise<Board> {
  const board = new Board(offline, undefined, "alice", { latitudeDeg: 0, longitudeDeg: 0, accuracyM: 5 }, { onChange: ignore, onMessage: ignore });
  board.startScan(AT);
  board.hostPlace();
  await setImmediate();
  const lens = { width: 8, height: 6, fx: 4, fy: 4, cx: 4, cy: 3 };
  for (const [index, view] of views.entries()) {
    const [x, correctionM] = view === "lost" ? [0, 0] : view;
    const pose = { position: { x, y: 0, z: 0 }, orientation: { x: 0, y: 0, z: 0, w: 1 } };
    board.see(view === "lost" ? undefined : { pose, lens, aim: AT, correctionM, read: () => ({ pose, camera: lens, pixels: new Uint8Array(48) }) }, 200 * index);
  }
  return board;
}

void test("it takes notes after a loss that a platform anchor has corrected", async () => {
  const board = await boardAfter([0, 0], "lost", "lost", [0.5, 0.3], [0.5, 0]);
  assert.deepEqual([board.spotAt({ ...AT, x: 0.25 })?.link.xM, board.hasLostUnsentPlace], [0.25, false]);
});

void test("it takes none after any other loss or jump, and the board tells so", async () => {
  for (const board of [
    await boardAfter([0, 0], "lost", [0.3, 0.01]),
    await boardAfter([0, 0], [0.3, 0], "lost", [0.3, 0.3]),
    await boardAfter([0, 0], "lost", [0, 0.3], [0.3, 0], [0.3, 0]),
  ]) assert.deepEqual([board.spotAt(AT), board.hasLostUnsentPlace], [undefined, true]);
});

void test("its pose is forgotten when it is deleted", async () => {
  const board = await boardAfter([0, 0], "lost", [0.3, 0]);
  const place = board.items[0] ?? assert.fail("no place");
  assert.deepEqual(board.poseOf(place)?.position, AT);
  board.remove(place);
  assert.equal(board.poseOf(place), undefined);
});
