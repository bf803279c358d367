// Two phones and two laptops use the app, with a demo cluster behind a slow link. The steps build on each other.
//
// ANCHORHOLD_LONG cuts the link for a minute. SCREENSHOTS names a folder for pictures of the pages.

import assert from "node:assert/strict";
import { once } from "node:events";
import { get, type IncomingMessage } from "node:http";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { type Anchor, Client, sleep } from "anchorhold";
import type { Page } from "playwright-core";
import { shows } from "../../../console/test/demo.js";
import type { Unsent } from "../src/outbox.js";
import { rayOf, stanceOf, type Xyz } from "../src/room.js";
import { anchorsOf, type App, GPS, MODULE, openPage, press, startApp } from "./app.js";
import { LENS } from "./lens.js";
import { walk } from "./scans.js";

type Step = [name: string, body: (step: TestContext) => Promise<unknown>];

const CUT_MS = process.env.ANCHORHOLD_LONG ? 60_000 : 4000;
/** The shared note is on the wall, and the private one on the painting. */
const [PLACE, SHARED, PRIVATE]: [Xyz, Xyz, Xyz] = [[0, 1.1, 0], [0.22, 1.8, 0], [-0.3, 1.35, 0.034]];
const EYE: Xyz = [0.5, 1.6, 2.5];
const MARKUP = "<img src=x onerror=alert(1)><b>bold</b>";

function look(page: Page, eye: Xyz, target: Xyz): Promise<void> {
  return page.evaluate(([from, to]) => phone.look(from, to), [eye, target] as const);
}

