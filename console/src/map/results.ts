// Draws the store's results and its open anchor: in the side panel, on the map and on the plan.

import type { Anchor } from "../../gen/anchorhold/v1/anchor_pb.js";
import { explain } from "../api.js";
import { button, byId, type Child, el, update, withAttributes } from "../dom.js";
import { counted, distance, thousands } from "../format.js";
import { localOf, positionOf, titleOf } from "./anchors.js";
import type { Canvas } from "./canvas.js";
import { details, kindName } from "./details.js";
import { linkList } from "./links.js";
import type { Circle } from "./photo.js";
import { drawnCamera, photoResult } from "./photo-result.js";
import { Plan } from "./plan.js";
import { radiusOf, type Subject, type Xy } from "./scene.js";
import { type Found, keepsFilter, LANDMARKS_FORMAT, type MapPart } from "./search.js";
import { livenessOf, resultsStatus } from "./status.js";
import type { Store } from "./store.js";

export interface ResultsSource {
  shardOf: (anchor: Anchor) => Child;
  readLandmarks: (anchor: Anchor) => Promise<MapPart[]>;
  /** An anchor of the plan or of a link that is no result was chosen. */
  onChoose: (id: string) => void;
  /** A suggested search was chosen. */
  onSearch: (text: string) => void;
}

export class Results {
  /** Covers the results while a search runs, and after it has failed. */
  private notice: Child[] | undefined;
  /** Of the open anchor's feature map. `key` names its content. */
  private landmarks: { key: string; positions: number[]; status: string; read: Promise<void> } | undefined;
  /** What the map has marked, as JSON. */
  private marked = "";
  private readonly plan = new Plan(({ id }) => this.choose(id));

  constructor(private readonly store: Store, private readonly canvas: Canvas | undefined, private readonly source: ResultsSource) {
    store.subscribe(() => this.draw());
  }

  /** Takes the arguments of `Store.show`. */
  show(...shown: Parameters<Store["show"]>): void {
    [this.notice, this.landmarks] = [undefined, undefined];
    this.store.show(...shown);
  }

  /** What the plan or the map shows. */
  get view(): Circle | undefined {
    return this.plan.circle ?? this.canvas?.circle;
  }

  /** Fits the plan to `points`, or else to the results in its space. */
  fitPlan(points?: Xy[]): void {
    const { space, found } = this.store;
    this.plan.fit(points ?? (found?.hits ?? []).map((it) => localOf(it.anchor)).flatMap((it) => (it && it.space === space ? [it.point] : [])));
  }

  /** Shows the open anchor close up, with its landmarks and links once they are read. */
  async zoomToSelected(): Promise<void> {
    const { store } = this;
    const [id, query] = [store.open?.anchor.id, store.found?.query];
    await Promise.all([this.landmarks?.read, store.linksRead]);
    const { subject } = this;
    if (!subject || id !== subject.anchor.id || query !== store.found?.query) return;
    const [radius, position, local] = [radiusOf(subject), positionOf(subject.anchor), localOf(subject.anchor)];
    if (position) this.canvas?.showAround(position, radius);
    if (local) this.plan.fit([-radius, radius].map((by) => [local.point[0] + by, local.point[1] + by]));
  }

  /** While a search runs, the map or the plan stays as it is. */
  wait(): void {
    this.notice = [withAttributes(el("p.hint", "Searching…"), { role: "status" })];
    this.render();
    byId("results").scrollIntoView({ block: "nearest" });
  }

  /** `keepsView` leaves the plan and the open anchor as they are, for another try. */
  fail(text: string, { keepsView = false, suggestion }: { keepsView?: boolean; suggestion?: string | undefined } = {}): void {
    if (!keepsView) this.show(undefined, this.store.filter);
    this.notice = [withAttributes(el("p.error", text), { role: "alert" }), this.suggest("As an expression, write ", suggestion)];
    this.render();
  }

  render(): void {
    const top = byId("results").querySelector(".hits")?.scrollTop ?? 0;
    const { found } = this.store;
    const before = byId("results").querySelector(".hits");
    update(byId("results"), ...this.notice ?? (found ? this.panel(found) : []));
    const list = byId("results").querySelector(".hits");
    if (list !== before) list?.scrollTo({ top });
  }

