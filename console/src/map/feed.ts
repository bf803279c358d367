// Keeps the answer to one read current. It reads again after each event of a watch, or at intervals if no watch covers it.
//
// The answer is read after the watch has started, so no change is missed and no resume token is needed.

import type { MessageInitShape } from "@bufbuild/protobuf";
import { type WatchEvent, type WatchRequestSchema, WatchService } from "../../gen/anchorhold/v1/watch_service_pb.js";
import { codeOf, type Credential, explain, isAborted, type Session, sleep } from "../api.js";

export type WatchScope = Pick<MessageInitShape<typeof WatchRequestSchema>, "space" | "region" | "filter">;

/** `busy`: changes come faster than a page should read them, so it reads at intervals. */
export type Liveness = "connecting" | "live" | "busy" | "interrupted";

export interface FeedSource {
  /** Covers all anchors that can change the answer. Without it, the feed polls. */
  watched: WatchScope | undefined;
  /** Reads the answer and stores it. Returns whether it is whole. `isInterrupted` says that the watch has failed. */
  load: (signal: AbortSignal, isInterrupted: boolean) => Promise<boolean>;
  onEvents?: (events: WatchEvent[]) => void;
}

const RELOAD_PAUSE_MS = 500;
/** Between polls, and after a failure. */
const REPEAT_PAUSE_MS = 2000;
/** How long the first read waits for the watch to start. */
const WATCH_WAIT_MS = 1000;
const EVENTS_PER_SECOND_MAX = 1000;
const BUSY_PAUSE_MS = 5000;

export class Feed {
  /** Why the last read failed. */
  problem: string | undefined;
  /** Resolves when the first read has ended, however it did. */
  readonly firstRead: Promise<void>;
  /** A new object for each state of the watch, so that a read can tell whether it began in the present one. */
  private stream: { liveness: Liveness };
  private loadedIn: Feed["stream"] | undefined;
  private isRateLimited = false;
  private isStale = true;
  private readonly stopping = new AbortController();
  private readonly signal: AbortSignal;
  private wake = (): void => undefined;

  constructor(
    private readonly session: Session,
    private readonly account: Credential,
    private readonly source: FeedSource,
    private readonly onChange: () => void,
  ) {
    this.signal = AbortSignal.any([session.signal, this.stopping.signal]);
    this.signal.addEventListener("abort", () => this.wake());
    this.stream = { liveness: source.watched ? "connecting" : "live" };
    if (source.watched) void this.keepWatching(source.watched);
    this.firstRead = new Promise((resolve) => void this.keepLoading(resolve).then(resolve));
  }

  get liveness(): Liveness {
    if (this.problem) return "interrupted";
    if (this.stream.liveness !== "live") return this.stream.liveness;
    if (this.isRateLimited) return "busy";
    return this.loadedIn === this.stream ? "live" : "connecting";
  }

  stop(): void {
    this.stopping.abort();
  }

  markStale(): void {
    this.isStale = true;
    this.wake();
  }

  private async keepLoading(onRead: () => void): Promise<void> {
    const { signal, source: { watched } } = this;
    await this.woken(watched ? WATCH_WAIT_MS : 0);
    while (!isAborted(signal)) {
      const start = performance.now();
      const isWhole = await this.load();
      if (isAborted(signal)) return;
      this.onChange();
      onRead();
      // A costly answer is read less often.
      await sleep(Math.max(isWhole ? RELOAD_PAUSE_MS : REPEAT_PAUSE_MS, performance.now() - start), signal);
      if (isWhole && !this.isStale && !isAborted(signal)) await this.woken(watched ? undefined : REPEAT_PAUSE_MS - RELOAD_PAUSE_MS);
    }
  }

  private woken(waitMsMax: number | undefined): Promise<void> {
    return new Promise((resolve) => {
      this.wake = resolve;
      if (waitMsMax !== undefined) setTimeout(resolve, waitMsMax);
    });
  }

  private async load(): Promise<boolean> {
    const { stream } = this;
    // Before the read: an event during it must cause another one.
    this.isStale = false;
    try {
      const isWhole = await this.source.load(this.signal, stream.liveness === "interrupted");
      [this.loadedIn, this.problem, this.isRateLimited] = [stream, undefined, false];
      return isWhole;
    } catch (error) {
      this.session.checkRefusal(this.account, error);
      // A token's rate limit only slows the loading down.
      this.isRateLimited = codeOf(error) === "resource_exhausted";
      this.problem = this.isRateLimited ? undefined : explain(error);
      return false;
    }
  }

  private setStream(liveness: Liveness): void {
    this.stream = { liveness };
    this.markStale();
    this.onChange();
  }

  private async keepWatching(scope: WatchScope): Promise<void> {
    while (!isAborted(this.signal)) {
      const liveness = await this.watch(scope).catch((error: unknown): Liveness => {
        this.session.checkRefusal(this.account, error);
        return "interrupted";
      });
      if (isAborted(this.signal)) return;
      this.setStream(liveness);
      await sleep(liveness === "busy" ? BUSY_PAUSE_MS : REPEAT_PAUSE_MS, this.signal);
    }
  }

  /** Follows one stream, and says why it ended. */
  private async watch(scope: WatchScope): Promise<Liveness> {
    let [second, events] = [0, 0];
    for await (const response of this.account.client(WatchService).watch(scope, { signal: this.signal })) {
      if (this.stream.liveness !== "live") this.setStream("live");
      const now = Math.floor(performance.now() / 1000);
      [second, events] = [now, (now === second ? events : 0) + response.events.length];
      if (events > EVENTS_PER_SECOND_MAX) return "busy";
      if (response.events.length === 0) continue;
      this.markStale();
      this.source.onEvents?.(response.events);
    }
    return "interrupted";
  }
}
