// Draws the store's view: its anchors on the map, its status and its changes.

import { WatchEventType } from "../../gen/anchorhold/v1/watch_service_pb.js";
import { button, byId, el, update } from "../dom.js";
import { clock, words } from "../format.js";
import { positionOf, titleOf } from "./anchors.js";
import type { Canvas } from "./canvas.js";
import { mapStatus } from "./status.js";
import type { Change, Store } from "./store.js";

const CHANGES_SHOWN = 6;

export class AnchorLayer {
  private drawn: { session: Store["session"]; filter: string; markers: string } | undefined;
  private lastPulsed: Change | undefined;

  constructor(private readonly store: Store, private readonly canvas: Canvas | undefined, private readonly onChoose: (id: string) => void) {
    store.subscribe(() => this.draw());
  }

  private draw(): void {
    const { store, canvas } = this;
    if (canvas) {
      this.drawMarkers(canvas);
      this.pulse(canvas);
      update(byId("map-status"), ...mapStatus(store));
    }
    byId("changes-section").hidden = !store.view;
    const rows = store.changes.slice(0, CHANGES_SHOWN).flatMap(({ event: { type, anchor }, time }) => (anchor ? [
      el("li", button(`${anchor.id}/${anchor.revision}/${type}`, "row", () => this.onChoose(anchor.id),
        el("span.name", titleOf(anchor)), el("span.muted", `${words(WatchEventType[type])} ${clock(time)}`))),
    ] : []));
    update(byId("changes"), rows.length > 0 ? el("ul.rows", ...rows) : el("p.hint", "Changes in the view appear here as they happen."));
  }

  private drawMarkers(canvas: Canvas): void {
    const { store: { session, contents, space }, drawn } = this;
    const filter = JSON.stringify([this.store.filter?.filter, space]);
    // While the map moves, the markers of the view before stay until the new one is read.
    if (!contents && drawn && drawn.session === session && drawn.filter === filter) return;
    const named = (contents?.anchors ?? []).flatMap((anchor) => {
      const position = positionOf(anchor);
      return position ? [{ position, count: 1, title: titleOf(anchor) }] : [];
    });
    const markers = [...contents?.tiles ?? [], ...named];
    this.drawn = { session, filter, markers: JSON.stringify([markers, filter, canvas.zoom]) };
    if (this.drawn.markers !== drawn?.markers) canvas.setMarkers(markers, !!this.store.filter);
  }

  private pulse(canvas: Canvas): void {
    const { changes } = this.store;
    const known = this.lastPulsed ? changes.indexOf(this.lastPulsed) : -1;
    const positions = (known < 0 ? changes : changes.slice(0, known)).map((it) => positionOf(it.event.anchor)).filter((it) => !!it);
    this.lastPulsed = changes[0];
    if (positions.length > 0) canvas.pulse(positions);
  }
}