  private panel({ query, title, hits, total, note, suggestion, photo }: Found): Child[] {
    const { open, filter } = this.store;
    const rows = hits.map(({ anchor, distanceM }) => el("li", withAttributes(
      button(anchor.id, "row", () => this.choose(anchor.id),
        el("span.name", titleOf(anchor)), distanceM !== undefined && el("span.muted", distance(distanceM))),
      { "aria-current": String(anchor.id === open?.anchor.id) },
    )));
    const close = withAttributes(button("close", "icon", () => this.close(), "×"), { "aria-label": "Close the results" });
    return [
      el("header", el("h2", title), close),
      resultsStatus(this.store),
      photo ? photoResult(photo, this.hit?.localized) : hits.length === 0 && query.kind !== "id" && el("p.hint", "No anchor found."),
      hits.length === 0 && keepsFilter(query) && filter && el("p.hint", `The filter ${filter.text} is on, so other anchors were left out.`),
      this.suggest("That was taken as plain text. As an expression, write ", suggestion),
      !!total && el("p.total", counted(total, "anchor")),
      hits.some((it) => it.anchor.id !== open?.anchor.id) && el("ul.rows.hits", ...rows),
      note && el("p.hint", note),
      open && details(open.anchor, {
        shard: this.source.shardOf(open.anchor), landmarks: this.landmarks?.status, isGone: open.isGone,
        links: open.links && linkList(open.links, (id) => this.choose(id)), onZoom: () => void this.zoomToSelected(),
      }),
    ];
  }

  private suggest(lead: string, expression: string | undefined): Child {
    return expression && el("p.hint.suggestion", lead, button("suggestion", "link", () => this.source.onSearch(expression), el("code", expression)));
  }

  private close(): void {
    this.show(undefined, this.store.filter);
    byId("search").focus();
  }

  private choose(id: string): void {
    const hit = this.notice ? undefined : this.store.found?.hits.find((it) => it.anchor.id === id);
    if (hit) this.select(hit.anchor);
    else this.source.onChoose(id);
  }

  private select(anchor: Anchor): void {
    const spaceBefore = this.store.space;
    this.store.select(anchor);
    byId("results").querySelector(".details")?.scrollIntoView({ block: "nearest" });
    const [position, local] = [positionOf(anchor), localOf(anchor)];
    if (position) this.canvas?.reveal(position);
    if (local && local.space !== spaceBefore) this.fitPlan();
    else if (local) this.plan.reveal(local.point);
  }

  private get hit(): Found["hits"][number] | undefined {
    const { found, open } = this.store;
    return found?.hits.find((it) => it.anchor.id === open?.anchor.id);
  }

  private get subject(): Subject | undefined {
    const { hit, store: { open, found } } = this;
    if (!open || open.isGone) return undefined;
    const camera = hit?.localized && found?.photo && drawnCamera(hit.localized, found.photo.preview.size);
    const neighbors = (open.links?.neighbors ?? []).flatMap(({ anchor, at }) => (anchor ? [{ title: titleOf(anchor), at }] : []));
    return { anchor: open.anchor, landmarks: this.landmarks?.positions ?? [], camera, neighbors };
  }

  private followLandmarks(): void {
    const anchor = this.store.open?.anchor;
    const key = anchor?.featureMap?.format === LANDMARKS_FORMAT ? anchor.featureMap.sha256.join() : undefined;
    if (key === this.landmarks?.key) return;
    const settle = (positions: number[], status: string): void => {
      if (!this.landmarks || this.landmarks.key !== key) return;
      Object.assign(this.landmarks, { positions, status });
      this.draw();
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

  private draw(): void {
    this.followLandmarks();
    const { subject, store } = this;
    const { found, space, contents } = store;
    const hits = (found?.hits ?? []).map((it) => it.anchor);
    const shown = (anchors: Anchor[]): Anchor[] => [...new Map([...anchors, ...subject ? [subject.anchor] : []].map((it) => [it.id, it])).values()];
    this.plan.show(space === undefined ? undefined : {
      space, subject, liveness: livenessOf(store), hasMore: contents?.hasMore ?? true, results: new Set(hits.map((it) => it.id)),
      anchors: shown([...hits, ...contents?.anchors ?? []]).filter((it) => localOf(it)?.space === space),
    });
    this.canvas?.setSubject(subject);
    // A filtered map has all matches already, and would show the listed ones twice.
    const marks = shown(found?.filter ? [] : hits).flatMap((anchor) => {
      const position = positionOf(anchor);
      return position ? [{ position, isSelected: anchor.id === subject?.anchor.id }] : [];
    });
    if (JSON.stringify(marks) !== this.marked) this.canvas?.setResults(marks);
    this.marked = JSON.stringify(marks);
    this.render();
  }
}
