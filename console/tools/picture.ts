// Makes the README's picture: hosts an anchor in a rendered room, kills a zone, and resolves the anchor from another AR session.
// It also makes the manual's picture of that room on the console's plan.
// Usage: ANCHORHOLD_BINARY=... npm run picture

import assert from "node:assert/strict";
import { Client, type Frame, grayFromRgba, type Intrinsics, link, type Resolved, type XrPose } from "anchorhold";
import type { Page } from "playwright-core";
import { LIVING_ROOM, PLANT } from "../../examples/notes/src/room/living-room.js";
import { compose, distance, inverse, product } from "../../sdk/typescript/src/poses.js";
import { type Demo, launchBrowser, shows, signIn, startDemo } from "../test/demo.js";
import { render } from "./picture/render.js";

const OUTPUT = "../docs/images/overview.jpg";
const PLAN_OUTPUT = "../docs/images/console-room.png";
const WINDOW = { viewport: { width: 1000, height: 900 }, deviceScaleFactor: 1.7 };
const STYLE = `
  body { margin: 0; padding: 14px; display: grid; grid-template-columns: 1fr 1fr; gap: 14px 24px; font: 19px Inter, sans-serif; color: #1b2636 }
  p { margin: 0 0 8px; text-align: center }
  img { display: block; width: 100% }
  .phone { position: relative; overflow: hidden; border: solid #1b2029; border-width: 8px 14px; border-radius: 30px; background: #1b2029 }
  .pin { position: absolute; width: 10px; height: 10px; translate: -50% -50%; border: 3px solid white; border-radius: 50%; background: #2456c8 }
  .pin b { position: absolute; left: 50%; bottom: 58px; translate: -50%; padding: 7px 12px; border-radius: 7px; background: #ffe45c;
    font-size: 16px; white-space: nowrap; filter: drop-shadow(0 2px 4px #0008) }
  .pin b::after { content: ""; position: absolute; left: 50%; top: 100%; translate: -50%; width: 3px; height: 45px; background: inherit }
  .console { grid-column: span 2 }
  .console img { border-radius: 10px; outline: 1px solid #c5ccd6 }`;

/** The first phone's AR session has the room's coordinates. The second has another origin and heading, which the cluster is not told. */
const SECOND_FROM_ROOM: XrPose = { position: { x: 3, y: -1.4, z: -2 }, orientation: { x: 0, y: 0.6, z: 0, w: 0.8 } };
const TAPPED: XrPose = { position: PLANT, orientation: { x: 0, y: 0, z: 0, w: 1 } };
const FIRST_WALK = [-22, -17, -12, -7, -2, 3, 8, 13].map((degrees) => viewpoint(degrees, 2.2, 1.35));
const SECOND_WALK = [34, 30, 26, 22].map((degrees) => viewpoint(degrees, 1.9, 1.25));
/** A local space has z up, and an AR session has y up. */
const SPACE_FROM_ROOM: XrPose = { position: { x: 2.1, y: 4, z: 0 }, orientation: { x: Math.SQRT1_2, y: 0, z: 0, w: Math.SQRT1_2 } };
const NOTES = { "Lamp": { x: -1.7, y: 1.4, z: 0.35 }, "Spare key": { x: -0.45, y: 1.4, z: 0.03 }, "Books": { x: 1.5, y: 1.2, z: 0.3 } };

/** A camera on a circle around the plant, which looks just above it. */
function viewpoint(degrees: number, radiusM: number, heightM: number): XrPose {
  const [yaw, pitch] = [(degrees * Math.PI) / 180, Math.atan2(PLANT.y + 0.22 - heightM, radiusM)];
  return {
    position: { x: PLANT.x + radiusM * Math.sin(yaw), y: heightM, z: PLANT.z + radiusM * Math.cos(yaw) },
    orientation: product({ x: 0, y: Math.sin(yaw / 2), z: 0, w: Math.cos(yaw / 2) }, { x: Math.sin(pitch / 2), y: 0, z: 0, w: Math.cos(pitch / 2) }),
  };
}

function camera(width: number): Intrinsics {
  return { width, height: width / 2, fx: 0.7 * width, fy: 0.7 * width, cx: width / 2, cy: width / 4 };
}

function frame(view: XrPose, tracked: XrPose): Frame {
  return { pixels: grayFromRgba(render(LIVING_ROOM, camera(640), view), 640, "top-down"), camera: camera(640), pose: tracked };
}

/** Follows the second walk until the anchor is found. */
async function resolve(client: Client, id: string): Promise<Resolved & { view: XrPose; tracked: XrPose }> {
  let nowMs = 0;
  const resolver = client.resolver({ anchors: { ids: [id] } }, { clockMs: () => nowMs });
  for (const view of SECOND_WALK) {
    const tracked = compose(SECOND_FROM_ROOM, view);
    const [found] = await resolver.add(frame(view, tracked));
    if (found) return { ...found, view, tracked };
    nowMs += 2000;
  }
  throw new Error("the second walk did not find the anchor");
}

