// All that the map page shows of anchors: the view's contents, the search's results and the open anchor with its links.
//
// A `Feed` keeps each of these parts current. An event only says what to read again, so nothing depends on the state that it
// carries. Where parts hold the same anchor, all of them give the copy that was read last.
//
// Not here: drawing (`anchor-layer.ts`, `results.ts`, `status.ts`).

import type { Anchor } from "../../gen/anchorhold/v1/anchor_pb.js";
import type { WatchEvent } from "../../gen/anchorhold/v1/watch_service_pb.js";
import { type Credential, explain, isForKnownIds, type Session } from "../api.js";
import { localOf } from "./anchors.js";
import { Feed, type FeedSource, type Liveness } from "./feed.js";
import { type Links, readLinks } from "./links.js";
import { type FilterQuery, type Found, keepsFilter, readAnchor, searchAgain } from "./search.js";
import type { Grid } from "./tiles.js";
import { type Contents, readView, scopeOf, type View } from "./viewport.js";

export interface Open {
  /** Its last known state if it is gone. */
  anchor: Anchor;
  isGone: boolean;
  /** Unset until they are read. */
  links: Links | undefined;
}

export interface Change {
  event: WatchEvent;
  time: Date;
}

/** `readAt` is when its read began. */
type Read<Part> = Part & { readAt: number };
type PartName = "view" | "found" | "open";

const CHANGES_MAX = 50;
/** The page is live for so long after all shards were last seen to have a quorum. */
const QUORUM_LEASE_MS = 4500;
const WORST_FIRST: Liveness[] = ["interrupted", "busy", "connecting"];

export class Store {
  session: Session | undefined;
  /** Narrows the map, and searches by position or photo. */
  filter: FilterQuery | undefined;
  /** The latest events in the view, the newest first. */
  changes: Change[] = [];
  private parts: { view?: Read<Contents & { key: string }>; found?: Read<Found>; open?: Read<Open> } = {};
  /** The newest copy of each anchor in `parts`. */
  private anchors = new Map<string, Anchor>();
  private readonly feeds = new Map<PartName, { key: string; feed: Feed }>();
  private readonly listeners: (() => void)[] = [];
  private grid: Grid | undefined;
  private isSeen = false;
  /** Counts the calls of `show`, so that each search gets feeds of its own. */
  private searches = 0;
  private quorum: Liveness = "connecting";
  private hasOutage = false;
  private leaseTimer: number | undefined;

  subscribe(listener: () => void): void {
    this.listeners.push(listener);
  }

  start(session: Session): void {
    this.stopFeeds();
    clearTimeout(this.leaseTimer);
    [this.session, this.parts, this.filter, this.changes, this.grid] = [session, {}, undefined, [], undefined];
    [this.quorum, this.hasOutage] = ["connecting", false];
    this.changed();
  }

  /** A page that nobody sees holds no watch: browsers allow few connections to one host. Without `grid`, the map is not read. */
  setSight(isSeen: boolean, grid: Grid | undefined): void {
    [this.isSeen, this.grid] = [isSeen, grid];
    this.changed();
  }

  /** A watch stays silent for a while when its shards lose their quorum. `confirmedAt` is unset if one of them does not answer. */
  setQuorum(confirmedAt: number | undefined): void {
    clearTimeout(this.leaseTimer);
    // What was read from any replica must be read again.
    if (this.hasOutage && confirmedAt !== undefined) this.stopFeeds();
    this.hasOutage = confirmedAt === undefined;
    const leftMs = (confirmedAt ?? -Infinity) + QUORUM_LEASE_MS - performance.now();
    const set = (quorum: Liveness): void => {
      this.quorum = quorum;
      this.changed();
    };
    if (leftMs > 0) this.leaseTimer = window.setTimeout(() => set("interrupted"), leftMs);
    set(leftMs > 0 ? "live" : "interrupted");
  }

  /** Replaces the results and the filter, and opens `anchor`. */
  show(found: Found | undefined, filter: FilterQuery | undefined, anchor = found?.hits[0]?.anchor): void {
    this.searches++;
    this.filter = filter;
    this.parts = { view: this.parts.view, found: found && { ...found, readAt: performance.now() }, open: anchor && opened(anchor) };
    this.changed();
  }

  select(anchor: Anchor): void {
    if (anchor.id !== this.parts.open?.anchor.id) this.parts.open = opened(anchor);
    this.changed();
  }

  get found(): Found | undefined {
    const { found } = this.parts;
    return found && {
      ...found,
      hits: found.hits.flatMap((hit) => this.newest([hit.anchor]).map((anchor) => ({ ...hit, anchor }))),
    };
  }

  get open(): Open | undefined {
    const { open } = this.parts;
    if (!open) return undefined;
    const neighbors = open.links?.neighbors.map((it) => ({ ...it, anchor: it.anchor && this.anchors.get(it.id) })) ?? [];
    return { anchor: this.anchors.get(open.anchor.id) ?? open.anchor, isGone: open.isGone, links: open.links && { ...open.links, neighbors } };
  }

  /** Resolves once the open anchor's links are read. */
  get linksRead(): Promise<void> {
    return this.feeds.get("open")?.feed.firstRead ?? Promise.resolve();
  }

  /** The local space whose plan covers the map. */
  get space(): number | undefined {
    const { open, found } = this.parts;
    return open ? localOf(open.anchor)?.space : found?.space;
  }

