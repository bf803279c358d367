// Hosts and resolves on the device: makes the calls that the module asks for, and keeps its maps in the app's store.
//
// Invariant: only in the mode `follow` does an image leave, and in `local` no keypoint of a frame does either.
// What is cached, searched and dropped is decided in the module, which the other SDKs share.

import type { Anchor, FeatureMap, MapSummary } from "./api.gen.js";
import type { Client } from "./client.js";
import { build, type BuildOptions, buildRequest, type BuiltMap } from "./device-host.js";
import { type Answer, checked, type DeviceModule, exchange, ModuleEnded, type ModuleInstance } from "./device-module.js";
import { DeviceResolver } from "./device-resolver.js";
import { AnchorholdError, anchorOf } from "./error.js";
import { type AnchorToHost, withFloorTag } from "./floor.js";
import type { AnyFrame } from "./frames.js";
import { type Hosted, storeExtendedMap } from "./host.js";
import { toJson } from "./json.js";
import type { XrPose } from "./poses.js";
import type { Resolver, ResolverQuery } from "./resolver.js";
import { withoutEmptyConditions } from "./strict-filters.js";
import { type CallOptions, type Init, newRequestId, sleep } from "./transport.js";

/**
 * - `follow`: a node finds an anchor in JPEG frames. The device then downloads its map, and follows it.
 * - `local`: nodes only give out maps, for `download`. Nothing of the camera leaves but a hosted map.
 * - `keypoints`: a node resolves from keypoints, and gives out no map.
 */
export type DeviceMode = "follow" | "local" | "keypoints";

/** Whether a device holds a map, and why not. `gone` means that the name has no anchor with a map. */
export type MapState = "held" | "not_downloaded" | "evicted" | "too_old" | "gone";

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
  /** A map that no node has confirmed for this long is not used. By default 30 days. */
  maxAgeMs?: number | undefined;
  /** The bytes that all maps may take. By default 32 MiB. The least recently used make room. */
  mapBytesMax?: number | undefined;
  /** Is called when `anchors` may have changed. */
  onChange?: ((device: Device) => void) | undefined;
}

export interface DownloadOptions extends CallOptions {
  /** The share of the maps that have arrived, from 0 to 1. */
  onProgress?: ((share: number) => void) | undefined;
}

/** What a download has brought, and what it has not. */
export interface Downloaded {
  /** The ids of the query's anchors whose maps are held now. */
  mapped: string[];
  /** The ids of those whose maps do not fit `mapBytesMax`, or have changed during the download. */
  leftOut: string[];
  /** The query's ids and aliases that name no anchor with a map. */
  missing: string[];
  /** The ids of other anchors whose maps have made room. */
  evicted: string[];
  /** Whether the query has more anchors, or those have more linked ones, than a device takes. */
  truncated: boolean;
}

/** The module's `status`: see docs/reference/device.md. */
interface Status {
  news: number;
  clears: number;
  mayReachNode: boolean;
  damage?: string;
  lack?: string;
  held?: { version: number; anchors: Anchor[]; mapped: string[]; states?: Record<string, MapState> };
}

type Send = <T>(name: string, fields: object, raw?: Uint8Array) => Promise<[T, Uint8Array]>;

const CHECK_INTERVAL_MS = 10_000;
/** How long `host` waits for the download of a map that a node has built. */
const FETCH_WAIT_MS = 5000;
/** So many maps of a download are put to use as they arrive, and the others at its end. */
const EARLY_MAPS = 8;

/** A token function's refusal says nothing about the token's rights, unless the user is blocked. */
function reasonForDevice({ code, reason, cause }: AnchorholdError): string {
  return code === "unauthenticated" && cause instanceof AnchorholdError && reason !== "SUBJECT_BLOCKED" ? "" : reason;
}

function memoryStore(): MapStore {
  const values = new Map<string, Uint8Array>();
  return { get: (key) => values.get(key), put: (key, value) => values.set(key, value), delete: (key) => values.delete(key), keys: () => values.keys() };
}

/** Returns a function that runs its works one after the other. */
function queue(): <T>(work: () => Promise<T>) => Promise<T> {
  let last: Promise<unknown> = Promise.resolve();
  return (work) => {
    const done = last.then(work);
    last = done.catch(() => undefined);
    return done;
  };
}

