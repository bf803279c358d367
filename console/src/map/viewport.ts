// Keeps the anchors of one view of the map loaded and current.
//
// One `CountAnchors` gives the view's tiles. If they hold few anchors, one `Locate` reads those. An event of the view's
// `Watch` marks it for reloading. It is read after the watch has started, so no change is missed and no resume token is needed.

import type { MessageInitShape } from "@bufbuild/protobuf";
import type { FilterSchema } from "../../gen/anchorhold/v1/anchor_pb.js";
import { Consistency } from "../../gen/anchorhold/v1/common_pb.js";
import { LocateService } from "../../gen/anchorhold/v1/locate_service_pb.js";
import { type WatchEvent, WatchService } from "../../gen/anchorhold/v1/watch_service_pb.js";
import { codeOf, type Credential, explain, isAborted, type Session, sleep, within } from "../api.js";
import { positionOf, titleOf } from "./anchors.js";
import { count, type Marker, regionOf } from "./counts.js";
import type { Grid } from "./tiles.js";

export type Filter = MessageInitShape<typeof FilterSchema>;

export interface Contents {
  markers: Marker[];
  total: number;
  /** Why the view may hold more than `total`. */
  gap?: string | undefined;
}

/** `busy`: changes come faster than a page should read them, so the view is reloaded at intervals. */
export type Liveness = "connecting" | "live" | "busy" | "interrupted";

export interface ViewportListener {
  onChange: () => void;
  /** A watch has started. Changes before it have no events. */
  onLive: () => void;
  onEvents: (events: WatchEvent[]) => void;
}

/** Up to so many anchors are drawn one by one, with their names. */
const NAMED_MAX = 500;
const RELOAD_PAUSE_MS = 250;
const RETRY_PAUSE_MS = 2000;
/** How long the first read waits for the watch to start. */
const WATCH_WAIT_MS = 1000;
const EVENTS_PER_SECOND_MAX = 1000;
const BUSY_PAUSE_MS = 5000;

export class Viewport {
  /** Unset until the view is read. */
  contents: Contents | undefined;
  liveness: Liveness = "connecting";
  /** Why the last read failed. */
  problem: string | undefined;
  private isStale = true;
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
    void this.keepWatching();
    void this.keepLoading();
  }

  stop(): void {
    this.stopping.abort();
  }

  private markStale(): void {
    this.isStale = true;
    this.wake();
  }

  private async keepLoading(): Promise<void> {
    await Promise.race([this.woken(), sleep(WATCH_WAIT_MS, this.signal)]);
    this.signal.addEventListener("abort", () => this.wake());
    while (!isAborted(this.signal)) {
      if (!this.isStale) await this.woken();
      const start = performance.now();
      const isWhole = await this.load();
      if (isAborted(this.signal)) return;
      if (!isWhole) this.markStale();
      this.listener.onChange();
      // A costly view is reloaded less often.
      await sleep(Math.max(isWhole ? RELOAD_PAUSE_MS : RETRY_PAUSE_MS, performance.now() - start), this.signal);
    }
  }

  private woken(): Promise<void> {
    return new Promise((resolve) => (this.wake = resolve));
  }

  /** Returns whether all of the view was read. */
  private async load(): Promise<boolean> {
    // Before the read: an event during it must cause another one.
    this.isStale = false;
    try {
      [this.contents, this.problem] = [await this.read(), undefined];
      return !this.contents.gap;
    } catch (error) {
      this.session.checkRefusal(this.account, error);
      // A token's rate limit only slows the loading down.
      this.problem = codeOf(error) === "resource_exhausted" ? undefined : explain(error);
      return false;
    }
  }

  private async read(): Promise<Contents> {
    // A watch fails when a shard has no quorum. Any replica can still show what it holds.
    const read = { consistency: this.liveness === "interrupted" ? Consistency.LOCAL : Consistency.LINEARIZABLE };
    const [{ filter }, region] = [this, regionOf(this.grid.bounds)];
    let [whyUncounted, allowPartial] = ["Counting again…", false];
    try {
      const counted = await count(this.account, { region, filter, read, tileZoom: this.grid.zoom }, this.signal);
      if (counted.total === 0 || counted.total > NAMED_MAX) return counted;
    } catch (error) {
      if (codeOf(error) === "resource_exhausted") throw error;
      // A search also works without one of the shards.
      [whyUncounted, allowPartial] = [explain(error), true];
    }
    const { anchors, truncated, completeness } = await this.account.client(LocateService).locate(
      { criterion: { case: "region", value: region }, filter, limit: 2 * NAMED_MAX, read, allowPartial }, within(this.signal),
    );
    const markers = anchors.flatMap(({ anchor }) => {
      const position = positionOf(anchor);
      return anchor && position ? [{ position, count: 1, title: titleOf(anchor) }] : [];
    });
    const gap = truncated ? `Only the first are shown: zoom in. ${whyUncounted}` : undefined;
    return { markers, total: markers.length, gap: completeness?.complete === false ? "A shard does not answer" : gap };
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
        this.markStale();
        this.listener.onLive();
        this.listener.onChange();
      }
      const now = Math.floor(performance.now() / 1000);
      [second, events] = [now, (now === second ? events : 0) + response.events.length];
      if (events > EVENTS_PER_SECOND_MAX) return "busy";
      if (response.events.length === 0) continue;
      this.markStale();
      this.listener.onEvents(response.events);
    }
    return "interrupted";
  }
}
