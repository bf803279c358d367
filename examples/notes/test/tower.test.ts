// The floors of a real tower, through the TypeScript SDK. `tracking.test.ts` has rendered floors.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { Client, type Frame, type Quaternion, type Vector3 } from "anchorhold";
import type { Page } from "playwright-core";
import { launchBrowser, startDemo } from "../../../console/test/demo.js";
import { product, rotate } from "../../../sdk/typescript/src/poses.js";
import type { Xyz } from "../src/room.js";

type Row = [number, number, number, number];
interface Visits {
  down: Xyz;
  frames: Record<string, { camera: { width: number; height: number; params: Row }; world_from_camera: [Row, Row, Row] }>;
  anchors: { position: Xyz; host: string[] }[];
}
interface Floor {
  name: string;
  /** One a second. */
  walk: Frame[];
  ids: string[];
}

const FOLDER = process.env.ANCHORHOLD_FLOORS ?? "";
const geo = { latitudeDeg: 40.48, longitudeDeg: -3.69 };
const HALF_TURN_ABOUT_X = { x: 1, y: 0, z: 0, w: 0 };

function unit(x: number, y: number, z: number, w: number): Quaternion {
  const length = Math.hypot(x, y, z, w);
  return { x: x / length, y: y / length, z: z / length, w: w / length };
}

/** A resolver sends a small frame first only if it has the pixels. */
async function decode(page: Page, path: string): Promise<Uint8Array> {
  return page.evaluate(async (jpeg) => {
    const image = await createImageBitmap(new Blob([jpeg]));
    const canvas = new OffscreenCanvas(image.width, image.height).getContext("2d") as OffscreenCanvasRenderingContext2D;
    canvas.drawImage(image, 0, 0);
    return new Uint8Array(canvas.getImageData(0, 0, image.width, image.height).data.filter((_, index) => index % 4 === 0));
  }, new Uint8Array(readFileSync(path)));
}

/** The recordings have y roughly down, and no pose that is a half turn. */
async function hostFloor(client: Client, page: Page, name: string): Promise<Floor> {
  const { down, frames, anchors } = JSON.parse(readFileSync(join(FOLDER, name, "visits.json"), "utf8")) as Visits;
  const upright = product(HALF_TURN_ABOUT_X, unit(-down[2], 0, down[0], 1 + down[1]));
  const point = ([x, y, z]: Xyz): Vector3 => rotate(upright, { x, y, z });
  const walk = new Map<string, Frame>();
  for (const [file, { camera: { width, height, params: [fx, fy, cx, cy] }, world_from_camera: [a, b, c] }] of Object.entries(frames)) {
    const turn = unit(c[1] - b[2], a[2] - c[0], b[0] - a[1], 1 + a[0] + b[1] + c[2]);
    const pose = { position: point([a[3], b[3], c[3]]), orientation: product(product(upright, turn), HALF_TURN_ABOUT_X) };
    walk.set(file, { pose, camera: { width, height, fx, fy, cx, cy }, pixels: await decode(page, join(FOLDER, name, file)) });
  }
  const floor: Floor = { name, walk: [...walk.values()], ids: [] };
  for (const { position, host } of anchors) {
    const at = { position: point(position), orientation: unit(0, 0, 0, 1) };
    const { anchor } = await client.host(host.map((file) => walk.get(file) ?? assert.fail(file)), at, { pose: { geo }, floor: name });
    floor.ids.push(anchor.id);
  }
  return floor;
}

if (!FOLDER) console.log("SKIPPED: the floors of a real tower: ANCHORHOLD_FLOORS is not set");
void test("a walk draws all anchors of its floor, and never one of another", { timeout: 900_000, skip: !FOLDER }, async (context) => {
  const demo = await startDemo("latitude,longitude\n0,0.000001\n");
  context.after(() => demo.stop());
  const browser = await launchBrowser();
  context.after(() => browser.close());
  const client = new Client({ endpoints: new URL(demo.console_url).origin, token: demo.apiKey, timeoutMs: 120_000 });
  const [page, floors] = [await browser.newPage(), [] as Floor[]];
  for (const name of ["floor09", "floor19", "floor20"]) floors.push(await hostFloor(client, page, name));
  let timeMs = 0;
  const resolver = client.resolver({ position: { geo, accuracyM: 10 } }, { clockMs: () => timeMs });
  const drawn = (): string[] => resolver.anchors.map(({ anchor }) => anchor.id).sort();
  for (const { name, walk, ids } of floors) {
    resolver.reset();
    for (const [index, frame] of walk.entries()) {
      timeMs += 1000;
      await resolver.add(frame);
      if (resolver.hint === "choose_floor") resolver.setFloor(name);
      assert.ok(drawn().every((id) => ids.includes(id)), `${name}, frame ${index}`);
    }
    assert.deepEqual([resolver.floor, drawn()], [name, ids.toSorted()]);
  }
});
