// Checks a frame's pose against earlier frames, by their images.
//
// Corners of the nearest earlier image are searched along their epipolar lines. If most are found, the camera has moved in the
// direction that the poses say. A jump along that direction scales all depths, which a second earlier image reveals.

import type { Vector3 } from "./api.gen.js";
import { cameraOrientation, type Frame } from "./frames.js";
import { angleDeg, conjugate, difference, distance, product, rotate } from "./poses.js";

/** It is `unknown` if too few corners are found: the direction is wrong, or the images share too little. */
export type Parallax = "fits" | "direction_fits" | "wrong_length" | "unknown";

type Pixel = [column: number, row: number];

interface Match {
  inverseDepth: number;
  score: number;
}

/** Two frames that are closer give no depths. */
export const BASELINE_M_MIN = 0.05;
/** So short a step cannot hide a jump within the searched depths. */
const SHORT_STEP_M = 0.005;
const ERROR_M_MAX = 0.04;
const DEPTH_M_MIN = 0.3;
/** If all seems farther away, the camera has not moved. */
const DEPTH_M_MAX = 20;
/** In choosing the nearest frame, a turn by this angle counts as a meter. */
const DEG_PER_M = 60;
const CELL_PX = 48;
const CORNER_STEP_PX = 8;
const CORNERS_MAX = 40;
/** The smaller eigenvalue of the structure tensor, in squared gray levels. */
const CORNER_STRENGTH_MIN = 200;
const MATCHES_MIN = 6;
const MATCHED_SHARE_MIN = 0.6;
const CORRELATION_MIN = 0.88;
const MARGIN_PX = 12;
const SEARCH_PX_MAX = 400;
/** A jump towards the corners hardly moves their epipolar lines. So the pose must also match better than one that is this far ahead or behind. */
const RIVAL_M = 0.08;
const RIVAL_SEARCH_PX = 14;
const PATCH = square([-7, -5, -3, -1, 1, 3, 5, 7]);
const CORNER_WINDOW = square([-4, 0, 4]);

/** With `doubtsEarlier`, the wrong length may also be that between the earlier frames. */
export function checkParallax(earlier: Frame[], frame: Frame, doubtsEarlier: boolean): Parallax {
  const base = nearest(earlier, frame);
  if (!base) return "unknown";
  const corners = cornersOf(base);
  const inverseDepths = inverseDepthsOf(corners, base, frame);
  if (!inverseDepths) return "unknown";
  const baselineM = ({ pose }: Frame): number => distance(pose.position, base.pose.position);
  if (baselineM(frame) < SHORT_STEP_M) return "fits";
  const third = nearest(earlier.filter((it) => baselineM(it) >= BASELINE_M_MIN), base);
  const known = third && inverseDepthsOf(corners, base, third);
  const ratios = inverseDepths.map((it, index) => it / (known?.[index] ?? NaN)).filter(Number.isFinite);
  const errorOf = (ratio: number): number => Math.max(Math.abs(ratio - 1), doubtsEarlier ? 1 / ratio - 1 : 0);
  if (ratios.length >= MATCHES_MIN) return median(ratios.map(errorOf)) * baselineM(frame) < ERROR_M_MAX ? "fits" : "wrong_length";
  const hasStood = baselineM(frame) >= BASELINE_M_MIN && median(inverseDepths) < 1 / DEPTH_M_MAX;
  return hasStood ? "wrong_length" : "direction_fits";
}

function square(offsets: number[]): Pixel[] {
  return offsets.flatMap((row) => offsets.map((column): Pixel => [column, row]));
}

/** Of the finite values. */
function median(values: number[]): number {
  const sorted = values.filter(Number.isFinite).sort((a, b) => a - b);
  return sorted[sorted.length >> 1] ?? NaN;
}

function nearest(frames: Frame[], { pose: to }: Frame): Frame | undefined {
  const gaps = frames.map(({ pose }) => distance(pose.position, to.position) + angleDeg(pose.orientation, to.orientation) / DEG_PER_M);
  return frames[gaps.lastIndexOf(Math.min(...gaps))];
}

/** The strongest corners, at most one in each cell of a grid. Source: Shi and Tomasi, "Good Features to Track", 1994. */
function cornersOf({ pixels, camera: { width, height } }: Frame): Pixel[] {
  const offsets = CORNER_WINDOW.map(([column, row]) => row * width + column);
  const cells = new Map<number, { strength: number; pixel: Pixel }>();
  for (let row = MARGIN_PX; row < height - MARGIN_PX; row += CORNER_STEP_PX) {
    for (let column = MARGIN_PX; column < width - MARGIN_PX; column += CORNER_STEP_PX) {
      let xx = 0, xy = 0, yy = 0;
      for (const offset of offsets) {
        const at = row * width + column + offset;
        const x = (pixels[at + 2] ?? 0) - (pixels[at - 2] ?? 0), y = (pixels[at + 2 * width] ?? 0) - (pixels[at - 2 * width] ?? 0);
        xx += x * x;
        xy += x * y;
        yy += y * y;
      }
      const strength = (xx + yy - Math.sqrt((xx - yy) ** 2 + 4 * xy * xy)) / 2;
      const cell = Math.floor(row / CELL_PX) * width + Math.floor(column / CELL_PX);
      if (strength > (cells.get(cell)?.strength ?? CORNER_STRENGTH_MIN)) cells.set(cell, { strength, pixel: [column, row] });
    }
  }
  return [...cells.values()].sort((a, b) => b.strength - a.strength).slice(0, CORNERS_MAX).map(({ pixel }) => pixel);
}

