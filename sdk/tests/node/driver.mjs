// Runs the commands of the tests in sdk/tests with the TypeScript SDK.

import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { AnchorholdError, Capture, Client, Device, link, shrink } from "anchorhold";
import { encode } from "jpeg-js";
import { frames, laterFrame, placed, poseOf } from "./capture.js";
import { readView } from "./webxr.js";

const numbersOf = ({ position: p, orientation: q }) => [p.x, p.y, p.z, q.x, q.y, q.z, q.w];

const byId = (found) => Object.fromEntries(found.map(({ anchor, pose }) => [anchor.id, numbersOf(pose)]));
const linksOf = ({ other, otherPose, placed }) => other && [link(other, poseOf(otherPose), poseOf(placed))];
const queryOf = ({ ids, space }) => (ids ? { anchors: { ids } } : { position: { local: { space } } });

/** In color, as a canvas encodes it. */
function encodeJpeg(pixels, width, height, quality) {
  widths.push(width);
  return encode({ data: new Uint8Array(new Uint32Array(pixels).map((gray) => 0x01010101 * gray).buffer), width, height }, quality).data;
}

async function frameOf({ path, camera, pose, screen, distortion, shrinkTo, projection, jpeg }) {
  const [pixels, [width, height, fx, fy, cx, cy]] = [readFileSync(path), camera];
  if (projection) return readView(pixels, camera, projection, poseOf(pose));
  const screenOrientation = screen?.replaceAll("_", "-");
  const frame = { [jpeg ? "jpeg" : "pixels"]: pixels, camera: { width, height, fx, fy, cx, cy, distortion }, pose: poseOf(pose), screenOrientation };
  return shrinkTo ? shrink(frame, shrinkTo) : frame;
}

class StoreFault extends Error {}

/** The calls with numbers in the range fail. The first of them tears the value that it writes. */
function faultyStore(folder, [first, end]) {
  mkdirSync(folder, { recursive: true });
  const counted = (call) => (key, value) => {
    if (++self.calls === first && value) call(key, value.subarray(0, value.length >> 1));
    if (self.calls >= first && self.calls < end) throw new StoreFault("the store is broken");
    return call(key, value);
  };
  const self = {
    calls: 0,
    keys: counted(() => readdirSync(folder)),
    get: counted((key) => (readdirSync(folder).includes(key) ? readFileSync(`${folder}/${key}`) : undefined)),
    put: counted((key, value) => writeFileSync(`${folder}/${key}`, value)),
    delete: counted((key) => rmSync(`${folder}/${key}`)),
  };
  return self;
}

