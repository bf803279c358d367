// Turns solids into lit triangles and one texture, because tracing rays is too slow for a video.
//
// Each side of a solid's bounds is a grid, whose points are moved onto the solid.

import { type Group, lightAt, normalOf, type Solid, type Triple, triple } from "./solids.js";

export const ATLAS_PX = 2048;
const TEXEL_M = 0.008;
const GRID_M = 0.18;
/** Grid lines this close to an edge make it round. */
const EDGE_LINES_M = [0.02, 0.06];
/** What lies outside is never seen. */
const [LOW, HIGH]: [Triple, Triple] = [[-2.11, -0.01, -0.01], [4, 3.4, 4.4]];

export interface Mesh {
  /** For each vertex: x, y and z, its column and row in the atlas, and its light. */
  vertices: number[];
  triangles: number[];
  /** RGBA. */
  atlas: Uint8ClampedArray;
}

interface Side {
  solid: Solid;
  widthM: number;
  heightM: number;
  /** The point at `u` and `v` meters from its first corner. Seen from outside, v is a left turn from u. */
  pointAt: (u: number, v: number) => Triple;
}

export function meshOf(scene: Group[]): Mesh {
  const mesh: Mesh = { vertices: [], triangles: [], atlas: new Uint8ClampedArray(4 * ATLAS_PX ** 2) };
  let [left, top, bottom] = [0, 0, 0];
  for (const side of scene.flatMap(({ solids }) => solids.flatMap(sidesOf)).sort((a, b) => a.heightM - b.heightM)) {
    const [columns, rows] = [Math.ceil(side.widthM / TEXEL_M) + 1, Math.ceil(side.heightM / TEXEL_M) + 1];
    if (left + columns > ATLAS_PX) [left, top] = [0, bottom];
    bottom = Math.max(bottom, top + rows);
    if (bottom > ATLAS_PX) throw new RangeError("the room does not fit its texture");
    for (let row = 0; row < rows; row++) {
      for (let column = 0; column < columns; column++) {
        const point = side.pointAt(column * TEXEL_M, row * TEXEL_M), color = side.solid.color(point[0], point[1], point[2]);
        for (let channel = 0; channel < 3; channel++) mesh.atlas[4 * ((top + row) * ATLAS_PX + left + column) + channel] = color[channel] ?? 0;
      }
    }
    addGrid(mesh, scene, side, left + 0.5, top + 0.5);
    left += columns;
  }
  return mesh;
}

function sidesOf(solid: Solid): Side[] {
  const [low, high] = [triple((it) => Math.max(solid.low[it], LOW[it])), triple((it) => Math.min(solid.high[it], HIGH[it]))];
  const side = (axis: 0 | 1 | 2, at: number, across: 0 | 1 | 2, up: 0 | 1 | 2): Side[] => (at < LOW[axis] || at > HIGH[axis] ? [] : [{
    solid, widthM: high[across] - low[across], heightM: high[up] - low[up],
    pointAt: (u, v) => {
      const point: [number, number, number] = [at, at, at];
      point[across] = low[across] + u;
      point[up] = low[up] + v;
      return point;
    },
  }]);
  return ([[0, 1, 2], [1, 2, 0], [2, 0, 1]] as const).flatMap(([axis, a, b]) => [...side(axis, solid.high[axis], a, b), ...side(axis, solid.low[axis], b, a)]);
}

function gridLines(lengthM: number, isRound: boolean): number[] {
  const count = Math.ceil(lengthM / GRID_M);
  const edges = EDGE_LINES_M.filter((it) => isRound && 3 * it < lengthM).flatMap((it) => [it, lengthM - it]);
  return [...edges, ...Array.from({ length: count + 1 }, (_, at) => (at * lengthM) / count)].sort((a, b) => a - b);
}

function addGrid({ vertices, triangles }: Mesh, scene: Group[], { solid, widthM, heightM, pointAt }: Side, left: number, top: number): void {
  const isRound = solid.distance(...solid.high) > TEXEL_M / 2;
  const lines = gridLines(widthM, isRound);
  for (const v of gridLines(heightM, isRound)) {
    for (const u of lines) {
      const [index, point] = [vertices.length / 6, towards(solid, towards(solid, pointAt(u, v)))];
      vertices.push(...point, left + u / TEXEL_M, top + v / TEXEL_M, lightAt(scene, solid, point));
      const below = index - lines.length;
      if (u > 0 && v > 0) triangles.push(below - 1, below, index, below - 1, index, index - 1);
    }
  }
}

/** One step of Newton's method towards the surface. */
function towards(solid: Solid, point: Triple): Triple {
  const [gap, normal] = [solid.distance(...point), normalOf(solid, point)];
  return triple((axis) => point[axis] - gap * normal[axis]);
}
