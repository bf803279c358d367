// Follows the map's view with a `Viewport`, and shows its anchors, its status and its changes.

import type { Anchor } from "../../gen/anchorhold/v1/anchor_pb.js";
import { type WatchEvent, WatchEventType } from "../../gen/anchorhold/v1/watch_service_pb.js";
import type { Session } from "../api.js";
import { button, byId, type Child, el, update } from "../dom.js";
import { clock, counted, thousands, words } from "../format.js";
import { positionOf, titleOf } from "./anchors.js";
import type { Canvas } from "./canvas.js";
import { gridOf } from "./tiles.js";
import { type Filter, type LoadedTile, Viewport } from "./viewport.js";

export interface LayerListener {
  onEvents: (events: WatchEvent[]) => void;
  onChoose: (anchor: Anchor) => void;
}

const DRAW_PAUSE_MS = 100;
/** While a view loads, each drawing clusters all its anchors anew. */
const LOADING_DRAW_PAUSE_MS = 700;
const CHANGES_SHOWN = 6;
const LIVENESS = {
  connecting: ["idle", "Connecting"],
  live: ["good", "Live"],
  busy: ["warn", "Many changes: reloading every few seconds"],
  interrupted: ["bad", "Not live"],
} as const;

export class AnchorLayer {
  private viewport: Viewport | undefined;
  /** The tiles of the view before, which stay until the new ones are read. */
  private previous: LoadedTile[] = [];
  private drawn: LoadedTile[] = [];
  private changes: { event: WatchEvent; time: Date }[] = [];
  private newEvents: WatchEvent[] = [];
  private filter: Filter = {};
  private due: { timer: number; pauseMs: number } | undefined;

  constructor(private readonly session: Session, private readonly canvas: Canvas, private readonly listener: LayerListener) {
    canvas.setAnchors([]);
    this.draw();
  }

  setFilter(filter: Filter): void {
    this.pause();
    [this.filter, this.previous] = [filter, []];
    this.follow();
  }

  /** Ends the watch and all reads until `follow` is called again. */
  pause(): void {
    this.viewport?.stop();
    [this.viewport, this.previous] = [undefined, this.drawn];
  }

  follow(): void {
    const { account } = this.session;
    const grid = gridOf(this.canvas.view);
    const keys = (it: typeof grid | undefined): string | undefined => it?.tiles.map((tile) => tile.key).sort().join();
    if (!account || account.who.scope?.kind.case === "localSpace" || keys(grid) === keys(this.viewport?.grid)) return;
    if (this.viewport) this.pause();
    this.viewport = new Viewport(this.session, account, grid, this.filter, {
      onChange: () => this.drawSoon(),
      onEvents: (events) => {
        const time = new Date();
        this.newEvents = events.slice(-50);
        this.changes = [...events.slice(-CHANGES_SHOWN).reverse().map((event) => ({ event, time })), ...this.changes]
          .slice(0, CHANGES_SHOWN);
        this.listener.onEvents(events);
        this.drawSoon();
      },
    });
    this.draw();
  }

  private drawSoon(): void {
    const pauseMs = this.viewport?.isLoading ? LOADING_DRAW_PAUSE_MS : DRAW_PAUSE_MS;
    if (this.due && this.due.pauseMs <= pauseMs) return;
    clearTimeout(this.due?.timer);
    const timer = window.setTimeout(() => {
      this.due = undefined;
      if (!this.session.signal.aborted) this.draw();
    }, pauseMs);
    this.due = { timer, pauseMs };
  }

  private draw(): void {
    const loaded = [...(this.viewport?.loaded.values() ?? [])];
    const tiles = this.tilesToDraw(loaded);
    if (tiles.length !== this.drawn.length || tiles.some((it, at) => it !== this.drawn[at])) this.canvas.setAnchors(tiles);
    this.drawn = tiles;
    if (this.newEvents.length > 0) this.canvas.pulse(this.newEvents.map((it) => positionOf(it.anchor)).filter((it) => !!it));
    this.newEvents = [];
    update(byId("map-status"), ...this.status(loaded));
    byId("changes-section").hidden = !this.viewport;
    const rows = this.changes.flatMap(({ event: { type, anchor }, time }) => (anchor ? [
      el("li", button(`${anchor.id}/${anchor.revision}/${type}`, "row", () => this.listener.onChoose(anchor),
        el("span.name", titleOf(anchor)), el("span.muted", `${words(WatchEventType[type])} ${clock(time)}`))),
    ] : []));
    update(byId("changes"), rows.length > 0 ? el("ul.rows", ...rows) : el("p.hint", "Changes in the view appear here as they happen."));
  }

  /** Without a GPU, a drawing can hold up the reads for seconds. So a view that loads is drawn anew only when its tiles have doubled. */
  private tilesToDraw(loaded: LoadedTile[]): LoadedTile[] {
    const filled = loaded.filter((it) => it.anchors.length > 0);
    if (this.viewport?.isLoading === false) return filled;
    if (this.previous.length > 0) return this.previous;
    return this.viewport?.problem || filled.length === 0 ? filled : filled.slice(0, 2 ** Math.floor(Math.log2(filled.length)));
  }

  private status(loaded: LoadedTile[]): Child[] {
    const { viewport, session: { account, admin } } = this;
    if (!account) return admin ? ["Shards only: the admin key cannot read anchors"] : [];
    if (account.who.scope?.kind.case === "localSpace") return ["This token is confined to a local space, which is not on the map"];
    if (!viewport) return [];
    if (viewport.problem) return [el("span.dot.bad"), `Anchors cannot be read. ${viewport.problem} Trying again…`];
    if (viewport.isLoading) return [el("span.spinner"), "Loading anchors…"];
    const [tone, liveness] = LIVENESS[viewport.liveness];
    const count = new Set(loaded.flatMap((it) => it.anchors.map((anchor) => anchor.id))).size;
    let summary = count === 0 ? "No anchors in this area" : `${counted(count, "anchor")} in this area`;
    if (loaded.some((it) => it.hasMore)) summary = `More than ${thousands(count)} anchors in this area: zoom in to see all`;
    const gaps = loaded.some((it) => it.isIncomplete) && el("span.error", "A shard does not answer");
    return [el(`span.dot.${tone}`), el("strong", liveness), el("span", summary), gaps];
  }
}
