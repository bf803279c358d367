// One user's visit to the console of a three-zone demo. The steps build on each other.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { getPriority, setPriority } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { firstKey, indexAt, keyOfId, toVector } from "../src/map/cells.js";
import { launchBrowser, searchFor, shows, signIn, startDemo, WINDOW } from "./demo.js";
import { drop, exif, turnedJpeg } from "./photos.js";
import { createRooms, showsDots } from "./room.js";

const MARKUP = "<img src=x onerror=alert(1)><b>bold</b>";
/** One on each face of the S2 cube. */
const PLACES = [[5, 10], [20, 100], [60, -40], [-17, 179], [15, -90], [-55, -68]] as const;
const crowd = Array.from({ length: 150 }, (_, at) => `${47.3 + at * 0.001},8.5,stop ${at}`);
const rows = [...crowd, ...PLACES.map(([lat, lon], at) => `${lat},${lon},place ${at}`)];

const demo = await startDemo(`latitude,longitude,name\n${rows.join("\n")}\n`);
// The browser inherits this. Drawing without a GPU must not starve the nodes into elections.
setPriority(Math.max(10, getPriority()));
const browser = await launchBrowser().catch(async (error: unknown) => {
  await demo.stop();
  throw error;
});
const context = await browser.newContext(WINDOW);
const page = await context.newPage();
page.setDefaultTimeout(60_000);

const urls: string[] = [];
const complaints: string[] = [];
context.on("request", (request) => urls.push(request.url()));
page.on("pageerror", (error) => complaints.push(String(error)));
page.on("console", (message) => {
  // The browser logs each call to a killed node, and each call that a node answers with an error.
  const isRefusal = message.location().url.includes("/anchorhold.") && message.text().includes("responded with a status of");
  if (message.type() === "error" && !message.text().includes("net::ERR_") && !isRefusal) complaints.push(message.text());
});

/** The canvas's label counts what MapLibre has rendered. */
const draws = (text: string): Promise<void> => page.locator(`canvas[aria-label*="${text}"]`).waitFor();
const idIn = (text: string): string => /[\da-f]{8}-[\da-f-]{27}/.exec(text)?.[0] ?? assert.fail(text);
const zone = (name: string): string => `section[aria-label="local/${name}"] > header`;
const search = (text: string): Promise<void> => searchFor(page, text);
const { call } = demo;

/** The meters from the selected anchor to each of these elements of the plan, to the right and up. The grid's numbers give the scale. */
function offsetsOnPlan(selector: string): Promise<number[][]> {
  // One call finds and measures them. Between the two of a locator, a new drawing may replace them, and then they have no size.
  return page.evaluate((selectors) => {
    const [a, b] = document.querySelectorAll("#plan .grid text");
    const pixelsPerM = (Number(b?.getAttribute("x")) - Number(a?.getAttribute("x"))) / (Number(b?.textContent) - Number(a?.textContent));
    const boxes = [...document.querySelectorAll<SVGGraphicsElement>(selectors)].map((it) => it.getBBox());
    const centers = boxes.map(({ x, y, width, height }) => [x + width / 2, y + height / 2]);
    const [left = 0, top = 0] = centers.pop() ?? [];
    return centers.map(([x = 0, y = 0]) => [x - left, top - y].map((it) => Math.round((10 * it) / pixelsPerM) / 10));
  }, `#plan ${selector}, #plan .selected`);
}

/** Compares the camera that the page names with the one that rendered the demo's first query. */
async function showsCamera(name: string): Promise<void> {
  await shows(page, "#results h2", `Seen in ${name}`);
  const [, ...at] = /at (\S+), (\S+), (\S+) in its frame/.exec(await page.locator(".photo dl").innerText()) ?? [];
  assert.ok(Math.hypot(...[0.6, -2.9, 1.6].map((it, axis) => it - Number(at[axis]))) < 0.1, at.join());
  await shows(page, ".photo dl", /Trusted.*Found bySIFT.*(59|60|61)° wide/);
}

let hasFailed = false;
async function step(name: string, body: () => Promise<void>): Promise<void> {
  await test(name, { skip: hasFailed && "an earlier step failed" }, async () => {
    hasFailed = true;
    await body();
    hasFailed = false;
  });
}

await step("the client port leads to the console, which refuses a wrong key", async () => {
  const response = await page.goto(new URL("/", demo.console_url).href);
  assert.equal(page.url(), demo.console_url);
  assert.match(response?.headers()["content-security-policy"] ?? "", /^default-src 'none';/);
  await signIn(page, "ahk_wrong", "");
  await shows(page, "#sign-in-error", "not a whole key");
});

