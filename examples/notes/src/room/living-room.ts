// The furnished room of the recordings, the tests and the README's picture. The floor is y = 0, and the wall behind the sofa is z = 0.

import { type Field, type Group, group, length, type Solid, type Triple, triple } from "./solids.js";

type Paint = Field<Triple>;

/** The middle of the plant on the table. */
export const PLANT = { x: 0.1, y: 0.62, z: 1.6 };

const WHITE: Triple = [250, 248, 242];
const DARK: Triple = [52, 50, 54];
const BLUE: Triple = [72, 108, 150];
const RUST: Triple = [204, 104, 68];
const GOLD: Triple = [232, 180, 80];
const GREEN: Triple = [92, 172, 84];
const SAND: Triple = [236, 224, 200];

/** A repeatable number in [0, 1) for two integers. */
function hash(a: number, b: number): number {
  const mixed = Math.imul(a + 71, 374761393) ^ Math.imul(b + 13, 668265263);
  return (Math.imul(mixed ^ (mixed >>> 13), 1274126177) >>> 0) / 2 ** 32;
}

function noise(u: number, v: number): number {
  const a = Math.floor(u), b = Math.floor(v);
  const row = (at: number): number => hash(a, at) * (a + 1 - u) + hash(a + 1, at) * (u - a);
  return row(b) * (b + 1 - v) + row(b + 1) * (v - b);
}

const tint = (color: Triple, factor: number): Triple => [color[0] * factor, color[1] * factor, color[2] * factor];
const pick = (a: number, b: number): Triple => [BLUE, RUST, GOLD, SAND, DARK, WHITE][Math.floor(6 * hash(a, b))] ?? WHITE;
const cloth = (color: Triple): Paint => (x, y, z) => tint(color, 0.97 + 0.08 * noise(70 * (x + z), 70 * (y + z)));
const wood: Paint = (x, y, z) => tint([176, 124, 80], 0.88 + 0.22 * noise(4 * x, 50 * (y + z)));

/** Staggered tiles of one unit, such as bricks or planks, each in its own shade. */
function tiles(u: number, v: number, color: Triple, joint: Triple, jointU: number, jointV: number): Triple {
  const row = Math.floor(v), along = u + row / 2 + 0.3 * hash(row, 0), column = Math.floor(along);
  if (v - row < jointV || along - column < jointU) return joint;
  return tint(color, 0.84 + 0.16 * hash(column, row) + 0.1 * noise(6 * u, 5 * v));
}

const rug: Paint = (x, _, z) => {
  const edge = Math.min(1.25 - Math.abs(x), 0.75 - Math.abs(z - 1.75));
  if (edge < 0.15) return 0.05 < edge && edge < 0.11 ? RUST : SAND;
  const a = Math.round(4 * x), b = Math.round(4 * z);
  return Math.abs(4 * x - a) + Math.abs(4 * z - b) < 0.15 + 0.2 * hash(a, b) ? [160, 156, 150] : SAND;
};

/** Mountains under a sun, for the painting and the window. */
function landscape(u: number, y: number, sky: Triple, land: Triple): Triple {
  const ridge = [0, 1, 2].find((it) => y < 1.1 + 0.11 * it + 0.2 * noise(5 * u, it) + 0.04 * noise(19 * u, it));
  if (ridge !== undefined) return tint(land, 0.6 + 0.4 * ridge);
  return length(u + 0.75, y - 1.58, 0) < 0.07 ? RUST : sky;
}

function box(low: Triple, high: Triple, color: Paint, radius = 0.004): Solid {
  const distance: Field<number> = (x, y, z) => {
    const beyond = (at: number, axis: 0 | 1 | 2): number => Math.max(0, low[axis] + radius - at, at - high[axis] + radius);
    return length(beyond(x, 0), beyond(y, 1), beyond(z, 2)) - radius;
  };
  return { low, high, distance, color };
}

/** An upright truncated cone, from the center of its base and its two radii. */
function cone([x0, y0, z0]: Triple, height: number, bottom: number, top: number, color: Paint): Solid {
  const radius = Math.max(bottom, top);
  const distance: Field<number> = (x, y, z) => {
    const side = length(x - x0, 0, z - z0) - bottom - (top - bottom) * Math.min(1, Math.max(0, (y - y0) / height));
    return Math.max(side, y0 - y, y - y0 - height);
  };
  return { low: [x0 - radius, y0, z0 - radius], high: [x0 + radius, y0 + height, z0 + radius], distance, color };
}

/** A spindle that is thickest in its middle. */
function leaf(root: Triple, [a, b, c]: Triple, color: Paint): Solid {
  const tip: Triple = [root[0] + a, root[1] + b, root[2] + c];
  const distance: Field<number> = (x, y, z) => {
    const u = x - root[0], v = y - root[1], w = z - root[2];
    const share = Math.min(1, Math.max(0, (u * a + v * b + w * c) / (a * a + b * b + c * c)));
    return length(u - share * a, v - share * b, w - share * c) - 0.002 - 0.06 * share * (1 - share);
  };
  const low = triple((axis) => Math.min(root[axis], tip[axis]) - 0.02);
  return { low, high: triple((axis) => Math.max(root[axis], tip[axis]) + 0.02), distance, color };
}

