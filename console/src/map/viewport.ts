// Keeps the anchors of one view of the map loaded and current.
//
// Each tile is one `Locate` with a limit, so a view costs at most TILES_MAX * TILE_ANCHORS_MAX anchors
// however large the account is. One `Watch` covers all tiles, and an event marks its tile for reloading.
// Every tile is read after the watch has started, so no change is missed and no resume token is needed.

import type { MessageInitShape } from "@bufbuild/protobuf";
import type { Anchor, FilterSchema, RegionSchema } from "../../gen/anchorhold/v1/anchor_pb.js";
import { Consistency } from "../../gen/anchorhold/v1/common_pb.js";
import { LocateService } from "../../gen/anchorhold/v1/locate_service_pb.js";
import { type WatchEvent, WatchEventType, WatchService } from "../../gen/anchorhold/v1/watch_service_pb.js";
import { codeOf, type Credential, explain, isAborted, type Session, sleep, within } from "../api.js";
import { positionOf } from "./anchors.js";
import type { Bounds, Grid, Tile } from "./tiles.js";

export type Filter = MessageInitShape<typeof FilterSchema>;

export interface LoadedTile {
  tile: Tile;
  anchors: Anchor[];
  /** The tile holds more than `anchors`. */
  hasMore: boolean;
  /** A shard did not answer. */
  isIncomplete: boolean;
}

/** `busy`: changes come faster than a page should read them, so the view is reloaded at intervals. */
export type Liveness = "connecting" | "live" | "busy" | "interrupted";

export interface ViewportListener {
  onChange: () => void;
  onEvents: (events: WatchEvent[]) => void;
}

export const TILE_ANCHORS_MAX = 100;
/** A browser opens six connections to a host over HTTP/1.1. The watch and the polls need some. */
const PARALLEL_CALLS = 3;
const RELOAD_PAUSE_MS = 250;
const RETRY_PAUSE_MS = 2000;
/** How long the tiles wait for the watch to start. */
const WATCH_WAIT_MS = 1000;
const EVENTS_PER_SECOND_MAX = 1000;
const BUSY_PAUSE_MS = 5000;

export class Viewport {
  readonly loaded = new Map<string, LoadedTile>();
  liveness: Liveness = "connecting";
  /** Why the last round of reads failed. */
  problem: string | undefined;
  private readonly stale = new Set<string>();
  private readonly stopping = new AbortController();
  private readonly signal: AbortSignal;
  private wake = (): void => undefined;

  constructor(
    private readonly session: Session,
    private readonly account: Credential,
    readonly grid: Grid,
    private readonly filter: Filter,
    private readonly listener: ViewportListener,
  ) {
    this.signal = AbortSignal.any([session.signal, this.stopping.signal]);
    this.markAllStale();
    void this.keepWatching();
    void this.keepLoading();
  }

  stop(): void {
    this.stopping.abort();
  }

  get isLoading(): boolean {
    return this.loaded.size < this.grid.tiles.length;
  }

  private markAllStale(): void {
    for (const tile of this.grid.tiles) this.stale.add(tile.key);
    this.wake();
  }

  private async keepLoading(): Promise<void> {
    await Promise.race([this.woken(), sleep(WATCH_WAIT_MS, this.signal)]);
    this.signal.addEventListener("abort", () => this.wake());
    while (!isAborted(this.signal)) {
      if (this.stale.size === 0) await this.woken();
      // Tiles that were never read come first, or a rate limit could keep them out for good.
      const queue = this.grid.tiles.filter((tile) => this.stale.has(tile.key))
        .sort((a, b) => Number(this.loaded.has(a.key)) - Number(this.loaded.has(b.key)));
      const failures = await Promise.all(Array.from({ length: PARALLEL_CALLS }, () => this.drain(queue)));
      if (isAborted(this.signal)) return;
      const failure = failures.find((it) => it !== undefined);
      // A token's rate limit only slows the loading down.
      const isFailed = failure !== undefined && codeOf(failure) !== "resource_exhausted";
      this.problem = isFailed ? explain(failure) : undefined;
      this.listener.onChange();
      const isIncomplete = [...this.loaded.values()].some((it) => it.isIncomplete);
      await sleep(isFailed || isIncomplete ? RETRY_PAUSE_MS : RELOAD_PAUSE_MS, this.signal);
    }
  }