await step("an API key shows anchors and shards, and counts them", async () => {
  await signIn(page, demo.apiKey, "");
  await shows(page, "#map-status", /Live.*156 anchors/);
  await draws("6 single anchors, 1 group");
  assert.doesNotMatch(await page.locator("canvas").getAttribute("aria-label") ?? "", / 0 shards/);
  await shows(page, "#shards", /s\d+ · zone [abc].*Add the admin key/);
});

await step("the page and the server agree on the cell of an id", async () => {
  for (const [lat, lon] of PLACES) {
    const id = idIn(await demo.run("locate", `--near=${lat},${lon}`, "-k", "1", "-o", "json"));
    const key = keyOfId(id);
    assert.equal(firstKey(Number(key >> 96n), indexAt(toVector([lon, lat]))) >> 42n, key >> 42n, id);
  }
});

await step("a click on the map finds the nearest anchors", async () => {
  await page.locator("canvas").click();
  await shows(page, "#results h3", "place 0");
});

await step("search, results and map work by keyboard", async () => {
  await page.keyboard.press("/");
  await page.keyboard.type("47.3102, 8.5\n");
  await shows(page, "#results h3", "stop 10");
  // The search button, the photo button, the close button, the first result, the second.
  for (let tabs = 0; tabs < 5; tabs++) await page.keyboard.press("Tab");
  await page.keyboard.press("Enter");
  await shows(page, "#results h3", "stop 11");
  await shows(page, ":focus", "stop 11");
  await page.locator("canvas").press("Enter");
  await shows(page, "#results h2", /Nearest to 47\.31(?!02)/);
});

await step("changes appear live, and HTML in an anchor stays text", async () => {
  await search("name=place 1");
  await shows(page, "#map-status", /Live.*1 anchor in/);
  await page.getByRole("button", { name: "Remove the filter" }).click();
  await shows(page, "#map-status", /Live.*1 anchor in/);
  const fields = ["--property", `name=${MARKUP}`, "--property", "<b>key</b>=v", "--tag", MARKUP];
  const id = idIn(await demo.run("anchor", "create", "--lat", "20.002", "--lon", "100.002", ...fields));
  await draws("2 single anchors");
  await page.locator("#changes button").click();
  await shows(page, "#results .properties", MARKUP);
  await shows(page, "#changes", MARKUP);
  assert.equal(await page.locator("main img, main b").count(), 0);
  await shows(page, "#map-status strong", /^Live/);
  await demo.run("anchor", "rm", id);
  await shows(page, "#results", "was deleted");
  await shows(page, "#map-status", /Live.*(1 anchor|No anchors) in/);
  await search(id);
  await shows(page, "#results [role=alert]", /anchor/i);
});

await step("thirty anchors a meter apart are drawn apart, on Earth and in a local space", async () => {
  await createRooms(demo);
  await search("corridor");
  await draws("30 single anchors, 0 groups");
  await search("hall");
  await shows(page, "#map .step", "grid 1 m");
  await shows(page, "#map-status", /Live.*30 anchors in/);
  await draws("30 single anchors, 0 groups");
  await showsDots(page, 30);
  await search("space:7");
  await shows(page, "#plan-status", "Local space 7 · 30 anchors · grid 1 m");
  await showsDots(page, 30);
  await page.locator("#plan-surface").press("+");
  await shows(page, "#plan-status", "grid 0.5 m");
  await page.locator("#plan-surface").press("Enter");
  await shows(page, "#results h3", /lab 1[45]/);
});

await step("a word finds an alias, a name or a value, and a link an anchor with its axes and landmarks", async () => {
  for (const [word, view] of [["lab-8", "#plan"], ["hall 8", "#map"]] as const) {
    await search(word);
    await shows(page, "#results h2", word);
    await shows(page, "#results dl", /Landmarks\s*120 ORB, 1 ALIKED/);
    await page.locator(`${view} .landmarks[d^="M"]`).waitFor({ state: "attached" });
    // The anchor's x, and so its wall, is north of it.
    const [axis, wall] = await page.evaluate((selectors) => (
      [...document.querySelectorAll<SVGGraphicsElement>(selectors)].map((it) => it.getBBox()).reverse().map(({ y, width, height }) => ({ y, width, height }))
    ), `${view} .landmarks, ${view} .axes .x path`);
    assert.ok(axis && wall && axis.width < 1 && wall.y < axis.y && wall.height * 10 < wall.width, JSON.stringify([axis, wall]));
  }
  const link = await page.getByRole("link", { name: "Link to this anchor" }).getAttribute("href");
  await search("Site of lab");
  await shows(page, "#results h2", "With site=Site of lab");
  await search("nowhere");
  await shows(page, "#results", "No anchor found");
  assert.equal(await page.locator("#filter button").count(), 0);
  await page.goto(`${demo.console_url}${link ?? ""}`);
  await shows(page, "#results h3", "hall 8");
  await page.reload();
  await signIn(page, demo.apiKey, "");
  await shows(page, "#results h3", "hall 8");
});

