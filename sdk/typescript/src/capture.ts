// Picks the frames for hosting from their poses.
//
// Invariant: the frames fit one request to build a map, also as raw pixels in JSON. Only JPEG files of over 780 kB each can
// exceed that. `sdk/traces` specifies the rules for all SDKs.

import type { Vector3 } from "./api.gen.js";
import { Continuity } from "./continuity.js";
import { type AnyFrame, cameraOrientation, copyToSend, type Frame, shrinkToSend } from "./frames.js";
import { conjugate, difference, plain, rotate, type XrPose } from "./poses.js";
import { isNear } from "./schedule.js";
import { sessionFile } from "./session.js";

/** What the user should do next. */
export type CaptureHint = "look_at_anchor" | "move_sideways" | "done";

export interface CaptureOptions {
  /** With `false` it keeps only frames that show the anchor, so that less of the room is sent. */
  surroundings?: boolean | undefined;
}

/** Seen from the anchor, the frames of the arc are at least this far apart. */
const STEP_DEG = 3;
const ARC_FRAMES_MAX = 16;
const ARC_FRAMES_ENOUGH = 8;
const ARC_DEG_ENOUGH = 30;
/** A frame of the surroundings is this far from the last kept frame, or turned this much. */
const SURROUNDINGS_STEP_M = 0.15;
const SURROUNDINGS_STEP_DEG = 10;
const SURROUNDINGS_MAX = 48;
const SURROUNDINGS_ENOUGH = 24;
/** Until the anchor is placed, tracked frames are this far apart: most users never host. */
const UNPLACED_INTERVAL_MS = 350;
/** In Base64, this leaves 110 kB of a message for the poses and the anchor. */
const BYTES_MAX = 12_500_000;
const SIDE_STEP_PX = 16;

interface KeptFrame {
  frame: AnyFrame;
  /** Towards the anchor, for a frame of the arc. */
  direction?: Vector3 | undefined;
  /** A later image must still show that no jump came before it. */
  isUnconfirmed?: boolean | undefined;
}

type Lens = Pick<Frame, "camera" | "screenOrientation">;
/** Stands for the camera until the first frame: 30° to each side. */
const USUAL_LENS: Lens = { camera: { width: 2, height: 2, fx: Math.sqrt(3), fy: Math.sqrt(3), cx: 1, cy: 1 } };

/**
 * Picks the frames for `Client.host`. Start it before the user places the anchor.
 *
 * It keeps up to 16 frames on an arc around the anchor: a further one must widen the arc, and replaces the one that adds least.
 * Of the other frames it keeps one after each 15 cm or 10°, the newest 48. With these surroundings, the anchor is also found
 * from elsewhere in the room.
 */
export class Capture {
  private at: Vector3 | undefined;
  private readonly surroundingsMax: number;
  private kept: KeptFrame[] = [];
  private lens = USUAL_LENS;
  private isInView = false;
  /** Whether a frame of the surroundings was dropped for lack of space. */
  private isFull = false;
  private stage: "open" | "needs_rescan" | "ended" = "open";
  private continuity = new Continuity();
  private interruptionCount = 0;
  /** Whether all that is in doubt happened before the anchor was placed. */
  private isAnchorNewer = false;
  /** The time that `track` got last, and what that was at the last frame that was wanted and added. */
  private timeMs = NaN;
  private addedMs = NaN;

  /** `at` is where the user put the anchor. Or call `place` later. */
  constructor(at?: XrPose, { surroundings = true }: CaptureOptions = {}) {
    this.at = at && plain(at).position;
    this.surroundingsMax = surroundings ? SURROUNDINGS_MAX : 0;
  }

  /** Those of the arc and of the surroundings, in the order of time. */
  get frames(): AnyFrame[] {
    return this.kept.flatMap(({ frame, isUnconfirmed }) => (isUnconfirmed ? [] : frame));
  }

