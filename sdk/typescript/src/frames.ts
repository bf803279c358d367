// Camera frames with WebXR's axes, and the one place where they get the API's.
//
// WebXR's world is right-handed with y up, and its cameras have y up and look along -z. The API's cameras
// have y down and look along +z. Anchors keep WebXR's axes.

import type { Observation, Quaternion, RigidTransform, Vector3 } from "./api.gen.js";
import { toBase64 } from "./base64.js";
import type { Init } from "./transport.js";

/** A pose in the session's reference space, in meters. An `XRRigidTransform` is one. */
export interface XrPose {
  position: Vector3;
  orientation: Quaternion;
}

/** A pinhole camera in pixels. (0, 0) is the top left corner of the image. */
export interface Intrinsics {
  width: number;
  height: number;
  fx: number;
  fy: number;
  cx: number;
  cy: number;
}

/** One image of a tracked camera. */
export interface Frame {
  /** 8-bit gray, row by row from the top, without padding. At most a megapixel; 640 x 480 is enough. */
  pixels: Uint8Array;
  camera: Intrinsics;
  /** The camera when the image was taken: `XRView.transform`. */
  pose: XrPose;
}

const HALF_TURN_ABOUT_X: Quaternion = { x: 1, y: 0, z: 0, w: 0 };
const DOWN: Quaternion = { x: 0, y: -1, z: 0, w: 0 };

/** The intrinsics of an image of this size that shows what `XRView.projectionMatrix` does. */
export function intrinsicsFromProjection(matrix: ArrayLike<number>, width: number, height: number): Intrinsics {
  const at = (index: number): number => matrix[index] ?? NaN;
  const [fx, fy] = [(at(0) * width) / 2, (at(5) * height) / 2];
  return { width, height, fx, fy, cx: ((1 - at(8)) * width) / 2, cy: ((1 + at(9)) * height) / 2 };
}

/** The pixels of a frame from RGBA. `gl.readPixels` gives rows bottom-up, and a canvas top-down. */
export function grayFromRgba(rgba: ArrayLike<number>, width: number, rows: "top-down" | "bottom-up"): Uint8Array {
  const height = rgba.length / 4 / width;
  if (!Number.isInteger(height)) throw new RangeError(`${rgba.length} bytes are not RGBA rows of ${width} pixels`);
  return new Uint8Array(width * height).map((_, index) => {
    const row = Math.floor(index / width);
    const at = 4 * ((rows === "top-down" ? row : height - 1 - row) * width + (index % width));
    return Math.round(0.299 * (rgba[at] ?? 0) + 0.587 * (rgba[at + 1] ?? 0) + 0.114 * (rgba[at + 2] ?? 0));
  });
}

function product(a: Quaternion, b: Quaternion): Quaternion {
  return {
    x: a.w * b.x + a.x * b.w + a.y * b.z - a.z * b.y,
    y: a.w * b.y - a.x * b.z + a.y * b.w + a.z * b.x,
    z: a.w * b.z + a.x * b.y - a.y * b.x + a.z * b.w,
    w: a.w * b.w - a.x * b.x - a.y * b.y - a.z * b.z,
  };
}

/** A copy with plain fields: those of a `DOMPoint` are getters, and its position has a `w`. */
export function plain({ position: p, orientation: q }: XrPose): XrPose {
  return { position: { x: p.x, y: p.y, z: p.z }, orientation: { x: q.x, y: q.y, z: q.z, w: q.w } };
}

export function fromTransform({ position, orientation }: RigidTransform): XrPose {
  return { position: position ?? { x: 0, y: 0, z: 0 }, orientation: orientation ?? { x: 0, y: 0, z: 0, w: 1 } };
}

export function observationOf({ pixels, camera: { width, height, fx, fy, cx, cy }, pose }: Frame): Init<Observation> {
  if (pixels.length !== width * height) {
    throw new RangeError(`a gray frame of ${width} x ${height} has ${width * height} bytes, not ${pixels.length}`);
  }
  const orientation = product(pose.orientation, HALF_TURN_ABOUT_X);
  const { x, y, z } = product(product({ ...orientation, w: -orientation.w }, DOWN), orientation);
  return {
    camera: { model: "PINHOLE", width, height, params: [fx, fy, cx, cy] },
    trackingFromCamera: { position: plain(pose).position, orientation },
    // The product with the negated conjugate has the opposite sign.
    gravity: { x: -x, y: -y, z: -z },
    pixels: toBase64(pixels),
  };
}

/** The shortest rotation that turns `gravity` to (0, 0, -1), which is down on Earth and in a local space. */
export function upright({ x, y, z }: Vector3): Quaternion {
  const w = Math.hypot(x, y, z) - z;
  const norm = Math.hypot(x, y, w);
  return norm < 1e-9 ? HALF_TURN_ABOUT_X : { x: -y / norm, y: x / norm, z: 0, w: w / norm };
}
