// The result of the last search, and the anchor that is selected in it.

import type { Anchor } from "../../gen/anchorhold/v1/anchor_pb.js";
import { type WatchEvent, WatchEventType } from "../../gen/anchorhold/v1/watch_service_pb.js";
import { button, byId, type Child, el, update, withAttributes } from "../dom.js";
import { distance } from "../format.js";
import { positionOf, titleOf } from "./anchors.js";
import type { Canvas } from "./canvas.js";
import { details } from "./details.js";
import type { Found } from "./search.js";

export class Results {
  private found: Found | undefined;
  private selected: string | undefined;
  private readonly gone = new Set<string>();

  constructor(private readonly canvas: Canvas | undefined, private readonly shardOf: (anchor: Anchor) => Child) {}

  show(found: Found | undefined): void {
    [this.found, this.selected] = [found, found?.hits[0]?.anchor.id];
    this.gone.clear();
    if (found) this.render();
    else update(byId("results"));
    this.mark();
  }

  say(kind: "hint" | "error", text: string): void {
    this.show(undefined);
    update(byId("results"), withAttributes(el(`p.${kind}`, text), { role: kind === "error" ? "alert" : "status" }));
  }

  apply(events: WatchEvent[]): void {
    let isChanged = false;
    for (const { type, anchor } of events) {
      const hit = this.found?.hits.find((it) => it.anchor.id === anchor?.id);
      if (!hit || !anchor) continue;
      if (type === WatchEventType.DELETED || type === WatchEventType.EXPIRED) this.gone.add(anchor.id);
      else hit.anchor = anchor;
      isChanged = true;
    }
    if (!isChanged) return;
    this.render();
    this.mark();
  }

  render(): void {
    if (!this.found) return;
    const { title, hits, note } = this.found;
    const selected = hits.find((it) => it.anchor.id === this.selected)?.anchor;
    const rows = hits.map(({ anchor, distanceM }) => el("li", withAttributes(
      button(anchor.id, this.gone.has(anchor.id) ? "row.gone" : "row", () => this.select(anchor.id),
        el("span.name", titleOf(anchor)), distanceM !== undefined && el("span.muted", distance(distanceM))),
      { "aria-current": String(anchor.id === this.selected) },
    )));
    const close = withAttributes(button("close", "icon", () => this.close(), "×"), { "aria-label": "Close the results" });
    update(byId("results"),
      el("header", el("h2", title), close),
      hits.length === 0 && el("p.hint", "No anchor found."),
      selected && details(selected, this.shardOf(selected), this.gone.has(selected.id)),
      hits.length > 1 && el("ul.rows", ...rows),
      note && el("p.hint", note),
    );
  }

  private close(): void {
    this.show(undefined);
    byId("search").focus();
  }

  private select(id: string): void {
    this.selected = id;
    this.render();
    this.mark();
    byId("results").querySelector(".details")?.scrollIntoView({ block: "nearest" });
    const position = positionOf(this.found?.hits.find((it) => it.anchor.id === id)?.anchor);
    if (position) this.canvas?.reveal(position);
  }

  private mark(): void {
    this.canvas?.setResults((this.found?.hits ?? []).flatMap(({ anchor }) => {
      const position = positionOf(anchor);
      return position && !this.gone.has(anchor.id) ? [{ position, isSelected: anchor.id === this.selected }] : [];
    }));
  }
}
