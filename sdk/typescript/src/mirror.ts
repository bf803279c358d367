import type { Anchor, WatchEventType, WatchRequest, WatchResponse } from "./api.gen.js";
import { AnchorholdError } from "./error.js";
import { type CallOptions, type Init, sleep, type Transport } from "./transport.js";
import { watch } from "./watch.js";

/** Which anchors to mirror: a `space`, a `region` and a `filter`. */
export type MirrorQuery = Omit<Init<WatchRequest>, "includeExisting" | "resumeToken" | "catchUp">;

const PAUSE_MS_MIN = 250;
const PAUSE_MS_MAX = 10_000;
/** Time to open a stream. With more, attempts would grow long, and notice late that the network is back. */
const OPEN_MS_MAX = 15_000;
/** After these a watch resumes only with `catchUp`. */
const GAPS = ["RESUME_TOKEN_EXPIRED", "WATCH_FELL_BEHIND"];
/** After these a watch cannot resume as it is. */
const CHANGES_LOST = [...GAPS, "RESUME_TOKEN_LOST", "RESUME_TOKEN_INVALID", "NOT_FINALIZED"];
const REMOVALS: WatchEventType[] = ["WATCH_EVENT_TYPE_DELETED", "WATCH_EVENT_TYPE_EXPIRED", "WATCH_EVENT_TYPE_LEFT"];

/** A local copy of the matching anchors, which catches up after any time offline. Make one with `Client.mirror`. */
export class Mirror {
  /** Whether `anchors` is complete and follows the changes. A silent network is noticed within 15 s. */
  live = false;
  /** Whether it has ended: by `close`, or by an `error` that no retry can fix. */
  closed = false;
  /** Why it is not live, if that is known. */
  error: Error | undefined;
  private contents = new Map<string, Anchor>();
  /** A listing that replaces the contents once it is complete. */
  private listing: Map<string, Anchor> | undefined = new Map();
  private resumeToken: string | undefined;
  /** Set only after a gap: with it, each resume reads from every shard. */
  private catchUp: true | undefined;
  private readonly closing = new AbortController();

  constructor(
    private readonly transport: Transport, query: MirrorQuery, private readonly canCatchUp: (options: CallOptions) => Promise<boolean>,
    private readonly onChange?: (mirror: Mirror) => void,
  ) {
    void this.run(query);
  }

  /** By id. While the mirror is not live, they are as it saw them last. */
  get anchors(): ReadonlyMap<string, Anchor> {
    return this.contents;
  }

  /** Ends it. The callback is not called again. */
  close(): void {
    [this.live, this.closed] = [false, true];
    this.closing.abort();
  }

  private async run(query: MirrorQuery): Promise<void> {
    const { signal } = this.closing;
    const options = { signal, fetchesTokenOnce: true, timeoutMs: Math.min(this.transport.timeoutMs ?? Infinity, OPEN_MS_MAX) };
    for (let pauseMs = PAUSE_MS_MIN; !this.closed; pauseMs = Math.min(2 * pauseMs, PAUSE_MS_MAX)) {
      try {
        const request = { ...query, includeExisting: true, resumeToken: this.resumeToken, catchUp: this.catchUp };
        for await (const response of watch(this.transport, request, options, (error) => this.interrupt(error))) {
          if (response.listed?.unchanged.some((id) => !(this.listing ?? this.contents).has(id))) {
            // The credential sees more than the one that built the copy.
            this.relist();
            break;
          }
          this.apply(response);
          if (this.live) pauseMs = PAUSE_MS_MIN;
        }
      } catch (error) {
        if (signal.aborted) return;
        const reason = error instanceof AnchorholdError ? error.reason : "";
        this.closed = !CHANGES_LOST.includes(reason) && !(error instanceof AnchorholdError && this.transport.mayRecover(error));
        this.interrupt(error as Error);
        if (GAPS.includes(reason) && !this.catchUp && await this.canCatchUp(options).catch(() => false)) this.catchUp = true;
        else if (CHANGES_LOST.includes(reason)) this.relist();
      }
      if (!this.closed) await sleep(pauseMs * (0.5 + Math.random() / 2), signal);
    }
  }

  private relist(): void {
    [this.listing, this.resumeToken, this.catchUp] = [new Map(), undefined, undefined];
  }

  private apply({ events, listed, resumeToken, existingPending }: WatchResponse): void {
    const anchors = this.listing ?? this.contents;
    if (listed) {
      const unchanged = new Set(listed.unchanged);
      for (const id of anchors.keys()) if (listed.start <= id && id < listed.end && !unchanged.has(id)) anchors.delete(id);
    }
    for (const { type, anchor } of events) {
      if (anchor && REMOVALS.includes(type)) anchors.delete(anchor.id);
      else if (anchor) anchors.set(anchor.id, anchor);
    }
    if (resumeToken !== "") this.resumeToken = resumeToken;
    if (existingPending && this.live) {
      this.live = false;
      this.notify();
    }
    if (existingPending || this.closed) return;
    if (!this.live || events.length > 0) this.notify();
    [this.contents, this.listing, this.live, this.error] = [anchors, undefined, true, undefined];
  }

  private interrupt(error: Error): void {
    if (this.live || this.closed || !this.error) this.notify();
    [this.live, this.error] = [false, error];
  }

  /** In a microtask: an exception of the callback is reported as uncaught, and the mirror goes on. */
  private notify(): void {
    queueMicrotask(() => {
      if (!this.closing.signal.aborted) this.onChange?.(this);
    });
  }
}
