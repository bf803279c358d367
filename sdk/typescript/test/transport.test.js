// Errors of the token function, and connections that go silent.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { test } from "node:test";
import { promisify } from "node:util";
import { Hedging } from "../dist/hedge.js";
import { AnchorholdError, Device } from "../dist/index.js";
import { ANCHOR, BROKEN, fail, scripted } from "./scripted.js";

const SILENT = () => undefined;

test("a token function that is refused gets three tries, and then the whole client backs off", async (t) => {
  let [now, count] = [0, 0];
  t.mock.method(performance, "now", () => now);
  const { client } = await scripted(t, [ANCHOR], { token: () => (++count <= 5 ? Promise.reject(new Error("401")) : "t"), timeoutMs: 600_000 });
  for (const expected of [3, 4, 5, 5, 5]) {
    await assert.rejects(client.getAnchor("a"), /no token: 401/);
    assert.equal(count, expected);
  }
  now += 30_000;
  assert.equal((await client.getAnchor("a")).id, "a");
});

test("a token function without a network gets more tries", async (t) => {
  let count = 0;
  const { client } = await scripted(t, [ANCHOR], { token: () => (++count <= 4 ? Promise.reject(new TypeError("fetch failed")) : "t") });
  assert.equal((await client.getAnchor("a")).id, "a");
});

test("only a status from 400 to 404 is a refusal", async (t) => {
  const errorsOf = (...texts) => texts.map((text) => new Error(text));
  const refusals = [
    ...errorsOf("Request failed with status code 400", "404 Not Found", "status=401", "port 443: HTTP 403"),
    new Error("no token", { cause: new Error("401") }), new Response("", { status: 403 }), "401",
  ];
  const others = [
    ...errorsOf("", "no", "503", "HTTP 405", "HTTP 429: 400 calls at most", "HTTP 502: upstream said 401"),
    ...errorsOf("port=443", "port=401", "host:403", "/users/404", "id 7-401-a", "4010", "400 ms"),
    new Response("", { status: 503 }), undefined,
  ];
  await Promise.all([...refusals, ...others].map(async (error) => {
    let count = 0;
    const { client } = await scripted(t, [ANCHOR], { token: () => (++count <= 4 ? Promise.reject(error) : "t") });
    const outcome = await client.getAnchor("a").then(({ id }) => id, ({ code }) => code);
    assert.equal(outcome, refusals.includes(error) ? "unauthenticated" : "a", String(error));
  }));
});

test("a token function's first error is reported, and a long outage leaves no pause", async (t) => {
  let [now, count] = [0, 0];
  t.mock.method(performance, "now", () => now);
  const token = () => {
    if (++count === 5) now += 300_000;
    return count <= 5 ? Promise.reject(new Error(`503, error ${count}`)) : "t";
  };
  const { client } = await scripted(t, [ANCHOR], { token });
  await assert.rejects(client.getAnchor("a"), /no token: 503, error 1/);
  assert.equal((await client.getAnchor("a")).id, "a");
});

test("requests go through the app's global dispatcher, and never allow HTTP/2", async (t) => {
  const { client } = await scripted(t, [ANCHOR]);
  await client.getAnchor("a");
  // Before Node.js 26 there is only the first, which does not use HTTP/2 by default.
  const newer = globalThis[Symbol.for("undici.globalDispatcher.2")];
  const dispatch = t.mock.method(newer ?? globalThis[Symbol.for("undici.globalDispatcher.1")], "dispatch");
  await client.getAnchor("a");
  assert.ok(dispatch.mock.callCount() > 0);
  if (parseInt(process.versions.node) >= 26) assert.equal(dispatch.mock.calls[0].arguments[0].allowH2, false);
});

test("calls work beside the global dispatcher of undici 5 or 6, which refuses the handlers of undici 8", async (t) => {
  const { client } = await scripted(t, [ANCHOR], { retry: false });
  await client.getAnchor("a");
  // Their `setGlobalDispatcher` replaces only this one.
  const symbol = Symbol.for("undici.globalDispatcher.1");
  const builtIn = globalThis[symbol];
  t.after(() => (globalThis[symbol] = builtIn));
  globalThis[symbol] = {
    dispatch(options, handler) {
      if (typeof handler.onError !== "function") throw new TypeError("invalid onError method");
      return builtIn.dispatch(options, handler);
    },
  };
  assert.equal((await client.getAnchor("a")).id, "a");
});

/** What a script prints in a process that has not loaded the undici of Node.js yet. */
async function inNewProcess(script) {
  const head = `import { Client } from ${JSON.stringify(new URL("../dist/index.js", import.meta.url))};`;
  return (await promisify(execFile)(process.execPath, ["--input-type=module", "--eval", head + script])).stdout.trim();
}

