// The plan of a local space: its x-y plane with a metric grid. It covers the map while it is shown.

import type { Anchor } from "../../gen/anchorhold/v1/anchor_pb.js";
import { byId, type Child, el, update } from "../dom.js";
import { counted } from "../format.js";
import { localOf, titleOf } from "./anchors.js";
import type { Circle } from "./photo.js";
import { axes, grid, gridStep, meters, pixelOf, type Sheet, shortened, type Subject, surroundings, svg, type Xy } from "./scene.js";

export interface PlanContent {
  space: number;
  anchors: Anchor[];
  /** The space may have more than `anchors`. */
  hasMore: boolean;
  /** The ids of the search's results. */
  results: Set<string>;
  subject: Subject | undefined;
  /** Says whether it is live. */
  liveness: Child[];
}

const PIXELS_PER_M_MIN = 1e-4;
const PIXELS_PER_M_MAX = 5000;
/** A fitted view shows at least this much. */
const SIDE_M_MIN = 1;
const PICK_PX = 12;
const ARROWS: Record<string, Xy | undefined> = { ArrowLeft: [80, 0], ArrowRight: [-80, 0], ArrowUp: [0, 80], ArrowDown: [0, -80] };
const ZOOMS: Record<string, number | undefined> = { "+": 2, "=": 2, "-": 0.5 };

export class Plan {
  private readonly surface = byId("plan-surface");
  private content: PlanContent | undefined;
  private center: Xy = [0, 0];
  private pixelsPerM = 50;
  /** Where the pointer was pressed, and where it was last. */
  private drag: { start: Xy; last: Xy } | undefined;

  constructor(private readonly onChoose: (anchor: Anchor) => void) {
    const { surface } = this;
    const pointer = ({ clientX, clientY }: MouseEvent): Xy => {
      const { left, top } = surface.getBoundingClientRect();
      return [clientX - left, clientY - top];
    };
    surface.addEventListener("pointerdown", (event) => {
      if (event.button !== 0) return;
      surface.setPointerCapture(event.pointerId);
      this.drag = { start: pointer(event), last: pointer(event) };
    });
    surface.addEventListener("pointermove", (event) => {
      if (!this.drag || !event.isPrimary) return;
      const [at, { last }] = [pointer(event), this.drag];
      this.drag.last = at;
      this.pan([at[0] - last[0], at[1] - last[1]]);
    });
    surface.addEventListener("pointerup", (event) => {
      if (this.drag && apart(this.drag.start, pointer(event)) < 4) this.pick(pointer(event), PICK_PX);
    });
    surface.addEventListener("lostpointercapture", () => (this.drag = undefined));
    surface.addEventListener("wheel", (event) => {
      event.preventDefault();
      this.zoom(2 ** (-Math.max(-150, Math.min(150, event.deltaY)) / 300), pointer(event));
    }, { passive: false });
    surface.addEventListener("keydown", (event) => this.press(event));
    byId("plan-in").addEventListener("click", () => this.zoom(2));
    byId("plan-out").addEventListener("click", () => this.zoom(0.5));
    new ResizeObserver(() => this.draw()).observe(surface);
  }

  /** Without `content` the map is shown again. */
  show(content: PlanContent | undefined): void {
    this.content = content;
    byId("plan").hidden = !content;
    byId("map").inert = !!content;
    this.draw();
  }

  /** Unset while the map is shown. */
  get circle(): Circle | undefined {
    return this.content && { space: this.content.space, center: this.center, radiusM: Math.hypot(...this.middle) / this.pixelsPerM };
  }

  fit(points: Xy[]): void {
    const span = (axis: 0 | 1): Xy => {
      const values = points.length > 0 ? points.map((it) => it[axis]) : [-5, 5];
      const [least, most] = [Math.min(...values), Math.max(...values)];
      return [(least + most) / 2, Math.max(SIDE_M_MIN, most - least)];
    };
    const [[x, widthM], [y, heightM], [width, height]] = [span(0), span(1), this.sheet.size];
    this.center = [x, y];
    this.pixelsPerM = Math.max(PIXELS_PER_M_MIN, 0.72 * Math.min(width / widthM, height / heightM));
    this.draw();
  }

  /** Moves the plan only if `point` is out of sight. */
  reveal(point: Xy): void {
    if (isInSight(this.sheet, pixelOf(this.sheet, point))) return;
    this.center = point;
    this.draw();
  }

