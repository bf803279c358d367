// Camera frames with WebXR's axes, and the one place where they get the API's.
//
// WebXR's world is right-handed with y up, and its cameras have y up and look along -z. The API's cameras
// have y down and look along +z. Anchors keep WebXR's axes.

import type { Camera, Observation, Quaternion, Vector3 } from "./api.gen.js";
import { areaAverage, grayFromRgba } from "./pixels.js";
import { conjugate, plain, product, rotate, type XrPose } from "./poses.js";
import type { Init } from "./transport.js";

/** A camera in pixels. (0, 0) is the top left corner of the image. */
export interface Intrinsics {
  width: number;
  height: number;
  fx: number;
  fy: number;
  cx: number;
  cy: number;
  /** Lens distortion in OpenCV's order: k1, k2, p1, p2, and optionally k3, or k3 to k6. Unset means none. */
  distortion?: ArrayLike<number> | undefined;
}

/** How a phone's screen is turned. In `landscape-left` the phone's top is on the left, and the sensor's image is upright. */
export type PhoneOrientation = "portrait" | "landscape-left" | "portrait-upside-down" | "landscape-right";

/** One image of a tracked camera. */
export interface Frame {
  /** 8-bit gray, row by row from the top, without padding. It is sent with at most 640 pixels a side. */
  pixels: Uint8Array;
  /** The same image, if it is encoded already: see `toJpeg`. */
  jpeg?: Uint8Array | undefined;
  camera: Intrinsics;
  /** The camera when the image was taken: `XRView.transform`. */
  pose: XrPose;
  /**
   * Only if the image is the sensor's while `pose` turns with the screen, as ARCore's `getDisplayOrientedPose`
   * does. Leave it out in WebXR, where both turn.
   */
  screenOrientation?: PhoneOrientation | undefined;
}

/**
 * A frame without pixels, which is sent as it is. `jpeg` is baseline, gray or color,
 * of the camera's size, and has at most 1 MiB. Its EXIF orientation is ignored.
 */
export interface JpegFrame extends Omit<Frame, "pixels" | "jpeg"> {
  pixels?: undefined;
  jpeg: Uint8Array;
}

export type AnyFrame = Frame | JpegFrame;

/** What `frameFromView` reads of an `XRView`. */
export interface XrCameraView {
  transform: XrPose;
  projectionMatrix: ArrayLike<number>;
  camera?: { width: number; height: number } | null | undefined;
}

const HALF_TURN_ABOUT_X: Quaternion = { x: 1, y: 0, z: 0, w: 0 };
const DOWN: Vector3 = { x: 0, y: -1, z: 0 };
/** From the display's pose to the sensor's, about the camera's z. */
const SENSOR_TURNS_DEG = new Map<PhoneOrientation, number>([
  ["portrait", -90], ["landscape-left", 0], ["portrait-upside-down", 90], ["landscape-right", 180],
]);
/** What a node accepts. */
const JPEG_BYTES_MAX = 1 << 20;
const SIDE_PX_MIN = 48;
export const SHRUNK_SIDE_PX = 640;

/** The intrinsics of an image of this size that shows what `XRView.projectionMatrix` does. */
export function intrinsicsFromProjection(matrix: ArrayLike<number>, width: number, height: number): Intrinsics {
  const at = (index: number): number => matrix[index] ?? NaN;
  const [fx, fy] = [(at(0) * width) / 2, (at(5) * height) / 2];
  return { width, height, fx, fy, cx: ((1 - at(8)) * width) / 2, cy: ((1 + at(9)) * height) / 2 };
}

/** A shrunk frame from a view of WebXR, and what `gl.readPixels` reads from the whole of its `getCameraImage`. */
export function frameFromView(view: XrCameraView, rgba: ArrayLike<number>, longerSidePx = SHRUNK_SIDE_PX): Frame {
  if (!view.camera) throw new TypeError("the view has no camera: request the feature camera-access");
  const camera = intrinsicsFromProjection(view.projectionMatrix, view.camera.width, view.camera.height);
  return shrink({ pixels: grayFromRgba(rgba, camera.width, "bottom-up"), camera, pose: plain(view.transform) }, longerSidePx);
}

/** The frame with a longer side of at most `longerSidePx`, and the intrinsics of that size. */
export function shrink(frame: Frame, longerSidePx = SHRUNK_SIDE_PX): Frame {
  checkSize(frame);
  if (!Number.isInteger(longerSidePx) || longerSidePx < 1) throw new RangeError(`longerSidePx must be a positive integer, not ${longerSidePx}`);
  const { camera, pose, screenOrientation } = frame;
  const [small, step] = shrunkCamera(camera, longerSidePx);
  if (step <= 1) return frame;
  return { pixels: areaAverage(frame.pixels, camera.width, step, small.width, small.height), camera: small, pose, screenOrientation };
}