await step("bidirectional overrides are escaped, in lists and on the plan", async () => {
  await demo.run("anchor", "create", "--space", "9", "--x", "0", "--y", "0", "--z", "0", "--tag", "\u202egat", "--property", "name=\u2067eman");
  await search("space:9");
  await shows(page, "#results .tags", "\\u202egat");
  await shows(page, "#plan .title", "\\u2067eman");
  assert.doesNotMatch(await page.locator("body").textContent() ?? "", /[\u202e\u2067]/);
});

await step("local spaces are listed without reading all anchors", async () => {
  for (const space of ["0", "268435455"]) await demo.run("anchor", "create", "--space", space, "--x", "1", "--y", "1", "--z", "0");
  let listings = 0;
  // The open anchor's links and its space are listed meanwhile.
  page.on("request", (request) => {
    if (request.url().endsWith("/ListAnchors") && !/"(linkedTo|space)"/.test(request.postData() ?? "")) listings++;
  });
  await page.getByRole("heading", { name: "Local spaces" }).click();
  await shows(page, "#spaces", /^Space 0.*Space 7lab.*Space 9.*Space 268435455[^S]*$/);
  assert.equal(listings, 3);
  await page.getByRole("button", { name: "Space 7" }).click();
  await shows(page, "#plan-status", "Local space 7 · 30 anchors");
});

await step("links are listed and drawn in both directions", async () => {
  const [lab, gone] = await Promise.all(["alias:lab-8", "alias:lab-29"].map(async (id) => (await call("GetAnchor", { id })).anchor.id));
  // `lab 8` is turned by a quarter, so its x is the plan's y.
  const links = [{ anchorId: lab, xM: 1.5, yM: 0.5 }, { anchorId: gone, xM: 1 }];
  const pose = { local: { space: 7, xM: 1.5, yM: 2.5, zM: 1, orientation: { z: Math.SQRT1_2, w: Math.SQRT1_2 } } };
  await call("CreateAnchor", { anchor: { pose, links, properties: { name: "note" } } });
  await call("DeleteAnchor", { id: gone });
  await search("lab-8");
  await shows(page, ".neighbors", "from note1.6 m");
  assert.deepEqual(await offsetsOnPlan(".link path:not(.line)"), [[-0.5, 1.5]]);
  await page.getByRole("button", { name: "from note" }).click();
  await shows(page, ".neighbors", "to lab 81.6 m");
  await shows(page, ".neighbors", "gone or hidden");
  assert.deepEqual(await offsetsOnPlan(".link path:not(.line)"), [[0.5, -1.5]]);
});

await step("a link on Earth appears and goes while its anchor is selected", async () => {
  const { anchor: { id: anchorId } } = await call("GetAnchor", { id: "alias:hall-8" });
  await search("hall-8");
  await shows(page, "#map-status", /Live.*30 anchors in/);
  await call("UpdateAnchor", { anchor: { id: "alias:hall-9", links: [{ anchorId, yM: -1 }] }, updateMask: { paths: ["links"] } });
  await shows(page, "#map .link text", "hall 9");
  await call("UpdateAnchor", { anchor: { id: "alias:hall-9" }, updateMask: { paths: ["links"] } });
  await page.locator("#map .link, .neighbors").first().waitFor({ state: "detached" });
});

await step("a change between the watches of two views reaches the selected anchor", async () => {
  const { anchor: { id } } = await call("CreateAnchor", { anchor: { pose: { geo: { latitudeDeg: 1, longitudeDeg: 1 } }, alias: "brief" } });
  let release = (): void => undefined;
  const released = new Promise<void>((resolve) => (release = resolve));
  await page.route("**/Watch", (route) => released.then(() => route.continue()));
  await search(id);
  await shows(page, "#results h3", "brief");
  await shows(page, "#map-status", "Connecting");
  await call("DeleteAnchor", { id });
  release();
  await shows(page, "#results", "was deleted");
  await page.unrouteAll({ behavior: "wait" });
});

