// Turns an account's shards into areas, borders and label positions for one view of the map.
//
// The work depends on the view, not on the anchors: cells are divided only where they are visible, and
// only until a border is exact to about two pixels.

import type { Shard } from "../topology.js";
import {
  type Cell, children, EARTH_END, FACES, indexAt, indexesIn, indexFrom, keysOf, LEVEL_MAX, lonNear, type LonLat,
  pointOf, toLonLat, type Vector,
} from "./cells.js";
import { type Bounds, LATITUDE_MAX, mercatorY } from "./tiles.js";

/** The cell indexes `[first, end)` of a shard on Earth. */
export interface Span {
  id: bigint;
  first: number;
  end: number;
}

export interface Shapes {
  /** For each span, the outlines of its cells. */
  areas: LonLat[][][];
  borders: LonLat[][];
  /** For each span, a visible point inside it. */
  labels: (LonLat | undefined)[];
}

/** Coarser cells bend too much on the map. From level 1 on, no cell crosses the antimeridian. */
const LEVEL_MIN = 3;
/** A cell's outline, counter-clockwise, with a point in the middle of each side. */
const OUTLINE = [[0, 0], [0.5, 0], [1, 0], [1, 0.5], [1, 1], [0.5, 1], [0, 1], [0, 0.5]] as const;

/** The shards that hold keys of an account, in order. */
export function shardsOf(account: number, shards: Shard[]): Shard[] {
  const [first, next] = [BigInt(account) << 96n, BigInt(account + 1) << 96n];
  return shards.filter(({ range }) => {
    const [start, end] = range ? keysOf(range) : [0n, 0n];
    return start < next && first < end;
  });
}

export function spansOf(account: number, shards: Shard[]): Span[] {
  return shards.flatMap(({ id, range }) => {
    const [first = 0, end = 0] = (range ? keysOf(range) : []).map((key) => Math.min(EARTH_END, indexFrom(account, key)));
    return first < end ? [{ id, first, end }] : [];
  });
}

/** The position in `spans` of the last one that starts at or before a cell index. */
function spanAt(spans: Span[], index: number): number {
  let [low, high] = [0, spans.length - 1];
  while (low < high) {
    const middle = Math.ceil((low + high) / 2);
    if ((spans[middle]?.first ?? 0) <= index) low = middle;
    else high = middle - 1;
  }
  return low;
}

export function shapesOf(spans: Span[], view: Bounds, zoom: number): Shapes {
  const areas = spans.map((): LonLat[][] => []);
  const visible = spans.map((): { at: LonLat; weight: number }[] => []);
  const borders: LonLat[][] = [];
  const visit = (cell: Cell): void => {
    const center = toLonLat(pointOf(cell, 0.5, 0.5));
    const ring = OUTLINE.map(([a, b]) => place(pointOf(cell, a, b), center));
    const owner = spanAt(spans, cell.first + indexesIn(cell) / 2);
    const span = spans[owner];
    const isMixed = span !== undefined && (cell.first < span.first || span.end < cell.first + indexesIn(cell));
    const sizePx = sizeOnScreen(ring, zoom);
    const isSeen = overlaps(ring, view);
    const isTooLarge = isSeen && cell.level < LEVEL_MAX && sizePx > (isMixed ? 2.5 : 96);
    if (cell.level < LEVEL_MIN || isTooLarge) {
      children(cell).forEach(visit);
      return;
    }
    areas[owner]?.push([...ring, ...ring.slice(0, 1)]);
    if (!isSeen) return;
    borders.push(...bordersOf(cell, ring, (point) => spanAt(spans, indexAt(point)) !== owner));
    const at: LonLat = [lonNear(center[0], (view.west + view.east) / 2), center[1]];
    if (overlaps([at], view)) visible[owner]?.push({ at, weight: sizePx ** 2 });
  };
  if (spans.length > 0) FACES.forEach(visit);
  return { areas, borders, labels: visible.map(middleOf) };
}

/** A point on the map. A pole has no longitude of its own, and Mercator ends before it. */
function place(point: Vector, center: LonLat): LonLat {
  const [lon, lat] = toLonLat(point);
  const clamped = Math.max(-LATITUDE_MAX, Math.min(LATITUDE_MAX, lat));
  return [Math.abs(lat) === 90 ? center[0] : lonNear(lon, center[0]), clamped];
}

function extent(points: LonLat[]): Bounds {
  const [lons, lats] = [points.map((it) => it[0]), points.map((it) => it[1])];
  return { west: Math.min(...lons), south: Math.min(...lats), east: Math.max(...lons), north: Math.max(...lats) };
}

function sizeOnScreen(ring: LonLat[], zoom: number): number {
  const { west, south, east, north } = extent(ring);
  if (south === north) return 0;
  return Math.max((east - west) / 360, mercatorY(south) - mercatorY(north)) * 512 * 2 ** zoom;
}

function overlaps(points: LonLat[], view: Bounds): boolean {
  const { west, south, east, north } = extent(points);
  // A side may bulge beyond its three points.
  const margin = (north - south) / 8;
  const middle = (view.west + view.east) / 2;
  const apart = Math.abs(lonNear((west + east) / 2, middle) - middle);
  const isAcross = apart <= (east - west + view.east - view.west) / 2;
  return isAcross && south - margin <= view.north && view.south <= north + margin;
}

/** The parts of a cell's outline behind which another shard lies. */
function bordersOf(cell: Cell, ring: LonLat[], isForeign: (point: Vector) => boolean): LonLat[][] {
  const outward = (it: number): number => (it === 0 ? -0.1 : it === 1 ? 1.1 : it);
  return OUTLINE.flatMap(([a, b], at) => {
    const next = (at + 1) % OUTLINE.length;
    const [nextA, nextB] = OUTLINE[next] ?? [a, b];
    const [from, to] = [ring[at], ring[next]];
    const behind = pointOf(cell, outward((a + nextA) / 2), outward((b + nextB) / 2));
    return from && to && isForeign(behind) ? [[from, to]] : [];
  });
}

/** The point nearest to the center of mass, which may itself lie outside the shard. */
function middleOf(points: { at: LonLat; weight: number }[]): LonLat | undefined {
  const total = points.reduce((sum, it) => sum + it.weight, 0);
  const x = points.reduce((sum, it) => sum + it.at[0] * it.weight, 0) / total;
  const y = points.reduce((sum, it) => sum + mercatorY(it.at[1]) * it.weight, 0) / total;
  const away = ({ at }: { at: LonLat }): number => Math.hypot((at[0] - x) / 360, mercatorY(at[1]) - y);
  return points.toSorted((a, b) => away(a) - away(b))[0]?.at;
}

/** A view that shows a shard: the extent of the largest cells that lie wholly in it. */
export function boundsOf(span: Span): Bounds {
  const inside = (cell: Cell): boolean => span.first <= cell.first && cell.first + indexesIn(cell) <= span.end;
  const touches = (cell: Cell): boolean => cell.first < span.end && span.first < cell.first + indexesIn(cell);
  let cells = FACES;
  while (cells.filter(inside).length < 16 && (cells[0]?.level ?? LEVEL_MAX) < LEVEL_MAX) {
    cells = cells.flatMap(children).filter(touches);
  }
  const centers = cells.map((cell) => toLonLat(pointOf(cell, 0.5, 0.5)));
  const middle = centers[centers.length >> 1]?.[0] ?? 0;
  return extent(centers.map(([lon, lat]) => [lonNear(lon, middle), Math.max(-75, Math.min(75, lat))]));
}