/** For each corner of `base`, 1 / its depth in meters, or NaN if `other` does not show it. Unset if too few are found. */
function inverseDepthsOf(corners: Pixel[], base: Frame, other: Frame): number[] | undefined {
  const otherFromWorld = conjugate(cameraOrientation(other.pose, other.screenOrientation));
  const turn = product(otherFromWorld, cameraOrientation(base.pose, base.screenOrientation));
  const shift = rotate(otherFromWorld, difference(base.pose.position, other.pose.position));
  const [{ fx, fy, cx, cy }, lens] = [base.camera, other.camera];
  const rayOf = ([column, row]: Pixel): Vector3 => rotate(turn, { x: (column + 0.5 - cx) / fx, y: (row + 0.5 - cy) / fy, z: 1 });
  /** The index of a point's pixel in `other`, or -1. */
  const indexOf = (ray: Vector3, inverseDepth: number, by: Vector3): number => {
    const z = ray.z + inverseDepth * by.z;
    const column = Math.floor(lens.cx + (lens.fx * (ray.x + inverseDepth * by.x)) / z);
    const row = Math.floor(lens.cy + (lens.fy * (ray.y + inverseDepth * by.y)) / z);
    return z > 0 && Math.min(column, row, lens.width - column, lens.height - row) >= MARGIN_PX ? row * lens.width + column : -1;
  };
  const offsets = Int32Array.from(PATCH, ([column, row]) => row * lens.width + column);
  const pixelStep = 1 / (lens.fx * Math.max(Math.hypot(shift.x, shift.y, shift.z), SHORT_STEP_M));
  const search = ({ ray, patch }: { ray: Vector3; patch: Float64Array }, from: number, steps: number, by: Vector3): Match => {
    let best = { inverseDepth: NaN, score: 0 };
    for (let step = 0; step < steps; step++) {
      const at = indexOf(ray, from + step * pixelStep, by);
      const score = at < 0 ? 0 : correlation(patch, other.pixels, at, offsets);
      if (score > best.score) best = { inverseDepth: from + step * pixelStep, score };
    }
    return best;
  };
  const all = corners.map((corner) => {
    const point = { ray: rayOf(corner), patch: patchOf(base, corner, 2 * Math.atan2(turn.z, turn.w)) };
    return { ...point, ...search(point, 0, Math.min(SEARCH_PX_MAX, 1 / DEPTH_M_MIN / pixelStep), shift) };
  });
  const isFound = ({ score }: Match): boolean => score >= CORRELATION_MIN;
  const usual = median(all.filter(isFound).map(({ inverseDepth }) => inverseDepth));
  const inView = all.filter(({ ray }) => indexOf(ray, usual, shift) >= 0);
  const found = inView.filter(isFound);
  if (found.length < Math.max(MATCHES_MIN, MATCHED_SHARE_MIN * inView.length)) return undefined;
  const [x, y] = [median(found.map(({ ray }) => ray.x / ray.z)), median(found.map(({ ray }) => ray.y / ray.z))];
  const merit = ({ score }: Match): number => Math.max(score, CORRELATION_MIN);
  const isBetter = (aheadM: number): boolean => inView.reduce((gain, it) => {
    const from = (isFound(it) ? it.inverseDepth : usual) - RIVAL_SEARCH_PX * pixelStep;
    return gain + merit(search(it, from, 2 * RIVAL_SEARCH_PX, difference(shift, { x: aheadM * x, y: aheadM * y, z: aheadM }))) - merit(it);
  }, 0) > 0;
  if (Math.hypot(shift.x, shift.y) >= BASELINE_M_MIN && [-RIVAL_M, RIVAL_M].some(isBetter)) return undefined;
  return all.map((it) => (found.includes(it) ? it.inverseDepth : NaN));
}

/** The pixels around a corner as a camera sees them that is rolled by so many radians, with a mean of 0 and a norm of 1. */
function patchOf({ pixels, camera: { width } }: Frame, [column, row]: Pixel, roll: number): Float64Array {
  const [sin, cos] = [Math.sin(roll), Math.cos(roll)];
  const values = PATCH.map(([x, y]) => pixels[Math.round(row + cos * y - sin * x) * width + Math.round(column + cos * x + sin * y)] ?? 0);
  const mean = values.reduce((sum, it) => sum + it) / values.length;
  const norm = Math.hypot(...values.map((it) => it - mean));
  return new Float64Array(values.map((it) => (it - mean) / norm));
}

/** Normalized cross-correlation, from -1 to 1. */
function correlation(patch: Float64Array, pixels: Uint8Array, at: number, offsets: Int32Array): number {
  let sum = 0, squares = 0, products = 0;
  for (let index = 0; index < offsets.length; index++) {
    const value = pixels[at + (offsets[index] ?? 0)] ?? 0;
    sum += value;
    squares += value * value;
    products += value * (patch[index] ?? 0);
  }
  return products / Math.sqrt(Math.max(squares - (sum * sum) / offsets.length, 1));
}
