// What the lines in the device's README take for granted. test_examples.py puts them in place of the marker.

import { Client, Device } from "anchorhold";
import { cacheStore, loadModule } from "anchorhold-device";
import { frames, laterFrame, placed } from "./capture.js";

// Node.js has no Cache Storage.
const stored = new Map<string, Response>();
const cache = {
  match: async (path: string) => stored.get(path)?.clone(),
  put: async (path: string, response: Response) => void stored.set(path, response),
  delete: async (path: string) => stored.delete(path),
  keys: async () => [...stored.keys()].map((path) => ({ url: `file://${path}` })),
};
Object.assign(globalThis, { caches: { open: async () => cache } });

const client = new Client({ endpoints: process.env.ANCHORHOLD_ENDPOINTS!, token: process.env.ANCHORHOLD_API_KEY! });
const hosted = await client.host(frames, placed, { pose: { geo: { latitudeDeg: 52.5, longitudeDeg: 13.4 } }, floor: null });
const query = { anchors: { ids: [hosted.anchor.id] } };
// README
for (const { pose } of await resolver.add(laterFrame)) console.log("draw it at", JSON.stringify(pose.position));
device.close();
