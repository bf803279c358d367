// The geometry of keys: which S2 cells a range of anchor ids covers.
//
// A cell index is a level-22 S2 cell's place on the Hilbert curve: 3 bits of face, then 2 bits a level.
// Ids within an account are in the order of their cell indexes. crates/model/src/id.rs defines the layout.

import type { KeyRange } from "../../gen/anchorhold/v1/common_pb.js";

export type Vector = [number, number, number];
export type LonLat = [number, number];

/** A square of one face of the cube. `s` and `t` are its lower corner, in [0, 1). */
export interface Cell {
  face: number;
  level: number;
  s: number;
  t: number;
  orientation: number;
  /** The first cell index in it. */
  first: number;
}

export const LEVEL_MAX = 22;
const FACE_INDEXES = 4 ** LEVEL_MAX;
/** Indexes from here on are local spaces and aliases. */
export const EARTH_END = 6 * FACE_INDEXES;
export const INDEX_END = 8 * FACE_INDEXES;

/** For each orientation, the quadrants (2i + j) in the order of the curve. */
const QUADRANTS = [[0, 1, 3, 2], [0, 2, 3, 1], [3, 2, 0, 1], [3, 1, 0, 2]];
/** How each of the four children turns its parent's orientation. */
const TURNS = [1, 0, 0, 3];
const DEGREES = 180 / Math.PI;

export const FACES: Cell[] = [0, 1, 2, 3, 4, 5].map((face) => (
  { face, level: 0, s: 0, t: 0, orientation: face & 1, first: face * FACE_INDEXES }
));

export function indexesIn(cell: Cell): number {
  return 4 ** (LEVEL_MAX - cell.level);
}

export function children(cell: Cell): Cell[] {
  const half = 0.5 ** (cell.level + 1);
  return (QUADRANTS[cell.orientation] ?? []).map((quadrant, position) => ({
    face: cell.face,
    level: cell.level + 1,
    s: cell.s + (quadrant >> 1) * half,
    t: cell.t + (quadrant & 1) * half,
    orientation: cell.orientation ^ (TURNS[position] ?? 0),
    first: cell.first + (position * indexesIn(cell)) / 4,
  }));
}

/** The direction of a point of a cell. `a` and `b` run from 0 to 1 across it, and may lie outside. */
export function pointOf(cell: Cell, a: number, b: number): Vector {
  const size = 0.5 ** cell.level;
  const [u, v] = [warp(cell.s + a * size), warp(cell.t + b * size)];
  switch (cell.face) {
    case 0: return [1, u, v];
    case 1: return [-u, 1, v];
    case 2: return [-u, -v, 1];
    case 3: return [-1, -v, -u];
    case 4: return [v, -1, -u];
    default: return [v, u, -1];
  }
}

/** The index of the cell that a direction points at. */
export function indexAt(point: Vector): number {
  const [face, u, v] = project(point);
  const step = (it: number): number => Math.min(2 ** LEVEL_MAX - 1, Math.floor(unwarp(it) * 2 ** LEVEL_MAX));
  const [i, j] = [step(u), step(v)];
  let [index, orientation] = [face, face & 1];
  for (let bit = LEVEL_MAX - 1; bit >= 0; bit--) {
    const position = QUADRANTS[orientation]?.indexOf((((i >> bit) & 1) << 1) | ((j >> bit) & 1)) ?? 0;
    index = index * 4 + position;
    orientation ^= TURNS[position] ?? 0;
  }
  return index;
}

function project([x, y, z]: Vector): [face: number, u: number, v: number] {
  const largest = Math.max(Math.abs(x), Math.abs(y), Math.abs(z));
  if (Math.abs(x) === largest) return x > 0 ? [0, y / x, z / x] : [3, z / x, y / x];
  if (Math.abs(y) === largest) return y > 0 ? [1, -x / y, z / y] : [4, z / y, -x / y];
  return z > 0 ? [2, -x / z, -y / z] : [5, -y / z, -x / z];
}

/** S2's quadratic projection, which makes cells similar in area. */
function warp(s: number): number {
  return s >= 0.5 ? (4 * s * s - 1) / 3 : (1 - 4 * (1 - s) ** 2) / 3;
}

function unwarp(u: number): number {
  return u >= 0 ? Math.sqrt(1 + 3 * u) / 2 : 1 - Math.sqrt(1 - 3 * u) / 2;
}

export function toLonLat([x, y, z]: Vector): LonLat {
  return [Math.atan2(y, x) * DEGREES, Math.atan2(z, Math.hypot(x, y)) * DEGREES];
}

export function toVector([lon, lat]: LonLat): Vector {
  const across = Math.cos(lat / DEGREES);
  return [across * Math.cos(lon / DEGREES), across * Math.sin(lon / DEGREES), Math.sin(lat / DEGREES)];
}

/** The copy of `lon` on a repeating map that is nearest to `near`. */
export function lonNear(lon: number, near: number): number {
  return lon + 360 * Math.round((near - lon) / 360);
}

/** The first id of a cell in an account. */
export function firstKey(account: number, index: number): bigint {
  const cell = ((BigInt(index) >> 16n) << 1n) | 1n;
  const fine = BigInt(index) & 0xffffn;
  const versionAndVariant = (8n << 76n) | (2n << 62n);
  return (BigInt(account) << 96n) | ((cell >> 16n) << 80n) | (((cell >> 4n) & 0xfffn) << 64n)
    | ((cell & 0xfn) << 58n) | (fine << 42n) | versionAndVariant;
}

export function keyOfId(id: string): bigint {
  return BigInt(`0x${id.replaceAll("-", "")}`);
}

/** An id that an anchor in `range` could have. Unset if the range holds none. */
export function idWithin(account: number, range: KeyRange): string | undefined {
  const [start, end] = keysOf(range);
  const index = indexFrom(account, start);
  // The version, the variant and the cell's last bit are the same in every id.
  const isId = (start & ((0xfn << 76n) | (3n << 62n) | (1n << 58n))) === firstKey(0, 0);
  const key = isId ? start : index < INDEX_END ? firstKey(account, index) : end;
  return key < end ? key.toString(16).padStart(32, "0").replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-") : undefined;
}

/** A range as numbers, `[start, end)`. */
export function keysOf(range: KeyRange): [bigint, bigint] {
  const toKey = (bytes: Uint8Array): bigint => bytes.reduce((key, byte) => (key << 8n) | BigInt(byte), 0n);
  return [toKey(range.start), range.end.length === 0 ? 1n << 128n : toKey(range.end)];
}

/** The first cell of an account whose ids all come at or after `key`; `INDEX_END` if there is none. */
export function indexFrom(account: number, key: bigint): number {
  let [low, high] = [0, INDEX_END];
  while (low < high) {
    const middle = Math.floor((low + high) / 2);
    if (firstKey(account, middle) >= key) high = middle;
    else low = middle + 1;
  }
  return low;
}
