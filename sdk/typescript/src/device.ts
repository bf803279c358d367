// Hosts and resolves on the device: makes the calls that the module asks for, and keeps its maps in the app's store.
//
// Invariant: only in the mode `follow` does an image leave, and in `local` no keypoint of a frame does either.
// What is cached, searched and dropped is decided in the module, which the other SDKs share.

import type { Anchor, MapSummary } from "./api.gen.js";
import type { Client } from "./client.js";
import { build, type BuildOptions, buildRequest } from "./device-host.js";
import { type Answer, checked, type DeviceModule, exchange, ModuleEnded, type ModuleInstance } from "./device-module.js";
import { DeviceResolver } from "./device-resolver.js";
import { AnchorholdError, anchorOf } from "./error.js";
import type { AnyFrame } from "./frames.js";
import type { Hosted } from "./host.js";
import type { XrPose } from "./poses.js";
import type { Resolver, ResolverQuery } from "./resolver.js";
import { type CallOptions, type Init, sleep } from "./transport.js";

/**
 * - `follow`: a node finds an anchor in JPEG frames. The device then downloads its map, and follows it.
 * - `local`: nodes only give out maps, for `download`. Nothing of the camera leaves but a hosted map.
 * - `keypoints`: a node resolves from keypoints, and gives out no map.
 */
export type DeviceMode = "follow" | "local" | "keypoints";

/** A key-value store of the app's, for one user. A device touches only keys that begin with `anchorhold-`. */
export interface MapStore {
  get: (key: string) => Promise<Uint8Array | undefined> | Uint8Array | undefined;
  put: (key: string, value: Uint8Array) => unknown;
  delete: (key: string) => unknown;
  keys: () => Promise<Iterable<string>> | Iterable<string>;
}

export interface DeviceOptions {
  /** From `loadModule` of the package `anchorhold-device`. */
  module: DeviceModule;
  /** By default `follow`. */
  mode?: DeviceMode | undefined;
  /** Without one, maps last as long as the device. */
  store?: MapStore | undefined;
  /** A map that no node has confirmed for this long is dropped. By default 30 days. */
  maxAgeMs?: number | undefined;
  /** Is called when `anchors` may have changed. */
  onChange?: ((device: Device) => void) | undefined;
}

export interface DownloadOptions extends CallOptions {
  /** The share of the maps that have arrived, from 0 to 1. */
  onProgress?: ((share: number) => void) | undefined;
}

interface Saved {
  /** Unset if nothing has changed. */
  version?: number;
  keys: string[];
  anchors: Anchor[];
  mapped: string[];
}

const KEY_PREFIX = "anchorhold-";
const INDEX_KEY = "anchorhold-index";
const CHECK_INTERVAL_MS = 10_000;

function memoryStore(): MapStore {
  const values = new Map<string, Uint8Array>();
  return { get: (key) => values.get(key), put: (key, value) => values.set(key, value), delete: (key) => values.delete(key), keys: () => values.keys() };
}

/**
 * The maps on this device, and the code that searches them. Give it to `Client.resolver`. Until it is closed, it asks a
 * node every 10 s which of its anchors are gone or have changed.
 */
export class Device {
  readonly mode: DeviceMode;
  /** By id: the anchors with a map, and those that are linked with them. They are there without a network. */
  anchors: ReadonlyMap<string, Anchor> = new Map();
  /** Why the last download or check has failed. */
  error: Error | undefined;
  /** @internal Rises when resolvers should look again. */
  news = 0;
  /** @internal */
  readonly resolverClass: typeof Resolver = DeviceResolver;
  private mapped = new Set<string>();
  private savedVersion = 0;
  private isOnline = false;
  private instance: Promise<ModuleInstance> | undefined;
  /** One download runs at a time. */
  private turn: Promise<unknown> = Promise.resolve();
  private readonly store: MapStore;
  private readonly closing = new AbortController();

  private constructor(private readonly client: Client, private readonly options: DeviceOptions) {
    [this.mode, this.store] = [options.mode ?? "follow", options.store ?? memoryStore()];
    if (!["follow", "local", "keypoints"].includes(this.mode)) throw new RangeError("mode must be follow, local or keypoints");
  }

  /** Starts the module, and loads what the store holds. It needs no network. */
  static async open(client: Client, options: DeviceOptions): Promise<Device> {
    const device = new Device(client, { ...options });
    await device.running();
    device.isOnline = device.anchors.size === 0;
    void device.keepChecking();
    return device;
  }

  /** @internal Offline, a device with maps does not wait for nodes. */
  get mayReachNode(): boolean {
    return this.isOnline || this.mapped.size === 0;
  }

  /** Whether it can resolve this anchor by itself. */
  hasMap(id: string): boolean {
    return this.mapped.has(id);
  }

  /**
   * Fetches the maps that a resolver with this query would search, the nearest first and up to 32 MiB, and the anchors that
   * are linked with theirs. Maps that are held are not fetched again, and what has arrived stays if it fails.
   */
  download(query: ResolverQuery, options: DownloadOptions = {}): Promise<void> {
    return this.inTurn(() => this.callAll({ request: query }, options));
  }

  /** Drops what is deleted, and fetches what has changed, now instead of within 10 s. */
  check(options: DownloadOptions = {}): Promise<void> {
    return this.inTurn(() => this.callAll({}, options));
  }

  /** Drops an anchor's map, or without an id everything, as when the user signs out. */
  dropMap(id?: string): Promise<void> {
    return this.inTurn(() => this.call("drop_map", { anchorId: id }));
  }

