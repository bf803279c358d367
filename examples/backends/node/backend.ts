// An app's backend on @grpc/grpc-js, without an SDK. ../README.md says how to run it.
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";

import * as grpc from "@grpc/grpc-js";
import { loadSync, type MethodDefinition } from "@grpc/proto-loader";

import type { AnchorServiceDefinition } from "./gen/anchorhold/v1/AnchorService.js";
import type { LatLon } from "./gen/anchorhold/v1/LatLon.js";
import type { LocateServiceDefinition } from "./gen/anchorhold/v1/LocateService.js";
import type { TokenServiceDefinition } from "./gen/anchorhold/v1/TokenService.js";
import type { WatchResponse__Output } from "./gen/anchorhold/v1/WatchResponse.js";
import type { WatchServiceDefinition } from "./gen/anchorhold/v1/WatchService.js";

const PROTOS = "../../../proto";
const NOTES = { tagsAll: ["note"] };
// CANCELLED is what a call gets whose connection is closed under it.
const NO_RESPONSE = [grpc.status.UNAVAILABLE, grpc.status.DEADLINE_EXCEEDED, grpc.status.CANCELLED];
const CHANGES_MISSING = ["RESUME_TOKEN_EXPIRED", "RESUME_TOKEN_LOST", "WATCH_FELL_BEHIND"];

const files = ["anchor", "locate", "token", "watch"].map((name) => `anchorhold/v1/${name}_service.proto`);
const api = loadSync(files, { includeDirs: [PROTOS], defaults: true, enums: String });
const { CreateAnchor } = api["anchorhold.v1.AnchorService"] as unknown as AnchorServiceDefinition;
const { Locate } = api["anchorhold.v1.LocateService"] as unknown as LocateServiceDefinition;
const { CreateToken } = api["anchorhold.v1.TokenService"] as unknown as TokenServiceDefinition;
const { Watch } = api["anchorhold.v1.WatchService"] as unknown as WatchServiceDefinition;
const metadata = new grpc.Metadata();
metadata.set("authorization", `Bearer ${process.env.ANCHORHOLD_API_KEY ?? ""}`);

function connect(): grpc.Client {
  const { ANCHORHOLD_ENDPOINTS: endpoints, ANCHORHOLD_CA_FILE: caFile } = process.env;
  if (!endpoints) throw new Error("set ANCHORHOLD_ENDPOINTS");
  const addresses = endpoints.replaceAll(/https?:\/\//g, "");
  const target = addresses.includes(",") ? `ipv4:${addresses}` : `dns:///${addresses}`;
  const authority = process.env.AUTHORITY ?? (addresses.includes(",") ? "localhost" : addresses);
  const credentials =
    caFile || endpoints.startsWith("https://")
      ? grpc.credentials.createSsl(caFile ? readFileSync(caFile) : null)
      : grpc.credentials.createInsecure();
  return new grpc.Client(target, credentials, {
    "grpc.service_config": readFileSync(`${PROTOS}/service-config.json`, "utf8"),
    "grpc.default_authority": authority,
    "grpc.ssl_target_name_override": authority.replace(/:\d+$/, ""),
    "grpc.keepalive_time_ms": 1000,
    "grpc.keepalive_timeout_ms": 1000,
    "grpc.max_reconnect_backoff_ms": 1000,
    "grpc.max_receive_message_length": 16 << 20,
    "grpc.use_local_subchannel_pool": 1, // So that a new channel makes new connections.
  });
}

let client = connect();

// grpc-js has no timeout for connecting, and a balancer may hand the only connection to a frozen node.
function replaceChannelIfStuck(): void {
  client.waitForReady(Date.now() + 2000, (error) => {
    if (error) {
      client.close();
      client = connect();
    }
    setTimeout(replaceChannelIfStuck, 250);
  });
}

function trailer(error: unknown, name: string): string {
  return String((error as Partial<grpc.ServiceError>).metadata?.get(name)[0] ?? "");
}

async function waitOrThrow(error: unknown): Promise<void> {
  const advice = trailer(error, "anchorhold-retry");
  if (advice === "never" || advice === "new_credential") throw error;
  if (!advice && !NO_RESPONSE.includes((error as grpc.ServiceError).code)) throw error;
  await sleep(Number(trailer(error, "anchorhold-retry-after-ms")) + 100 + 400 * Math.random());
}

async function call<In, Out>(method: MethodDefinition<In, never, unknown, Out>, request: In): Promise<Out> {
  const { path, requestSerialize, responseDeserialize } = method;
  const deadline = Date.now() + 30_000;
  for (;;) {
    try {
      return await new Promise<Out>((resolve, reject) => {
        const options = { deadline: Date.now() + 5000 };
        client.makeUnaryRequest(path, requestSerialize, responseDeserialize, request, metadata, options, (error, response) => {
          if (error) reject(error);
          else resolve(response as Out);
        });
      });
    } catch (error) {
      if (Date.now() > deadline) throw error;
      await waitOrThrow(error);
    }
  }
}

// A missing number becomes NaN, which the node rejects.
function position(query: URLSearchParams): LatLon {
  return { latitudeDeg: Number(query.get("lat") || NaN), longitudeDeg: Number(query.get("lon") || NaN) };
}

async function create(query: URLSearchParams): Promise<string | undefined> {
  const anchor = { pose: { geo: position(query) }, tags: ["note"] };
  // All attempts have the same request id, so they are one write.
  return (await call(CreateAnchor, { anchor, requestId: randomUUID() })).anchor?.id;
}

async function search(query: URLSearchParams): Promise<string[]> {
  const nearPoint = { horizontal: { geo: position(query) }, k: 10, radiusM: 100 };
  const { anchors } = await call(Locate, { nearPoint, filter: NOTES });
  return anchors.flatMap((found) => found.anchor?.id ?? []);
}

async function mintToken(query: URLSearchParams): Promise<string> {
  // A real backend takes the user from its own sign-in.
  return (await call(CreateToken, { ownSubject: query.get("user") ?? "" })).token;
}

async function watch(): Promise<never> {
  const { path, requestSerialize, responseDeserialize } = Watch;
  const request = { filter: NOTES, includeExisting: true, resumeToken: "" };
  for (;;) {
    try {
      const stream = client.makeServerStreamRequest(path, requestSerialize, responseDeserialize, request, metadata);
      for await (const response of stream as AsyncIterable<WatchResponse__Output>) {
        if (!request.resumeToken) console.log("RESET"); // Empty your copy: all notes follow.
        for (const event of response.events) console.log(event.type, event.anchor?.id);
        request.resumeToken = response.resumeToken;
      }
    } catch (error) {
      if (CHANGES_MISSING.includes(trailer(error, "anchorhold-reason"))) request.resumeToken = "";
      else await waitOrThrow(error);
    }
  }
}

async function respond(method = "", url = ""): Promise<[status: number, body: unknown]> {
  const [path = "", query] = url.split("?");
  const route = method === "POST" && { "/create": create, "/search": search, "/token": mintToken }[path];
  try {
    return route ? [200, await route(new URLSearchParams(query))] : [404, "no such route"];
  } catch (error) {
    return [(error as grpc.ServiceError).code === grpc.status.INVALID_ARGUMENT ? 400 : 502, String(error)];
  }
}

const server = createServer(({ method, url }, response) => {
  void respond(method, url).then(([status, body]) => response.writeHead(status).end(`${JSON.stringify(body)}\n`));
});
server.listen(Number(process.env.PORT ?? 8080), "127.0.0.1", () => {
  console.log("listening on 127.0.0.1:%d", (server.address() as AddressInfo).port);
});
replaceChannelIfStuck();
await watch();
