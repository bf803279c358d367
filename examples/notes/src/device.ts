// Resolves on the phone where the module is served, and keeps each user's maps for visits without a network.

import { type Client, Device } from "anchorhold";
import { cacheStore, loadModule } from "anchorhold-device";

// While the user types a name. Without the module, a node resolves every frame.
const loading = loadModule({ moduleUrl: "anchorhold-device.wasm", workerUrl: "worker.js" }).catch(() => undefined);
// Pages without HTTPS have no service worker.
void loading.then((module) => module && navigator.serviceWorker.register("offline.js")).catch(() => undefined);

export async function openDevice(client: Client, user: string, onChange: () => void): Promise<Device | undefined> {
  const module = await loading;
  // A private window may refuse to store anything.
  const store = module && await cacheStore(`notes-maps-${user}`).catch(() => undefined);
  return module && Device.open(client, { module, store, onChange }).catch(() => undefined);
}