await step("a search has a total, the map fits and counts all of it, and an expression stays text", async () => {
  const notes = Array.from({ length: 1200 }, (_, at) => `${40 + (at % 3) * 5},${20.1 + at / 1e6},Boiler room,${at % 4}`);
  const file = join(demo.data_dir, "notes.csv");
  writeFileSync(file, `latitude,longitude,name,priority\n${notes.join("\n")}\n`);
  await demo.run("import", file);
  for (const [text, total] of [["boiler room", "1,200"], [`properties.priority > 0 AND NOT tags:"${MARKUP}"`, "900"]] as const) {
    await search(text);
    await shows(page, "#results .total", `${total} anchors`);
    await shows(page, "#map-status", `Live${total} anchors in`);
    await draws("0 single anchors, 3 groups");
  }
  await shows(page, "#filter", MARKUP);
  assert.equal(await page.locator("main img, main b").count(), 0);
  await search("properties.priority > 0 xor tags:*");
  await shows(page, "#results [role=alert]", "position 25");
  await demo.run("anchor", "rm", "--where", "properties.priority:*", "--yes");
  await shows(page, "#map-status", "No anchors in");
  await page.getByRole("button", { name: "Remove the filter" }).click();
});

await step("a condition that was taken as plain text is offered as an expression, and a doubtful expression is refused", async () => {
  for (const text of ['name = "place 2"', "name==place 2", "name=place 2 OR tag:none"]) {
    await search(text);
    await shows(page, "#results h2", `With ${text}`);
    await page.locator("#results .suggestion button").click();
    await shows(page, "#results h3", "place 2");
    assert.match(await page.getByRole("searchbox").inputValue(), /^properties.name = "place 2"/);
  }
  await search('properties.name != "stop*"');
  await shows(page, "#results [role=alert]", "* is not a wildcard");
  await search(String.raw`properties.name != "stop\u002a"`);
  await shows(page, "#results .total", "anchors");
  await page.getByRole("button", { name: "Remove the filter" }).click();
});

await step("a position lists all anchors that are as near as the eighth, up to 50", async () => {
  const create = (count: number, latitudeDeg: number): Promise<unknown> => call("BatchCreateAnchors", {
    anchors: Array.from({ length: count }, (_, heightM) => ({ pose: { geo: { latitudeDeg, longitudeDeg: -30, heightM } }, tags: ["stacked"] })),
  });
  await create(3, -30.001);
  for (const [added, listed, hasMore] of [[7, 10, false], [1, 8, false], [4, 12, false], [38, 50, false], [1, 50, true]] as const) {
    await create(added, -30);
    await search("");
    await search("-30, -30.0001");
    await shows(page, "#results h2", "Nearest to -30.0000");
    assert.equal(await page.locator("#results .hits li").count(), listed);
    assert.equal((await page.locator("#results").innerText()).includes("More anchors are as near"), hasMore);
  }
  await demo.run("anchor", "rm", "--where", 'tags:"stacked"', "--yes");
});

await step("a value that looks like an expression is still found", async () => {
  const pose = { geo: { latitudeDeg: 2, longitudeDeg: 2 } };
  const { anchor: { id } } = await call("CreateAnchor", { anchor: { pose, creator: '"ann"', properties: { name: "alias in (doubt)", size: '"XL"' } } });
  for (const text of ['creator:"ann"', "alias in (doubt)", 'size="XL"']) {
    await search("");
    await search(text);
    await shows(page, "#results h3", "alias in (doubt)");
    assert.equal(await page.locator("#results .suggestion").count(), 0);
  }
  await call("DeleteAnchor", { id });
});

await step("a word that is too long for an expression must match as a whole", async () => {
  const name = "z".repeat(1020);
  const { anchor: { id } } = await call("CreateAnchor", { anchor: { pose: { geo: { latitudeDeg: 2, longitudeDeg: 2 } }, properties: { name } } });
  await search(name);
  await shows(page, "#results h2", "With name=z");
  await search(name.slice(1));
  await shows(page, "#results", /No anchor found.*The whole text must match/);
  await call("DeleteAnchor", { id });
});

