// The app with its backend, a demo cluster and a browser.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { type Anchor, Client } from "anchorhold";
import type { Browser, Page } from "playwright-core";
import { type Demo, launchBrowser, startDemo } from "../../../console/test/demo.js";
import { LENS } from "./lens.js";
import { Link } from "./link.js";

/** Registers what to do when the tests have ended. */
type After = (cleanup: () => unknown) => unknown;

export interface App {
  url: string;
  /** Not through the link. */
  backend: string;
  link: Link;
  browser: Browser;
  /** With the API key, and not through the link. */
  client: Client;
  complaints: string[];
}

export const MODULE = process.env.ANCHORHOLD_DEVICE_MODULE;
export const GPS = { latitude: 46.948, longitude: 7.4474, accuracy: 12 };
const SCREEN = { width: LENS.width * 0.44, height: LENS.height * 0.44 };

async function startBackend(after: After, demo: Demo, endpoint: string): Promise<string> {
  const env = { ANCHORHOLD_ENDPOINTS: endpoint, ANCHORHOLD_API_KEY: demo.apiKey, PORT: "0", ANCHORHOLD_DEVICE_MODULE: MODULE };
  const backend = spawn(process.execPath, [".build/backend.js"], { env, stdio: ["ignore", "pipe", "inherit"] });
  after(() => backend.kill());
  const [line] = await Promise.race([once(backend.stdout, "data"), once(backend, "close")]) as [unknown];
  return new URL(String(line).trim()).href;
}

/** On a `slow` network, calls to the cluster go through the link too. */
export async function startApp(after: After, network: "slow" | "fast"): Promise<App> {
  const link = new Link();
  after(() => link.close());
  const url = await link.open(() => Number(new URL(backend).port));
  const demo = await startDemo("latitude,longitude\n0,0.000001\n", `cors_origins=["${url}"]`);
  after(() => demo.stop());
  const node = new URL(demo.console_url);
  const backend = await startBackend(after, demo, network === "fast" ? node.origin : await link.open(() => Number(node.port)));
  const browser = await launchBrowser();
  after(() => browser.close());
  return { url, backend, link, browser, client: new Client({ endpoints: node.origin, token: demo.apiKey }), complaints: [] };
}

/** Only the kind `device` gets the module. An `iphone` has no WebXR. */
export async function openPage(app: App, kind: "phone" | "device" | "iphone" | "laptop", user: string): Promise<Page> {
  const viewport = kind !== "laptop" ? { width: Math.round(SCREEN.width), height: Math.round(SCREEN.height) } : { width: 960, height: 640 };
  const page = await app.browser.newPage({ viewport, geolocation: GPS, permissions: ["geolocation"] });
  page.setDefaultTimeout(60_000);
  page.on("pageerror", (error) => app.complaints.push(String(error)));
  if (kind !== "device") await page.route("**/*.wasm", (route) => route.fulfill({ status: 404 }));
  if (kind === "phone" || kind === "device") await page.addInitScript(`(() => { ${readFileSync(".build/phone.js", "utf8")} })()`);
  await page.goto(`${app.url}/?secret=1`);
  await page.getByLabel("Your name").fill(user);
  return page;
}

export function press(page: Page, name: string): Promise<void> {
  return page.getByRole("button", { name }).click();
}

export async function anchorsOf({ client }: App): Promise<Anchor[]> {
  const anchors = [];
  for await (const anchor of client.listAnchors({ filter: { tagsAll: ["notes"] } })) anchors.push(anchor);
  return anchors;
}
