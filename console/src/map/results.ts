// The result of the last search, and the anchor that is selected in it.

import type { Anchor } from "../../gen/anchorhold/v1/anchor_pb.js";
import { type WatchEvent, WatchEventType } from "../../gen/anchorhold/v1/watch_service_pb.js";
import { explain } from "../api.js";
import { button, byId, type Child, el, update, withAttributes } from "../dom.js";
import { counted, distance, thousands } from "../format.js";
import { localOf, positionOf, titleOf } from "./anchors.js";
import type { Canvas } from "./canvas.js";
import { details, kindName } from "./details.js";
import { linkList, type Links } from "./links.js";
import type { Circle } from "./photo.js";
import { drawnCamera, photoResult } from "./photo-result.js";
import { Plan } from "./plan.js";
import { radiusOf, type Subject } from "./scene.js";
import { type Found, LANDMARKS_FORMAT, type MapPart } from "./search.js";

export interface ResultsSource {
  shardOf: (anchor: Anchor) => Child;
  /** Unset if it is gone. */
  readAnchor: (anchor: Anchor) => Promise<Anchor | undefined>;
  readLandmarks: (anchor: Anchor) => Promise<MapPart[]>;
  readLinks: (anchor: Anchor) => Promise<Links>;
  /** An anchor of the plan or of a link that is no result was chosen. */
  onChoose: (id: string) => void;
  /** A suggested search was chosen. */
  onSearch: (text: string) => void;
}

export class Results {
  private found: Found | undefined;
  private selected: string | undefined;
  private readonly gone = new Set<string>();
  /** Of the selected anchor's feature map. `key` names its content. */
  private landmarks: { key: string; positions: number[]; status: string; read: Promise<void> } | undefined;
  /** Of the selected anchor. */
  private links: Links & { id: string; read: Promise<void> } | undefined;
  private readonly plan = new Plan(({ id }) => this.choose(id));

  constructor(private readonly canvas: Canvas | undefined, private readonly source: ResultsSource) {}

  show(found: Found | undefined): void {
    [this.found, this.selected, this.landmarks, this.links] = [found, found?.hits[0]?.anchor.id, undefined, undefined];
    this.gone.clear();
    this.mark();
    if (found) this.render();
    else update(byId("results"));
  }

  /** What the plan or the map shows. */
  get view(): Circle | undefined {
    return this.plan.circle ?? this.canvas?.circle;
  }

  get selectedId(): string | undefined {
    return this.selected;
  }

  /** Fits the plan to the results, or to all that was read of their space. */
  fitPlan(isWhole: boolean): void {
    const space = this.space;
    const anchors = isWhole ? this.found?.space?.anchors : this.found?.hits.map((it) => it.anchor);
    this.plan.fit((anchors ?? []).map(localOf).flatMap((it) => (it && it.space === space ? [it.point] : [])));
  }

  /** Shows the selected anchor close up, with its landmarks and links once they are read. */
  async zoomToSelected(): Promise<void> {
    const { selected, found } = this;
    await Promise.all([this.landmarks?.read, this.links?.read]);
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
    byId("results").scrollIntoView({ block: "nearest" });
  }

  /** `keepsView` leaves the plan and the selected anchor as they are, for another try. */
  fail(text: string, keepsView = false): void {
    if (!keepsView) this.show(undefined);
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
    const ids = new Set([this.selected, ...this.links?.neighbors.map((it) => it.id) ?? []]);
    if (events.some(({ anchor }) => anchor && (ids.has(anchor.id) || anchor.links.some((it) => it.anchorId === this.selected)))) this.readLinks();
    if (!isChanged) return;
    this.mark();
    this.render();
  }

  /** Reads the selected anchor and its links again: it may have changed while the map had no watch, as between two views. */
  async refresh(): Promise<void> {
    const { hit, anchor: before } = this;
    if (!hit || !before) return;
    const now = await this.source.readAnchor(before).catch(() => before);
    // An event meanwhile may be newer.
    if (this.anchor !== before) return;
    if (now) hit.anchor = now;
    else this.gone.add(before.id);
    this.readLinks();
    this.mark();
    this.render();
  }

