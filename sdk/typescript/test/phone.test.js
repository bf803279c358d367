// What is sent over a phone's network, and when. `sdk/tests` uses a real cluster.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Capture, fromBase64, toBase64, toJpeg } from "../dist/index.js";
import { ANCHOR, BROKEN, fail, frameAt, localized, ORIGIN, scripted } from "./scripted.js";

const JPEG = Uint8Array.of(0xff, 0xd8, 1);
const FOUND = localized({ anchors: [{ ...ANCHOR, trusted: true, trackingFromAnchor: ORIGIN, inliers: 9 }] });
const missed = (reason) => localized({ misses: [{ reason: `MISS_REASON_${reason}`, inliers: 0 }] });
const widths = (requests) => requests.map(({ body }) => body.observation?.camera.width ?? body.ids.join());

function clock(t) {
  const time = { ms: 0 };
  t.mock.method(performance, "now", () => time.ms);
  return time;
}

test("frames are sent as JPEG if they have one or there is an encoder", async (t) => {
  const [encoder, encoded] = [(...given) => (given[3] === 70 ? JPEG : null), await toJpeg(frameAt(0), () => JPEG)];
  for (const [frame, encodeJpeg, field] of [[frameAt(0), encoder, "jpeg"], [encoded, undefined, "jpeg"], [frameAt(0), undefined, "pixels"]]) {
    const { client, requests } = await scripted(t, [FOUND], { encodeJpeg });
    await client.resolver({}).add(frame);
    const { jpeg, pixels } = requests[0].body.observation;
    assert.deepEqual([jpeg, pixels], field === "jpeg" ? [toBase64(JPEG), undefined] : [undefined, "AAAAAA=="]);
  }
  await assert.rejects(toJpeg(frameAt(0)), /pass an encoder/);
});

test("the image is copied before anything is awaited", async (t) => {
  const [{ client, requests }, frame] = [await scripted(t, [{ ...FOUND, ...ANCHOR }]), { ...frameAt(0), pixels: Buffer.alloc(4) }];
  const calls = [client.resolver({}).add(frame), client.host([frame], ORIGIN, { floor: null })];
  frame.pixels.fill(9);
  await Promise.all(calls);
  assert.deepEqual(requests.map(({ body }) => [...fromBase64((body.observation ?? body.frames[0]).pixels)]), [[0, 0, 0, 0], [0, 0, 0, 0]]);
});

test("hosting needs a floor or none, and stores a floor as a tag", async (t) => {
  const { client, requests } = await scripted(t, [ANCHOR]);
  const host = (anchor) => client.host([frameAt(0)], ORIGIN, anchor);
  await assert.rejects(host({}), /floor: "3" in a building .* floor: null outdoors/);
  for (const floor of [" ", 3, "floor:3", "ü".repeat(30)]) await assert.rejects(host({ floor }), /such as "3"/);
  await assert.rejects(host({ floor: null, tags: ["floor:3"] }), /write floor: "3"/);
  for (const anchor of [{ floor: null }, { floor: " B1", tags: ["door"] }, { floor: "b1", tags: ["Floor:B1"] }, { tags: ["floor:3"] }]) await host(anchor);
  assert.deepEqual(requests.map(({ body }) => body.anchor), [{}, { tags: ["door", "floor:b1"] }, { tags: ["Floor:B1"] }, { tags: ["floor:3"] }]);
});

test("a resolver checks the floor itself, and sends it once the cluster is finalized", async (t) => {
  const on = (id) => ({ anchor: { id, tags: [`floor:${id}`], links: [] }, trusted: true, trackingFromAnchor: ORIGIN, inliers: 9 });
  const both = localized({ anchors: [on("3"), on("4")] });
  const { client, requests } = await scripted(t, [{ features: ["format-9"] }, both, { features: ["format-10"] }, both]);
  const resolver = client.resolver({ floor: "3" });
  for (let frame = 0; frame < 2; frame++) {
    resolver.refresh();
    assert.deepEqual((await resolver.add(frameAt(0))).map(({ anchor }) => anchor.id), ["3"]);
  }
  assert.deepEqual(requests.filter(({ method }) => method === "Localize").map(({ body }) => body.floor), [undefined, "3"]);
});