  private get sheet(): Sheet {
    const { surface: { clientWidth, clientHeight }, center: [x, y], pixelsPerM } = this;
    return { size: [clientWidth, clientHeight], origin: [clientWidth / 2 - x * pixelsPerM, clientHeight / 2 + y * pixelsPerM], pixelsPerM };
  }

  private get middle(): Xy {
    return [this.surface.clientWidth / 2, this.surface.clientHeight / 2];
  }

  private press(event: KeyboardEvent): void {
    const [arrow, factor] = [ARROWS[event.key], ZOOMS[event.key]];
    if (event.ctrlKey || event.metaKey || event.altKey) return;
    if (arrow) this.pan(arrow);
    else if (factor) this.zoom(factor);
    else if (event.key === "Enter") this.pick(this.middle, Infinity);
    else return;
    event.preventDefault();
  }

  private pan([right, down]: Xy): void {
    this.center = [this.center[0] - right / this.pixelsPerM, this.center[1] + down / this.pixelsPerM];
    this.draw();
  }

  /** What is drawn at the pixel `around` stays there. */
  private zoom(factor: number, around = this.middle): void {
    const [before, [x, y]] = [this.pixelsPerM, this.middle];
    this.pixelsPerM = Math.max(PIXELS_PER_M_MIN, Math.min(PIXELS_PER_M_MAX, before * factor));
    const growth = this.pixelsPerM / before - 1;
    this.pan([(x - around[0]) * growth, (y - around[1]) * growth]);
  }

  private pick(pixel: Xy, distancePxMax: number): void {
    const [nearest] = this.placed().sort((a, b) => apart(a.at, pixel) - apart(b.at, pixel));
    if (nearest && apart(nearest.at, pixel) <= distancePxMax) this.onChoose(nearest.anchor);
  }

  private placed(): { anchor: Anchor; at: Xy }[] {
    const { sheet } = this;
    return (this.content?.anchors ?? []).flatMap((anchor) => {
      const local = localOf(anchor);
      return local ? [{ anchor, at: pixelOf(sheet, local.point) }] : [];
    });
  }

  private draw(): void {
    if (!this.content) return;
    const { sheet, content: { space, anchors, hasMore, results, subject, liveness } } = this;
    const placed = this.placed();
    const seen = placed.filter(({ at }) => isInSight(sheet, at));
    const at = placed.find((it) => it.anchor.id === subject?.anchor.id)?.at;
    update(this.surface, svg("svg.scene", {},
      grid(sheet, true),
      ...(subject && at ? surroundings(subject, at, sheet.pixelsPerM) : []),
      ...titles(seen),
      ...(subject && at ? [axes(subject.anchor, at), svg("circle.selected", { cx: at[0], cy: at[1], r: 11 })] : []),
      ...seen.map(({ anchor, at: [cx, cy] }) => svg(results.has(anchor.id) ? "circle.anchor.result" : "circle.anchor", { cx, cy, r: 5.2 })),
    ));
    const count = `${counted(anchors.length, "anchor")}${hasMore ? ", and there may be more" : ""}`;
    const status = `Local space ${space} · ${count} · grid ${meters(gridStep(sheet.pixelsPerM))} · x → y ↑`;
    update(byId("plan-status"), ...liveness, el("span", status));
    const keys = "Arrow keys move it, plus and minus zoom, Enter selects the anchor nearest to its center.";
    this.surface.ariaLabel = `Plan with ${counted(seen.length, "anchor")} in sight. ${keys}`;
  }
}

/** The titles for which there is room between the dots and the other titles. */
function titles(seen: { anchor: Anchor; at: Xy }[]): SVGElement[] {
  const taken = seen.map(({ at: [x, y] }) => ({ x, y, half: 5 }));
  return seen.flatMap(({ anchor, at: [x, top] }) => {
    const title = shortened(titleOf(anchor));
    const box = { x, y: top + 19, half: title.length * 3.2 };
    if (taken.some((it) => Math.abs(it.y - box.y) < 13 && Math.abs(it.x - x) < it.half + box.half + 2)) return [];
    taken.push(box);
    return [svg("text.title", { x, y: box.y }, title)];
  });
}

function apart(a: Xy, b: Xy): number {
  return Math.hypot(a[0] - b[0], a[1] - b[1]);
}

function isInSight({ size: [width, height] }: Sheet, [x, y]: Xy): boolean {
  return 0 <= x && x <= width && 0 <= y && y <= height;
}