  /** As `Client.host`. Unless the mode is `follow`, the map is built here and only it is sent, which needs nodes of 0.4.0. */
  async host(frames: AnyFrame[], at: XrPose, anchor: Init<Anchor>, { onProgress, ...options }: BuildOptions = {}): Promise<Hosted> {
    if (this.mode === "follow") return this.client.host(frames, at, anchor, options);
    const { featureMap, summary } = await build(this.options.module, buildRequest(frames, at), undefined, { onProgress, ...options });
    const [own, { requestId }] = [summary as MapSummary, options];
    const response = await this.client.call("HostAnchor", { anchor, featureMap, viewArcDeg: Math.round(own.viewArcDeg), requestId }, options);
    return { anchor: anchorOf(response), summary: { ...own, warnings: [...own.warnings, ...response.summary?.warnings ?? []] } };
  }

  /** As `Client.extendMap`. Unless the mode is `follow`, the map is downloaded and extended here. */
  async extendMap(frames: AnyFrame[], at: XrPose, id: string, { onProgress, ...options }: BuildOptions = {}): Promise<Hosted> {
    if (this.mode === "follow") return this.client.extendMap(frames, at, id, options);
    const request = buildRequest(frames, at);
    const { featureMap: stored, etag } = await this.client.call("GetFeatureMap", { id }, options);
    const { featureMap, summary } = await build(this.options.module, request, stored, { onProgress, ...options });
    return { anchor: anchorOf(await this.client.call("SetFeatureMap", { id, featureMap, etag }, options)), summary: summary as MapSummary };
  }

  /** Ends the module and the checks. The store keeps the maps. */
  close(): void {
    this.closing.abort(new Error("the device is closed"));
    this.instance?.then((it) => it.close(), () => undefined);
  }

  /** @internal */
  async call<T>(name: string, fields: object, raw?: Uint8Array): Promise<Answer<T>> {
    return checked(await this.exchange<Answer<T>>(name, fields, raw));
  }

  /** If the module ends in a call, the next one starts it again from the store. */
  private async exchange<T>(name: string, fields: object, raw?: Uint8Array): Promise<[T, Uint8Array]> {
    const running = this.running();
    return exchange<T>(await running, name, fields, raw).catch((error: unknown) => {
      if (error instanceof ModuleEnded && this.instance === running) this.instance = undefined;
      throw error;
    });
  }

  private running(): Promise<ModuleInstance> {
    this.closing.signal.throwIfAborted();
    return (this.instance ??= this.load());
  }

  private async load(): Promise<ModuleInstance> {
    const instance = this.options.module.start();
    try {
      const loaded = await exchange<Saved & Answer>(instance, "load", { maxAgeMs: this.options.maxAgeMs }, await this.store.get(INDEX_KEY));
      checked(loaded);
      for (const key of loaded[0].keys) {
        // One that is missing or damaged is downloaded again.
        await exchange(instance, "add_map", {}, await this.store.get(key));
      }
      await this.save(await exchange<Saved>(instance, "save", {}));
      return instance;
    } catch (error) {
      this.instance = undefined;
      instance.close();
      throw error;
    }
  }

  private async save([{ version, keys, anchors, mapped }, index]: [Saved, Uint8Array]): Promise<void> {
    if (version === undefined) return;
    const [before, kept] = [this.mapped, new Set([INDEX_KEY, ...keys])];
    [this.anchors, this.mapped] = [new Map(anchors.map((anchor) => [anchor.id, anchor])), new Set(mapped)];
    if ([...before].some((id) => !this.mapped.has(id)) || (this.mode === "local" && this.mapped.size > before.size)) this.news += 1;
    queueMicrotask(() => this.options.onChange?.(this));
    for (const key of [...await this.store.keys()]) {
      if (key.startsWith(KEY_PREFIX) && !kept.has(key)) await this.store.delete(key);
    }
    await this.store.put(INDEX_KEY, index);
    this.savedVersion = version;
  }

  private inTurn(work: () => Promise<unknown>): Promise<void> {
    const save = async (): Promise<void> => this.save(await this.exchange<Saved>("save", { version: this.savedVersion }));
    const done = this.turn.then(work).finally(save).then(() => undefined);
    this.turn = done.then(() => (this.error = undefined), (error: unknown) => (this.error = error as Error));
    return done;
  }

  private async callAll(fields: object, { onProgress, ...given }: DownloadOptions): Promise<void> {
    const options = { ...given, signal: given.signal ? AbortSignal.any([given.signal, this.closing.signal]) : this.closing.signal };
    let step = await this.call("download", fields);
    while (step.method) {
      let refusal: AnchorholdError | undefined;
      // The module knows the types: to this code the four methods are alike.
      const reply = await this.client.call(step.method.split("/")[1] as "Locate", step.request ?? {}, options).then((response) => ({ response }), (error: unknown) => {
        if (error instanceof AnchorholdError && error.reason) return { reason: (refusal = error).reason };
        if (error instanceof AnchorholdError) this.isOnline = false;
        throw error;
      });
      if (!this.isOnline && this.mode === "follow") this.news += 1;
      this.isOnline = true;
      const answer = await this.exchange<Answer>("resume", reply);
      if (answer[0].key) await this.store.put(answer[0].key, answer[1]);
      step = checked(answer);
      if (step.stop && refusal) throw refusal;
      onProgress?.(step.progress ?? 0);
    }
  }

  private async keepChecking(): Promise<void> {
    const { signal } = this.closing;
    while (!signal.aborted) {
      // A failure is in `error`.
      if (this.anchors.size > 0) await this.check().catch(() => undefined);
      await sleep(CHECK_INTERVAL_MS, signal);
    }
  }
}