/**
 * The maps on this device, and the code that searches them. Give it to `Client.resolver`. Until it is closed, it asks a
 * node every 10 s which of its anchors are gone or have changed.
 */
export class Device {
  readonly mode: DeviceMode;
  /** By id: the anchors with a map, and those that are linked with them. They are there without a network. */
  anchors: ReadonlyMap<string, Anchor> = new Map();
  /**
   * Why the last check or search has failed. A failed download, lost access or a damaged store stays here until a download succeeds.
   * Without a failure, it names a map that is too old or that a resolver lacks.
   */
  error: Error | undefined;
  /** @internal */
  status: Status = { news: 0, clears: 0, mayReachNode: false };
  /** @internal */
  readonly resolverClass: typeof Resolver = DeviceResolver;
  private mapped = new Set<string>();
  private states = new Map<string, MapState>();
  private version = 0;
  private lack: Error | undefined;
  private lastingError: Error | undefined;
  private instance: Promise<ModuleInstance> | undefined;
  /** One download runs at a time, and one sync of the store. */
  private readonly inDownloadOrder = queue();
  private readonly inStoreOrder = queue();
  private readonly store: MapStore;
  private readonly closing = new AbortController();

  private constructor(private readonly client: Client, private readonly options: DeviceOptions) {
    [this.mode, this.store] = [options.mode ?? "follow", options.store ?? memoryStore()];
    if (!["follow", "local", "keypoints"].includes(this.mode)) throw new RangeError("mode must be follow, local or keypoints");
    const { mapBytesMax = 1 } = options;
    if (!Number.isSafeInteger(mapBytesMax) || mapBytesMax < 1) throw new RangeError("mapBytesMax must be a positive integer");
  }

  /** Starts the module, and loads what the store holds. It needs no network. If the store fails or is damaged, see `error`. */
  static async open(client: Client, options: DeviceOptions): Promise<Device> {
    const device = new Device(client, { ...options });
    await device.running();
    void device.keepChecking();
    return device;
  }

  /** @internal Whether it asks nodes, but has maps to go on with if they fail. */
  get canReplaceNode(): boolean {
    return this.mode === "follow" && this.mapped.size > 0;
  }

  /** Whether it can resolve this id or alias by itself. */
  hasMap(id: string): boolean {
    return this.mapState(id) === "held";
  }

  /** Whether it holds the map of an id or alias, and why not. */
  mapState(id: string): MapState {
    const name = id.startsWith("alias:") ? id : id.toLowerCase();
    return this.mapped.has(name) ? "held" : this.states.get(name) ?? "not_downloaded";
  }

  /**
   * Fetches the maps that a resolver with this query would search, the nearest first and within `mapBytesMax`, and the anchors that
   * are linked with theirs. Maps that are held are not fetched again, and what has arrived stays if it fails.
   * If it leaves anchors out, evicts maps or does not find a name, `error` says so.
   */
  async download(query: ResolverQuery, options: DownloadOptions = {}): Promise<void> {
    const { leftOut, truncated, missing: [missing], evicted: [evicted] } = await this.downloadWithReport(query, options);
    if (leftOut.length > 0 || truncated) this.noteError(new Error("the download has left anchors out: downloadWithReport says which"), true);
    else if (missing) this.noteError(new Error(`the download has found no anchor with a map for ${missing}`), true);
    else if (evicted) this.noteError(new Error(`the download has evicted maps, such as that of ${evicted}`), true);
  }

  /** As `download`, and returns what it has left out. */
  async downloadWithReport(query: ResolverQuery, options: DownloadOptions = {}): Promise<Downloaded> {
    this.client.checkFilters(query);
    return this.run(query, this.status.clears, options);
  }

  /** Drops what is deleted, and fetches what has changed, now instead of within 10 s. */
  async check(options: DownloadOptions = {}): Promise<void> {
    await this.run(undefined, 0, options);
  }

  /** Drops an anchor's map, or without an id everything, as when the user signs out. It needs no network. */
  async dropMap(id?: string): Promise<void> {
    await this.call("drop_map", { anchorId: id });
    await this.save();
  }