test("an app with the fetch of undici 5 or 6 keeps its global dispatcher, and calls go through it", async () => {
  const printed = await inNewProcess(`
    const [symbol, encodings] = [Symbol.for("undici.globalDispatcher.1"), []];
    const own = globalThis[symbol] = { dispatch: ({ headers }) => encodings.push(headers["content-encoding"] ?? "plain") };
    globalThis.fetch = async (url, { headers, dispatcher = globalThis[symbol] }) => {
      dispatcher.dispatch({ headers }, { onConnect() {} });
      return { ok: true, headers: new Map(), json: async () => ({ anchor: {} }) };
    };
    const client = new Client({ endpoints: "http://127.0.0.1", token: "secret", retry: false });
    for (const length of [1, 100_000]) await client.createAnchor({ alias: "a".repeat(length) });
    console.log(String(globalThis[symbol] === own), ...encodings);`);
  assert.equal(printed, "true plain gzip");
});

test("the first request of a process does not allow HTTP/2 either", async (t) => {
  const { endpoints } = await scripted(t, [ANCHOR]);
  const printed = await inNewProcess(`
    const builtIn = fetch;
    let hasDispatcher;
    globalThis.fetch = (url, options) => (hasDispatcher = "dispatcher" in options, builtIn(url, options));
    const { id } = await new Client({ endpoints: "${endpoints}", token: "secret", retry: false, timeoutMs: 300_000 }).getAnchor("a");
    console.log(id, String(hasDispatcher));`);
  assert.equal(printed, `a ${parseInt(process.versions.node) >= 26}`);
});

test("a token function's error keeps its reason", async (t) => {
  const blocked = new AnchorholdError({ code: "permission_denied", reason: "SUBJECT_BLOCKED", message: "", retry: "never", outcome: "not_applied" });
  const { client } = await scripted(t, [ANCHOR], { token: () => Promise.reject(blocked) });
  await assert.rejects(client.getAnchor("a"), { code: "unauthenticated", reason: "SUBJECT_BLOCKED" });
});

test("a slow request stays open beside its copies", async (t) => {
  let first;
  const { client, requests } = await scripted(t, [(it) => (first = it), BROKEN, () => first.end(JSON.stringify(ANCHOR)), SILENT]);
  assert.equal((await client.createAnchor({})).id, "a");
  assert.equal(new Set(requests.map((it) => it.body.requestId)).size, 1);
});

test("a large request gets one copy", async () => {
  let copies = 0;
  const plan = { delayMs: 0, gapMs: 0, isLarge: true, onCopy: () => ++copies };
  await new Hedging().race("", plan, () => new Promise((resolve) => copies > 0 && setTimeout(resolve, 50)));
  assert.equal(copies, 1);
});

test("of a token function's reasons, only a block reaches the device's module", async (t) => {
  for (const [reason, expected] of [["PERMISSION_DENIED", ""], ["SUBJECT_BLOCKED", "SUBJECT_BLOCKED"]]) {
    const refusal = new AnchorholdError({ code: "permission_denied", reason, message: "", retry: "never", outcome: "not_applied" });
    const { client } = await scripted(t, [ANCHOR], { token: () => Promise.reject(refusal) });
    const call = t.mock.fn((name) => (name === "download" ? { method: "AnchorService/GetFeatureMap" } : {}));
    await Device.prototype.callAll.call({ client, call, closing: new AbortController(), inStoreOrder: SILENT }, {}, {});
    assert.deepEqual(call.mock.calls[1].arguments, ["resume", { reason: expected }]);
  }
});

test("the refusal of a copy leaves the outcome unknown", async (t) => {
  const { client } = await scripted(t, [SILENT, fail("QUOTA_EXCEEDED", "never", "not_applied")]);
  await assert.rejects(client.createAnchor({}), { reason: "QUOTA_EXCEEDED", outcomeUnknown: true });
});

test("a watch resumes when a progress mark is late", async (t) => {
  const timers = t.mock.method(globalThis, "setTimeout");
  const mark = (resumeToken) => (response) => {
    const text = JSON.stringify({ events: [], resumeToken });
    response.writeHead(200, { "anchorhold-progress-ms": 1 }).write(Buffer.concat([Uint8Array.of(0, 0, 0, 0, text.length), Buffer.from(text)]));
  };
  const { client, requests } = await scripted(t, [mark("a"), mark("b")]);
  for await (const { resumeToken } of client.watch({})) if (resumeToken === "b") break;
  assert.deepEqual([requests[0].headers["anchorhold-progress-ms"], requests.at(-1).body.resumeToken], ["1000", "a"]);
  assert.ok(timers.mock.calls.some((it) => it.arguments[1] === 1501));
});
