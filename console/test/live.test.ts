// What the console shows stays true while anchors change and zones fail, or the page says that it is not live.

import assert from "node:assert/strict";
import { getPriority, setPriority } from "node:os";
import { test } from "node:test";
import { launchBrowser, searchFor, shows, signIn, startDemo, WINDOW } from "./demo.js";
import { drop } from "./photos.js";

const rows = ["10,10,Kennedy Airport,Ashland", "11,11,Kennedy Memorial,Boston", "12,12,Flying Ranch,Kennedy", "47.4647,8.5492,Zurich Airport,Kloten"];
const demo = await startDemo(`latitude,longitude,name,city\n${rows.join("\n")}\n`);
// The browser inherits this. Drawing without a GPU must not starve the nodes into elections.
setPriority(Math.max(10, getPriority()));
const browser = await launchBrowser().catch(async (error: unknown) => {
  await demo.stop();
  throw error;
});
const page = await browser.newPage(WINDOW);
page.setDefaultTimeout(60_000);
const errors: string[] = [];
page.on("pageerror", (error) => errors.push(String(error)));

const search = (text: string): Promise<void> => searchFor(page, text);
const at = (latitudeDeg: number, longitudeDeg: number): object => ({ geo: { latitudeDeg, longitudeDeg } });
const create = async (anchor: object): Promise<string> => (await demo.call("CreateAnchor", { anchor })).anchor.id;
const remove = (id: string): Promise<unknown> => demo.call("DeleteAnchor", { id });
const change = (id: string, fields: object): Promise<unknown> => (
  demo.call("UpdateAnchor", { anchor: { id, ...fields }, updateMask: { paths: Object.keys(fields) } })
);
const openTab = (name: string): Promise<void> => page.getByRole("link", { name, exact: true }).click();

async function useKeys(apiKey: string, adminKey = ""): Promise<void> {
  if (!await page.locator("#sign-in").isVisible()) await page.getByRole("button", { name: "Keys" }).click();
  await signIn(page, apiKey, adminKey);
  await page.locator("#sign-in").waitFor({ state: "hidden" });
}

await test("an API key signs in", async () => {
  await page.goto(demo.console_url);
  await page.locator("#sign-in").waitFor();
  await useKeys(demo.apiKey);
  await shows(page, "#map-status", /^Live4 anchors in/);
});

await test("an open anchor is followed after it leaves the view or the filter", async () => {
  const id = await create({ pose: at(46.5, 7.5), alias: "cart", tags: ["moving"] });
  await search("alias:cart");
  await shows(page, "#map .step", "grid");
  await shows(page, "#map-status", /^Live1 anchor in/);
  await change(id, { pose: at(46.5002, 7.5) });
  await shows(page, "#results dl", "46.500200, 7.500000");
  await shows(page, "#map-status", /^LiveNo anchors in/);
  await search("tag:moving");
  await shows(page, "#results .total", "1 anchor");
  await change(id, { tags: ["parked"] });
  await shows(page, "#results .tags", "parked");
  await shows(page, "#results", "No anchor found");
  await remove(id);
  await shows(page, "#results", "This anchor was deleted");
});

await test("the list and its total follow changes, also outside the view and behind the cluster page", async () => {
  const rare = (name: string, lat: number): Promise<string> => create({ pose: at(lat, 30), tags: ["rare"], properties: { name } });
  const ids = [];
  for (const [index, name] of ["one", "two", "three"].entries()) ids.push(await rare(name, 30 + index / 100));
  await search("tag:rare");
  await shows(page, "#map-status", /^Live3 anchors in/);
  const far = await rare("far", -40);
  await shows(page, "#results .hits", "far");
  await shows(page, "#results .total", "4 anchors");
  for (const id of ids.slice(0, 2)) await remove(id);
  await shows(page, "#results .total", "2 anchors");
  await shows(page, "#map-status", /^Live1 anchor in/);
  assert.deepEqual((await page.locator("#results .hits li").allTextContents()).sort(), ["far", "three"]);
  await openTab("Cluster");
  await page.locator("#cluster-content").waitFor();
  await remove(far);
  await openTab("Map");
  await shows(page, "#results .total", "1 anchor");
  assert.equal(await page.locator("#results .hits li", { hasText: "far" }).count(), 0);
});

await test("the nearest anchors, and a word's matches, include one that is created later", async () => {
  await search("");
  await search("5, 5");
  await shows(page, "#results .hits", "Kennedy Airport");
  await create({ pose: at(5, 5), properties: { name: "newcomer" } });
  await shows(page, "#results .hits li:first-child", "newcomer");
  await search("latecomer");
  await shows(page, "#results", "No anchor found");
  await create({ pose: at(-5, -50), properties: { name: "The Latecomer" } });
  await shows(page, "#results h3", "The Latecomer");
});

await test("a local space's plan follows changes", async () => {
  const inRoom = (xM: number): object => ({ local: { space: 4, xM, yM: 0 } });
  for (const [name, xM] of [["door", 0], ["window", 6]] as const) await create({ pose: inRoom(xM), properties: { name } });
  await search("space:4");
  await shows(page, "#plan-status", /^LiveLocal space 4 · 2 anchors/);
  const id = await create({ pose: inRoom(3), properties: { name: "lamp" } });
  await shows(page, "#plan .title", "lamp");
  await shows(page, "#results .total", "3 anchors");
  await shows(page, "#changes", "lampcreated");
  await change(id, { pose: inRoom(100) });
  await page.locator('#plan-surface[aria-label^="Plan with 2 anchors in sight"]').waitFor();
  await remove(id);
  await shows(page, "#plan-status", /^LiveLocal space 4 · 2 anchors/);
});