test("a frame in flight is dropped when the camera climbs", async (t) => {
  let arrived;
  const hanging = new Promise((resolve) => (arrived = resolve));
  const resolver = (await scripted(t, [arrived])).client.resolver({});
  const adding = resolver.add(frameAt(0));
  const response = await hanging;
  resolver.wants({ ...ORIGIN, position: { x: 0, y: 3, z: 0 } });
  response.end(JSON.stringify(localized({ anchors: [{ anchor: { id: "a", tags: ["floor:3"], links: [] }, needsFloor: true, trackingFromAnchor: ORIGIN }] })));
  await adding;
  resolver.setFloor("3");
  assert.deepEqual(resolver.anchors, []);
});

test("a large body is compressed", async (t) => {
  const { client, requests } = await scripted(t, [ANCHOR]);
  for (const length of [16_000, 17_000]) await client.createAnchor({ alias: "x".repeat(length) });
  assert.deepEqual(requests.map((it) => [it.headers["content-encoding"], it.body.anchor.alias.length]), [[undefined, 16_000], ["gzip", 17_000]]);
});

test("hosting is one call, and it and other calls get time for its upload", async (t) => {
  let arrived;
  const hanging = new Promise((resolve) => (arrived = resolve));
  const noise = () => crypto.getRandomValues(new Uint8Array(64_000));
  const { client, requests } = await scripted(t, [BROKEN, arrived, {}], { timeoutMs: undefined, encodeJpeg: noise });
  const reports = [];
  const hosting = client.host(Array(16).fill(frameAt(0, 960)), ORIGIN, { floor: null }, { requestId: "id", onProgress: (it) => reports.push(it) });
  const response = await hanging;
  await client.call("Localize", {});
  response.end(JSON.stringify(ANCHOR));
  await hosting;
  await client.call("Localize", {});
  const [first, second, during, after] = requests;
  assert.deepEqual([first.method, first.body.requestId, first.body.frames[0].camera.width], ["HostAnchor", "id", 640]);
  assert.deepEqual(second.body, first.body);
  assert.deepEqual([first, during, after].map((it) => it.headers["connect-timeout-ms"] > 32_000), [true, true, false]);
  assert.ok(first.headers["connect-timeout-ms"] > 60_000);
  assert.deepEqual([reports.length, reports.at(-1).stage, reports.at(-1).frames], [17, "sending", 16]);
});

test("a frame is sent small, and again large if that may help", async (t) => {
  const untrusted = localized({ anchors: [{ ...ANCHOR, trusted: false, inliers: 0 }] });
  for (const [answer, expected] of [[FOUND, [320]], [missed("TOO_FEW_MATCHES"), [320, 640]], [untrusted, [320, 640]], [missed("NO_CANDIDATES"), [320]]]) {
    const { client, requests } = await scripted(t, [answer, FOUND]);
    await client.resolver({}).add(frameAt(0, 960));
    assert.deepEqual(widths(requests), expected);
  }
});

test("a resting resolver sends a frame every 10 s or 2 m, or when it is asked to", async (t) => {
  const time = clock(t);
  const { client, requests } = await scripted(t, [FOUND]);
  const [resolver, counts] = [client.resolver({ anchors: { ids: ["a"] } }), []];
  for (const [ms, x, isAsked] of [[0, 0], [9999, 1.9], [10_000, 0], [12_000, 2], [12_001, 2, true], [12_002, 2]]) {
    time.ms = ms;
    if (isAsked) resolver.refresh();
    await resolver.add(frameAt(x));
    counts.push(requests.length);
  }
  assert.deepEqual(counts, [1, 1, 2, 3, 4, 4]);
  assert.throws(() => client.resolver({}, { restIntervalMs: NaN }), /0 or more/);
});

