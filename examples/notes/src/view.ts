// What the app needs from a camera. `webxr.ts` has the phone's, and `recording.ts` one for laptops.
//
// Axes are WebXR's: y is up, and a camera looks along its -z.

import type { Frame, Intrinsics, Quaternion, Vector3, XrPose } from "anchorhold";

/** One moment of a tracked camera. */
export interface View {
  pose: XrPose;
  /** Of the picture on the screen, at any size. */
  lens: Intrinsics;
  /** The point of a surface that the user aims at. */
  aim: Vector3 | undefined;
  /** How far an anchor of the AR platform has corrected this position since the last view. */
  correctionM?: number;
  /** Reads the image. That is slow, and works only during `onView`. */
  read: () => Frame;
}

export interface CameraListener {
  /** Without a view, the camera does not know where it is. */
  onView: (view: View | undefined, timeMs: number) => void;
  /** All earlier poses are void. */
  onReset: () => void;
  /** The points that should stay with the room when the tracker corrects itself. */
  readonly pointsToHold: Vector3[];
}

function product(a: Quaternion, b: Quaternion): Quaternion {
  return {
    x: a.w * b.x + a.x * b.w + a.y * b.z - a.z * b.y,
    y: a.w * b.y - a.x * b.z + a.y * b.w + a.z * b.x,
    z: a.w * b.z + a.x * b.y - a.y * b.x + a.z * b.w,
    w: a.w * b.w - a.x * b.x - a.y * b.y - a.z * b.z,
  };
}

function inverse({ x, y, z, w }: Quaternion): Quaternion {
  return { x: -x, y: -y, z: -z, w };
}

function rotate(turn: Quaternion, vector: Vector3): Vector3 {
  const { x, y, z } = product(product(turn, { ...vector, w: 0 }), inverse(turn));
  return { x, y, z };
}

export function distance(a: Vector3, b: Vector3): number {
  return Math.hypot(a.x - b.x, a.y - b.y, a.z - b.z);
}

/** Where a point is in the picture, from 0 to 1. Unset if it is behind the camera. */
export function project({ pose: { position, orientation }, lens }: View, point: Vector3): { left: number; top: number } | undefined {
  const { x, y, z } = rotate(inverse(orientation), { x: point.x - position.x, y: point.y - position.y, z: point.z - position.z });
  return z < 0 ? { left: (lens.cx - (lens.fx * x) / z) / lens.width, top: (lens.cy + (lens.fy * y) / z) / lens.height } : undefined;
}
