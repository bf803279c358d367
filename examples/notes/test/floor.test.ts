// Two pages in the mode `local`, on two real ARKit captures of a floor, behind a proxy that reads every request.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer, request as forward, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import { gunzipSync } from "node:zlib";
import { Client, type XrPose } from "anchorhold";
import type { Page } from "playwright-core";
import { launchBrowser, startDemo } from "../../../console/test/demo.js";
import type { Shot } from "./floor-page.js";
import { openIn, OTHER_BROWSERS } from "./other-browsers.js";

type Row = [number, number, number, number];
type Matrix = [Row, Row, Row, Row];
interface Truth { board_center_in_host: Row; host_from_resolve: Matrix }
interface Listed { file_path: string; fl_x: number; fl_y: number; cx: number; cy: number; transform_matrix: Matrix }

const { ANCHORHOLD_ARKIT_FLOOR: FLOOR = "", ANCHORHOLD_DEVICE_MODULE: MODULE = "" } = process.env;
const FILES = new Map([["/notes.js", ".build/floor-page.js"], ["/worker.js", "dist/worker.js"], ["/offline.js", "dist/offline.js"], ["/anchorhold-device.wasm", MODULE]]);

function read(...path: string[]): unknown {
  return JSON.parse(readFileSync(join(FLOOR, ...path), "utf8"));
}

/** No pose of these captures is a half turn. */
function shots(name: string): Shot[] {
  return (read(name, "transforms.json") as { frames: Listed[] }).frames.map(({ file_path, fl_x, fl_y, cx, cy, transform_matrix: [a, b, c] }) => {
    const w = Math.sqrt(1 + a[0] + b[1] + c[2]) / 2;
    const orientation = { x: (c[1] - b[2]) / (4 * w), y: (a[2] - c[0]) / (4 * w), z: (b[0] - a[1]) / (4 * w), w };
    return { jpeg: readFileSync(join(FLOOR, name, file_path), "base64"), lens: [fl_x, fl_y, cx, cy], pose: { position: { x: a[3], y: b[3], z: c[3] }, orientation } };
  });
}

/** Serves the page, and passes calls on to a node. `seen` gets each call's method and body. */
function proxy(node: URL, seen: [string, string][]): Server {
  return createServer((request, response) => {
    const { url = "", method, headers } = request;
    if (url.split("?")[0] === "/") return void response.writeHead(200, { "content-type": "text/html" }).end('<script type="module" src="notes.js"></script>');
    const file = FILES.get(url);
    if (method === "GET") return void response.writeHead(file ? 200 : 404, { "content-type": "text/javascript" }).end(file && readFileSync(file));
    void buffer(request).then((body) => {
      seen.push([url.split("/").pop() ?? "", String(headers["content-encoding"] ? gunzipSync(body) : body)]);
      const own = Object.fromEntries(Object.entries(headers).filter(([name]) => name !== "origin"));
      forward(new URL(url, node), { method, headers: own }, (answer) => answer.pipe(response.writeHead(answer.statusCode ?? 502, answer.headers)))
        .on("error", () => response.destroy()).end(body);
    });
  }).listen(0, "127.0.0.1");
}

function checkPoses(context: TestContext, poses: (XrPose | undefined)[]): void {
  const { board_center_in_host: board, host_from_resolve: rows } = read("truth.json") as Truth;
  const errors = poses.map((pose) => {
    const { x, y, z } = pose?.position ?? { x: NaN, y: NaN, z: NaN };
    return Math.hypot(...([0, 1, 2] as const).map((it) => rows[it][0] * x + rows[it][1] * y + rows[it][2] * z + rows[it][3] - board[it]));
  });
  context.diagnostic(`errors in mm: ${errors.map((it) => (1000 * it).toFixed(0)).join(" ")}`);
  assert.ok(errors.length === 27 && errors.filter((it) => it <= 0.025).length >= 26);
}

