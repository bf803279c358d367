import type { Vector3 } from "./api.gen.js";
import { type AnyFrame, cameraOrientation, copyToSend, type Frame } from "./frames.js";
import { conjugate, difference, plain, rotate, type XrPose } from "./poses.js";
import { sessionFile } from "./session.js";

/** What the user should do next. */
export type CaptureHint = "look_at_anchor" | "move_sideways" | "done";

/** Seen from the anchor, kept frames are at least this far apart. */
const STEP_DEG = 3;
const FRAMES_MAX = 16;
const FRAMES_ENOUGH = 8;
const ARC_DEG_ENOUGH = 30;

type Lens = Pick<Frame, "camera" | "screenOrientation">;
/** Stands for the camera until the first frame: 30° to each side. */
const USUAL_LENS: Lens = { camera: { width: 2, height: 2, fx: Math.sqrt(3), fy: Math.sqrt(3), cx: 1, cy: 1 } };

/**
 * Picks the frames for `Client.host`, from their poses alone, while the user moves around the anchor.
 * It keeps at most 16: a further one must widen the arc, and replaces the one that adds least.
 */
export class Capture {
  private readonly at: Vector3;
  private readonly kept: AnyFrame[] = [];
  private lens = USUAL_LENS;
  private isInView = false;

  /** `at` is where the user put the anchor. */
  constructor(at: XrPose) {
    this.at = plain(at).position;
  }

  /** In the order of time. */
  get frames(): AnyFrame[] {
    return [...this.kept];
  }

  /** From 0 to 1, which takes 8 frames on an arc of 30°. */
  get progress(): number {
    return Math.min(1, this.kept.length / FRAMES_ENOUGH, arcDeg(this.directions()) / ARC_DEG_ENOUGH);
  }

  /** For the pose that `wants` or `add` got last. */
  get hint(): CaptureHint {
    if (this.progress === 1) return "done";
    return this.isInView ? "move_sideways" : "look_at_anchor";
  }

  /** Whether `add` would keep a frame with this pose. Ask before reading pixels from the GPU. */
  wants(pose: XrPose): boolean {
    const { width, height, fx, fy, cx, cy } = this.lens.camera;
    const turn = conjugate(cameraOrientation(pose, this.lens.screenOrientation));
    const { x, y, z } = rotate(turn, difference(this.at, pose.position));
    const [column, row] = [(fx * x) / z + cx, (fy * y) / z + cy];
    this.isInView = z > 0 && column >= 0 && column <= width && row >= 0 && row <= height;
    const [kept, next] = [this.directions(), difference(pose.position, this.at)];
    if (!this.isInView || kept.some((other) => angleDeg(other, next) < STEP_DEG)) return false;
    return kept.length < FRAMES_MAX || arcDeg([...kept, next]) > arcDeg(kept);
  }

  /** Keeps a copy of the frame if `wants` says so, and returns whether it did. */
  add(frame: AnyFrame): boolean {
    this.lens = { camera: { ...frame.camera }, screenOrientation: frame.screenOrientation };
    if (!this.wants(frame.pose)) return false;
    this.kept.push(copyToSend(frame));
    if (this.kept.length > FRAMES_MAX) this.kept.splice(leastUseful(this.directions()), 1);
    return true;
  }

  /** `frames` as the file for `anchorhold localize --session`. It holds the images. */
  record(): string {
    return sessionFile(this.kept);
  }

  private directions(): Vector3[] {
    return this.kept.map(({ pose }) => difference(pose.position, this.at));
  }
}

function angleDeg(a: Vector3, b: Vector3): number {
  const sine = Math.hypot(a.y * b.z - a.z * b.y, a.z * b.x - a.x * b.z, a.x * b.y - a.y * b.x);
  return (Math.atan2(sine, a.x * b.x + a.y * b.y + a.z * b.z) * 180) / Math.PI;
}

function arcDeg(directions: Vector3[]): number {
  return Math.max(0, ...directions.flatMap((a, index) => directions.slice(0, index).map((b) => angleDeg(a, b))));
}

/** The index of the direction that is nearest to two others, and is no end of the arc. */
function leastUseful(directions: Vector3[]): number {
  const arc = arcDeg(directions);
  const gaps = directions.map((a) => {
    // The first angle is that to itself.
    const angles = directions.map((b) => angleDeg(a, b)).sort((x, y) => x - y);
    return angles.includes(arc) ? Infinity : (angles[1] ?? 0) + (angles[2] ?? 0);
  });
  return gaps.indexOf(Math.min(...gaps));
}