  /** From 0 to 1, which takes 8 frames on an arc of 30°. The surroundings do not count. */
  get progress(): number {
    const arc = this.arc();
    return Math.min(1, arc.length / ARC_FRAMES_ENOUGH, arcDeg(arc) / ARC_DEG_ENOUGH);
  }

  /** For the pose that `wants` or `add` got last. */
  get hint(): CaptureHint {
    if (this.progress === 1) return "done";
    return this.isInView ? "move_sideways" : "look_at_anchor";
  }

  /** Whether the user should walk and look around: it has fewer than 24 frames of the surroundings, and takes more. */
  get needsSurroundings(): boolean {
    return this.stage !== "ended" && !this.isFull && this.surroundings().length < Math.min(SURROUNDINGS_ENOUGH, this.surroundingsMax);
  }

  /** How often it was interrupted. When this grows, refresh the session's resolvers. */
  get interruptions(): number {
    return this.interruptionCount;
  }

  /** Whether an interruption has dropped the anchor. Ask the user to place it again. */
  get needsRescan(): boolean {
    return this.stage === "needs_rescan";
  }

  /** Whether tracking may have jumped, and the next image will decide. Create no link meanwhile. */
  get suspectsJump(): boolean {
    return this.continuity.doubt === "strong";
  }

  /** Sets where the user put the anchor. If it is moved, frames that no longer fit its arc become surroundings. */
  place(at: XrPose): void {
    if (this.stage === "ended") this.clear();
    [this.isAnchorNewer, this.at, this.stage] = [true, plain(at).position, "open"];
    for (const kept of this.kept.splice(0)) this.kept.push(kept.direction ? { ...this.classify(kept.frame), isUnconfirmed: kept.isUnconfirmed } : kept);
    this.trim();
  }

  /**
   * Call it for every frame of a live session, before `wants`, with the frame's time on a steady clock. While tracking is lost, give no pose.
   *
   * After a loss or a jump of the position, the capture wants an image. It is interrupted unless that shows the pose to be right.
   * Until the anchor is placed, it wants at most three images a second.
   */
  track(pose: XrPose | undefined, timeMs: number): void {
    this.timeMs = timeMs;
    if (this.continuity.advance(pose && plain(pose).position, timeMs)) this.isAnchorNewer = false;
  }

  /**
   * Call it if later poses may not fit the earlier ones. With a complete arc, the capture keeps its frames and takes no more: host them
   * with the pose that `place` got. Otherwise it drops its frames and its anchor.
   */
  interrupt(): void {
    this.continuity = new Continuity();
    this.dropOneSide(false);
  }

  /** Whether `add` has a use for a frame with this pose. Ask before reading pixels from the GPU. */
  wants(pose: XrPose): boolean {
    return this.takes(pose) || (this.continuity.doubt !== "none" && !this.isPaused());
  }

  /** Keeps a copy of the frame if it adds to the arc or the surroundings, and returns whether it did. */
  add(frame: AnyFrame): boolean {
    this.lens = { camera: { ...frame.camera }, screenOrientation: frame.screenOrientation };
    if (!this.wants(frame.pose)) return false;
    const copy = copyToSend(frame);
    if (!this.continuity.accepts(copy, this.isAnchorNewer)) this.dropOneSide(this.isAnchorNewer);
    const [{ isUnconfirmed }, isTaken] = [this.continuity, this.takes(frame.pose)];
    for (const kept of this.kept) kept.isUnconfirmed &&= isUnconfirmed;
    [this.addedMs, this.isAnchorNewer] = [this.timeMs, false];
    if (!isTaken) return false;
    this.kept.push({ ...this.classify(copy), isUnconfirmed });
    const arc = this.arc();
    if (arc.length > ARC_FRAMES_MAX) {
      const dropped = arc[leastUseful(arc)];
      this.kept = this.kept.filter(({ direction }) => direction !== dropped);
    }
    this.trim();
    return true;
  }

  /** `frames` as the file for `anchorhold localize --session`. It holds the images. */
  record(): string {
    return sessionFile(this.frames);
  }

