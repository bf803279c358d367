// Runs the commands of test_cases.py and test_frames.py with the TypeScript SDK.

import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { AnchorholdError, Client, shrink } from "anchorhold";
import { frames, laterFrame, placed, poseOf } from "./capture.js";
import { readView } from "./webxr.js";

const numbersOf = ({ position: p, orientation: q }) => [p.x, p.y, p.z, q.x, q.y, q.z, q.w];

async function frameOf({ path, camera, pose, screen, distortion, shrinkTo, projection }) {
  const [pixels, [width, height, fx, fy, cx, cy]] = [readFileSync(path), camera];
  if (projection) return readView(pixels, camera, projection, poseOf(pose));
  const screenOrientation = screen?.replaceAll("_", "-");
  const frame = { pixels, camera: { width, height, fx, fy, cx, cy, distortion }, pose: poseOf(pose), screenOrientation };
  return shrinkTo ? shrink(frame, shrinkTo) : frame;
}

let client, watch, events;
const commands = {
  connect({ endpoints, tokens, timeoutS }) {
    const token = async () => (tokens.length > 1 ? tokens.shift() : tokens[0]);
    client = new Client({ endpoints, token, timeoutMs: timeoutS * 1000 });
  },
  create: async ({ space, x }) => (await client.createAnchor({ pose: { local: { space, xM: x } } })).id,
  get: async ({ id }) => (await client.getAnchor(id)).properties,
  update: ({ id, key, value }) => client.updateAnchor({ id, properties: { [key]: value } }, [`properties.${key}`]),
  delete: ({ id }) => client.deleteAnchor(id),
  nearest: async ({ space, x }) => (await client.locate({ nearPoint: { local: { space, xM: x } } })).map((it) => it.anchor.id),
  async list({ space, pageSize }) {
    const ids = [];
    for await (const { id } of client.listAnchors({ space: { local: space }, pageSize })) ids.push(id);
    return ids;
  },
  async watch({ space }) {
    watch = client.watch({ space: { local: space } });
    events = (await watch.next()).value.events;
  },
  async next() {
    while (events.length === 0) events = (await watch.next()).value.events;
    const { type, anchor } = events.shift();
    return [type.split("_").pop().toLowerCase(), anchor.id];
  },
  host: async ({ space }) => (await client.host(frames, placed, { pose: { local: { space } } })).anchor.id,
  async resolve({ id, count }) {
    const found = await Promise.all(Array.from({ length: count }, () => client.resolver({ anchors: { ids: [id] } }).add(laterFrame)));
    return found.flat().map(({ pose }) => numbersOf(pose));
  },
  async hostFrames({ space, frames, placed }) {
    return (await client.host(await Promise.all(frames.map(frameOf)), poseOf(placed), { pose: { local: { space } } })).anchor.id;
  },
  async resolveFrames({ frames, ids, space, alone }) {
    const [resolver, poses] = [client.resolver(ids ? { anchors: { ids } } : { position: { local: { space } } }), []];
    for (const frame of frames) {
      if (alone) resolver.reset();
      const found = await resolver.add(await frameOf(frame));
      poses.push(Object.fromEntries(found.map(({ anchor, pose }) => [anchor.id, numbersOf(pose)])));
    }
    return poses;
  },
};

for await (const line of createInterface({ input: process.stdin })) {
  const request = JSON.parse(line);
  try {
    console.log(JSON.stringify({ result: (await commands[request.command](request)) ?? null }));
  } catch (error) {
    if (!(error instanceof AnchorholdError)) throw error;
    console.log(JSON.stringify({ error: `${error.reason} ${error.message}` }));
  }
}