  /** Unset if no anchors are read for the map or the plan. */
  get view(): View | undefined {
    const { space, grid, filter, session } = this;
    if (!session?.account || isForKnownIds(session.account)) return undefined;
    if (space !== undefined) return { space };
    return session.account.who.scope?.kind.case === "localSpace" ? undefined : grid && { grid, filter: filter?.filter ?? {} };
  }

  /** Unset until the present view is read. */
  get contents(): Contents | undefined {
    const { view } = this.parts;
    return view && view.key === JSON.stringify(this.view) ? { ...view, anchors: this.newest(view.anchors) } : undefined;
  }

  /** Of all that is shown: the worst of its parts. */
  get liveness(): Liveness {
    const states = [this.quorum, ...[...this.feeds.values()].map((it) => it.feed.liveness)];
    return WORST_FIRST.find((it) => states.includes(it)) ?? (this.feeds.size > 0 ? "live" : "connecting");
  }

  /** Why the last read of a part failed. */
  problemOf(name: PartName): string | undefined {
    return this.feeds.get(name)?.feed.problem;
  }

  /** Without those that are gone. */
  private newest(anchors: Anchor[]): Anchor[] {
    return anchors.flatMap(({ id }) => this.anchors.get(id) ?? []);
  }

  private changed(): void {
    const { view, found, open } = this.parts;
    const held = [
      { part: view, anchors: view?.anchors },
      { part: found, anchors: found?.hits.map((it) => it.anchor) },
      { part: open, anchors: open && [open.anchor, ...open.links?.neighbors.flatMap((it) => it.anchor ?? []) ?? []] },
    ].sort((a, b) => (a.part?.readAt ?? 0) - (b.part?.readAt ?? 0));
    this.anchors = new Map(held.flatMap(({ anchors = [] }) => anchors.map((it) => [it.id, it])));
    if (open?.isGone) this.anchors.delete(open.anchor.id);
    this.follow();
    for (const listener of this.listeners) listener();
  }

  /** Gives each part the feed that it needs now. */
  private follow(): void {
    const { session, view, searches, parts: { found, open } } = this;
    const account = session?.account;
    if (!account || !this.isSeen) {
      this.stopFeeds();
      return;
    }
    const keep = (name: PartName, key: string, source: FeedSource | undefined): void => {
      const running = this.feeds.get(name);
      if (source && running?.key === key) return;
      running?.feed.stop();
      if (source) this.feeds.set(name, { key, feed: new Feed(session, account, source, () => this.changed()) });
      else this.feeds.delete(name);
    };
    keep("view", JSON.stringify(view), view && this.viewSource(account, view));
    // The result of a search by id is the open anchor.
    keep("found", JSON.stringify([searches, found?.watched]), found && found.query.kind !== "id" ? this.foundSource(account, found) : undefined);
    keep("open", JSON.stringify([searches, open?.anchor.id]), open && this.openSource(account, open.anchor.id));
  }

  private stopFeeds(): void {
    for (const { feed } of this.feeds.values()) feed.stop();
    this.feeds.clear();
  }

  private viewSource(account: Credential, view: View): FeedSource {
    return {
      watched: scopeOf(view),
      load: async (signal, isInterrupted) => {
        const readAt = performance.now();
        const contents = await readView(account, view, isInterrupted || this.hasOutage, signal);
        signal.throwIfAborted();
        this.parts.view = { ...contents, key: JSON.stringify(view), readAt };
        return !contents.gap;
      },
      onEvents: (events) => {
        const time = new Date();
        this.changes = [...events.slice(-CHANGES_MAX).reverse().map((event) => ({ event, time })), ...this.changes].slice(0, CHANGES_MAX);
        this.wakePolls(events);
      },
    };
  }

  private foundSource(account: Credential, first: Found): FeedSource {
    return {
      watched: first.watched,
      load: async (signal) => {
        const readAt = performance.now();
        const found = await searchAgain(account, first, this.filter?.filter ?? {}, signal);
        signal.throwIfAborted();
        this.parts.found = { ...found, readAt };
        if (!keepsFilter(found.query)) this.filter = found.filter;
        this.parts.open ??= found.hits[0] && opened(found.hits[0].anchor);
        return true;
      },
      onEvents: (events) => this.wakePolls(events),
    };
  }

  /** No watch covers an anchor wherever it moves, and a token for known ids has none, so this part is polled. */
  private openSource(account: Credential, id: string): FeedSource {
    return {
      watched: undefined,
      load: async (signal) => {
        const readAt = performance.now();
        const anchor = await readAnchor(account, id, signal);
        const links = anchor && await readLinks(account, anchor, signal).catch((error: unknown) => ({ neighbors: [], note: explain(error) }));
        signal.throwIfAborted();
        const last = anchor ?? this.open?.anchor;
        this.parts.open = last && { anchor: last, isGone: !anchor, links, readAt };
        return true;
      },
    };
  }

  /** A polled part does not wait for its turn if an event may concern it. */
  private wakePolls(events: WatchEvent[]): void {
    const { open, found } = this.parts;
    const ids = new Set([open?.anchor.id, ...open?.links?.neighbors.map((it) => it.id) ?? []]);
    const concernsOpen = ({ anchor }: WatchEvent): boolean => !!anchor && (ids.has(anchor.id) || anchor.links.some((it) => it.anchorId === open?.anchor.id));
    if (events.some(concernsOpen)) this.feeds.get("open")?.feed.markStale();
    if (!found?.watched) this.feeds.get("found")?.feed.markStale();
  }
}

/** Any other copy of the anchor counts as newer. */
function opened(anchor: Anchor): Read<Open> {
  return { anchor, isGone: false, links: undefined, readAt: 0 };
}
