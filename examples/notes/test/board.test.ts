// The board without a cluster, first with a place that was added offline. The images are blank, so they refute no jump.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import type { Anchor, Client, Resolved, XrPose } from "anchorhold";
import { Board } from "../src/board.js";

const AT = { x: 0, y: 0, z: -2 };
const POSE = { position: AT, orientation: { x: 0, y: 0, z: 0, w: 1 } };
const ignore = (): undefined => undefined;
const offline = {
  resolver: () => ({ anchors: [], poseOf: ignore, refresh: ignore, wants: ignore }),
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

const placeOn = (id: string, ...tags: string[]): Anchor => ({ id, tags, links: [], featureMap: {} }) as unknown as Anchor;

/** A board whose resolver has found what the test puts into `resolver.anchors`, and ends a frame when the test calls one of `answers`. */
function onlineBoard(...anchors: Anchor[]): { board: Board; resolver: { anchors: Resolved[]; floor: string | null }; answers: (() => void)[] } {
  const answers: (() => void)[] = [];
  const resolver = {
    anchors: [] as Resolved[],
    floor: null as string | null,
    setFloor: (floor: string | null): void => void (resolver.floor = floor),
    poseOf: ({ id, links }: Anchor): XrPose | undefined => resolver.anchors.find(({ anchor }) => anchor.id === (links[0]?.anchorId ?? id))?.pose,
    wants: (): boolean => answers.length === 0,
    add: (): Promise<void> => new Promise((resolve) => answers.push(resolve)),
    refresh: ignore,
    reset: (): void => void Object.assign(resolver, { anchors: [], floor: null }),
  };
  let onChange: () => void = ignore;
  const mirror = (_: unknown, listener: () => void): object => {
    onChange = listener;
    return { anchors: new Map(anchors.map((it) => [it.id, it])), live: true };
  };
  const client = { resolver: () => resolver, mirror } as unknown as Client;
  const board = new Board(client, undefined, "alice", { latitudeDeg: 0, longitudeDeg: 0, accuracyM: 5 }, { onChange: ignore, onMessage: ignore });
  onChange();
  return { board, resolver, answers };
}

function jump(board: Board, heightM = 0): void {
  const lens = { width: 8, height: 6, fx: 4, fy: 4, cx: 4, cy: 3 };
  for (const x of [0, 1]) {
    const pose = { ...POSE, position: { x, y: x * heightM, z: 0 } };
    board.see({ pose, lens, aim: AT, read: () => ({ pose, camera: lens, pixels: new Uint8Array(48) }) }, 400 * x);
  }
}

void test("no note is offered while a frame from before a jump is in flight, whose end starts a new search", async () => {
  const anchor = placeOn("a");
  const { board, resolver, answers } = onlineBoard(anchor);
  jump(board);
  resolver.anchors = [{ anchor, pose: POSE, inliers: 50 }];
  assert.equal(board.places.length, 0);
  answers[0]?.();
  await setImmediate();
  assert.equal(resolver.anchors.length, 0);
  resolver.anchors = [{ anchor, pose: POSE, inliers: 50 }];
  assert.equal(board.places.length, 1);
});

void test("the floor and its places outlast a jump, but not a change of the floor", () => {
  const places = [placeOn("first", "floor:1"), placeOn("second", "floor:2"), placeOn("any")];
  const notes = places.map(({ id }) => ({ id: `note of ${id}`, tags: [], links: [{ anchorId: id }] }) as unknown as Anchor);
  const { board, resolver } = onlineBoard(...places, ...notes);
  const drawn = (): string => board.items.filter((it) => board.poseOf(it)).map((it) => it.anchor.id).join();
  board.changeFloor("2");
  resolver.anchors = places.slice(1).map((anchor) => ({ anchor, pose: POSE, inliers: 30 }));
  assert.equal(drawn(), "second,any,note of second,note of any");
  assert.deepEqual(board.places.map((it) => it.anchor.id), ["second", "any"]);
  jump(board);
  assert.deepEqual([resolver.anchors, resolver.floor, drawn()], [[], "2", "second,any,note of second,note of any"]);
  board.changeFloor("");
  assert.equal(drawn(), "");
});

void test("a jump halfway up the stairs does not keep the floor", () => {
  const anchor = placeOn("own", "floor:1");
  const { board, resolver } = onlineBoard(anchor);
  board.changeFloor("1");
  resolver.anchors = [{ anchor, pose: POSE, inliers: 50 }];
  jump(board, 1.5);
  assert.deepEqual([resolver.anchors, resolver.floor, board.needsFloor], [[], null, true]);
});

void test("the user is asked for the floor when the resolver needs it or has forgotten it, and an answer keeps its results", () => {
  const anchor = placeOn("own", "floor:1");
  const { board, resolver } = onlineBoard(anchor);
  assert.equal(board.needsFloor, false);
  Object.assign(resolver, { hint: "choose_floor", anchors: [{ anchor, pose: POSE, inliers: 50 }] });
  assert.equal(board.needsFloor, true);
  board.changeFloor("1");
  assert.deepEqual([board.needsFloor, board.found.length], [false, 1]);
  Object.assign(resolver, { hint: "look_around", floor: null });
  assert.equal(board.needsFloor, true);
  board.changeFloor("");
  assert.equal(board.needsFloor, false);
});

void test("the search goes on while only a deleted place is found", () => {
  const [own, deleted] = [placeOn("own"), placeOn("deleted")];
  const { board, resolver } = onlineBoard(own);
  Object.assign(resolver, { hint: "move_closer", progress: 0.4 });
  assert.deepEqual(board.searchStatus, { hint: "move_closer", progress: 0.4 });
  Object.assign(resolver, { hint: "done", progress: 1, anchors: [{ anchor: deleted, pose: POSE, inliers: 50 }] });
  assert.deepEqual(board.searchStatus, { hint: "look_around", progress: 0 });
  resolver.anchors.push({ anchor: own, pose: POSE, inliers: 30 });
  assert.deepEqual(board.searchStatus, { hint: "done", progress: 1 });
});
