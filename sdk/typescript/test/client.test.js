// Faults that a cluster rarely shows, from scripted nodes on loopback. `sdk/tests` uses a real cluster.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, frameFromView, fromBase64, grayFromRgba, intrinsicsFromProjection, shrink, toBase64 } from "../dist/index.js";
import { ANCHOR, BROKEN, fail, frameAt, localized, ORIGIN, scripted } from "./scripted.js";

const NO_LEADER = fail("NO_LEADER", "any_node", "not_applied");
const EXPIRED = fail("CREDENTIAL_EXPIRED", "new_credential", "not_applied");
const FULL = fail("QUOTA_EXCEEDED", "never", "not_applied");

test("an outcome stays unknown until an answer settles it", async (t) => {
  for (const [script, outcomeUnknown] of [
    [[NO_LEADER, FULL], false],
    [[BROKEN, NO_LEADER, FULL], true],
    [[BROKEN, EXPIRED], true],
    [[BROKEN, fail("ALIAS_EXISTS", "never", "final")], false],
    [[(response) => response.writeHead(413).end("too large")], false],
  ]) {
    const steps = script.length;
    const { client, requests } = await scripted(t, script);
    const error = await client.createAnchor({}).catch((it) => it);
    assert.equal(error.outcomeUnknown, outcomeUnknown);
    assert.deepEqual(requests.map((it) => it.body.requestId), Array(steps).fill(error.requestId));
  }
});

test("a write is not sent again after the device has slept", async (t) => {
  const woken = Date.now() + 20 * 60_000;
  const asleep = (response) => {
    t.mock.method(Date, "now", () => woken);
    BROKEN(response);
  };
  const { client, requests } = await scripted(t, [asleep, ANCHOR]);
  await assert.rejects(client.createAnchor({}), { outcomeUnknown: true });
  assert.equal(requests.length, 1);
});

test("a short last attempt does not hide why the call failed", async (t) => {
  let now = Date.now();
  t.mock.method(Date, "now", () => now);
  const quorumLost = (response) => response.writeHead(503).end(JSON.stringify({
    code: "unavailable", message: "scripted", reason: "NO_LEADER", retry: "any_node", outcome: "not_applied", metadata: { quorum: "lost" },
  }));
  for (const [first, last, metadata] of [[NO_LEADER, fail("DEADLINE_EXCEEDED", "any_node", "not_applied"), {}], [quorumLost, NO_LEADER, { quorum: "lost" }]]) {
    const { client } = await scripted(t, [first, (response) => {
      now += 20 * 60_000;
      last(response);
    }]);
    await assert.rejects(client.createAnchor({}), { reason: "NO_LEADER", metadata });
  }
});

test("a write without a request id is sent again only if it was not applied", async (t) => {
  const { client, requests } = await scripted(t, [NO_LEADER, BROKEN, {}]);
  await assert.rejects(client.call("SplitShard", {}), { outcomeUnknown: true, requestId: undefined });
  assert.deepEqual(requests.map((it) => it.body), [{}, {}]);
});

test("a refused token is fetched again once", async (t) => {
  let count = 0;
  const { client, requests } = await scripted(t, [EXPIRED, ANCHOR, EXPIRED], { token: async () => `t${++count}` });
  await client.getAnchor("a");
  await assert.rejects(client.getAnchor("a"), { reason: "CREDENTIAL_EXPIRED" });
  assert.deepEqual(requests.map((it) => it.headers.authorization.slice(7)), ["t1", "t2", "t2", "t3"]);
});

test("a token function that lacks a network is called again until the timeout", async (t) => {
  let count = 0;
  const { client } = await scripted(t, [ANCHOR], { token: () => (++count < 3 ? Promise.reject(new TypeError("Failed to fetch")) : "t") });
  assert.equal((await client.getAnchor("a")).id, "a");
  const offline = await scripted(t, [ANCHOR], { token: () => Promise.reject(new TypeError("Failed to fetch")), timeoutMs: 50 });
  await assert.rejects(offline.client.getAnchor("a"), /no token: Failed to fetch/);
});

test("a search is complete unless it allows a part", async (t) => {
  const { client, requests } = await scripted(t, [{}, {}]);
  await client.locate({});
  await client.locate({ allowPartial: true });
  assert.deepEqual(requests.map(({ body }) => [!!body.requireComplete, body.allowPartial]), [[true, undefined], [false, true]]);
});

const NINE = { features: ["format-8", "format-9", "jpeg"] };
const TEN = { features: ["format-10", "format-9", "jpeg"] };

