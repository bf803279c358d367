// Solids that are given by their signed distance. Lengths are in meters, and y is up.

export type Triple = readonly [number, number, number];
export type Field<T> = (x: number, y: number, z: number) => T;

interface Bounds {
  low: Triple;
  high: Triple;
}

export interface Solid extends Bounds {
  distance: Field<number>;
  /** Red, green and blue, from 0 to 255. */
  color: Field<Triple>;
}

/** Solids that lie close together, so that one test can skip them all. */
export interface Group extends Bounds {
  solids: Solid[];
}

export const triple = (at: (axis: 0 | 1 | 2) => number): Triple => [at(0), at(1), at(2)];
export const length: Field<number> = (x, y, z) => Math.sqrt(x * x + y * y + z * z);

export function group(...solids: Solid[]): Group {
  const low = triple((axis) => Math.min(...solids.map((it) => it.low[axis])));
  return { low, high: triple((axis) => Math.max(...solids.map((it) => it.high[axis]))), solids };
}

/** The distance at which a ray enters the bounds, or infinity. */
function entry({ low, high }: Bounds, eye: Triple, ray: Triple): number {
  const x0 = (low[0] - eye[0]) / ray[0], x1 = (high[0] - eye[0]) / ray[0];
  const y0 = (low[1] - eye[1]) / ray[1], y1 = (high[1] - eye[1]) / ray[1];
  const z0 = (low[2] - eye[2]) / ray[2], z1 = (high[2] - eye[2]) / ray[2];
  const near = Math.max(0, Math.min(x0, x1), Math.min(y0, y1), Math.min(z0, z1));
  return near <= Math.min(Math.max(x0, x1), Math.max(y0, y1), Math.max(z0, z1)) ? near : Infinity;
}

function isNear({ low, high }: Bounds, x: number, y: number, z: number, reach: number): boolean {
  return low[0] < x + reach && x - reach < high[0] && low[1] < y + reach && y - reach < high[1] && low[2] < z + reach && z - reach < high[2];
}

/** The distance to the nearest solid, as a share of `reach` and at most 1. */
function clearance(scene: Group[], x: number, y: number, z: number, reach: number): number {
  let nearest = reach;
  for (const part of scene) {
    if (!isNear(part, x, y, z, nearest)) continue;
    for (const solid of part.solids) if (isNear(solid, x, y, z, nearest)) nearest = Math.min(nearest, solid.distance(x, y, z));
  }
  return Math.max(0, nearest) / reach;
}

export function normalOf({ distance }: Solid, [x, y, z]: Triple): Triple {
  const slope = (a: number, b: number, c: number): number => distance(x + a, y + b, z + c) - distance(x - a, y - b, z - c);
  const dx = slope(1e-4, 0, 0), dy = slope(0, 1e-4, 0), dz = slope(0, 0, 1e-4);
  const norm = length(dx, dy, dz);
  return [dx / norm, dy / norm, dz / norm];
}

/** Diffuse light from above, with ambient occlusion at three scales. */
export function lightAt(scene: Group[], solid: Solid, point: Triple): number {
  const [[x, y, z], [dx, dy, dz]] = [point, normalOf(solid, point)];
  let light = 0.86 + 0.08 * dx + 0.2 * dy + 0.12 * dz;
  for (let reach = 0.035; reach < 0.4; reach *= 3) light *= 0.82 + 0.18 * clearance(scene, x + reach * dx, y + reach * dy, z + reach * dz, reach);
  return light;
}

/** `ray` has a length of 1. */
export function firstHit(scene: Group[], eye: Triple, ray: Triple): { solid: Solid; point: Triple } | undefined {
  let depth = 20;
  let hit: Solid | undefined;
  for (const part of scene) {
    if (depth < entry(part, eye, ray)) continue;
    for (const solid of part.solids) {
      for (let at = entry(solid, eye, ray), steps = 0; at < depth && steps < 64; steps++) {
        const gap = solid.distance(eye[0] + at * ray[0], eye[1] + at * ray[1], eye[2] + at * ray[2]);
        if (gap < 5e-4) [depth, hit] = [at, solid];
        else at += gap;
      }
    }
  }
  return hit && { solid: hit, point: triple((axis) => eye[axis] + depth * ray[axis]) };
}