let device, loaded, instances, store, capture;
let client, watch, events, resolver, mirror, calls;
let [clockMs, widths] = [0, []];
const commands = {
  connect({ endpoints, tokens, timeoutS, pixels }) {
    const token = async () => {
      if (tokens[0] === "refused") throw new AnchorholdError({ code: "permission_denied", reason: "PERMISSION_DENIED", message: "refused", retry: "never", outcome: "not_applied" });
      return tokens.length > 1 ? tokens.shift() : tokens[0];
    };
    mirror?.close();
    if (device) resolver?.reset();
    device = device?.close();
    client = new Client({ endpoints, token, timeoutMs: timeoutS * 1000, encodeJpeg: pixels ? undefined : encodeJpeg });
  },
  create: async ({ space, x }) => (await client.createAnchor({ pose: { local: { space, xM: x } } })).id,
  get: async ({ id }) => (await client.getAnchor(id)).properties,
  update: ({ id, key, value }) => client.updateAnchor({ id, properties: { [key]: value } }, [`properties.${key}`]),
  delete: ({ id }) => client.deleteAnchor(id),
  nearest: async ({ space, x }) => (await client.locate({ nearPoint: { local: { space, xM: x } } })).map((it) => it.anchor.id),
  async list({ space, pageSize, linkedTo }) {
    const ids = [];
    for await (const { id } of client.listAnchors({ space: { local: space }, pageSize, filter: linkedTo ? { linkedTo } : {} })) ids.push(id);
    return ids;
  },
  async query({ space }) {
    const [request, ids] = [{ space: { local: space }, filter: { expression: "properties.n > 8" } }, []];
    for await (const { id } of client.listAnchors({ ...request, orderBy: "create_time desc", pageSize: 2 })) ids.push(id);
    const { count, groups } = await client.countAnchors({ ...request, groupBy: "properties.n" });
    return { ids, count, groups: Object.fromEntries([...groups].map(([key, group]) => [key, group.count])) };
  },
  async listPage({ space, pageSize, pageToken }) {
    const page = await client.listAnchorsPage({ space: { local: space }, orderBy: "create_time desc", pageSize, pageToken });
    return [page.anchors.map(({ id }) => id), page.nextPageToken];
  },
  async countPage({ space, pageToken }) {
    const { count, groups, nextPageToken } = await client.countAnchorsPage({ space: { local: space }, groupBy: "properties.n", pageToken });
    return [[count, Object.fromEntries([...groups].map(([key, group]) => [key, group.count]))], nextPageToken];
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
  host: async ({ space }) => (await client.host(frames, placed, { pose: { local: { space } }, floor: null })).anchor.id,
  async resolve({ id, count }) {
    const found = await Promise.all(Array.from({ length: count }, () => client.resolver({ anchors: { ids: [id] } }).add(laterFrame)));
    return found.flat().map(({ pose }) => numbersOf(pose));
  },
  async hostFrames({ space, frames, requestId, floor = null, ...given }) {
    const anchor = { pose: { local: { space } }, floor, links: linksOf(given) };
    return (await (device ?? client).host(await Promise.all(frames.map(frameOf)), poseOf(given.placed), anchor, { requestId })).anchor.id;
  },
  async resolveFrames({ frames, ids, space, alone }) {
    const [resolver, poses] = [client.resolver(queryOf({ ids, space }), { clockMs: () => 0 }), []];
    for (const frame of frames) {
      if (alone) resolver.reset();
      poses.push(byId(await resolver.add(await frameOf(frame))));
    }
    return poses;
  },
  resolver(query) {
    resolver = client.resolver(queryOf(query), { clockMs: () => clockMs, placeBySpace: true, device, keepFrames: true, searchIntervalMs: query.everyFrame ? 0 : undefined });
  },
  setFloor({ floor }) {
    resolver.setFloor(floor);
    return [resolver.floor, [...resolver.anchors, ...resolver.linked].map(({ anchor }) => anchor.id)];
  },
  async add({ frame, refresh, timeS = 0 }) {
    if (refresh) resolver.refresh();
    [clockMs, widths] = [timeS * 1000, []];
    const wanted = resolver.wants(poseOf(frame.pose));
    if (wanted) await resolver.add(await frameOf(frame));
    const { resting, progress, hint } = resolver;
    return { wanted, resting, progress, hint, widths, anchors: byId(resolver.anchors), linked: byId(resolver.linked) };
  },
  async device({ mode, folder, failing, mapBytesMax }) {
    device?.close();
    loaded ??= await (await import("anchorhold-device")).loadModule();
    [instances, store] = [[], faultyStore(folder, failing)];
    const module = { start: () => instances[instances.push(loaded.start()) - 1] };
    device = await Device.open(client, { module, mode, store, mapBytesMax });
  },
  download: (query) => device.download(queryOf(query)),
  report: (query) => device.downloadWithReport(queryOf(query)).then((it) => [it.mapped, it.leftOut, it.missing, it.evicted, it.truncated]),
  buildMap: async ({ frames, placed }) => JSON.stringify(await device.buildMap(await Promise.all(frames.map(frameOf)), poseOf(placed))),
  hostMap: async ({ value, space }) => (await device.hostMap(JSON.parse(value), { pose: { local: { space } }, floor: null })).anchor.id,
  async hostTwice({ value, space }) {
    const built = JSON.parse(value);
    const first = await device.hostMap(built, { pose: { local: { space } }, floor: null });
    const second = await device.hostMap(JSON.parse(JSON.stringify(built)), { pose: { local: { space, xM: 3 } }, floor: null });
    return [first.anchor.id, second.anchor.id];
  },
  async tryHostMap({ value, space, x, key }) {
    const built = JSON.parse(value);
    const result = await device.hostMap(built, { pose: { local: { space, xM: x } }, floor: null, tags: [key] }).then((it) => it.anchor.id, (it) => it.reason);
    return [result, JSON.stringify(built)];
  },
  mapState: ({ id }) => [device.mapState(id), device.hasMap(id)],
  deviceError: () => device.error?.message ?? "",
  storeCalls: () => store.calls,
  check: () => device.check(),
  dropMap: ({ id }) => device.dropMap(id),
  held: () => Object.fromEntries([...device.anchors.keys()].map((id) => [id, device.hasMap(id)])),
  endModule: () => instances.forEach((it) => it.close()),
  record: ({ key }) => (key === "capture" ? capture : resolver).record(),
  spacePose: ({ space }) => resolver.spacePose(space) && numbersOf(resolver.spacePose(space)),
  createAt: async ({ space, placed }) => (await client.createAnchor({ pose: { local: resolver.poseIn(space, poseOf(placed)) } })).id,
  extendMap: async ({ id, frames, placed }) => (await (device ?? client).extendMap(await Promise.all(frames.map(frameOf)), poseOf(placed), id)).summary.landmarksAdded,
  async note({ id, space, ...given }) {
    const links = linksOf(given);
    return (await (id ? client.updateAnchor({ id, links }, ["links"]) : client.createAnchor({ pose: { local: { space } }, links }))).id;
  },
  poseOf: async ({ id }) => numbersOf(resolver.poseOf(await client.getAnchor(id))),
  mirror({ space }) {
    [calls, mirror] = [0, client.mirror({ space: { local: space } }, () => calls++)];
  },
  mirrored: () => ({ live: mirror.live, ids: [...mirror.anchors.keys()], calls }),
  async capture({ placed, frames, surroundings }) {
    capture = new Capture(poseOf(placed), { surroundings });
    const steps = (await Promise.all(frames.map(frameOf))).map((it) => [capture.wants(it.pose), capture.add(it), capture.progress, capture.hint]);
    return { steps, poses: capture.frames.map(({ pose }) => numbersOf(pose)) };
  },
};

for await (const line of createInterface({ input: process.stdin })) {
  const request = JSON.parse(line);
  try {
    console.log(JSON.stringify({ result: (await commands[request.command](request)) ?? null }));
  } catch (error) {
    if (!(error instanceof AnchorholdError || error instanceof StoreFault) && error.name !== "ModuleEnded") throw error;
    console.log(JSON.stringify({ error: `${error.reason} ${error.message}` }));
  }
}
