// The demo's room, visited as the manual says: open the printed link, and drop the printed photo.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { getPriority, setPriority } from "node:os";
import { basename } from "node:path";
import { test } from "node:test";
import { launchBrowser, shows, signIn, startDemo, WINDOW } from "./demo.js";
import { drop } from "./photos.js";

await test("the demo's link opens its hosted anchor, which is found in its photo", async (context) => {
  const demo = await startDemo();
  context.after(() => demo.stop());
  const room = demo.localization?.room ?? assert.fail("the demo names no room");
  // The browser inherits this. Drawing without a GPU must not starve the nodes into elections.
  setPriority(Math.max(10, getPriority()));
  const browser = await launchBrowser();
  context.after(() => browser.close());
  const page = await browser.newPage(WINDOW);
  page.setDefaultTimeout(60_000);

  await page.goto(room.console_url);
  await signIn(page, demo.apiKey, "");
  await shows(page, "#results h3", "Rendered room");
  await shows(page, "#plan-status", /^LiveLocal space 700 · 4 anchors/);
  for (const note of ["Blue board", "Green board", "Spare key"]) await shows(page, ".neighbors", `from ${note}`);
  await page.locator('#plan .landmarks[d^="M"]').waitFor({ state: "attached" });

  await drop(page, basename(room.photo), readFileSync(room.photo));
  await shows(page, "#results h2", "Seen in query-1.png");
  await shows(page, ".photo dl", /Trusted.*3\.[34]\d m from the anchor/);
  await page.locator("#plan .camera").waitFor();
});