test("a node is asked for a format until it has said yes", async (t) => {
  const { client, requests } = await scripted(t, [NINE, (response) => response.writeHead(404).end("no such path"), TEN]);
  assert.deepEqual([await client.hasFormat(10), await client.hasFormat(9)], [false, true]);
  await assert.rejects(client.hasFormat(10), /HTTP 404/);
  assert.deepEqual([await client.hasFormat(10), await client.hasFormat(10)], [true, true]);
  await assert.rejects(client.hasFormat("format-10"), /must be an integer/);
  assert.deepEqual(requests.map((it) => it.method), Array(3).fill("GetServerInfo"));
});

test("an upsert is repeated under one request id, and says whether it created the anchor", async (t) => {
  const { client, requests } = await scripted(t, [BROKEN, { ...ANCHOR, created: true }, { ...ANCHOR, created: false }]);
  assert.deepEqual(await client.upsertAnchor({ alias: "a" }, ["tags"]), { ...ANCHOR, created: true });
  assert.equal((await client.upsertAnchor({ alias: "a" })).created, false);
  const { requestId } = requests[0].body;
  assert.deepEqual(requests[1].body, { anchor: { alias: "a" }, updateMask: { paths: ["tags"] }, allowMissing: true, requestId });
});

test("the format is forgotten with its cluster", async (t) => {
  const restored = (response) => response.writeHead(503).end(JSON.stringify({
    code: "unavailable", message: "scripted", reason: "WRONG_CLUSTER", retry: "other_node", outcome: "not_applied", metadata: { cluster_id: "b" },
  }));
  const { client } = await scripted(t, [TEN, restored, ANCHOR, NINE]);
  assert.equal(await client.hasFormat(10), true);
  await client.getAnchor("a");
  assert.equal(await client.hasFormat(10), false);
});

test("BuildMap gets the whole time of the call", async (t) => {
  const { client, requests } = await scripted(t, [{}]);
  await client.call("BuildMap", {});
  await client.call("Locate", {});
  assert.deepEqual(requests.map((it) => it.headers["connect-timeout-ms"] > 100_000), [true, false]);
});

test("a resolver sends keyframes and keeps the best of five trusted results", async (t) => {
  const found = (inliers, trusted = true) => localized({ anchors: [{ ...ANCHOR, trusted, trackingFromAnchor: ORIGIN, inliers }] });
  const { client, requests } = await scripted(t, [found(99, false), found(50), found(20)]);
  t.mock.method(performance, "now", () => 0);
  const [resolver, best] = [client.resolver({}), []];
  for (const x of [0, 0.01, 1, 2, 4, 6, 8, 10]) best.push((await resolver.add(frameAt(x)))[0]?.inliers);
  assert.deepEqual(best, [undefined, undefined, 50, 50, 50, 50, 50, 20]);
  assert.equal(requests.length, 7);
  assert.deepEqual(Object.values(requests[0].body.observation.gravity).map((it) => it + 0), [0, 1, 0]);
});

const IDS = Array.from({ length: 64 }, (_, index) => `id${index}`);

/** A node that sees all of `IDS`, and answers for the first 32. */
const crowd = (response, { anchors, skipIds }) => {
  const asked = (anchors?.ids ?? IDS).map((id) => id.replace("alias:", "").toLowerCase()).filter((id) => !skipIds?.includes(id));
  const found = asked.slice(0, 32).map((id) => ({ anchor: { id, alias: id }, trusted: true, trackingFromAnchor: ORIGIN, inliers: 2 }));
  response.end(JSON.stringify(localized({ anchors: found, truncated: asked.length > 32 })));
};

test("a resolver asks for the rest at once, and then refreshes in turns", async (t) => {
  t.mock.method(performance, "now", () => 0);
  const named = IDS.map((id, index) => (index % 2 ? `alias:${id}` : id.toUpperCase()));
  const read = (response, body) => (body.ids ? response.end('{"results": []}') : crowd(response, body));
  for (const [query, asked, expected] of [
    [{ anchors: { ids: named } }, (body) => body.anchors.ids, [named, named.slice(32), named.slice(32), named]],
    [{ position: {} }, (body) => body.skipIds, [[], IDS.slice(0, 32), IDS.slice(0, 32), IDS, []]],
  ]) {
    const { client, requests } = await scripted(t, [read]);
    const [resolver, counts] = [client.resolver(query), []];
    for (const x of [0, 0, 0, 2, 2, 4]) counts.push((await resolver.add(frameAt(x))).length);
    assert.deepEqual(counts, [32, 64, 64, 64, 64, 64]);
    assert.deepEqual(requests.filter((it) => it.method === "Localize").map((it) => asked(it.body)), expected);
    assert.ok(resolver.anchors.every((it) => it.inliers === 2));
  }
});