  private woken(): Promise<void> {
    return new Promise((resolve) => (this.wake = resolve));
  }

  /** Loads tiles until the queue is empty or one fails. Returns the failure. */
  private async drain(queue: Tile[]): Promise<unknown> {
    for (let tile = queue.shift(); tile; tile = queue.shift()) {
      // Before the read: an event during it must cause another one.
      this.stale.delete(tile.key);
      try {
        const loaded = await this.read(tile);
        this.loaded.set(tile.key, loaded);
        if (loaded.isIncomplete) this.stale.add(tile.key);
        this.listener.onChange();
      } catch (error) {
        this.stale.add(tile.key);
        this.session.checkRefusal(this.account, error);
        return error;
      }
    }
    return undefined;
  }

  private async read(tile: Tile): Promise<LoadedTile> {
    // A watch fails when a shard has no quorum. Any replica can still show what it holds.
    const consistency = this.liveness === "interrupted" ? Consistency.LOCAL : Consistency.LINEARIZABLE;
    const reply = await this.account.client(LocateService).locate({
      criterion: { case: "region", value: regionOf(tile) },
      filter: this.filter,
      limit: TILE_ANCHORS_MAX,
      read: { consistency },
    }, within(this.signal));
    const anchors = reply.anchors.flatMap(({ anchor }) => anchor ?? []);
    return { tile, anchors, hasMore: reply.truncated, isIncomplete: reply.completeness?.complete === false };
  }

  private async keepWatching(): Promise<void> {
    while (!isAborted(this.signal)) {
      const liveness = await this.watch().catch((error: unknown): Liveness => {
        this.session.checkRefusal(this.account, error);
        return "interrupted";
      });
      if (isAborted(this.signal)) return;
      this.liveness = liveness;
      this.wake();
      this.listener.onChange();
      await sleep(liveness === "busy" ? BUSY_PAUSE_MS : RETRY_PAUSE_MS, this.signal);
    }
  }

  /** Follows one stream, and says why it ended. */
  private async watch(): Promise<Liveness> {
    let [isFirst, second, events] = [true, 0, 0];
    const request = { region: regionOf(this.grid.bounds), filter: this.filter };
    for await (const response of this.account.client(WatchService).watch(request, { signal: this.signal })) {
      if (isFirst) {
        [isFirst, this.liveness] = [false, "live"];
        this.markAllStale();
        this.listener.onChange();
      }
      const now = Math.floor(performance.now() / 1000);
      [second, events] = [now, (now === second ? events : 0) + response.events.length];
      if (events > EVENTS_PER_SECOND_MAX) return "busy";
      if (response.events.length > 0) this.apply(response.events);
    }
    return "interrupted";
  }

  private apply(events: WatchEvent[]): void {
    const mark = (key: string): void => {
      if (this.grid.tiles.some((tile) => tile.key === key)) this.stale.add(key);
    };
    // An update does not say where the anchor was before.
    const updated = new Set(events.filter((it) => it.type === WatchEventType.UPDATED).map((it) => it.anchor?.id));
    for (const [key, { anchors }] of this.loaded) if (anchors.some((it) => updated.has(it.id))) mark(key);
    for (const { type, anchor } of events) {
      const position = positionOf(anchor);
      const key = position && this.grid.keyAt(position);
      if (key && !(type === WatchEventType.CREATED && this.loaded.get(key)?.hasMore)) mark(key);
    }
    if (this.stale.size > 0) this.wake();
    this.listener.onEvents(events);
  }
}

function regionOf({ west, south, east, north }: Bounds): MessageInitShape<typeof RegionSchema> {
  const value = { westDeg: west, southDeg: south, eastDeg: east, northDeg: north };
  return { shape: { case: "geoRectangle", value } };
}