await step("a word that equals no name is found within names and aliases, and the box takes every spelling of an expression", async () => {
  for (const [text, total] of [
    ["LACE 3", "1 anchor"], ["ALL-1", "11 anchors"], ["TOP 1", "61 anchors"], ["stop 1", "1 anchor"], ['alias:"ALL-2"', "11 anchors"],
    ['alias in ("hall-1", "hall-2")', "2 anchors"], ['not (alias <> "hall-3" or not alias:*)', "1 anchor"], ['alias == "hall-4"', "1 anchor"],
  ] as const) {
    await search("");
    await search(text);
    await shows(page, "#results h2", text);
    await shows(page, "#results .total", new RegExp(`^${total}$`));
  }
});

await step("if a node cannot count, the map and the search for a word still work", async () => {
  const json = { code: "internal", reason: "INTERNAL", message: "scripted", retry: "never", outcome: "not_applied" };
  await page.route("**/CountAnchors", (route) => route.fulfill({ status: 500, json }));
  await search("corridor");
  await shows(page, "#results h2", "With tag:corridor");
  await shows(page, "#map-status", "Live30 anchors in");
  await search("lab-8");
  await shows(page, "#results h2", "With alias:lab-8");
  await page.unrouteAll({ behavior: "wait" });
});

const scene = (path: string): string => join(demo.data_dir, "scene", path);

await step("a chosen photo is localized against the plan's anchors, and its camera is drawn", async () => {
  const id = idIn(await demo.run("anchor", "create", "--space", "3", "--x", "10", "--y", "20", "--z", "0"));
  await demo.run("anchor", "map", "build", id, "--no-floor", "--model", scene("sparse"), "--images", scene("images"));
  await search("space:3");
  await shows(page, "#results dl", /Landmarks\s*[\d,]+ SIFT/);
  const [chooser] = await Promise.all([page.waitForEvent("filechooser"), page.getByRole("button", { name: "Choose a photo" }).click()]);
  await chooser.setFiles(scene("queries/query-1.png"));
  await showsCamera("query-1.png");
  await shows(page, "#results", "Compared with 1 anchor in view. The focal length is a guess");
  const [[x = NaN, y = NaN] = []] = await offsetsOnPlan(".camera circle");
  assert.ok(Math.hypot(x - 0.6, y + 2.9) < 0.15, `${x}, ${y}`);
  await demo.run("anchor", "map", "get", id, scene("map"));
});

await step("a photo of another place, and a file that is no photo, say why", async () => {
  await drop(page, "page.png", await page.locator("#plan").screenshot());
  await shows(page, "#results h2", "Not found: page.png");
  await shows(page, ".misses", /^…[\da-f]{12}: \w+/);
  await drop(page, "notes.jpg", Buffer.from("no image"));
  await shows(page, "#results [role=alert]", "The file notes.jpg is no image");
  await drop(page, "line.png", await page.screenshot({ clip: { x: 0, y: 0, width: 400, height: 20 } }));
  await shows(page, "#results [role=alert]", "400 × 20 pixels is too small");
  await shows(page, "#plan-status", "Local space 3");
});

await step("a large, turned photo is found on the world map by its EXIF", async () => {
  const id = idIn(await demo.run("anchor", "create", "--lat=-33.5", "--lon=-70.25"));
  await demo.run("anchor", "map", "put", id, scene("map"), "--format", "anchorhold.landmarks/1");
  await page.goto(demo.console_url);
  await signIn(page, demo.apiKey, "");
  await shows(page, "#map-status", "Live");
  const png = readFileSync(scene("queries/query-1.png"));
  await drop(page, "bare.png", png);
  await shows(page, "#results [role=alert]", "no GPS position. Zoom in");
  await drop(page, "phone.jpg", await turnedJpeg(page, png, exif(false)));
  await showsCamera("phone.jpg");
  await shows(page, "#results", "around the photo's GPS position. The focal length is from EXIF");
  await page.locator("#map .camera").waitFor();
  await drop(page, "bare.png", png);
  await showsCamera("bare.png");
  await shows(page, "#results", "Compared with 1 anchor in view");
});

await step("the admin key, read from its file, adds counts and health", async () => {
  await page.getByRole("button", { name: "Keys" }).click();
  await page.locator("#key-files").setInputFiles(demo.admin_key_file);
  await shows(page, ":focus", "Sign in");
  await page.keyboard.press("Enter");
  await shows(page, "#identity", "demo (owner) · admin");
  await shows(page, "#shards", /\d+ anchors/);
  await page.getByRole("link", { name: "Cluster" }).press("Enter");
  await shows(page, "#summary h2", "healthy");
  await shows(page, "#regions", /Can(not)? be lost/);
});