async function screenshot(page: Page, name: string): Promise<void> {
  if (!process.env.SCREENSHOTS) return;
  await page.evaluate(() => (globalThis as { phone?: typeof phone }).phone?.showPicture());
  await page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}.png`) });
}

async function leaveNote(page: Page, text: string, isPrivate: boolean): Promise<void> {
  await press(page, "Leave a note");
  await page.getByLabel("Your note").fill(text);
  await page.getByLabel("Only for me").setChecked(isPrivate);
  await screenshot(page, "draft");
  await press(page, "Leave it here");
  await shows(page, ".pin:visible", text);
}

/** Where a pin is in the picture, from 0 to 1. */
async function pinOf(page: Page, text: string): Promise<[number, number]> {
  // In one step, because the page replaces its pins whenever an anchor changes.
  const found = await page.waitForFunction((wanted) => {
    const pin = [...document.querySelectorAll(".pin:not([hidden])")].find((it) => it.textContent.includes(wanted))?.getBoundingClientRect();
    const stage = document.getElementById("stage")?.getBoundingClientRect();
    return pin && stage && [(pin.x + pin.width / 2 - stage.x) / stage.width, (pin.y + pin.height / 2 - stage.y) / stage.height];
  }, text, { polling: 100 });
  return await found.jsonValue() as [number, number];
}

/** How far from `truth` the page draws a note, in meters: its pin is seen from two sides, and the two rays are intersected. */
async function errorOf(page: Page, text: string, truth: Xyz): Promise<number> {
  const ray = async (eye: Xyz): Promise<Xyz> => {
    await look(page, eye, PLACE);
    const [left, top] = await pinOf(page, text);
    return rayOf(stanceOf(eye, PLACE), LENS, left * LENS.width, top * LENS.height);
  };
  const [a, b]: [Xyz, Xyz] = [[-1, 1.5, 2.3], [1, 1.3, 2.3]];
  const [u, v] = [await ray(a), await ray(b)];
  const dot = (p: Xyz, q: Xyz): number => p[0] * q[0] + p[1] * q[1] + p[2] * q[2];
  const between: Xyz = [b[0] - a[0], b[1] - a[1], b[2] - a[2]];
  const area = dot(u, u) * dot(v, v) - dot(u, v) ** 2;
  const s = (dot(between, u) * dot(v, v) - dot(between, v) * dot(u, v)) / area;
  const t = (dot(between, u) * dot(u, v) - dot(between, v) * dot(u, u)) / area;
  const away = (eye: Xyz, along: Xyz, depth: number): number => Math.hypot(...([0, 1, 2] as const).map((it) => eye[it] + depth * along[it] - truth[it]));
  return Math.max(away(a, u, s), away(b, v, t));
}

/** Waits until a page's mirror is live and holds exactly these. */
async function mirrors(page: Page, count: string, cards: string[]): Promise<void> {
  await shows(page, "summary", `Live${count}`);
  for (const card of cards) await page.locator("#list", { hasText: card }).waitFor({ state: "attached" });
  assert.deepEqual((await page.locator("#list .card").allTextContents()).sort(), cards.toSorted());
}

async function hostThroughACut(app: App, alice: Page, bob: Page, context: TestContext): Promise<void> {
  const note = (text: string): Promise<Anchor> => app.client.createAnchor(
    { pose: { geo: { latitudeDeg: GPS.latitude, longitudeDeg: GPS.longitude } }, tags: ["notes"], creator: "carol", properties: { text } },
  );
  const old = await note("before the cut");
  for (const page of [alice, bob]) await mirrors(page, "0 places · 1 note", ["before the cutcarol"]);
  await shows(alice, "#hint", "until it knows where it is");
  // Only these views, from before the tap, show the floor.
  for (const x of [-1.4, -1.2, -1]) await look(alice, [x, 1.4, 2.2], [x, 0, 1.7]);
  await look(alice, [-0.8, 1.4, 2.2], PLACE);
  await press(alice, "Add a place");
  await look(alice, [-0.8, 1.4, 2.2], [-2.5, 1, 0]);
  await shows(alice, "#hint", "Keep the marked spot in view");
  const [cut, before] = [app.link.cutAtAnswer("HostAnchor"), app.link.bytes.up];
  for (let step = 0; step < 10; step++) {
    await look(alice, [-0.8 + 0.17 * step, 1.4 + 0.04 * (step % 3), 2.2], PLACE);
    if (step === 1) await shows(alice, "#hint", "Walk sideways");
    if (step !== 4) continue;
    await shows(alice, "#hint", "or save now");
    assert.ok(Math.abs(Number(await alice.locator("#progress").getAttribute("value")) - 0.55) < 0.1);
    await screenshot(alice, "scan");
  }
  await shows(alice, "#hint", "look around the room");
  await press(alice, "Save now");
  await Promise.race([cut, shows(alice, "#message", /./).then(async () => assert.fail(await alice.locator("#message").innerText()))]);
  context.diagnostic(`hosting sent ${app.link.bytes.up - before} bytes`);
  assert.ok(app.link.bytes.up - before < 1_000_000);
  for (const page of [alice, bob]) await shows(page, "#live", "Offline");
  await screenshot(alice, "offline");
  await Promise.all([app.client.deleteAnchor(old.id), note(MARKUP), sleep(CUT_MS)]);
  await shows(alice, "#hint", "Saving the place");
  app.link.restore();
  await shows(alice, "#hint", "Aim at where a note should go");
  assert.ok(app.link.hostings >= 2);
  assert.deepEqual((await anchorsOf(app)).filter((it) => it.featureMap).map((it) => it.creator), ["alice"]);
  for (const page of [alice, bob]) await mirrors(page, "1 place · 1 note", ["Place by alice", `${MARKUP}carol`]);
  assert.equal(await bob.locator("img, b").count(), 0);
}

async function shareNotes(app: App, alice: Page, bob: Page, context: TestContext): Promise<void> {
  const received: Promise<string>[] = [];
  bob.on("requestfinished", (request) => received.push(request.response().then((it) => it?.text() ?? "").catch(() => "")));
  // Bob's page shows every anchor of his mirror, so this sees one that is there only for a moment.
  const everShown = await bob.evaluateHandle(() => {
    const texts: string[] = [];
    new MutationObserver(() => texts.push(document.body.textContent)).observe(document.body, { childList: true, subtree: true });
    return texts;
  });
  await look(alice, [0.2, 1.4, 2.1], PRIVATE);
  await leaveNote(alice, "The spare key is behind this", true);
  await look(alice, [0.2, 1.4, 2.1], SHARED);
  await leaveNote(alice, "Hang the clock here", false);
  await look(bob, [0.5, 1.6, 2.5], PLACE);
  await shows(bob, ".pin:visible", "Hang the clock here");
  const error = await errorOf(bob, "Hang the clock", SHARED);
  context.diagnostic(`the shared note is drawn ${(1000 * error).toFixed(1)} mm from where it was left`);
  assert.ok(error < 0.03);
  await look(bob, [0.3, 1.5, 2.5], [-0.25, 0.5, 0.5]);
  await leaveNote(bob, "Cups are in here", false);
  await look(alice, [0.25, 1.5, 3.1], [0, 1.1, 0]);
  await shows(alice, ".pin:visible", "Cups are in here");
  await screenshot(alice, "notes");
  const common = ["Place by alice", `${MARKUP}carol`, "Hang the clock herealice", "Cups are in herebob"];
  await mirrors(alice, "1 place · 4 notes", [...common, "The spare key is behind thisOnly you"]);
  await mirrors(bob, "1 place · 3 notes", common);
  const seen = [...await everShown.jsonValue(), ...await Promise.all(received)].join();
  assert.ok(seen.includes('"linked":[{') && !seen.includes("spare key"));
  assert.deepEqual((await anchorsOf(app)).filter((it) => it.audience.length > 0).map((it) => it.properties.text), ["The spare key is behind this"]);
}

async function resetAndDelete(alice: Page, bob: Page): Promise<void> {
  await bob.evaluate(async () => {
    await phone.look([0, 1.5, 2], [0, 2, 9]);
    phone.setOrigin(-0.7, [-3, -1.2, 0.4]);
  });
  await shows(bob, "#hint", "Look around");
  assert.ok(Number(await bob.locator("#search-progress:visible").getAttribute("value")) < 1);
  // The floor is in the map because Alice saw it before she tapped.
  await look(bob, [-1.2, 1.4, 2.25], [-1.2, 0, 1.7]);
  await shows(bob, "#hint", /Move closer|Almost there|Aim at where/);
  await look(bob, [-0.4, 1.3, 2.4], PLACE);
  assert.ok(await errorOf(bob, "Hang the clock", SHARED) < 0.03);
  // The app may take a leap of `errorOf` for a jump of the tracking, and search again. So read the hint and the bar in one step.
  const onceFound = await bob.waitForFunction(() => {
    const isFound = document.getElementById("hint")?.textContent.includes("Aim at where");
    return isFound && { hasBar: document.getElementById("search")?.checkVisibility() };
  }, undefined, { polling: 100 });
  assert.deepEqual(await onceFound.jsonValue(), { hasBar: false });
  await bob.locator("summary").click();
  await screenshot(bob, "list");
  await press(bob, "Delete");
  await shows(alice, "summary", "1 place · 3 notes");
  assert.equal(await alice.locator(".pin", { hasText: "Cups" }).count(), 0);
  await bob.evaluate(() => phone.end());
  await press(bob, "Start the camera");
  await look(bob, [0.5, 1.6, 2.5], PLACE);
  await shows(bob, ".pin:visible", "Hang the clock here");
  await Promise.all([alice.close(), bob.evaluate(() => phone.end())]);
}

/** Waits until the keys and the index of Alice's store meet a condition. */
async function untilStored(page: Page, { signal }: TestContext, condition: (text: string) => boolean): Promise<void> {
  const stored = (): Promise<string> => page.evaluate(async () => {
    const cache = await caches.open("notes-maps-alice");
    const texts = (await cache.keys()).map(async ({ url }) => (url.includes("anchorhold-index") ? (await cache.match(url))?.text() : url));
    return (await Promise.all(texts)).join();
  });
  while (!condition(await stored())) await sleep(100, signal).then(() => signal.throwIfAborted());
}

/** Starts a session of Alice in a reloaded page, with another reference space. */
async function reload(page: Page, yaw: number): Promise<void> {
  await page.reload();
  await page.evaluate((it) => phone.setOrigin(it, [2, -1, 3]), yaw);
  await page.getByLabel("Your name").fill("alice");
  await press(page, "Start the camera");
  await shows(page, "#hint", /./);
  await look(page, EYE, PLACE);
}

/** Waits until Alice's outbox has stored exactly these, in the order of the alphabet. */
async function untilUnsent(page: Page, { signal }: TestContext, kinds: ("frames" | "map" | "note")[]): Promise<void> {
  const stored = (): Promise<string[]> => page.evaluate(async () => {
    const result = <T>(request: IDBRequest<T>): Promise<T> => new Promise((resolve) => (request.onsuccess = () => resolve(request.result)));
    if ((await indexedDB.databases()).length === 0) return [];
    const database = await result(indexedDB.open("notes-unsent-alice"));
    const entries = await result(database.transaction("unsent").objectStore("unsent").getAll()) as Unsent[];
    database.close();
    return entries.map(({ place }) => (!place ? "note" : "frames" in place ? "frames" : "map")).sort();
  });
  while ((await stored()).join() !== kinds.join()) await sleep(500, signal).then(() => signal.throwIfAborted());
}

async function goOffline(app: App, page: Page, context: TestContext): Promise<void> {
  await page.evaluate(() => navigator.serviceWorker.ready.then(() => true));
  await press(page, "Start the camera");
  await look(page, EYE, PLACE);
  await untilStored(page, context, (text) => text.includes("anchorhold-map-") && text.includes("spare key"));
  app.link.cut();
  await reload(page, 1.1);
  await shows(page, ".pin:visible", "The spare key");
  await shows(page, "summary", "Offline1 place · 2 notes");
  assert.ok(await errorOf(page, "Hang the clock", SHARED) < 0.03);
  await screenshot(page, "without-network");
}

async function leaveANoteOffline(app: App, page: Page, bob: Page, context: TestContext): Promise<void> {
  await look(page, EYE, SHARED);
  await leaveNote(page, "Left offline", false);
  // It is at the spot of another note, and does not cover that.
  await page.waitForFunction(() => {
    const [earlier, later] = [...document.querySelectorAll(".pin:not([hidden]) .shared")].map((it) => it.getBoundingClientRect());
    return earlier && later && later.bottom <= earlier.top;
  });
  app.link.hang();
  await reload(page, -2);
  await shows(page, ".pin:visible", "Left offlineNot sent yet");
  // The cluster stores the note, but the page is reloaded before it hears of that.
  const cut = app.link.cutAtAnswer("CreateAnchor");
  app.link.restore();
  await cut;
  await reload(page, 0.3);
  await untilUnsent(page, context, ["note"]);
  app.link.restore();
  await untilUnsent(page, context, []);
  assert.equal((await anchorsOf(app)).filter((it) => it.properties.text === "Left offline").length, 1);
  await press(bob, "Start the camera");
  await mirrors(bob, "1 place · 3 notes", ["Place by alice", `${MARKUP}carol`, "Hang the clock herealice", "Left offlinealice"]);
  assert.ok(await errorOf(bob, "Left offline", SHARED) < 0.03);
  await bob.evaluate(() => phone.end());
  await untilStored(page, context, (text) => text.includes("Left offline"));
}

async function deleteThePlace(app: App, page: Page, context: TestContext): Promise<void> {
  app.link.cut();
  await app.client.deleteAnchor((await anchorsOf(app)).find((it) => it.featureMap)?.id ?? "");
  app.link.restore();
  await untilStored(page, context, (text) => !text.includes("anchorhold-map-") && !text.includes("spare key"));
  await page.locator("#list li", { hasText: /Hang the clock.*Its place was deleted/ }).waitFor({ state: "attached" });
  assert.equal(await page.locator(".pin:visible").count(), 0);
}

async function addAPlaceOffline(app: App, page: Page, bob: Page, context: TestContext): Promise<void> {
  app.link.cut();
  await reload(page, 0.7);
  await press(page, "Add a place");
  for (let step = 1; step < 6; step++) await look(page, [0.5 - 0.22 * step, 1.5 + 0.04 * (step % 3), 2.4], PLACE);
  await press(page, "Save now");
  await page.evaluate((moves) => phone.play(moves), walk([[-0.6, 1.58, 2.4], PLACE], [EYE, SHARED]));
  await leaveNote(page, "At the new place", false);
  await untilUnsent(page, context, ["map", "note"]);
  await reload(page, 2);
  app.link.restore();
  await untilUnsent(page, context, []);
  assert.equal((await anchorsOf(app)).filter((it) => it.featureMap).length, 1);
  await press(bob, "Start the camera");
  await look(bob, EYE, PLACE);
  await shows(bob, ".pin:visible", "At the new place");
  assert.ok(await errorOf(bob, "At the new place", SHARED) < 0.03);
  await bob.evaluate(() => phone.end());
}

async function refuseAndErase(app: App, page: Page, context: TestContext): Promise<void> {
  const json = { code: "resource_exhausted", reason: "QUOTA_EXCEEDED", message: "too many anchors", retry: "never", outcome: "not_applied" };
  const refuse = (): Promise<unknown> => page.context().route(
    "**/CreateAnchor", (route) => route.fulfill({ status: 429, json, headers: { "access-control-allow-origin": "*" } }), { times: 1 },
  );
  await refuse();
  await leaveNote(page, "Refused at first", false);
  await page.locator("summary").click();
  await shows(page, "#list", "Refused at firstNot sent: Too many anchors");
  await press(page, "Retry");
  await shows(page, "#list", "Refused at firstalice");
  await page.locator("summary").click();
  await refuse();
  await leaveNote(page, "Never sent", true);
  await untilUnsent(page, context, ["note"]);
  await page.locator("#list", { hasText: "Never sentNot sent: Too many" }).waitFor({ state: "attached" });
  // The next session gets no token, so only the backend can tell it of the erasure.
  await page.reload();
  await app.client.call("EraseSubject", { subject: "alice" });
  const ask = (): Promise<Response> => fetch(`${app.backend}token`, { method: "POST", body: '{"user": "alice"}', signal: context.signal });
  while ((await ask()).status !== 410) await sleep(100);
  await page.getByLabel("Your name").fill("alice");
  await press(page, "Start the camera");
  await shows(page, "#problem, #message", "This user is blocked");
  await untilStored(page, context, (text) => text === "");
  await untilUnsent(page, context, []);
}

async function deleteAfterALostAnswer(app: App, page: Page, context: TestContext): Promise<void> {
  const count = async (): Promise<number> => (await anchorsOf(app)).filter((it) => it.properties.text === "Taken back").length;
  await Promise.all([app.link.cutAtAnswer("CreateAnchor"), leaveNote(page, "Taken back", false)]);
  await page.locator("summary").click();
  await page.locator("#list li", { hasText: "Taken back" }).getByRole("button", { name: "Delete" }).click();
  await page.locator("summary").click();
  app.link.restore();
  await untilUnsent(page, context, []);
  assert.equal(await count(), 0);
}

/** Alice goes on with a phone that has the module. */
function deviceSteps(app: App, bob: Page): Step[] {
  let page: Page;
  return [
    ["with the module, notes are drawn after a reload without a network", async (step) => {
      page = await openPage(app, "device", "alice");
      await goOffline(app, page, step);
    }],
    ["a note that is left offline survives reloads, and reaches a second user once", (step) => leaveANoteOffline(app, page, bob, step)],
    ["a note that is deleted before its answer comes is deleted in the cluster", (step) => deleteAfterALostAnswer(app, page, step)],
    ["a deleted place leaves the cache", (step) => deleteThePlace(app, page, step)],
    ["a place that is added offline survives a reload with its note", (step) => addAPlaceOffline(app, page, bob, step)],
    ["a refused note is kept for a retry, and an erased user's phone keeps nothing", async (step) => {
      await refuseAndErase(app, page, step);
      await page.close();
    }],
  ];
}

async function usePackage(app: App): Promise<void> {
  const page = await app.browser.newPage();
  const headers = { "content-type": "text/html", "content-security-policy": "script-src 'self'" };
  await page.route("**/*", (route) => route.fulfill({ headers, body: '<script type="module" src="notes.js"></script>' }));
  await page.route("**/notes.js", (route) => route.fulfill({ path: ".build/floor-page.js" }));
  await page.goto(app.url);
  await assert.rejects(page.evaluate(() => floor.download("", "")), /is not WebAssembly.*optimizeDeps\.exclude/);
  await page.route("**/*.wasm", (route) => route.fulfill({ body: Buffer.from("0061736d01000000", "hex") }));
  await assert.rejects(page.evaluate(() => floor.download("", "")), /'wasm-unsafe-eval' in the script-src/);
  assert.ok(await page.evaluate(() => floor.asksForPersistence()));
  await page.close();
}

async function playRecordings(app: App): Promise<void> {
  const [first, second] = [await openPage(app, "iphone", "<ann>"), await openPage(app, "laptop", "ben")];
  await press(first, "First visit");
  await shows(first, "#problem", "A name has 1 to 32 letters");
  await first.getByLabel("Your name").fill("ann");
  await Promise.all([first.waitForRequest("**/token?secret=1"), first.keyboard.press("Enter")]);
  // The scan ends, and the place is saved, by itself.
  await press(first, "Add a place");
  await shows(first, "#hint", "look around the room");
  // With the surroundings, about 40 frames go through the slow link.
  await first.waitForResponse((it) => it.url().endsWith("/HostAnchor") && it.status() === 200, { timeout: 180_000 });
  await shows(first, "#hint", "Aim at where a note should go");
  assert.deepEqual(await first.locator("#picture").boundingBox(), { x: 0, y: 0, ...first.viewportSize() });
  await leaveNote(first, "Hang the clock here", false);
  // The second visit's first frame gets an error, which is told in plain words until a frame succeeds.
  const busy = { code: "unavailable", reason: "OVERLOADED", message: "too much waits for the shard", retry: "any_node", retryAfterMs: 600_000, outcome: "not_applied" };
  await second.route("**/Localize", (route) => route.fulfill({ status: 503, json: busy, headers: { "access-control-allow-origin": "*" } }), { times: 1 });
  await press(second, "Second visit");
  await shows(second, "#message", /^The server is busy/);
  await shows(second, ".pin:visible", "Hang the clock here");
  assert.equal(await second.locator("#message").textContent(), "");
  // Each recording aims at the same spot of the wall, until the user clicks elsewhere.
  const apartPx = (): Promise<number> => second.locator("#aim, .pin:has(.shared)").evaluateAll((both) => {
    const [a, b] = both.map((it) => it.getBoundingClientRect()).map(({ x, y, width, height }) => [x + width / 2, y + height / 2] as const);
    return a && b ? Math.hypot(a[0] - b[0], a[1] - b[1]) : NaN;
  });
  assert.ok(await apartPx() < 5);
  await second.locator("#picture").click({ position: { x: 400, y: 470 } });
  await second.waitForFunction(() => parseFloat(document.getElementById("aim")?.style.top ?? "") > 65);
  await leaveNote(second, "The remote is in here", false);
  await first.locator("#picture").click({ position: { x: 230, y: 250 } });
  await first.waitForFunction(() => parseFloat(document.getElementById("aim")?.style.top ?? "") < 40);
  await leaveNote(first, "The spare key is behind this", true);
  await mirrors(second, "1 place · 2 notes", ["Place by ann", "Hang the clock hereann", "The remote is in hereben"]);
  await screenshot(first, "recording-phone");
  await screenshot(second, "recording-laptop");
  await second.close();
  await shows(first, "#tap", "Tap the picture");
  await press(first, "Come back later");
  await first.locator("#next-visit").waitFor({ state: "hidden" });
  await shows(first, ".pin:visible", "Hang the clock here");
  await first.close();
}

async function askTheBackend(app: App): Promise<void> {
  const post = (body: string): Promise<Response> => fetch(`${app.backend}token`, { method: "POST", body });
  for (const body of ["", "null", "{", '{"user": 7}', '{"user": ""}', JSON.stringify({ user: "a", more: "x".repeat(2000) })]) {
    assert.equal((await post(body)).status, 400, body);
  }
  // Not with `fetch`, which would remove the dots.
  for (const path of ["/../package.json", "/dist/notes.js", "/backend.ts"]) {
    const [response] = await once(get(app.backend, { path }), "response") as [IncomingMessage];
    assert.equal(response.resume().statusCode, 404, path);
  }
  const client = new Client(await (await post('{"user": "eve"}')).json() as { token: string; endpoints: string[] });
  const place = (await anchorsOf(app)).find((it) => it.featureMap) ?? assert.fail("no place");
  await assert.rejects(client.deleteAnchor(place.id), { code: "permission_denied" });
}

async function waitForABetterFix(app: App): Promise<void> {
  const page = await openPage(app, "phone", "dora");
  const warning = page.getByText("Your position may be 600 m off");
  await page.context().setGeolocation({ ...GPS, accuracy: 600 });
  await warning.waitFor();
  await page.context().setGeolocation(GPS);
  await warning.waitFor({ state: "hidden" });
  await page.close();
}

await test("the notes app", { timeout: 900_000 }, async (context) => {
  const app = await startApp((cleanup) => context.after(cleanup), "slow");
  const [alice, bob] = [await openPage(app, "phone", "alice"), await openPage(app, "phone", "bob")];
  await screenshot(alice, "start");
  await alice.evaluate(() => phone.setOrigin(0.4, [0.5, -1.4, -2]));
  await bob.evaluate(() => phone.setOrigin(2.5, [4, -1.6, 1]));
  await Promise.all([press(alice, "Start the camera"), press(bob, "Start the camera")]);
  if (!MODULE) console.log("SKIPPED: the example without a network: no module");
  const steps: Step[] = [
    ["a place is hosted once through a cut, and both mirrors catch up", (step) => hostThroughACut(app, alice, bob, step)],
    ["the other phone draws a shared note within 30 mm, and never gets a private one", (step) => shareNotes(app, alice, bob, step)],
    ["notes come back after a reset and in a new session, and go when deleted", () => resetAndDelete(alice, bob)],
    ...(MODULE ? deviceSteps(app, bob) : []),
    ["the package says why its module does not load, and asks for persistent storage", () => usePackage(app)],
    ["the user is told while the fix is too coarse", () => waitForABetterFix(app)],
    ["without WebXR, the recordings share notes", () => playRecordings(app)],
    ["the backend refuses bad requests, and its tokens change only their own anchors", () => askTheBackend(app)],
  ];
  const state = { hasFailed: false };
  for (const [name, body] of steps) {
    await context.test(name, { skip: state.hasFailed && "an earlier step failed" }, async (step) => {
      state.hasFailed = true;
      await body(step);
      assert.deepEqual(app.complaints, []);
      state.hasFailed = false;
    });
  }
});