test("an anchor that is out of view does not keep the others from being refreshed", async (t) => {
  t.mock.method(performance, "now", () => 0);
  const nothing = localized({ misses: [{ anchorId: "b", reason: "MISS_REASON_TOO_FEW_MATCHES", inliers: 0 }] });
  const found = { ...nothing, anchors: [{ ...ANCHOR, trusted: true, trackingFromAnchor: ORIGIN, inliers: 9 }] };
  const { client, requests } = await scripted(t, [found, nothing, found]);
  const resolver = client.resolver({ anchors: { ids: ["a", "b"] } });
  for (const x of [0, 0, 1, 1, 2]) await resolver.add(frameAt(x));
  assert.deepEqual(requests.map((it) => it.body.anchors.ids), [["a", "b"], ["b"], ["a", "b"]]);
});

test("a pose that is not trusted gives its warning", async (t) => {
  const untrusted = { ...ANCHOR, trusted: false, warning: "it repeats", trackingFromAnchor: ORIGIN, inliers: 9 };
  const { client } = await scripted(t, [localized({ anchors: [untrusted] })]);
  const resolver = client.resolver({ position: {} });
  assert.deepEqual([await resolver.add(frameAt(0)), [...resolver.warnings]], [[], [["a", "it repeats"]]]);
});

test("a reset forgets the results and drops the frame in flight", async (t) => {
  let arrived;
  const hanging = new Promise((resolve) => (arrived = resolve));
  const { client, requests } = await scripted(t, [crowd, arrived, crowd]);
  const resolver = client.resolver({ anchors: { ids: IDS } });
  await resolver.add(frameAt(0));
  const dropped = resolver.add(frameAt(0));
  await hanging;
  resolver.reset();
  const next = resolver.add(frameAt(0));
  assert.deepEqual([await dropped, resolver.wants(ORIGIN)], [[], false]);
  assert.equal((await next).length, 32);
  assert.deepEqual(requests[2].body.anchors.ids, IDS);
});

test("shrinking averages areas and scales the intrinsics", () => {
  const pixels = Uint8Array.of(0, 80, 160, 80, 160, 0, 160, 0, 80, 240, 240, 240);
  const frame = { pixels, camera: { width: 3, height: 4, fx: 8, fy: 12, cx: 2, cy: 4, distortion: [1, 2, 3, 4] }, pose: ORIGIN };
  const small = shrink(frame, 3);
  assert.deepEqual(small.camera, { width: 2, height: 3, fx: 6, fy: 9, cx: 1.5, cy: 3, distortion: [1, 2, 3, 4] });
  assert.deepEqual([...small.pixels], [40, 110, 110, 60, 210, 190]);
  assert.equal(shrink(frame), frame);
});

test("a missing coordinate and an invalid date are refused by name", async (t) => {
  const { client, requests } = await scripted(t, [ANCHOR]);
  const [geo, local] = [{ latitudeDeg: 46.5, longitudeDeg: 6.6, heightM: 400 }, { space: 7, xM: 1, yM: 2, zM: 3 }];
  const cases = [
    ["anchor.pose.geo", geo, (it) => client.createAnchor({ pose: { geo: it } })],
    ["anchor.pose.geo", { latitude_deg: 1, height_m: 2 }, (it) => client.updateAnchor({ pose: { geo: it } })],
    ["anchors.1.pose.local", local, (it) => client.call("BatchCreateAnchors", { anchors: [{ pose: { local } }, { pose: { local: it } }] })],
    ["anchor.pose.geo.orientation", ORIGIN.orientation, (it) => client.createAnchor({ pose: { geo: { ...geo, orientation: it } } })],
    ["anchor.links.0", { xM: 1 }, (it) => client.createAnchor({ links: [it] })],
    ["nearPoint.geo", geo, (it) => client.locate({ nearPoint: { geo: it } })],
    ["region.localBox.max", local, (it) => client.countAnchors({ region: { localBox: { min: local, max: it } } })],
    ["region.geoRectangle", { southDeg: 1, westDeg: 2, northDeg: 3, eastDeg: 4 }, (it) => client.watch({ region: { geoRectangle: it } }).next()],
    ["position.geo", { latitudeDeg: 1 }, (it) => client.resolver({ position: { geo: it } }).add(frameAt(0))],
  ];
  for (const [path, point, call] of cases) {
    for (const [key, value] of Object.keys(point).flatMap((it) => [[it, undefined], [it, null]])) {
      await assert.rejects(call({ ...point, [key]: value }), new RegExp(`^TypeError: ${path}.${key} must be a number, not ${value}`));
    }
  }
  await assert.rejects(client.createAnchor({ pose: { geo }, expireTime: new Date(NaN) }), /^RangeError: anchor.expireTime must be a valid date/);
  assert.deepEqual(requests, []);

  await client.createAnchor({ pose: { local: { space: 7 }, geo: undefined }, properties: { x: undefined }, quality: null, expireTime: new Date(0) });
  await client.call("ListAnchors", { space: undefined, region: { geoRectangle: { northDeg: 1, heightMMin: undefined } } });
  assert.deepEqual(requests[0].body.anchor, { pose: { local: { space: 7 } }, properties: {}, quality: null, expireTime: "1970-01-01T00:00:00.000Z" });
  assert.deepEqual(requests[1].body, { region: { geoRectangle: { northDeg: 1 } } });
});