await step("the cluster page shows the rate and latency of an account's calls", async () => {
  await page.getByRole("link", { name: "Map" }).click();
  await search("47.3102, 8.5");
  await shows(page, "#results h3", "stop 10");
  await page.getByRole("link", { name: "Cluster" }).click();
  await shows(page, "#calls", /demo.*\d ms/);
});

await step("the cluster page shows usage against quotas", async () => {
  await shows(page, "#usage tbody", /^demo251[\d.]+ [KM]iB$/);
  await demo.run("account", "quota", "set", "demo", "--anchors", "270", "--bytes", "1GiB", "--creator-anchors", "5");
  await shows(page, "#usage .gauge.warn", "251 of 270 (92 %)");
  await shows(page, "#usage", "of 1.0 GiB (0 %)5 anchors a creator");
});

await step("a killed zone turns unhealthy, its leaders move, and it heals", async () => {
  const leader = await page.locator(".zone:not([aria-label='local/c']):has(.leader)").first().getAttribute("aria-label");
  const name = leader?.split("/")[1] ?? assert.fail("only zone c leads");
  await demo.run("zone", "kill", name);
  await shows(page, zone(name), "down");
  await shows(page, "#summary h2", "degraded");
  await shows(page, ".zone.down .node", `in zone ${name} does not answer`);
  await page.locator("#shard-table .badge[title*='under-replicated']", { hasText: "degraded" }).first().waitFor();
  await shows(page, "#history", "leadership moved");
  await demo.run("zone", "start", name);
  await shows(page, zone(name), "healthy");
  await shows(page, "#summary h2", "healthy");
});

await step("the page says when its own node is gone, and goes on when it is back", async () => {
  await page.getByRole("link", { name: "Map" }).click();
  await shows(page, "#map-status strong", /^Live/);
  await demo.run("zone", "kill", "c");
  await shows(page, "#outage", "which serves this page, does not answer");
  const links = await page.locator("#outage a").evaluateAll((all) => all.map((it) => it.getAttribute("href")));
  assert.deepEqual(links.sort(), demo.nodes.slice(0, 2).map((it) => `http://${it.client_address}/console/`).sort());
  await demo.run("zone", "start", "c");
  await page.locator("#outage").waitFor({ state: "hidden" });
  await shows(page, "#map-status strong", /^Live/);
});

await step("a confined token shows its area, until its key is revoked", async () => {
  const token = await demo.run("token", "create", "phone", "--near", "47.3,8.5", "--radius-m", "500");
  await page.getByRole("button", { name: "Keys" }).click();
  await signIn(page, token, "");
  await shows(page, "#identity", "reader token of phone");
  await shows(page, "#map-status", /Live.*5 anchors in/);
  // A revocation fails unless every node confirms it, and zone c has only just started.
  const isHealthy = (): Promise<boolean> => demo.run("cluster", "status", "--check").then(() => true, () => false);
  for (let tries = 0; tries < 300 && !(await isHealthy()); tries++) await page.waitForTimeout(200);
  await demo.run("account", "key", "revoke", "demo", demo.apiKey.split("_")[1] ?? "");
  await shows(page, "#sign-in-error", "not accepted any more");
  await page.keyboard.press("Escape");
  await shows(page, "#map-status", "the admin key cannot read anchors");
  await shows(page, "#shards", /\d+ anchors/);
});

await step("no request left the origin, no key was stored, and the browser had no complaint", async () => {
  await page.getByRole("button", { name: "Dark theme" }).click();
  const { origin } = new URL(demo.console_url);
  assert.ok(urls.some((url) => url.endsWith("/Watch")));
  assert.deepEqual(urls.filter((url) => !(url.startsWith(`${origin}/`) || url.startsWith("data:image/jpeg;")) || /\?|ah[ka]_/.test(url)), []);
  const { cookies, origins } = await context.storageState({ indexedDB: true });
  assert.deepEqual([cookies, origins.flatMap((it) => it.localStorage)], [[], [{ name: "anchorhold-theme", value: "dark" }]]);
  assert.equal(await page.evaluate(() => sessionStorage.length), 0);
  assert.deepEqual(complaints, []);
});

// A failed step does not throw, so this line is always reached.
await Promise.all([browser.close(), demo.stop()]);