async function resolveOfflineIn(context: TestContext, [engine, program]: [string, string], node: URL, token: string, id: string): Promise<void> {
  const server = proxy(node, []);
  const stop = (): void => server.close().closeAllConnections();
  context.after(stop);
  await once(server, "listening");
  const run = await openIn(context, engine, program, `http://127.0.0.1:${(server.address() as AddressInfo).port}/`);
  await run("download", token, id);
  stop();
  await run("reload");
  checkPoses(context, await run("resolve", token, id, shots("resolve")));
}

if (!FLOOR || !MODULE) console.log("SKIPPED: the mode local in a browser: no module, or no ARKit captures");
await test("one page hosts, and another resolves after a reload without a network", { timeout: 600_000, skip: !FLOOR || !MODULE }, async (context) => {
  const demo = await startDemo("latitude,longitude\n0,0.000001\n");
  context.after(() => demo.stop());
  const [node, seen] = [new URL(demo.console_url), [] as [string, string][]];
  const server = proxy(node, seen);
  const stop = (): void => server.close().closeAllConnections();
  context.after(stop);
  await once(server, "listening");
  const browser = await launchBrowser();
  context.after(() => browser.close());
  const open = async (ownSubject: string, scope: object): Promise<[Page, string]> => {
    const page = await browser.newPage();
    await page.goto(`http://127.0.0.1:${(server.address() as AddressInfo).port}/`);
    return [page, (await new Client({ endpoints: node.origin, token: demo.apiKey }).call("CreateToken", { ownSubject, scope })).token];
  };
  const { board_center_in_host: board } = read("truth.json") as Truth;
  const at = { position: { x: board[0], y: board[1], z: board[2] }, orientation: { x: 0, y: 0, z: 0, w: 1 } };
  const [[first, ann], [second, ben]] = [await open("ann", { knownIds: true }), await open("ben", { knownIdsWithMaps: true })];
  const { id, progress } = await first.evaluate((given) => floor.host(...given), [ann, shots("host").filter((_, index) => index % 3 === 0), at] as const);
  assert.ok(progress.length > 20 && progress.at(-1) === 1);
  // The host's device holds its map, although the token may not download it into another.
  assert.ok((await first.evaluate((given) => floor.resolve(...given), [ann, id, shots("resolve").slice(0, 1)] as const))[0]);
  const [other] = await open("ann", { knownIds: true });
  await assert.rejects(other.evaluate((given) => floor.download(...given), [ann, id] as const), /PERMISSION_DENIED/);
  await second.evaluate((given) => floor.download(...given), [ben, id] as const);
  // With a network too, no frame leaves: also none that the device misses.
  const frames = shots("resolve");
  const wrong = frames.slice(0, 1).map((it) => ({ ...it, pose: { ...it.pose, orientation: at.orientation } }));
  const online = await second.evaluate((given) => floor.resolve(...given), [ben, id, [...frames.slice(0, 2), ...wrong]] as const);
  assert.deepEqual(online.map(Boolean), [true, true, false]);

  stop();
  await second.context().setOffline(true);
  await second.reload();
  checkPoses(context, await second.evaluate((given) => floor.resolve(...given), [ben, id, frames] as const));
  assert.deepEqual([...new Set(seen.map(([method]) => method))].sort(), ["BatchGetAnchors", "GetFeatureMap", "HostAnchor", "ListAnchors"]);
  for (const [method, body] of seen) {
    assert.doesNotMatch(body, /"(frames|observation|pixels|jpeg|keypoints|descriptors|camera)"/);
    assert.ok(method === "HostAnchor" || body.length < 1000);
  }
  for (const [engine, program] of Object.entries(OTHER_BROWSERS)) {
    if (program) await context.test(`so does ${engine}`, (step) => resolveOfflineIn(step, [engine, program], node, ben, id));
    else console.log(`SKIPPED: the mode local in ${engine}: in the long tier`);
  }
});
