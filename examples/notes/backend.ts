// The app's backend: it serves the page, and gives each user a token. Only it knows the API key.
//
// Usage: npm start, with ANCHORHOLD_ENDPOINTS, ANCHORHOLD_API_KEY and optionally PORT set.

import { readFile } from "node:fs/promises";
import { createServer, type IncomingMessage } from "node:http";
import type { AddressInfo } from "node:net";
import { extname } from "node:path";
import { json } from "node:stream/consumers";
import { gzipSync } from "node:zlib";
import { AnchorholdError, Client } from "anchorhold";

type Reply = [status: number, type: string, body: string | Buffer, headers?: Record<string, string>];

const TEXT = "text/plain; charset=utf-8";
const TYPES: Record<string, string> = { ".html": "text/html; charset=utf-8", ".js": "text/javascript", ".wasm": "application/wasm" };
const FILES = new Map([
  ["/", "dist/index.html"],
  ...["notes.js", "worker.js", "offline.js"].map((name) => [`/${name}`, `dist/${name}`] as const),
  // `sdk/device/build` makes it. The page works without.
  ["/anchorhold-device.wasm", process.env.ANCHORHOLD_DEVICE_MODULE ?? "../../sdk/device/dist/anchorhold-device.wasm"],
]);
const BODY_BYTES_MAX = 1024;

const { ANCHORHOLD_ENDPOINTS, ANCHORHOLD_API_KEY, PORT = "8080" } = process.env;
if (!ANCHORHOLD_ENDPOINTS || !ANCHORHOLD_API_KEY) {
  console.error("Set ANCHORHOLD_ENDPOINTS and ANCHORHOLD_API_KEY, as `anchorhold demo` prints them.");
  process.exit(2);
}
const endpoints = ANCHORHOLD_ENDPOINTS.split(",");
const client = new Client({ endpoints, token: ANCHORHOLD_API_KEY });

/** Believes the name that the page sends. Your app checks its own login here. */
async function userOf(request: IncomingMessage): Promise<string | undefined> {
  if (!(Number(request.headers["content-length"]) <= BODY_BYTES_MAX)) return undefined;
  const body = await json(request).catch(() => null) as { user?: unknown } | null;
  return typeof body?.user === "string" && /^[\p{L}\p{M}\p{N} ._-]{1,32}$/u.test(body.user) ? body.user : undefined;
}

async function token(request: IncomingMessage): Promise<Reply> {
  const user = await userOf(request);
  if (!user) return [400, TEXT, "A name has 1 to 32 letters, digits, spaces, dots or dashes."];
  // The token changes only the anchors that this user has created, and sees no private anchor of another.
  // The page searches for the places nearby, and downloads their maps to follow them offline.
  const { token } = await client.call("CreateToken", { ownSubject: user, search: true, maps: true, lifetime: "3600s" });
  return [200, "application/json", JSON.stringify({ token, endpoints })];
}

async function file(path: string): Promise<Reply> {
  const name = FILES.get(path);
  const content = name && await readFile(name).catch(() => undefined);
  return content ? [200, TYPES[extname(name)] ?? "application/octet-stream", gzipSync(content), { "content-encoding": "gzip" }] : [404, TEXT, "There is no such file."];
}

const server = createServer((request, response) => {
  const [path = "/"] = (request.url ?? "/").split("?");
  void (request.method === "POST" && path === "/token" ? token(request) : file(path))
    .catch((error: unknown): Reply => {
      // The page then deletes what it has stored for this user.
      if (error instanceof AnchorholdError && error.reason === "SUBJECT_BLOCKED") return [410, TEXT, "This user is blocked."];
      console.error(String(error));
      return [502, TEXT, "The backend got no token from Anchorhold. Its log says why."];
    })
    .then(([status, type, body, headers]) => response.writeHead(status, { ...headers, "content-type": type, "cache-control": "no-store" }).end(body));
});
// Phones need HTTPS, so they come through your reverse proxy.
server.listen(Number(PORT), "127.0.0.1", () => console.log(`http://127.0.0.1:${(server.address() as AddressInfo).port}/`));
