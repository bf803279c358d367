// Runs the commands of test_cases.py with the TypeScript SDK.

import { createInterface } from "node:readline";
import { AnchorholdError, Client } from "anchorhold";
import { frames, laterFrame, placed } from "./capture.js";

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
    return found.flat().map(({ pose: { position: p, orientation: q } }) => [p.x, p.y, p.z, q.x, q.y, q.z, q.w]);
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
