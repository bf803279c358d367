// A rendered room: a floor at y = 0, a wall at z = 0, and a cupboard in front of it. Lengths are meters.
// It stands in for a camera, here and in the tests. Your app does not need it.

import type { XrPose } from "anchorhold";

export type Xyz = [number, number, number];

/** A camera that is held upright. `axes` are its x, y and z in the room. */
export interface Stance {
  eye: Xyz;
  axes: [Xyz, Xyz, Xyz];
  yaw: number;
  pitch: number;
}

/** Where the room is in a reference space. */
export interface Origin {
  yaw: number;
  shift: Xyz;
}

/** A rectangle in which one coordinate is constant. `from` and `to` bound the other two, `u` and `v`. */
interface Surface {
  axis: 0 | 1 | 2;
  at: number;
  u: 0 | 1 | 2;
  v: 0 | 1 | 2;
  from: [number, number];
  to: [number, number];
  colors: string[];
  texture?: Uint32Array;
}

/** In pixels. */
export interface Lens {
  width: number;
  height: number;
  focal: number;
  cx: number;
  cy: number;
}

const TEXTURE_PX = 1536;
const SURFACES: Surface[] = [
  { axis: 1, at: 0, u: 0, v: 2, from: [-3, 0], to: [3, 6], colors: ["#cfc8bc", "#6f6a63", "#a39a8c", "#f4f0e8", "#b07a5a"] },
  { axis: 2, at: 0, u: 0, v: 1, from: [-3, 0], to: [3, 6], colors: ["#b9c7c0", "#6f8f88", "#e6e2d6", "#93aaa2", "#55706d", "#c9ab8f"] },
  { axis: 2, at: 0.5, u: 0, v: 1, from: [-0.9, 0], to: [0.1, 0.8], colors: ["#27415e", "#6f93b8", "#dfe8f0", "#14202e"] },
  { axis: 1, at: 0.8, u: 0, v: 2, from: [-0.9, 0], to: [0.1, 0.5], colors: ["#9c7148", "#6b4a2c", "#c49a6c"] },
];

export function stanceOf(eye: Xyz, target: Xyz): Stance {
  const [x, y, z] = [target[0] - eye[0], target[1] - eye[1], target[2] - eye[2]];
  const [yaw, pitch] = [Math.atan2(-x, -z), Math.atan2(y, Math.hypot(x, z))];
  const [sy, cy, sp, cp] = [Math.sin(yaw), Math.cos(yaw), Math.sin(pitch), Math.cos(pitch)];
  return { eye, yaw, pitch, axes: [[cy, 0, -sy], [sy * sp, cp, cy * sp], [sy * cp, -sp, cy * cp]] };
}

/** The direction of a pixel. Its length along the camera's axis is 1. */
export function rayOf({ axes: [x, y, z] }: Stance, lens: Lens, column: number, row: number): Xyz {
  const [right, up] = [(column - lens.cx) / lens.focal, (lens.cy - row) / lens.focal];
  return [right * x[0] + up * y[0] - z[0], right * x[1] + up * y[1] - z[1], right * x[2] + up * y[2] - z[2]];
}

/** The camera's pose in a reference space in which the room is turned about the vertical, and shifted. */
export function poseIn({ yaw, shift }: Origin, stance: Stance): XrPose {
  const [turn, tilt] = [(stance.yaw + yaw) / 2, stance.pitch / 2];
  const [sy, cy, sp, cp] = [Math.sin(turn), Math.cos(turn), Math.sin(tilt), Math.cos(tilt)];
  return { position: pointIn({ yaw, shift }, stance.eye), orientation: { x: cy * sp, y: sy * cp, z: -sy * sp, w: cy * cp } };
}

export function pointIn({ yaw, shift }: Origin, [x, y, z]: Xyz): XrPose["position"] {
  const [sin, cos] = [Math.sin(yaw), Math.cos(yaw)];
  return { x: cos * x + sin * z + shift[0], y: y + shift[1], z: cos * z - sin * x + shift[2] };
}

