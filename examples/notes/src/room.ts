// A camera in the rendered living room, whose floor is y = 0 and whose main wall is z = 0. Lengths are meters.
// It stands in for a camera, here and in the tests. Your app does not need it.

import type { XrPose } from "anchorhold";
import { LIVING_ROOM } from "./room/living-room.js";
import { firstHit, length, triple } from "./room/solids.js";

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

/** In pixels. */
export interface Lens {
  width: number;
  height: number;
  focal: number;
  cx: number;
  cy: number;
}

const [NEAR_M, FAR_M] = [0.2, 20];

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

export function hit(eye: Xyz, ray: Xyz): Xyz | undefined {
  const first = firstHit(LIVING_ROOM, eye, triple((axis) => ray[axis] / length(...ray)));
  return first && [...first.point];
}

/** As `XRView.projectionMatrix`. */
export function projectionOf({ width, height, focal, cx, cy }: Lens): number[] {
  return [
    (2 * focal) / width, 0, 0, 0,
    0, (2 * focal) / height, 0, 0,
    1 - (2 * cx) / width, (2 * cy) / height - 1, (FAR_M + NEAR_M) / (NEAR_M - FAR_M), -1,
    0, 0, (2 * FAR_M * NEAR_M) / (NEAR_M - FAR_M), 0,
  ];
}

/** The matrix that draws the room as this camera sees it. */
export function clipFromRoom({ eye, axes }: Stance, lens: Lens): DOMMatrix {
  return new DOMMatrix(projectionOf(lens)).multiply(new DOMMatrix([...axes.flatMap((axis) => [...axis, 0]), ...eye, 1]).inverse());
}
