// What a phone does to the app: its tracker corrects itself, its fix is poor, its network slow, or its camera withheld.
//
// ANCHORHOLD_LONG runs the whole matrix of shifts.

import assert from "node:assert/strict";
import { after, afterEach, test, type TestContext } from "node:test";
import { type Anchor, type Frame, link } from "anchorhold";
import { shows } from "../../../console/test/demo.js";
import { wholeObservation } from "../../../sdk/typescript/src/session.js";
import type { Xyz } from "../src/room.js";
import { anchorsOf, GPS, openPage, press, startApp } from "./app.js";
import { frameCost } from "./frame-cost.js";
import type { AnchorSupport, Move } from "./phone.js";
import { type Gait, MOMENTS, scan, type Shift, SPOT, type Stop, walk } from "./scans.js";

type Case = [Gait, AnchorSupport, Shift];

const FRONT: Stop = [[0.1, 1.5, 2.4], SPOT];
/** Only frames from before the tap show the first, and only those after the turn the second. */
const SURROUNDINGS: Stop[] = [[[-1.25, 1.45, 2.25], [-1.6, 1, 0]], [[1.1, 1.45, 2.25], [1.5, 1, 0]]];
const DIRECTIONS: Xyz[] = [[1, 0, 0], [-1, 0, 0], [0, 0, 1], [0.6, 0.6, -0.5], [0, 1, 0]];
const SHORT_CASES: Case[] = [
  ["walker", "none", { moment: "before the tap", by: [0.1, 0, 0], withLoss: false }],
  ["walker", "fixed", { moment: "in the turn", by: [0.3, 0, 0], withLoss: true }],
  ["stepper", "none", { moment: "in the arc", by: [0.1, 0, 0], withLoss: false }],
  ["stepper", "following", { moment: "in the arc", by: [0.3, 0, 0], withLoss: true }],
];

/** Each moment, size, loss and kind of anchors. Gaits and directions take turns. */
function allCases(): Case[] {
  const cases: Case[] = [];
  for (const moment of Object.keys(MOMENTS) as Shift["moment"][]) {
    for (const [meters, withLoss] of [[0.1, false], [0.1, true], [0.3, true], [0.3, false]] as const) {
      for (const anchors of ["none", "fixed", "following"] as const) {
        const by = DIRECTIONS[cases.length % DIRECTIONS.length]?.map((it) => it * meters) as Xyz;
        cases.push([cases.length % 2 ? "walker" : "stepper", anchors, { moment, by, withLoss }]);
      }
    }
  }
  return cases;
}

const cleanups: (() => unknown)[] = [];
after(() => Promise.all(cleanups.map((it) => it())));
const app = await startApp((cleanup) => cleanups.push(cleanup), "fast");
const page = await openPage(app, "phone", "alice");
await page.addScriptTag({ path: ".build/reader-page.js", type: "module" });
await page.waitForFunction(() => "takePhoto" in globalThis);
const photos = await page.evaluate((stops) => stops.map(takePhoto), [FRONT, ...SURROUNDINGS]);

function play(moves: Move[]): Promise<void> {
  return page.evaluate((it) => phone.play(it), moves);
}

async function start(anchors: AnchorSupport): Promise<void> {
  await page.evaluate((it) => Object.assign(phone, { anchors: it, reads: 0 }).setOrigin(0.4, [0.5, -1.4, -2]), anchors);
  await press(page, "Start the camera");
  await shows(page, "summary:visible", "Live");
}

/** Unset if the user is asked to scan again. */
async function host(moves: Move[]): Promise<Anchor | undefined> {
  await play(moves);
  if ((await page.locator("#message").textContent())?.includes("scan again")) return undefined;
  if (await page.locator("#scan").isVisible()) await press(page, "Save now");
  await page.locator("#list", { hasText: "Place by alice" }).waitFor({ state: "attached" });
  return (await anchorsOf(app))[0] ?? assert.fail("no place");
}

/** How far from the tap a second phone finds the place, in meters. An untrusted pose with many inliers shows a spoiled map too. */
async function errorOf({ id }: Anchor, frame: Frame, needsTrust: boolean): Promise<number | undefined> {
  const { anchors } = await app.client.call("Localize", { anchors: { ids: [id] }, observation: wholeObservation(frame) });
  const at = anchors.find(({ trusted, inliers }) => trusted || (!needsTrust && inliers >= 50))?.trackingFromAnchor?.position;
  return at && Math.hypot(at.x - SPOT[0], at.y - SPOT[1], at.z - SPOT[2]);
}

