// Serves dist/ on loopback and passes API calls on to a plaintext node, to try a change without cargo.
// Usage: npm run serve -- 127.0.0.1:6480

import { existsSync, readFileSync } from "node:fs";
import { createServer, request as forward } from "node:http";
import type { AddressInfo } from "node:net";

const TYPES: Record<string, string> = {
  html: "text/html", js: "text/javascript", css: "text/css", svg: "image/svg+xml", json: "application/json", txt: "text/plain",
};
const node = process.argv[2] ?? "127.0.0.1:6480";

const server = createServer((request, response) => {
  const { url = "/", method, headers } = request;
  if (url === "/console/settings.json") {
    response.end("{}");
    return;
  }
  const name = url === "/console/" ? "index.html" : /^\/console\/([\w-]+\.\w+)$/.exec(url)?.[1];
  const path = name && [`dist/${name}`, `dist/${name}.gz`].find(existsSync);
  if (name && path) {
    response.setHeader("content-type", TYPES[name.split(".")[1] ?? ""] ?? "text/plain");
    if (path.endsWith(".gz")) response.setHeader("content-encoding", "gzip");
    response.end(readFileSync(path));
    return;
  }
  const onward = forward(`http://${node}`, { path: url, method, headers }, (reply) => {
    response.writeHead(reply.statusCode ?? 502, reply.headers);
    reply.on("error", () => response.destroy()).pipe(response);
  });
  onward.on("error", () => response.destroy());
  response.on("close", () => onward.destroy());
  request.pipe(onward);
});
server.listen(0, "127.0.0.1", () => {
  console.log(`http://127.0.0.1:${(server.address() as AddressInfo).port}/console/`);
});