test("evidence goes back until a refresh, a jump or a reset", async (t) => {
  const [time, evidence] = [clock(t), "AQ=="];
  const miss = { ...missed("TOO_FEW_MATCHES"), evidence, hint: "RESOLVE_HINT_MOVE_CLOSER", progress: 0.5 };
  const at = (x) => localized({ anchors: [{ ...FOUND.anchors[0], trackingFromAnchor: frameAt(x).pose }], evidence });
  const expected = [[0], [0, evidence], [10, evidence], [20, evidence], [30, evidence], [40], [50], [60]];
  const { client, requests } = await scripted(t, [miss, miss, at(0), at(1)]);
  const resolver = client.resolver({ anchors: { ids: ["a"] } });
  for (time.ms = 0; time.ms <= 60_000; time.ms += 10_000) {
    if (time.ms === 50_000) resolver.refresh();
    if (time.ms === 60_000) resolver.reset();
    await resolver.add(frameAt(0, 640));
    assert.deepEqual([resolver.hint, resolver.progress], time.ms === 0 ? ["move_closer", 0.5] : ["done", 1]);
  }
  assert.deepEqual(requests.map(({ body }) => [body.timeS, body.evidence].filter((it) => it !== undefined)), expected);
});

test("a refresh also drops the evidence of the frame in flight", async (t) => {
  const { client, requests } = await scripted(t, [{ ...FOUND, evidence: "AQ==" }]);
  const resolver = client.resolver({});
  const inFlight = resolver.add(frameAt(0));
  resolver.refresh();
  await inFlight;
  await resolver.add(frameAt(0));
  assert.deepEqual(requests.map(({ body }) => body.evidence), [undefined, undefined]);
});

test("a full capture fits a message as raw pixels", async (t) => {
  const { client, requests } = await scripted(t, [ANCHOR]);
  // The first is the largest square that is not shrunk.
  for (const side of [441, 640]) {
    const capture = new Capture({ ...ORIGIN, position: { x: 12, y: 0, z: -2 } });
    for (let step = 0; step < 70; step++) {
      const frame = frameAt(step / 5, side);
      capture.add({ ...frame, camera: { ...frame.camera, fx: side / 3, fy: side / 3 } });
    }
    await client.host(capture.frames, ORIGIN, { floor: null });
    const { body } = requests.pop();
    assert.equal(body.frames.filter(({ pixels }) => pixels).length, 64);
    assert.ok(Math.max(JSON.stringify(body).length, capture.record().length) < 16 << 20);
  }
});

test("at rest, a large frame follows every fourth miss", async (t) => {
  const time = clock(t);
  const { client, requests } = await scripted(t, [FOUND, (response, { ids }) => {
    response.end(JSON.stringify(ids ? { results: [{ id: "a", error: { reason: "NO_LEADER" } }] } : missed("TOO_FEW_MATCHES")));
  }]);
  const resolver = client.resolver({ anchors: { ids: ["a"] } }, { restIntervalMs: 1 });
  for (; time.ms < 5; time.ms++) await resolver.add(frameAt(0, 640));
  assert.deepEqual(widths(requests), [320, 320, "a", 320, "a", 320, "a", 320, 640, "a"]);
  assert.equal(resolver.anchors.length, 1, "only an anchor that is known to be gone is dropped");
});

test("an anchor outside a new token's scope is dropped", async (t) => {
  const { client } = await scripted(t, [FOUND, missed("NO_CANDIDATES"), { results: [{ id: "a", error: { reason: "OUTSIDE_SCOPE" } }] }]);
  const resolver = client.resolver({});
  assert.deepEqual([(await resolver.add(frameAt(0))).length, (await resolver.add(frameAt(2))).length], [1, 0]);
});