/** Returns from how many of the photos it is found. */
async function checkPlace(place: Anchor, context: TestContext): Promise<number> {
  const errors = await Promise.all(photos.map(({ gpu }, index) => errorOf(place, gpu, index === 0)));
  context.diagnostic(`from the front and the surroundings: ${errors.map((it) => (it === undefined ? "not found" : `${(100 * it).toFixed(1)} cm`)).join(", ")}`);
  assert.ok(errors[0] !== undefined && errors.every((it) => it === undefined || it < 0.05));
  return errors.filter((it) => it !== undefined).length;
}

afterEach(async () => {
  await page.evaluate(() => phone.end());
  // A place that is not sent yet must not reach the next test.
  await page.evaluate(() => new Promise((resolve) => (indexedDB.deleteDatabase("notes-unsent-alice").onsuccess = () => resolve(true))));
  for (const { id } of await anchorsOf(app)) await app.client.deleteAnchor(id);
  assert.deepEqual(app.complaints.splice(0), []);
});

void test("the GPU makes the frame that the CPU makes, and leaves the context as it was", () => {
  for (const { gpu, cpu, keepsState } of photos) {
    const { width } = gpu.camera;
    assert.deepEqual([keepsState, gpu.camera, gpu.pose], [true, { ...cpu.camera, width: 292 }, cpu.pose]);
    const gaps = gpu.pixels.map((it, at) => Math.abs(it - (cpu.pixels[Math.floor(at / width) * cpu.camera.width + (at % width)] ?? 0)));
    assert.ok(gaps.every((it) => it <= 2));
  }
});

for (const gait of ["walker", "stepper"] as const) {
  void test(`without a shift, a ${gait} hosts the place with its surroundings`, async (context) => {
    await start("none");
    assert.equal(await checkPlace(await host(scan(gait)) ?? assert.fail("asked to scan again"), context), photos.length);
  });
}

for (const [gait, anchors, shift] of process.env.ANCHORHOLD_LONG ? [...SHORT_CASES, ...allCases()] : SHORT_CASES) {
  void test(`a shift by ${shift.by.join()} m ${shift.moment}, ${shift.withLoss ? "with" : "without"} a loss: ${gait}, anchors ${anchors}`, async (context) => {
    await start(anchors);
    const place = await host(scan(gait, shift));
    if (place) await checkPlace(place, context);
    else context.diagnostic("asked to scan again");
    assert.equal(!place, anchors !== "following" && ["after the tap", "in the arc"].includes(shift.moment));
  });
}

void test("a note is right after a shift before its tap, and another while it is typed", async () => {
  await start("none");
  await host(scan("walker").slice(0, 60));
  const [eye, target]: Stop = [FRONT[0], [SPOT[0] - 0.2, SPOT[1] + 0.3, SPOT[2]]];
  for (const anchors of ["none", "following"] as const) {
    await page.evaluate(() => phone.end());
    await start(anchors);
    await play([{ eye, target, ms: 33 }]);
    await shows(page, "#hint", "Aim at where a note should go");
    await play([{ eye, target, ms: 33 }, { eye, target, ms: 33, shift: [0.3, 0, 0] }]);
    assert.equal(await page.locator(".pin:visible").count() > 0, true);
    await press(page, "Leave a note");
    await play([{ eye, target, ms: 400, shift: [0, 0.3, 0] }]);
    await page.getByLabel("Your note").fill(anchors);
    await press(page, "Leave it here");
    await page.locator("#list", { hasText: `${anchors}alice` }).waitFor({ state: "attached" });
    const { xM, yM, zM } = (await anchorsOf(app)).find((it) => it.properties.text === anchors)?.links[0] ?? assert.fail("no link");
    assert.ok(Math.hypot(xM + 0.2 * Math.cos(0.4), yM - 0.3, zM - 0.2 * Math.sin(0.4)) < 0.03, anchors);
  }
});

async function changeFloor(name: string): Promise<void> {
  await page.locator("summary").click();
  await page.getByLabel("Your floor").fill(name);
  await press(page, "Change floor");
  await page.locator("summary").click();
}

/** Hosts a place with a note in a like room, in which only the upper part of each view is the same. */
async function hostUpstairs(): Promise<Anchor> {
  const stops = [-0.5, -0.2, 0.1, 0.4, 0.7].map((x): Stop => [[x, 1.5, 2.4], SPOT]);
  const frames = await page.evaluate((all) => all.map((it) => takePhoto(it).gpu), stops);
  for (const { pixels } of frames) pixels.fill(128, 0.55 * pixels.length);
  const pose = { geo: { latitudeDeg: GPS.latitude, longitudeDeg: GPS.longitude } };
  const at = { position: { x: SPOT[0], y: SPOT[1], z: SPOT[2] }, orientation: { x: 0, y: 0, z: 0, w: 1 } };
  const { anchor } = await app.client.host(frames, at, { pose, floor: "2", tags: ["notes"], creator: "bob" });
  return app.client.createAnchor({ pose, tags: ["notes"], properties: { text: "Upstairs" }, links: [link(anchor, at, at)] });
}