/** The markup of a phone that shows the room from `view`, and a note at the anchor. */
async function phone(page: Page, view: XrPose, cameraFromAnchor: XrPose, note: string | undefined): Promise<string> {
  const lens = camera(1280);
  const rgba = Buffer.from(render(LIVING_ROOM, lens, view)).toString("base64");
  const url = await page.evaluate(({ rgba, width, height }) => {
    const canvas = Object.assign(document.createElement("canvas"), { width, height });
    canvas.getContext("2d")?.putImageData(new ImageData(Uint8ClampedArray.from(atob(rgba), (it) => it.charCodeAt(0)), width), 0, 0);
    return canvas.toDataURL();
  }, { rgba, width: lens.width, height: lens.height });
  const { x, y, z } = cameraFromAnchor.position;
  const place = `left: ${(100 * (lens.cx - (lens.fx * x) / z)) / lens.width}%; top: ${(100 * (lens.cy + (lens.fy * y) / z)) / lens.height}%`;
  return `<div class="phone"><img src="${url}"><div class="pin" style="${place}"><b>${note ?? assert.fail("the anchor has no note")}</b></div></div>`;
}

/** A screenshot of the zones on the console's cluster page, once it shows that zone b is down. */
async function zones(page: Page, demo: Demo): Promise<Buffer> {
  const node = demo.nodes.find((it) => it.zone === "a") ?? assert.fail("the demo has no zone a");
  await page.goto(`http://${node.client_address}/console/#cluster`);
  await signIn(page, demo.apiKey, demo.adminKey);
  await shows(page, ".zone[aria-label='local/b']", "down");
  await shows(page, "#summary h2", "degraded");
  const { x, y, width } = await page.locator(".zones").boundingBox() ?? assert.fail("the console shows no zones");
  const lastRow = await page.locator(".zone").getByText("Leads").first().boundingBox() ?? assert.fail("the console shows no leaders");
  return page.screenshot({ clip: { x: x - 8, y: y - 8, width: width + 16, height: lastRow.y + lastRow.height - y + 11 } });
}

/** Hosts the plant in a local space, links three notes to it, and takes a screenshot of the console's plan. */
async function plan(page: Page, demo: Demo, client: Client, frames: Frame[]): Promise<void> {
  const inSpace = (at: XrPose): object => {
    const { position: { x, y, z }, orientation } = compose(SPACE_FROM_ROOM, at);
    return { local: { space: 7, xM: x, yM: y, zM: z, orientation } };
  };
  const { anchor } = await client.host(frames, TAPPED, { pose: inSpace(TAPPED), floor: null, properties: { name: "Plant" } });
  for (const [name, position] of Object.entries(NOTES)) {
    const at = { ...TAPPED, position };
    await client.createAnchor({ pose: inSpace(at), properties: { name }, links: [link(anchor, TAPPED, at)] });
  }
  await page.goto(`${demo.console_url}#anchor=${anchor.id}`);
  await signIn(page, demo.apiKey, "");
  await shows(page, ".neighbors", "from Books");
  await page.locator('#plan .landmarks[d^="M"]').waitFor({ state: "attached" });
  await page.getByText("Zoom to it").click();
  await shows(page, "#plan-status", /^Live/);
  await page.screenshot({ path: PLAN_OUTPUT });
}

const frames = FIRST_WALK.map((view) => frame(view, view));
// Anchors all over the Earth give the demo several shards.
const rows = Array.from({ length: 600 }, (_, at) => `${at / 5 - 60},${((at * 137.5) % 360) - 180}\n`);
const demo = await startDemo(`latitude,longitude\n${rows.join("")}`);
try {
  const connect = (): Client => new Client({ endpoints: demo.nodes.map((it) => `http://${it.client_address}`), token: demo.apiKey });
  const pose = { geo: { latitudeDeg: 47.3769, longitudeDeg: 8.5417 } };
  const { anchor } = await connect().host(frames, TAPPED, { pose, floor: null, properties: { note: "Water me on Fridays" } });
  const browser = await launchBrowser();
  await plan(await browser.newPage({ viewport: { width: 1000, height: 680 }, reducedMotion: "reduce" }), demo, connect(), frames);
  await demo.run("zone", "kill", "b");
  const found = await resolve(connect(), anchor.id);
  const errorM = distance(found.pose.position, compose(SECOND_FROM_ROOM, TAPPED).position);
  console.log(`resolved with ${found.inliers} inliers, ${(1000 * errorM).toFixed(0)} mm from where it was hosted`);

  const screenshot = await zones(await browser.newPage(WINDOW), demo);
  const [page, first] = [await browser.newPage(WINDOW), FIRST_WALK[2] ?? assert.fail("the first walk is too short")];
  await page.setContent(`<!doctype html><style>${STYLE}</style>
    <div><p><b>One phone leaves a note.</b></p>${await phone(page, first, compose(inverse(first), TAPPED), anchor.properties.note)}</div>
    <div><p><b>Another finds it at the same spot…</b></p>${await phone(page, found.view, compose(inverse(found.tracked), found.pose), found.anchor.properties.note)}</div>
    <div class="console"><p><b>…while one of the cluster’s three zones is down.</b></p><img src="data:image/png;base64,${screenshot.toString("base64")}"></div>`);
  await page.locator("body").screenshot({ path: OUTPUT, quality: 90 });
  await browser.close();
} finally {
  await demo.stop();
}
