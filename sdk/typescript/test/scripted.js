// A node on loopback that answers from a script.

import { once } from "node:events";
import { createServer } from "node:http";
import { buffer } from "node:stream/consumers";
import { gunzipSync } from "node:zlib";
import { Client } from "../dist/index.js";

export const BROKEN = (response) => response.destroy();
export const fail = (reason, retry, outcome) => (response) => {
  response.writeHead(503).end(JSON.stringify({ code: "unavailable", message: "scripted", reason, retry, outcome }));
};
export const ANCHOR = { anchor: { id: "a" } };
/** A response of `Localize`. A node also sends the lists that are empty. */
export const localized = (fields) => ({ anchors: [], misses: [], linked: [], ...fields });
export const ORIGIN = { position: { x: 0, y: 0, z: 0 }, orientation: { x: 0, y: 0, z: 0, w: 1 } };
export const frameAt = (x, side = 2) => ({
  pixels: new Uint8Array(side * side),
  camera: { width: side, height: side, fx: side, fy: side, cx: side / 2, cy: side / 2 },
  pose: { ...ORIGIN, position: { x, y: 0, z: 0 } },
});

/** Each request takes the next step, and the last one repeats. */
export async function scripted(t, script, options = {}) {
  const requests = [];
  const server = createServer(async (request, response) => {
    const [bytes, { headers }, method] = [await buffer(request), request, request.url.split("/").pop()];
    const body = JSON.parse(headers["content-encoding"] ? gunzipSync(bytes) : bytes.subarray(method === "Watch" ? 5 : 0));
    requests.push({ method, headers, body });
    const step = script.length > 1 ? script.shift() : script[0];
    if (typeof step === "function") step(response, body);
    else response.end(JSON.stringify(step));
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  t.after(() => {
    server.close();
    server.closeAllConnections();
  });
  const endpoints = `http://127.0.0.1:${server.address().port}`;
  return { endpoints, requests, client: new Client({ endpoints, token: "secret", timeoutMs: 300_000, ...options }) };
}