  /**
   * As `Client.host`. Unless the mode is `follow`, the map is built here and only it is sent. The device
   * then holds it, unless the mode is `keypoints`.
   */
  async host(frames: AnyFrame[], at: XrPose, anchor: AnchorToHost, { onProgress, ...options }: BuildOptions = {}): Promise<Hosted> {
    const [tagged, { clears }] = [withFloorTag(anchor), this.status];
    if (this.mode !== "follow") return this.send(await this.buildMap(frames, at, { onProgress, ...options }), tagged, clears, options);
    const hosted = await this.client.host(frames, at, anchor, options);
    const fetched = new AbortController();
    void this.fetch({ anchors: { ids: [hosted.anchor.id] } }, clears).then(() => fetched.abort());
    await sleep(FETCH_WAIT_MS, fetched.signal);
    return hosted;
  }

  /** Builds a map for `hostMap`. It needs no network, in any mode. */
  async buildMap(frames: AnyFrame[], at: XrPose, options: BuildOptions = {}): Promise<BuiltMap> {
    const { featureMap, summary } = await build(this.options.module, buildRequest(frames, at), undefined, options);
    return { featureMap: featureMap as FeatureMap, summary: summary as MapSummary, requestId: options.requestId || newRequestId() };
  }

  /** Creates `anchor` with a built map, at the pose of `built.anchor` if that is set. Repeat it until it succeeds: that creates one anchor. */
  async hostMap(built: BuiltMap, anchor: AnchorToHost, options: CallOptions = {}): Promise<Hosted> {
    const tagged = withFloorTag(anchor);
    const earlier = (built.anchorRequestId ?? built.requestId) === built.requestId ? built.anchor : undefined;
    const kept = earlier ?? (JSON.parse(toJson(anchor)) as AnchorToHost);
    // Unlike an assignment, this does not throw if the app has frozen the object.
    Reflect.set(built, "anchor", kept);
    Reflect.set(built, "anchorRequestId", built.requestId);
    return this.send(built, { ...tagged, pose: kept.pose, accuracy: kept.accuracy }, this.status.clears, options).catch((error: unknown) => {
      if (!earlier && error instanceof AnchorholdError && !error.outcomeUnknown) Reflect.deleteProperty(built, "anchor");
      throw error;
    });
  }

  /** As `Client.extendMap`. Unless the mode is `follow`, the map is downloaded and extended here. */
  async extendMap(frames: AnyFrame[], at: XrPose, id: string, { onProgress, ...options }: BuildOptions = {}): Promise<Hosted> {
    if (this.mode === "follow") return this.client.extendMap(frames, at, id, options);
    const [request, { clears }] = [buildRequest(frames, at), this.status];
    const { featureMap: stored, etag } = await this.client.call("GetFeatureMap", { id }, options);
    const built = await build(this.options.module, request, stored, { onProgress, ...options });
    return this.hold(await storeExtendedMap(this.client, id, { ...built, etag }, options), { featureMap: built.featureMap, clears });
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

  /** @internal A download whose failure is only in `error`. */
  async fetch(query: ResolverQuery, clears: number): Promise<void> {
    await this.run(query, clears, {}).catch(() => undefined);
  }

  /** @internal The next download that succeeds clears any error, and the next check one that does not last. */
  noteError(error: unknown, lasts = false): void {
    if (lasts) this.lastingError = error as Error | undefined;
    this.error = this.lastingError ?? (error as Error | undefined) ?? this.lack;
  }

  /** @internal */
  noteLack(message: string | undefined): void {
    if (message === this.lack?.message) return;
    const failure = this.error === this.lack ? undefined : this.error;
    this.lack = message ? new Error(message) : undefined;
    this.error = failure ?? this.lack;
  }

  /** @internal If the module ends in a call, the next one starts it again from the store. */
  async exchange<T>(name: string, fields: object, raw?: Uint8Array): Promise<[T, Uint8Array]> {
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
      const send: Send = (...given) => exchange(instance, ...given);
      const { maxAgeMs, mapBytesMax } = this.options;
      checked(await send<Answer>("open", { maxAgeMs, mapBytesMax, hasStore: true, isLocal: this.mode === "local" }));
      this.version = 0;
      this.noteError(await this.sync(send));
      await this.publish(send);
      return instance;
    } catch (error) {
      this.instance = undefined;
      instance.close();
      throw error;
    }
  }

  private async send({ featureMap, summary: own, requestId }: BuiltMap, anchor: Init<Anchor>, clears: number, options: CallOptions): Promise<Hosted> {
    const response = await this.client.call("HostAnchor", { anchor, featureMap, viewArcDeg: Math.round(own.viewArcDeg), requestId }, options);
    const summary = { ...own, warnings: [...own.warnings, ...response.summary?.warnings ?? []] };
    return this.hold({ anchor: anchorOf(response), summary }, { featureMap, isOwn: true, clears });
  }

