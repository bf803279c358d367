// The result of the last search, and the anchor that is selected in it.

import type { Anchor } from "../../gen/anchorhold/v1/anchor_pb.js";
import { type WatchEvent, WatchEventType } from "../../gen/anchorhold/v1/watch_service_pb.js";
import { explain } from "../api.js";
import { button, byId, type Child, el, update, withAttributes } from "../dom.js";
import { distance, thousands } from "../format.js";
import { localOf, positionOf, titleOf } from "./anchors.js";
import type { Canvas } from "./canvas.js";
import { details } from "./details.js";
import { Plan } from "./plan.js";
import { radiusOf, type Subject } from "./scene.js";
import { type Found, LANDMARKS_FORMAT } from "./search.js";

export interface ResultsSource {
  shardOf: (anchor: Anchor) => Child;
  readLandmarks: (anchor: Anchor) => Promise<number[]>;
  /** An anchor of the plan that is no result was chosen. */
  onChoose: (anchor: Anchor) => void;
}

export class Results {
  private found: Found | undefined;
  private selected: string | undefined;
  private readonly gone = new Set<string>();
  /** Of the selected anchor's feature map. `key` names its content. */
  private landmarks: { key: string; positions: number[]; status: string; read: Promise<void> } | undefined;
  private readonly plan = new Plan((anchor) => {
    if (this.found?.hits.some((it) => it.anchor.id === anchor.id)) this.select(anchor.id);
    else this.source.onChoose(anchor);
  });

  constructor(private readonly canvas: Canvas | undefined, private readonly source: ResultsSource) {}

  show(found: Found | undefined): void {
    [this.found, this.selected, this.landmarks] = [found, found?.hits[0]?.anchor.id, undefined];
    this.gone.clear();
    this.mark();
    if (found) this.render();
    else update(byId("results"));
  }

  /** Fits the plan to the results, or to all that was read of their space. */
  fitPlan(isWhole: boolean): void {
    const space = this.space;
    const anchors = isWhole ? this.found?.space?.anchors : this.found?.hits.map((it) => it.anchor);
    this.plan.fit((anchors ?? []).map(localOf).flatMap((it) => (it && it.space === space ? [it.point] : [])));
  }

  /** Shows the selected anchor close up, with its landmarks once they are read. */
  async zoomToSelected(): Promise<void> {
    const { selected, found } = this;
    await this.landmarks?.read;
    const { subject } = this;
    if (!subject || selected !== this.selected || found !== this.found) return;
    const [radius, position, local] = [radiusOf(subject), positionOf(subject.anchor), localOf(subject.anchor)];
    if (position) this.canvas?.showAround(position, radius);
    if (local) this.plan.fit([-radius, radius].map((by) => [local.point[0] + by, local.point[1] + by]));
  }

  /** While a search runs, the map or the plan stays as it is. */
  wait(): void {
    this.found = undefined;
    update(byId("results"), withAttributes(el("p.hint", "Searching…"), { role: "status" }));
  }

  fail(text: string): void {
    this.show(undefined);
    update(byId("results"), withAttributes(el("p.error", text), { role: "alert" }));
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
    this.mark();
    this.render();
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
      selected && details(selected, {
        shard: this.source.shardOf(selected), landmarks: this.landmarks?.status, isGone: this.gone.has(selected.id),
        onZoom: () => void this.zoomToSelected(),
      }),
      hits.length > 1 && el("ul.rows", ...rows),
      note && el("p.hint", note),
    );
  }

  private close(): void {
    this.show(undefined);
    byId("search").focus();
  }

  private select(id: string): void {
    const spaceBefore = this.space;
    this.selected = id;
    this.mark();
    this.render();
    byId("results").querySelector(".details")?.scrollIntoView({ block: "nearest" });
    const [position, local] = [positionOf(this.anchor), localOf(this.anchor)];
    if (position) this.canvas?.reveal(position);
    if (local && local.space !== spaceBefore) this.fitPlan(false);
    else if (local) this.plan.reveal(local.point);
  }

  private get anchor(): Anchor | undefined {
    return this.found?.hits.find((it) => it.anchor.id === this.selected)?.anchor;
  }

  private get subject(): Subject | undefined {
    const { anchor } = this;
    return anchor && !this.gone.has(anchor.id) ? { anchor, landmarks: this.landmarks?.positions ?? [] } : undefined;
  }

  /** The local space whose plan is shown. */
  private get space(): number | undefined {
    return this.anchor ? localOf(this.anchor)?.space : this.found?.space?.number;
  }

  private followLandmarks(): void {
    const { anchor } = this;
    const key = anchor?.featureMap?.format === LANDMARKS_FORMAT ? anchor.featureMap.sha256.join() : undefined;
    if (key === this.landmarks?.key) return;
    const settle = (positions: number[], status: string): void => {
      if (!this.found || !this.landmarks || this.landmarks.key !== key) return;
      Object.assign(this.landmarks, { positions, status });
      this.mark();
      this.render();
    };
    this.landmarks = anchor && key !== undefined ? {
      key, positions: [], status: "Loading…",
      read: this.source.readLandmarks(anchor).then(
        (positions) => settle(positions, thousands(positions.length / 3)), (error: unknown) => settle([], explain(error)),
      ),
    } : undefined;
  }

  private markPlan(): void {
    const { space, subject } = this;
    const read = this.found?.space?.number === space ? this.found?.space : undefined;
    const hits = (this.found?.hits ?? []).map((it) => it.anchor).filter((it) => localOf(it)?.space === space);
    const anchors = [...new Map([...hits, ...read?.anchors ?? []].map((it) => [it.id, it])).values()];
    const results = new Set(hits.map((it) => it.id));
    this.plan.show(space === undefined ? undefined : { space, anchors, hasMore: read?.isPartial ?? true, results, subject });
  }

  private mark(): void {
    this.followLandmarks();
    this.markPlan();
    this.canvas?.setSubject(this.subject);
    this.canvas?.setResults((this.found?.hits ?? []).flatMap(({ anchor }) => {
      const position = positionOf(anchor);
      return position && !this.gone.has(anchor.id) ? [{ position, isSelected: anchor.id === this.selected }] : [];
    }));
  }
}
