// A page that hosts and resolves in the mode `local`, with frames that the test puts into it.

import { Client, Device, type Frame, grayFromRgba, type XrPose } from "anchorhold";
import { cacheStore, loadModule } from "anchorhold-device";

/** `jpeg` is Base64, and `lens` is fx, fy, cx and cy for that image. */
export interface Shot {
  jpeg: string;
  lens: [number, number, number, number];
  pose: XrPose;
}

async function frameOf({ jpeg, lens: [fx, fy, cx, cy], pose }: Shot): Promise<Frame> {
  const image = await createImageBitmap(new Blob([Uint8Array.from(atob(jpeg), (it) => it.charCodeAt(0))]));
  const { width, height } = image;
  const context = new OffscreenCanvas(width, height).getContext("2d");
  context?.drawImage(image, 0, 0);
  return { pixels: grayFromRgba(context?.getImageData(0, 0, width, height).data ?? [], width, "top-down"), camera: { width, height, fx, fy, cx, cy }, pose };
}

async function open(token: string): Promise<[Client, Device]> {
  const [client, module] = [new Client({ endpoints: location.origin, token }), await loadModule({ moduleUrl: "anchorhold-device.wasm", workerUrl: "worker.js" })];
  return [client, await Device.open(client, { module, mode: "local", store: await cacheStore("maps") })];
}

const commands = {
  async host(token: string, shots: Shot[], at: XrPose): Promise<{ id: string; progress: number[] }> {
    const [[, device], progress] = [await open(token), [] as number[]];
    const { anchor } = await device.host(await Promise.all(shots.map(frameOf)), at, { pose: { local: { space: 1 } }, floor: null }, { onProgress: (it) => progress.push(it) });
    return { id: anchor.id, progress };
  },

  async download(token: string, id: string): Promise<void> {
    await (await open(token))[1].download({ anchors: { ids: [id] } });
    await navigator.serviceWorker.register("offline.js");
    await navigator.serviceWorker.ready;
  },

  async asksForPersistence(): Promise<boolean> {
    let hasAsked = false;
    navigator.storage.persist = () => Promise.resolve((hasAsked = true));
    await cacheStore("maps");
    return hasAsked;
  },

  /** It never resolves: the next page answers. */
  reload(): Promise<void> {
    return new Promise(() => location.reload());
  },

  /** Where each frame alone draws the anchor. */
  async resolve(token: string, id: string, shots: readonly Shot[]): Promise<(XrPose | undefined)[]> {
    const [[client, device], poses] = [await open(token), [] as (XrPose | undefined)[]];
    for (const shot of shots) poses.push((await client.resolver({ anchors: { ids: [id] } }, { device }).add(await frameOf(shot)))[0]?.pose);
    device.close();
    return poses;
  },
};

declare global {
  var floor: typeof commands;
}
globalThis.floor = commands;

/** For `other-browsers.ts`. Each request has the outcome of the last command, and is answered with the next. */
async function takeCommands(port: string): Promise<never> {
  for (let outcome = {}; ;) {
    const response = await fetch(`http://127.0.0.1:${port}/next`, { method: "POST", body: JSON.stringify(outcome) });
    const [name, given] = await response.json() as [keyof typeof commands, [never, never, never]];
    const named: Record<typeof name, (...all: typeof given) => Promise<unknown>> = commands;
    outcome = await named[name](...given).then((result) => ({ result }), (error: unknown) => ({ error: String(error) }));
  }
}

const port = new URLSearchParams(location.search).get("commands");
if (port) void takeCommands(port);
