// Follows the map's view with a `Viewport`, and shows its anchors, its status and its changes.

import type { Anchor } from "../../gen/anchorhold/v1/anchor_pb.js";
import { type WatchEvent, WatchEventType } from "../../gen/anchorhold/v1/watch_service_pb.js";
import type { Session } from "../api.js";
import { button, byId, type Child, el, update } from "../dom.js";
import { clock, counted, words } from "../format.js";
import { positionOf, titleOf } from "./anchors.js";
import type { Canvas } from "./canvas.js";
import { gridOf } from "./tiles.js";
import { type Contents, type Filter, Viewport } from "./viewport.js";

export interface LayerListener {
  onEvents: (events: WatchEvent[]) => void;
  onLive: () => void;
  onChoose: (anchor: Anchor) => void;
}

const DRAW_PAUSE_MS = 100;
const CHANGES_SHOWN = 6;
const LIVENESS = {
  connecting: ["idle", "Connecting"],
  live: ["good", "Live"],
  busy: ["warn", "Many changes: reloading every few seconds"],
  interrupted: ["bad", "Not live"],
} as const;

export class AnchorLayer {
  private viewport: Viewport | undefined;
  /** That of the view before stays until the new one is read. */
  private drawn: Contents | undefined;
  private changes: { event: WatchEvent; time: Date }[] = [];
  private newEvents: WatchEvent[] = [];
  private filter: Filter = {};
  private timer: number | undefined;

  constructor(private readonly session: Session, private readonly canvas: Canvas, private readonly listener: LayerListener) {
    canvas.setMarkers([], false);
    this.draw();
  }

  /** Pauses until `follow` is called. */
  setFilter(filter: Filter): void {
    this.pause();
    this.filter = filter;
    this.canvas.setMarkers([], false);
    this.draw();
  }

  /** Ends the watch and all reads until `follow` is called again. */
  pause(): void {
    this.viewport?.stop();
    this.viewport = undefined;
  }

  follow(): void {
    const { account } = this.session;
    const grid = gridOf(this.canvas.view);
    if (!account || account.who.scope?.kind.case === "localSpace" || JSON.stringify(grid) === JSON.stringify(this.viewport?.grid)) return;
    if (this.viewport) this.pause();
    this.viewport = new Viewport(this.session, account, grid, this.filter, {
      onChange: () => this.drawSoon(),
      onLive: this.listener.onLive,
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
    this.timer ??= window.setTimeout(() => {
      this.timer = undefined;
      if (!this.session.signal.aborted) this.draw();
    }, DRAW_PAUSE_MS);
  }

  private draw(): void {
    const contents = this.viewport?.contents ?? this.drawn;
    if (contents && contents !== this.drawn) this.canvas.setMarkers(contents.markers, Object.keys(this.filter).length > 0);
    this.drawn = contents;
    if (this.newEvents.length > 0) this.canvas.pulse(this.newEvents.map((it) => positionOf(it.anchor)).filter((it) => !!it));
    this.newEvents = [];
    update(byId("map-status"), ...this.status());
    byId("changes-section").hidden = !this.viewport;
    const rows = this.changes.flatMap(({ event: { type, anchor }, time }) => (anchor ? [
      el("li", button(`${anchor.id}/${anchor.revision}/${type}`, "row", () => this.listener.onChoose(anchor),
        el("span.name", titleOf(anchor)), el("span.muted", `${words(WatchEventType[type])} ${clock(time)}`))),
    ] : []));
    update(byId("changes"), rows.length > 0 ? el("ul.rows", ...rows) : el("p.hint", "Changes in the view appear here as they happen."));
  }

  private status(): Child[] {
    const { viewport, session: { account, admin } } = this;
    if (!account) return admin ? ["Shards only: the admin key cannot read anchors"] : [];
    if (account.who.scope?.kind.case === "localSpace") return ["This token is confined to a local space, which is not on the map"];
    if (viewport?.problem) return [el("span.dot.bad"), `Anchors cannot be read. ${viewport.problem} Trying again…`];
    if (!viewport?.contents) return [el("span.spinner"), "Loading anchors…"];
    const [[tone, liveness], { total, gap }] = [LIVENESS[viewport.liveness], viewport.contents];
    const number = total === 0 && !gap ? "No anchors" : counted(total, "anchor");
    return [el(`span.dot.${tone}`), el("strong", liveness), el("span", `${gap ? "At least " : ""}${number} in this area`), gap && el("span.error", gap)];
  }
}