await test("a match in another property comes first, and does not hide the matches in names", async () => {
  await search("Kennedy");
  await shows(page, "#results .hits", /^Flying Ranch(Kennedy \w+){2}$/);
  await shows(page, "#results .total", "3 anchors");
  const anchors = Array.from({ length: 60 }, (_, index) => ({ pose: at(9, 9), properties: { name: `Kennedy ${index}` } }));
  await demo.call("BatchCreateAnchors", { anchors });
  await shows(page, "#results .total", "63 anchors");
  await shows(page, "#results .hits li:first-child", "Flying Ranch");
});

await test("a miss names the filter that is on, and opening an anchor removes it", async () => {
  await create({ pose: at(20, 20), alias: "room" });
  await search("alias:room");
  await shows(page, "#map .step", "grid");
  await search("city=Nowhere");
  await shows(page, "#filter", "city=Nowhere");
  await drop(page, "page.png", await page.screenshot());
  await shows(page, "#results", /Not found: page.png.*The filter city=Nowhere is on/);
  await search("20, 20");
  await shows(page, "#results", /Nearest to.*No anchor found.*The filter city=Nowhere is on/);
  await search("alias:room");
  await shows(page, "#results h3", "room");
  assert.equal(await page.locator("#filter button").count(), 0);
  await shows(page, "#map-status", /^Live1 anchor in/);
});

await test("usual spellings are understood, or get a suggestion", async () => {
  await search("47.4647° N, 8.5492° E");
  await shows(page, "#results h2", "Nearest to 47.4647, 8.5492");
  await search("Zürich");
  await shows(page, "#results", /^With Zürich.*Zurich Airport/);
  for (const [text, expression] of [["priority > 3", "properties.priority > 3"], ["tags:rare", 'tags:"rare"']] as const) {
    await search(text);
    await shows(page, "#results .suggestion", expression);
  }
  await page.locator("#results .suggestion button").click();
  await shows(page, "#results h3", "three");
});

await test("Back from an anchor's link brings the results back", async () => {
  await search("name=Kennedy Memorial");
  await shows(page, "#results h3", "Kennedy Memorial");
  await page.getByRole("link", { name: "Link to this anchor" }).click();
  await shows(page, "#results h2", "Found");
  await page.goBack();
  await shows(page, "#results h2", "With name=Kennedy Memorial");
  await shows(page, "#filter", "name=Kennedy Memorial");
});

await test("the header's buttons fit a finger on a phone", async () => {
  await page.setViewportSize({ width: 390, height: 700 });
  const heights = await page.locator("#top button").evaluateAll((all) => all.map((it) => it.getBoundingClientRect().height));
  await page.setViewportSize(WINDOW.viewport);
  assert.deepEqual(heights, [44, 44, 44]);
});

await test("a token that is confined to a space follows its plan and its searches", async () => {
  await useKeys(await demo.run("token", "create", "visitor", "--space", "4"));
  await shows(page, "#plan-status", /^LiveLocal space 4 · 2 anchors/);
  await search("door");
  await shows(page, "#results h2", "With name=door");
  await create({ pose: { local: { space: 4, xM: 1 } }, properties: { name: "door" } });
  await shows(page, "#results .total", "2 anchors");
  await shows(page, "#plan-status", /^LiveLocal space 4 · 3 anchors/);
});

await test("a token for known ids follows its anchor without an error, until its subject is blocked", async () => {
  const id = await create({ pose: at(3, 3), properties: { name: "known" } });
  await useKeys(await demo.run("token", "create", "guest", "--known-ids"));
  await shows(page, "#map-status", "only anchors whose ids it knows");
  await search(id);
  await shows(page, "#results h3", "known");
  await change(id, { tags: ["seen"] });
  await shows(page, "#results .tags", "seen");
  await demo.run("subject", "block", "guest");
  await shows(page, "#sign-in-error", "not accepted any more");
  assert.equal(await page.locator("#results").textContent(), "");
});

await test("the page is not live while no read confirms a quorum, although its watch is open", async () => {
  await useKeys(demo.apiKey);
  await shows(page, "#map-status strong", /^Live/);
  await page.route("**/GetRoutes", () => undefined);
  await shows(page, "#map-status strong", "Not live");
  await page.unrouteAll({ behavior: "ignoreErrors" });
  await shows(page, "#map-status strong", /^Live/);
});

await test("without a quorum nothing is live with either key, and no dead node leads", async () => {
  await search("alias:room");
  await shows(page, "#results h3", "room");
  await shows(page, "#map-status", /^Live1 anchor in/);
  for (const zone of ["a", "b"]) await demo.run("zone", "kill", zone);
  await shows(page, "#outage", /No answer from (\d+) of the account's \1 shard/);
  assert.equal(await page.getByText(/\bLive/).filter({ visible: true }).count(), 0);
  await shows(page, "#map-status strong", "Not live");
  await shows(page, "#results", "Not live: this may be out of date");
  await openTab("Cluster");
  await shows(page, "#shard-table", "no leader");
  assert.equal(await page.locator("#regions .leader").count(), 0);
  await openTab("Map");
  await useKeys("", demo.adminKey);
  await shows(page, "#health", "unavailable");
  await shows(page, "#map-status strong", "Not live");
  await demo.run("zone", "start", "a");
  await shows(page, "#map-status strong", /^Live/);
  assert.deepEqual(errors, []);
});

// A failed test does not throw, so this line is always reached.
await Promise.all([browser.close(), demo.stop()]);