  private dropOneSide(isBeforeAnchor: boolean): void {
    this.interruptionCount += 1;
    this.kept = this.kept.filter(({ isUnconfirmed }) => !isUnconfirmed);
    if (this.at && !isBeforeAnchor) this.stage = this.progress === 1 ? "ended" : "needs_rescan";
    if (this.stage === "needs_rescan") this.at = undefined;
    if (this.stage !== "ended") this.clear();
  }

  private clear(): void {
    [this.kept, this.isFull, this.isInView] = [[], false, false];
  }

  private isPaused(): boolean {
    const waitedMs = this.timeMs - this.addedMs;
    return !this.at && waitedMs >= 0 && waitedMs < UNPLACED_INTERVAL_MS;
  }

  private takes(pose: XrPose): boolean {
    const direction = this.direction(this.lens, pose);
    this.isInView = direction !== undefined;
    return this.stage !== "ended" && !this.isPaused() && (this.arcTakes(direction) || this.surroundingsTake(pose));
  }

  private arc(): Vector3[] {
    return this.kept.flatMap(({ direction }) => direction ?? []);
  }

  private surroundings(): KeptFrame[] {
    return this.kept.filter(({ direction }) => !direction);
  }

  /** From a camera to the anchor, if that is in its image. */
  private direction({ camera: { width, height, fx, fy, cx, cy }, screenOrientation }: Lens, pose: XrPose): Vector3 | undefined {
    if (!this.at) return undefined;
    const towards = difference(this.at, pose.position);
    const { x, y, z } = rotate(conjugate(cameraOrientation(pose, screenOrientation)), towards);
    const [column, row] = [(fx * x) / z + cx, (fy * y) / z + cy];
    return z > 0 && column >= 0 && column <= width && row >= 0 && row <= height ? towards : undefined;
  }

  private arcTakes(direction: Vector3 | undefined): boolean {
    const arc = this.arc();
    if (!direction || arc.some((other) => angleDeg(other, direction) < STEP_DEG)) return false;
    return arc.length < ARC_FRAMES_MAX || arcDeg([...arc, direction]) > arcDeg(arc);
  }

  private surroundingsTake(pose: XrPose): boolean {
    const isClose = (other: XrPose): boolean => isNear(other, pose, SURROUNDINGS_STEP_M, SURROUNDINGS_STEP_DEG);
    const last = this.kept.at(-1);
    // A pose that is not finite is not close to itself.
    return this.surroundingsMax > 0 && isClose(pose) && !(last && isClose(last.frame.pose));
  }

  private classify(frame: AnyFrame): KeptFrame {
    const direction = this.direction(frame, frame.pose);
    return this.arcTakes(direction) ? { frame, direction } : { frame: forSurroundings(frame) };
  }

  /** Drops the oldest surroundings until the frames fit a request. */
  private trim(): void {
    for (const oldest of this.surroundings()) {
      const bytes = this.kept.reduce((sum, { frame: { pixels, jpeg } }) => sum + Math.max(pixels?.length ?? 0, jpeg?.length ?? 0), 0);
      if (this.surroundings().length <= this.surroundingsMax && bytes <= BYTES_MAX) return;
      this.kept.splice(this.kept.indexOf(oldest), 1);
      this.isFull = true;
    }
  }
}

/** Shrinks a frame until 48 of it fit beside 16 of its present size. */
function forSurroundings(frame: AnyFrame): AnyFrame {
  const pixels = frame.pixels?.length ?? 0;
  const allowed = Math.floor(Math.max(BYTES_MAX - ARC_FRAMES_MAX * pixels, 0) / SURROUNDINGS_MAX);
  if (pixels <= allowed) return frame;
  const sidePx = Math.max(frame.camera.width, frame.camera.height) * Math.sqrt(allowed / pixels);
  return shrinkToSend(frame, Math.floor(sidePx / SIDE_STEP_PX) * SIDE_STEP_PX);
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