test("bad arguments are refused before anything is sent", async (t) => {
  const { client, requests } = await scripted(t, [ANCHOR]);
  await assert.rejects(client.createAnchor({ pose: { geo: { latitudeDeg: NaN } } }), /latitudeDeg must be finite/);
  await assert.rejects(client.resolver({}).add({ ...frameAt(0), pixels: new Uint8Array(16) }), /has 4 bytes.*grayFromRgba/);
  await assert.rejects(client.resolver({}).add({ ...frameAt(0), pixels: undefined }), /needs pixels or jpeg/);
  await assert.rejects(client.resolver({}).add({ ...frameAt(0), jpeg: new Uint8Array(9) }), /bytes of a JPEG file/);
  await assert.rejects(client.resolver({}).add({ ...frameAt(0), screenOrientation: 90 }), /must be one of portrait/);
  await assert.rejects(client.host([{ ...frameAt(0), camera: { ...frameAt(0).camera, distortion: [1] } }], ORIGIN, { floor: null }), /4, 5 or 8/);
  assert.throws(() => frameFromView({ camera: null }, []), /camera-access/);
  assert.throws(() => shrink(frameAt(0), 0), /positive integer/);
  assert.throws(() => new Client({ endpoints: "ahk_key", token: "k" }), /^TypeError: endpoint 1 must be a URL/);
  assert.deepEqual(requests, []);
});

test("images and projections of WebXR are converted", () => {
  const rgba = [255, 255, 255, 255, 0, 255, 0, 255];
  assert.deepEqual([...grayFromRgba(rgba, 1, "bottom-up")], [150, 255]);
  // The frustum from -1 to 3 and from -1.5 to 0.5 at a distance of 1: the axis is left of the middle and above it.
  const matrix = [0.5, 0, 0, 0, 0, 1, 0, 0, 0.5, -0.5, -1, -1, 0, 0, -2, 0];
  assert.deepEqual(intrinsicsFromProjection(matrix, 400, 200), { width: 400, height: 200, fx: 100, fy: 100, cx: 100, cy: 50 });
  const bytes = Uint8Array.from({ length: 40_000 }, (_, index) => index);
  assert.deepEqual(fromBase64(toBase64(bytes)), bytes);
});

test("the key of a count is sent as it is given", async (t) => {
  const { client, requests } = await scripted(t, [{ count: "0", groups: [], nextPageToken: "" }]);
  for (const method of ["countAnchors", "countAnchorsPage"]) {
    for (const key of ["Asset Type", '"Asset Type"', `'"a"'`, '"caf\\u00e9"']) {
      await client[method]({ groupBy: `properties.${key}` });
      assert.equal(requests.pop().body.groupBy, `properties.${key}`);
    }
  }
});

test("the pages of a count are added up", async (t) => {
  const page = (count, latitudeDeg, longitudeDeg, nextPageToken) => (
    { count, groups: [{ key: "0/0/0", count, meanPosition: { latitudeDeg, longitudeDeg } }], nextPageToken }
  );
  const { client, requests } = await scripted(t, [page("3", 0, 8, "next"), page("1", 4, 0, "")]);
  const groups = new Map([["0/0/0", { count: 4, meanPosition: { latitudeDeg: 1, longitudeDeg: 6 } }]]);
  assert.deepEqual(await client.countAnchors({ tileZoom: 0 }), { count: 4, groups });
  assert.deepEqual(requests[1].body, { tileZoom: 0, pageToken: "next" });
});
