// Starts a demo with N anchors spread over the Earth, and times the console's first view of them.
// Usage: ANCHORHOLD_BINARY=... npm run measure -- 1000000

import { getPriority, setPriority } from "node:os";
import { launchBrowser, signIn, startDemo } from "../test/demo.js";

const count = Number(process.argv[2]);
if (!Number.isInteger(count) || count < 1) throw new Error("give the number of anchors, such as 1000000");

// A Fibonacci lattice fills every tile, which is the most that a view can load.
const rows = Array.from({ length: count }, (_, at) => {
  const latitude = (Math.asin((2 * at + 1) / count - 1) * 180) / Math.PI;
  return `${latitude.toFixed(6)},${(((at * 137.50776405) % 360) - 180).toFixed(6)},anchor ${at}`;
});
console.log(`loading ${count} anchors`);
const demo = await startDemo(`latitude,longitude,name\n${rows.join("\n")}\n`);
// The browser inherits this. Drawing without a GPU must not starve the nodes into elections.
setPriority(Math.max(10, getPriority()));
try {
  const browser = await launchBrowser();
  const page = await browser.newPage({ viewport: { width: 1280, height: 800 } });
  page.setDefaultTimeout(120_000);
  let received = 0;
  page.on("requestfinished", (request) => void request.sizes().then(({ responseBodySize }) => {
    if (request.method() === "POST") received += responseBodySize;
  }, () => undefined));
  let start = performance.now();
  const reach = async (what: string, selector: string): Promise<void> => {
    await page.locator(selector).first().waitFor();
    console.log(`${what}: ${Math.round(performance.now() - start)} ms`);
  };
  await page.goto(demo.console_url);
  await reach("from opening the page until the sign-in form", "dialog[open]");
  await reach("from opening the page until the land is drawn", "canvas[aria-label^='Map with']");
  start = performance.now();
  await signIn(page, demo.apiKey, demo.adminKey);
  await reach("from signing in until the shards are listed with counts", "#shards .row");
  await reach("from signing in until the view is counted", "#map-status:has-text('in this area')");
  await reach("from signing in until all is drawn", "canvas[aria-label^='Map with']:not([aria-label*=' 0 single anchors, 0 groups'])");
  console.log(`${await page.locator("#map-status").innerText()}\n${received} bytes of API responses`);
  await browser.close();
} finally {
  await demo.stop();
}