/** The intrinsics with this longer side, and how many of the old pixels a new one spans. */
export function shrunkCamera(camera: Intrinsics, longerSidePx: number): [Intrinsics, number] {
  const longer = Math.max(camera.width, camera.height);
  // One scale for both axes: less than a pixel is cut from the right or the bottom.
  const scaled = (length: number): number => (length * longerSidePx) / longer;
  const [width, height] = [Math.floor(scaled(camera.width)), Math.floor(scaled(camera.height))];
  const [fx, fy, cx, cy] = [scaled(camera.fx), scaled(camera.fy), scaled(camera.cx), scaled(camera.cy)];
  return [{ width, height, fx, fy, cx, cy, distortion: camera.distortion }, longer / longerSidePx];
}

export function checkSize({ pixels, camera: { width, height } }: Frame): void {
  if (pixels.length === width * height) return;
  const hint = pixels.length === 4 * width * height ? ": convert RGBA with grayFromRgba" : "";
  throw new RangeError(`a gray frame of ${width} x ${height} has ${width * height} bytes, not ${pixels.length}${hint}`);
}

function cameraOf({ width, height, fx, fy, cx, cy, distortion }: Intrinsics): Init<Camera> {
  const terms = Array.from(distortion ?? []);
  if (![0, 4, 5, 8].includes(terms.length)) throw new RangeError(`distortion must have 4, 5 or 8 numbers, not ${terms.length}`);
  if (terms.length === 5) terms.push(0, 0, 0);
  const model = terms.length === 0 ? "PINHOLE" : terms.length === 4 ? "OPENCV" : "FULL_OPENCV";
  return { model, width, height, params: [fx, fy, cx, cy, ...terms] };
}

/** The orientation that fits the image, with the API's camera axes. */
export function cameraOrientation(pose: XrPose, screenOrientation: PhoneOrientation | undefined): Quaternion {
  const degrees = SENSOR_TURNS_DEG.get(screenOrientation ?? "landscape-left");
  if (degrees === undefined) throw new RangeError(`screenOrientation must be one of ${[...SENSOR_TURNS_DEG.keys()].join(", ")}`);
  const half = (degrees * Math.PI) / 360;
  return product(product(pose.orientation, { x: 0, y: 0, z: Math.sin(half), w: Math.cos(half) }), HALF_TURN_ABOUT_X);
}

/** All but the image. */
export function bareObservation({ camera, pose, screenOrientation }: AnyFrame): Init<Observation> {
  const orientation = cameraOrientation(pose, screenOrientation);
  const gravity = rotate(conjugate(orientation), DOWN);
  return { camera: cameraOf(camera), trackingFromCamera: { position: plain(pose).position, orientation }, gravity };
}

/** As `shrink`, but leaves a JPEG without pixels as it is, and no side shorter than a node accepts. */
export function shrinkToSend(frame: AnyFrame, longerSidePx: number): AnyFrame {
  return frame.pixels ? shrink(frame, sideToSend(frame.camera, longerSidePx)) : frame;
}

/** `longerSidePx`, or more if the other side would be shorter than a node accepts. */
export function sideToSend({ width, height }: Intrinsics, longerSidePx: number): number {
  const least = Math.ceil((SIDE_PX_MIN * Math.max(width, height)) / Math.min(width, height));
  return least > longerSidePx && Number.isFinite(least) ? least : longerSidePx;
}

/** A checked copy of at most 640 pixels a side, which shares no buffer with the frame. */
export function copyToSend(given: AnyFrame): AnyFrame {
  return checkedCopy(given, SHRUNK_SIDE_PX);
}

export function checkedCopy(given: AnyFrame, longerSidePx: number): AnyFrame {
  bareObservation(given);
  const { pixels, jpeg, camera, pose, screenOrientation } = shrinkToSend(given, longerSidePx);
  if (jpeg && (jpeg[0] !== 0xff || jpeg[1] !== 0xd8)) throw new RangeError("jpeg must be the bytes of a JPEG file");
  if (jpeg && jpeg.length > JPEG_BYTES_MAX) throw new RangeError(`jpeg must have at most ${JPEG_BYTES_MAX} bytes, not ${jpeg.length}`);
  const rest = { camera: { ...camera, distortion: camera.distortion && Array.from(camera.distortion) }, pose: plain(pose), screenOrientation };
  if (pixels) return { ...rest, pixels: new Uint8Array(pixels), jpeg: jpeg && new Uint8Array(jpeg) };
  if (!(jpeg as unknown)) throw new TypeError("a frame needs pixels or jpeg");
  return { ...rest, jpeg: new Uint8Array(jpeg) };
}