  /** Keeps a map that was sent. The anchor exists, so a failure is only in `error`. */
  private async hold(hosted: Hosted, fields: object): Promise<Hosted> {
    if (this.mode === "keypoints") return hosted;
    await this.call("hold", { anchor: hosted.anchor, ...fields }).then(() => this.save()).catch((error: unknown) => this.noteError(error));
    return hosted;
  }

  /** Makes the store calls that the module asks for, and returns the first error. */
  private async sync(send: Send = this.exchange.bind(this)): Promise<Error | undefined> {
    let firstError: Error | undefined;
    for (let step = await send<Answer>("sync", {}); ;) {
      const { method, key = "" } = checked(step);
      if (!method) return firstError;
      let [reply, value]: [object, Uint8Array | undefined] = [{}, undefined];
      try {
        if (method === "keys") reply = { keys: [...await this.store.keys()].filter((it: unknown) => typeof it === "string") };
        else if (method === "get") reply = { found: Boolean(value = await this.store.get(key)) };
        else await (method === "put" ? this.store.put(key, step[1]) : this.store.delete(key));
      } catch (cause) {
        firstError ??= cause instanceof Error ? cause : new Error("the device's store has failed", { cause });
        reply = { failed: true };
      }
      step = await send<Answer>("resume_sync", reply, value);
    }
  }

  private async publish(send: Send = this.exchange.bind(this)): Promise<void> {
    const [{ held, damage, lack, ...status }] = await send<Status>("status", { version: this.version });
    this.status = status;
    if (damage) this.noteError(new Error(damage), true);
    this.noteLack(lack);
    if (!held) return;
    this.states = new Map(Object.entries(held.states ?? {}));
    [this.version, this.anchors, this.mapped] = [held.version, new Map(held.anchors.map((anchor) => [anchor.id, anchor])), new Set(held.mapped)];
    queueMicrotask(() => this.options.onChange?.(this));
  }

  private save(): Promise<void> {
    return this.inStoreOrder(async () => {
      const error = await this.sync();
      await this.publish();
      if (error) throw error;
    });
  }

  /** A download, or without a query a check. */
  private run(request: ResolverQuery | undefined, clears: number, options: DownloadOptions): Promise<Downloaded> {
    const fail = (error: unknown): never => {
      this.noteError(error, request !== undefined || (error instanceof AnchorholdError && error.code === "permission_denied"));
      throw error;
    };
    return this.inDownloadOrder(async () => {
      // `error` is set before `onChange` is called.
      const report = await this.callAll({ request, clears }, options).catch(fail).finally(() => this.save().catch(fail));
      this.noteError(undefined, request !== undefined);
      return report;
    });
  }

  private async callAll(fields: object, { onProgress, ...given }: DownloadOptions): Promise<Downloaded> {
    const options = { ...given, signal: given.signal ? AbortSignal.any([given.signal, this.closing.signal]) : this.closing.signal };
    // Only the last sync decides whether all is stored.
    await this.inStoreOrder(() => this.sync());
    let step = await this.call<Downloaded>("download", fields);
    for (let maps = 0; step.method;) {
      let failure: AnchorholdError | undefined;
      const request = withoutEmptyConditions(step.request ?? {});
      // The module knows the types: to this code the four methods are alike.
      const reply = await this.client.call(step.method.split("/")[1] as "Locate", request, options).then((response) => ({ response }), (error: unknown) => {
        if (error instanceof AnchorholdError) return { reason: reasonForDevice(failure = error) };
        throw error;
      });
      step = await this.call<Downloaded>("resume", reply);
      if (step.stop && failure) throw failure;
      if (step.key) await this.inStoreOrder(() => this.sync());
      if (step.key && ++maps <= EARLY_MAPS) await this.inStoreOrder(() => this.publish());
      onProgress?.(step.progress ?? 0);
    }
    return step.response as Downloaded;
  }

  private async keepChecking(): Promise<void> {
    const { signal } = this.closing;
    while (!signal.aborted) {
      // A failure is in `error`.
      await this.check().catch(() => undefined);
      await sleep(CHECK_INTERVAL_MS, signal);
    }
  }
}