/** How far along the ray it meets the surface. Infinity if it does not. */
function depthOf(surface: Surface, eye: Xyz, ray: Xyz): number {
  const depth = (surface.at - eye[surface.axis]) / ray[surface.axis];
  const [u, v] = [eye[surface.u] + depth * ray[surface.u], eye[surface.v] + depth * ray[surface.v]];
  return depth > 0 && u >= surface.from[0] && u < surface.to[0] && v >= surface.from[1] && v < surface.to[1] ? depth : Infinity;
}

export function hit(eye: Xyz, ray: Xyz): Xyz | undefined {
  const depth = Math.min(...SURFACES.map((surface) => depthOf(surface, eye, ray)));
  return depth < Infinity ? [eye[0] + depth * ray[0], eye[1] + depth * ray[1], eye[2] + depth * ray[2]] : undefined;
}

/** RGBA. Only in a browser. */
export function render(stance: Stance, lens: Lens, rows: "top-down" | "bottom-up"): Uint8ClampedArray<ArrayBuffer> {
  const [{ width, height }, { eye, axes: [right] }] = [lens, stance];
  const [pixels, depths] = [new Uint32Array(width * height).fill(0xffd0d0d0), new Float32Array(width)];
  for (let row = 0; row < height; row++) {
    const [start, first] = [width * (rows === "top-down" ? row : height - 1 - row), rayOf(stance, lens, 0.5, row + 0.5)];
    depths.fill(Infinity);
    for (const surface of SURFACES) {
      // Along a row each part of the ray changes by a constant step. In plain numbers, this is fast enough for a video.
      const { axis, u, v, from, to } = surface;
      const [texture, scale, away] = [(surface.texture ??= paint(surface)), TEXTURE_PX / (to[0] - from[0]), surface.at - eye[axis]];
      const [stepA, stepU, stepV] = [right[axis] / lens.focal, right[u] / lens.focal, right[v] / lens.focal];
      const [eyeU, eyeV, sizeU, sizeV] = [eye[u] - from[0], eye[v] - from[1], to[0] - from[0], to[1] - from[1]];
      for (let column = 0, rayA = first[axis], rayU = first[u], rayV = first[v]; column < width; column++, rayA += stepA, rayU += stepU, rayV += stepV) {
        const depth = away / rayA, atU = eyeU + depth * rayU, atV = eyeV + depth * rayV;
        if (!(depth > 0 && depth < (depths[column] ?? 0) && atU >= 0 && atU < sizeU && atV >= 0 && atV < sizeV)) continue;
        depths[column] = depth;
        pixels[start + column] = texture[Math.floor(atV * scale) * TEXTURE_PX + Math.floor(atU * scale)] ?? 0;
      }
    }
  }
  return new Uint8ClampedArray(pixels.buffer);
}

/** Terrazzo, the same in every page. */
function paint(surface: Surface): Uint32Array {
  const context = new OffscreenCanvas(TEXTURE_PX, TEXTURE_PX).getContext("2d", { willReadFrequently: true });
  if (!context) throw new Error("no canvas");
  let seed = SURFACES.indexOf(surface) + 1;
  const random = (): number => (seed = (seed * 48271) % 2147483647) / 2147483647;
  const [ground = "", ...chips] = surface.colors;
  const sideM = surface.to[0] - surface.from[0];
  context.fillStyle = ground;
  context.fillRect(0, 0, TEXTURE_PX, TEXTURE_PX);
  for (let chip = 0; chip < 170 * sideM ** 2; chip++) {
    const [x, y, radius] = [random() * TEXTURE_PX, random() * TEXTURE_PX, ((0.015 + 0.07 * random() ** 3) * TEXTURE_PX) / sideM];
    context.fillStyle = chips[Math.floor(random() * chips.length)] ?? "";
    context.beginPath();
    for (let angle = random(); angle < 6; angle += 0.6 + random()) {
      const reach = radius * (0.6 + 0.6 * random());
      context.lineTo(x + reach * Math.cos(angle), y + reach * Math.sin(angle));
    }
    context.fill();
  }
  return new Uint32Array(context.getImageData(0, 0, TEXTURE_PX, TEXTURE_PX).data.buffer);
}