/** A stream that stays open. */
const stream = (...messages) => (response) => {
  for (const message of messages) {
    const text = Buffer.from(JSON.stringify(message));
    response.write(Buffer.concat([Uint8Array.of(message.error ? 2 : 0, 0, 0, text.length >> 8, text.length & 255), text]));
  }
};
const listed = (id, existingPending) => ({ events: [{ type: "WATCH_EVENT_TYPE_EXISTING", anchor: { id } }], resumeToken: id, existingPending });
const ended = (reason) => ({ error: { reason, retry: "never", outcome: "final" } });

/** The states that the callback sees until the mirror ends. */
function statesOf(client) {
  const states = [];
  return new Promise((resolve) => client.mirror({}, (it) => {
    states.push([[...it.anchors.keys()].join(), it.live, it.error?.reason]);
    if (it.closed) resolve(states);
  }));
}

test("a mirror keeps its contents until a new listing is complete, and a final error ends it", async (t) => {
  await Promise.all(["RESUME_TOKEN_EXPIRED", "RESUME_TOKEN_LOST", "RESUME_TOKEN_INVALID", "WATCH_FELL_BEHIND"].map(async (reason) => {
    const again = stream(listed("b", true), listed("c", false), ended("SUBJECT_BLOCKED"));
    const asked = /EXPIRED|BEHIND/.test(reason) ? [{ features: ["format-9"] }] : [];
    const { client, requests } = await scripted(t, [stream(listed("a", false), ended(reason)), ...asked, again]);
    const expected = [["a", true, undefined], ["a", false, reason], ["b,c", true, undefined], ["b,c", false, "SUBJECT_BLOCKED"]];
    assert.deepEqual(await statesOf(client), expected);
    assert.deepEqual(requests.map((it) => it.body), [{ includeExisting: true }, ...asked.map(() => ({})), { includeExisting: true }]);
  }));
});

const BEFORE_A_GAP = stream(listed("a", true), listed("b", true), listed("c", true), listed("d", false), ended("RESUME_TOKEN_EXPIRED"));
const page = (unchanged) => ({ ...listed("bb", false), listed: { start: "b", end: "d", unchanged } });

test("after a gap a mirror catches up, and drops what a page leaves out", async (t) => {
  const again = stream(page(["c"]), { events: [], resumeToken: "", existingPending: true }, ended("SUBJECT_BLOCKED"));
  const { client, requests } = await scripted(t, [BEFORE_A_GAP, { features: ["format-10"] }, again]);
  const states = (await statesOf(client)).slice(2);
  assert.deepEqual(states, [["a,c,d,bb", true, undefined], ["a,c,d,bb", false, undefined], ["a,c,d,bb", false, "SUBJECT_BLOCKED"]]);
  assert.deepEqual(requests[2].body, { includeExisting: true, resumeToken: "d", catchUp: true });
});

test("a mirror lists again if it lacks an unchanged anchor, or cannot learn the format", async (t) => {
  await Promise.all([[{ features: ["format-10"] }, stream(page(["ba"]))], [(response) => response.writeHead(404).end()]].map(async (steps) => {
    const { client, requests } = await scripted(t, [BEFORE_A_GAP, ...steps, stream(listed("e", false), ended("SUBJECT_BLOCKED"))]);
    assert.deepEqual((await statesOf(client)).map(([ids]) => ids), ["a,b,c,d", "a,b,c,d", "e", "e"]);
    assert.deepEqual(requests.at(-1).body, { includeExisting: true });
  }));
});

test("a mirror outlasts a token function that fails, but not a token that has expired", async (t) => {
  const tokens = [undefined, "t"];
  const { client } = await scripted(t, [stream(listed("a", false), ended("SUBJECT_BLOCKED"))], { token: () => tokens.shift().trim() });
  assert.deepEqual((await statesOf(client)).map(([ids]) => ids), ["", "a", "a"]);
  const fixed = await scripted(t, [fail("CREDENTIAL_EXPIRED", "new_credential", "not_applied")]);
  assert.deepEqual(await statesOf(fixed.client), [["", false, "CREDENTIAL_EXPIRED"]]);
});
