// The device module in Node.js. This file is also what its worker thread runs.

import { readFile } from "node:fs/promises";
import { parentPort, Worker, workerData } from "node:worker_threads";
import type { ModuleUrls } from "./index.js";
import { type DeviceModule, Instance } from "./instance.js";
import { serve } from "./worker.js";

export { cacheStore } from "./store.js";
export type { DeviceModule, ModuleUrls };

const WORKER = "anchorhold-device";

/** Reads and compiles the module. `moduleUrl` is a path here. */
export async function loadModule({ moduleUrl }: ModuleUrls = {}): Promise<DeviceModule> {
  const module = await WebAssembly.compile(await readFile(moduleUrl ?? new URL("./anchorhold-device.wasm", import.meta.url)));
  const start = (): Instance => {
    // Options such as `--input-type` are the main thread's.
    const worker = new Worker(new URL(import.meta.url), { workerData: WORKER, execArgv: [] });
    const instance = new Instance(worker, module);
    worker.on("message", (reply: Uint8Array<ArrayBuffer> | string) => instance.receive(reply));
    worker.on("error", ({ message }) => instance.close(message));
    return instance;
  };
  return { start };
}

if (workerData === WORKER) parentPort?.on("message", serve((reply, transfer) => parentPort?.postMessage(reply, transfer)));