void test("a place gets the user's floor, and only the floor that the user names is drawn", async () => {
  await start("none");
  await changeFloor(" B1 ");
  assert.deepEqual((await host(scan("walker").slice(15, 55)))?.tags, ["floor:b1", "notes"]);
  await hostUpstairs();
  await shows(page, "summary", "2 places · 1 noteFloor B1");
  await page.evaluate((stop) => phone.look(...stop), FRONT);
  // The first case shows that the other floor's map fits this room too.
  for (const [floor, pins] of [["2", ["Place by bob", "Upstairs"]], ["b1", ["Place by alice"]], ["3", []]] as const) {
    await changeFloor(floor);
    await page.evaluate((stop) => phone.look(...stop), FRONT);
    await shows(page, "#hint", pins.length > 0 ? "Aim at where a note should go" : "add a place");
    assert.deepEqual((await page.locator(".pin:visible").allTextContents()).sort(), pins, floor);
  }
  await changeFloor("");
  await page.evaluate((stop) => phone.look(...stop), FRONT);
  await shows(page, "#hint", "Which floor are you on?");
  assert.equal(await page.locator(".pin:visible").count(), 0);
  await changeFloor("b1");
  await page.evaluate((stop) => phone.look(...stop), FRONT);
  await shows(page, "#hint", "Aim at where a note should go");
  assert.deepEqual(await page.locator(".pin:visible").allTextContents(), ["Place by alice"]);
});

void test("before a tap, at most three images are read in a second", async (context) => {
  await start("following");
  const moves = walk([[-1.5, 1.4, 2.2], SPOT], [[1.5, 1.4, 2.2], SPOT]);
  await play(moves);
  assert.equal(await page.evaluate(() => phone.reads), 9);
  if (!process.env.ANCHORHOLD_LONG) return;
  context.diagnostic(`scanning: ${await frameCost(app.browser, page, () => play(scan("walker")))}`);
  await host(moves.slice(0, 1));
  context.diagnostic(`resolving: ${await frameCost(app.browser, page, () => play([...moves, ...moves.toReversed()]))}`);
});

void test("a place is hosted and searched with the newest fix, and a coarse one is named", async () => {
  await app.client.createAnchor({ pose: { geo: { latitudeDeg: GPS.latitude + 0.008, longitudeDeg: GPS.longitude } }, tags: ["notes"] });
  await page.context().setGeolocation({ ...GPS, latitude: GPS.latitude + 0.009, accuracy: 600 });
  await shows(page, "#fix", "600 m off");
  await start("none");
  await shows(page, "#coarse", "600 m off");
  await shows(page, "summary", "1 note");
  await page.context().setGeolocation(GPS);
  await shows(page, "summary", "Live0 places · 0 notes");
  await host(scan("walker").slice(15, 55));
  const place = (await anchorsOf(app)).find((it) => it.featureMap);
  assert.deepEqual([place?.pose?.geo?.latitudeDeg, place?.accuracy?.horizontalM], [GPS.latitude, GPS.accuracy]);
  assert.ok(await page.locator("#coarse").isHidden());
});

void test("a missing camera access is named, and a session starts before the module has loaded", async () => {
  const slow = await openPage(app, "phone", "bob");
  const module = new Promise<() => Promise<void>>((resolve) => void slow.route("**/*.wasm", (route) => resolve(() => route.fulfill({ status: 404 }))));
  await slow.reload();
  await slow.getByLabel("Your name").fill("bob");
  await slow.evaluate(() => (phone.hasCameraAccess = false));
  await press(slow, "Start the camera");
  await shows(slow, "#problem", /no camera access.*recorded visits/);
  await slow.evaluate(() => (phone.hasCameraAccess = true));
  await press(slow, "Start the camera");
  await shows(slow, "#hint", "Loading");
  await slow.evaluate(() => void Object.defineProperty(navigator, "userActivation", { value: { isActive: false } }));
  await (await module)();
  await slow.evaluate((stop) => phone.look(...stop), FRONT);
  await shows(slow, "#hint", "add a place");
  await slow.close();
});