function books(bottom: number, shelf: number): Group {
  return group(...Array.from({ length: 10 + Math.floor(5 * hash(shelf, 40)) }, (_, at) => {
    const left = shelf % 2 ? 1.09 + 0.058 * at : 1.91 - 0.058 * at;
    const label = bottom + 0.05 + 0.1 * hash(at, shelf + 20);
    const spine: Paint = (_x, y) => pick(at, Math.abs(y - label) < 0.015 ? shelf + 30 : shelf);
    return box([left, bottom, 0.05], [left + 0.053, bottom + 0.19 + 0.09 * hash(at, shelf + 10), 0.29], spine);
  }));
}

const shelves = [0.04, 0.38, 0.72, 1.06, 1.4];
const walls = [
  box([-2.2, -1, -1], [6, 0, 6], (x, _, z) => tiles(z / 1.2, x / 0.15, [210, 170, 122], [150, 114, 78], 0.006, 0.05)),
  box([-2.2, -1, -1], [6, 4, 0], (x, y) => (y < 0.09 ? WHITE : tiles(x / 0.26, y / 0.09, [242, 230, 216], WHITE, 0.04, 0.12))),
  box([-3, -1, -1], [-2.1, 4, 6], (_, y) => (y < 0.09 ? WHITE : [204, 218, 204])),
];
const windowPanes = [0.4, 1].map((start) => box([-2.1, 0.8, start], [-2.06, 2, start + 0.6], (_, y, z) => (
  Math.abs(z - start - 0.3) < 0.26 && Math.abs(Math.abs(y - 1.4) - 0.28) < 0.265 ? landscape(z / 2, y + 0.2, [186, 224, 255], [130, 176, 120]) : WHITE
)));
const painting = [
  box([-1.05, 1.08, 0], [0.15, 1.74, 0.03], () => DARK),
  box([-1.02, 1.11, 0], [0.12, 1.71, 0.034], (x, y) => landscape(x, y, [255, 232, 196], [84, 124, 140])),
];
const sofa = [
  box([-1.2, 0.1, 0.04], [0.6, 0.8, 0.2], cloth(BLUE), 0.03),
  box([-1.3, 0.1, 0.06], [0.7, 0.3, 0.9], cloth(BLUE), 0.03),
  ...[-1.4, 0.6].flatMap((x) => [box([x, 0.1, 0.06], [x + 0.2, 0.62, 0.94], cloth(BLUE), 0.07), cone([x + 0.1, 0, 0.84], 0.12, 0.02, 0.03, wood)]),
  ...[-1.2, -0.3].flatMap((x) => [box([x, 0.29, 0.2], [x + 0.9, 0.46, 0.95], cloth(BLUE), 0.06), box([x, 0.42, 0.06], [x + 0.9, 0.9, 0.32], cloth(BLUE), 0.09)]),
  box([-1.16, 0.45, 0.3], [-0.76, 0.8, 0.47], cloth(GOLD), 0.08),
  box([0.18, 0.45, 0.3], [0.57, 0.78, 0.47], cloth(SAND), 0.08),
];
const bookcase = [
  ...[1.05, 1.97].map((x) => box([x, 0, 0], [x + 0.03, 1.74, 0.32], wood)),
  ...[...shelves, 1.74].map((y) => box([1.05, y - 0.03, 0], [2, y, 0.32], wood)),
];
const lamp = [
  cone([-1.7, 0, 0.35], 0.03, 0.15, 0.15, () => DARK),
  cone([-1.7, 0, 0.35], 1.3, 0.013, 0.013, () => DARK),
  cone([-1.7, 1.28, 0.35], 0.3, 0.22, 0.13, () => [255, 222, 150]),
];
const table = [
  box([-0.55, 0.37, 1.35], [0.5, 0.41, 1.9], wood, 0.015),
  ...[-0.48, 0.43].flatMap((x) => [1.42, 1.83].map((z) => cone([x, 0, z], 0.38, 0.014, 0.024, () => DARK))),
  box([-0.45, 0.41, 1.58], [-0.17, 0.44, 1.79], () => WHITE),
  box([-0.42, 0.44, 1.6], [-0.19, 0.465, 1.77], () => RUST),
];
const plant = [
  cone([PLANT.x, 0.41, PLANT.z], 0.15, 0.07, 0.1, () => WHITE),
  ...Array.from({ length: 18 }, (_, at) => {
    const spread = 0.06 * Math.sqrt(at);
    const growth: Triple = [spread * Math.cos(2.4 * at), 0.37 - 0.012 * at, spread * Math.sin(2.4 * at)];
    return leaf([PLANT.x, 0.53, PLANT.z], growth, () => tint(GREEN, 1 + 0.4 * hash(at, 0)));
  }),
];

export const LIVING_ROOM: Group[] = [
  ...[plant, table, sofa, bookcase, lamp, painting, windowPanes, walls].map((solids) => group(...solids)),
  group(box([-1.25, 0, 1], [1.25, 0.01, 2.5], rug)),
  ...shelves.map(books),
];