  render(): void {
    if (!this.found) return;
    const { title, hits, total, note, suggestion, photo } = this.found;
    const selected = this.anchor;
    const rows = hits.map(({ anchor, distanceM }) => el("li", withAttributes(
      button(anchor.id, this.gone.has(anchor.id) ? "row.gone" : "row", () => this.select(anchor.id),
        el("span.name", titleOf(anchor)), distanceM !== undefined && el("span.muted", distance(distanceM))),
      { "aria-current": String(anchor.id === this.selected) },
    )));
    const close = withAttributes(button("close", "icon", () => this.close(), "×"), { "aria-label": "Close the results" });
    const top = byId("results").querySelector(".hits")?.scrollTop ?? 0;
    update(byId("results"),
      el("header", el("h2", title), close),
      photo ? photoResult(photo, this.hit?.localized) : hits.length === 0 && el("p.hint", "No anchor found."),
      suggestion && el("p.hint.suggestion", "That was taken as plain text. As an expression, write ",
        button("suggestion", "link", () => this.source.onSearch(suggestion), el("code", suggestion))),
      !!total && el("p.total", counted(total, "anchor")),
      hits.length > 1 && el("ul.rows.hits", ...rows),
      note && el("p.hint", note),
      selected && details(selected, {
        shard: this.source.shardOf(selected), landmarks: this.landmarks?.status, isGone: this.gone.has(selected.id),
        links: this.links && linkList(this.links, (id) => this.choose(id)), onZoom: () => void this.zoomToSelected(),
      }),
    );
    byId("results").querySelector(".hits")?.scrollTo({ top });
  }

  private close(): void {
    this.show(undefined);
    byId("search").focus();
  }

  private choose(id: string): void {
    if (this.found?.hits.some((it) => it.anchor.id === id)) this.select(id);
    else this.source.onChoose(id);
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

  private get hit(): Found["hits"][number] | undefined {
    return this.found?.hits.find((it) => it.anchor.id === this.selected);
  }

  private get anchor(): Anchor | undefined {
    return this.hit?.anchor;
  }

  private get subject(): Subject | undefined {
    const { hit, found } = this;
    if (!hit || this.gone.has(hit.anchor.id)) return undefined;
    const camera = hit.localized && found?.photo && drawnCamera(hit.localized, found.photo.preview.size);
    const neighbors = (this.links?.neighbors ?? []).flatMap(({ anchor, at }) => (anchor ? [{ title: titleOf(anchor), at }] : []));
    return { anchor: hit.anchor, landmarks: this.landmarks?.positions ?? [], camera, neighbors };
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
    const count = ({ kind, positions }: MapPart): string => `${thousands(positions.length / 3)} ${kindName(kind)}`;
    this.landmarks = anchor && key !== undefined ? {
      key, positions: [], status: "Loading…",
      read: this.source.readLandmarks(anchor).then(
        (parts) => settle(parts.flatMap((it) => it.positions), parts.map(count).join(", ")),
        (error: unknown) => settle([], explain(error)),
      ),
    } : undefined;
  }

  /** The same anchor keeps its links until the new ones are read. */
  private readLinks(): void {
    const { anchor, links: before } = this;
    const settle = (links: Links): void => {
      if (!this.found || !reading || this.links !== reading) return;
      Object.assign(reading, links);
      this.mark();
      this.render();
    };
    const reading: Results["links"] = anchor && {
      id: anchor.id, neighbors: before?.id === anchor.id ? before.neighbors : [],
      read: this.source.readLinks(anchor).then(settle, (error: unknown) => settle({ neighbors: [], note: explain(error) })),
    };
    this.links = reading;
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
    if (this.links?.id !== this.anchor?.id) this.readLinks();
    this.markPlan();
    this.canvas?.setSubject(this.subject);
    // A filtered map has all matches already, and would show the listed ones twice.
    const marked = (this.found?.hits ?? []).filter((it) => !this.found?.filter || it.anchor.id === this.selected);
    this.canvas?.setResults(marked.flatMap(({ anchor }) => {
      const position = positionOf(anchor);
      return position && !this.gone.has(anchor.id) ? [{ position, isSelected: anchor.id === this.selected }] : [];
    }));
  }
}
