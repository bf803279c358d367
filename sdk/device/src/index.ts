// The device module in a browser: it runs in a Web Worker, since a resolve takes several display frames.

import { type DeviceModule, Instance } from "./instance.js";

export { cacheStore } from "./store.js";
export type { DeviceModule };

/** Where the app serves the package's two files. By default beside this one, which is where Vite and webpack find them. */
export interface ModuleUrls {
  moduleUrl?: string | URL | undefined;
  workerUrl?: string | URL | undefined;
}

/** Fetches and compiles the module. It rejects if that is not served, or the browser lacks WebAssembly's SIMD. */
export async function loadModule({ moduleUrl, workerUrl }: ModuleUrls = {}): Promise<DeviceModule> {
  const response = await fetch(moduleUrl ?? new URL("./anchorhold-device.wasm", import.meta.url));
  if (!response.ok) throw new Error(`${response.url} answered HTTP ${response.status}`);
  const module = await WebAssembly.compile(await response.arrayBuffer());
  const start = (): Instance => {
    const worker = workerUrl ? new Worker(workerUrl, { type: "module" }) : new Worker(new URL("./worker.js", import.meta.url), { type: "module" });
    const instance = new Instance(worker, module);
    worker.onmessage = ({ data }: MessageEvent<Uint8Array<ArrayBuffer> | string>) => instance.receive(data);
    worker.onerror = ({ message }) => instance.close(message || "its worker could not be loaded");
    return instance;
  };
  return { start };
}
