// Decides whether the poses of a session still fit the earlier ones. The positions raise a doubt, and the next image settles it.

import type { Vector3 } from "./api.gen.js";
import type { AnyFrame, Frame } from "./frames.js";
import { BASELINE_M_MIN, checkParallax } from "./parallax.js";
import { difference, distance } from "./poses.js";

/** A step is as expected if it ends within this distance. */
const STEP_TOLERANCE_M = 0.04;
/** A walk that misses its velocity by more is in strong doubt, even if the step looks like a stop or like the step before. */
const VELOCITY_TOLERANCE_M = 0.08;
/** Longer steps are an emulator's or a recording's, whose times say little. */
const WALK_STEP_M_MAX = 0.12;
const STILL_M_MAX = 0.001;
/** A fast display repeats a position for up to this long, if a camera at 30 Hz drops two frames. */
const REPEAT_MS_MAX = 110;
const RECENT_FRAMES_MAX = 8;
const ZERO: Vector3 = { x: 0, y: 0, z: 0 };

export class Continuity {
  /** A `weak` doubt, as after a stalled frame, is a jump only if the images say so. A `strong` one is a jump unless they refute it. */
  doubt: "none" | "weak" | "strong" = "none";
  /** The images have shown the direction of a doubted step. Its length will show after the next step. */
  isUnconfirmed = false;
  private last: { position: Vector3; timeMs: number } | undefined;
  /** The last step that moved the camera. Its duration is infinite once the camera stands. */
  private step = ZERO;
  private stepMs = Infinity;
  /** Whether that step may be a jump, and so gives no velocity to rely on. */
  private isStepDoubted = false;
  private recent: Frame[] = [];

  /** Takes the next position, or none while tracking is lost. Returns whether that raises a doubt. */
  advance(position: Vector3 | undefined, timeMs: number): boolean {
    const { last } = this;
    if (position && last && this.isWalking() && timeMs - last.timeMs < REPEAT_MS_MAX && distance(position, last.position) < STILL_M_MAX) return false;
    if (position) this.last = { position, timeMs };
    if (!last) return false;
    const doubt = position ? this.takeStep(difference(position, last.position), timeMs - last.timeMs) : "strong";
    this.isStepDoubted = doubt === "strong";
    if (doubt !== "none" && this.doubt !== "strong") this.doubt = doubt;
    return doubt !== "none";
  }

  /** Settles the doubt, and returns whether the frame fits the earlier ones. With `isFinal`, nothing may stay unconfirmed. */
  accepts(frame: AnyFrame, isFinal: boolean): boolean {
    const fits = this.fits(frame) && !(isFinal && this.isUnconfirmed);
    if (!fits) [this.recent, this.isUnconfirmed] = [[], false];
    if (frame.pixels && this.last) this.recent = [...this.recent, frame].slice(-RECENT_FRAMES_MAX);
    this.doubt = "none";
    return fits;
  }

  private isWalking(): boolean {
    return this.stepMs < Infinity && distance(this.step, ZERO) < WALK_STEP_M_MAX;
  }

  private takeStep(step: Vector3, stepMs: number): Continuity["doubt"] {
    const [before, share, wasWalking] = [this.step, stepMs / this.stepMs, this.isWalking()];
    if (distance(step, ZERO) < STILL_M_MAX) {
      this.stepMs = Infinity;
      return "none";
    }
    [this.step, this.stepMs] = [step, stepMs];
    const equals = (expected: Vector3): boolean => distance(step, expected) < STEP_TOLERANCE_M;
    const missM = distance(step, { x: share * before.x, y: share * before.y, z: share * before.z });
    if (wasWalking && !this.isStepDoubted && missM > VELOCITY_TOLERANCE_M) return "strong";
    const keepsVelocity = missM < STEP_TOLERANCE_M;
    if (keepsVelocity && equals(before)) return "none";
    return keepsVelocity || equals(before) || equals(ZERO) ? "weak" : "strong";
  }

  private fits(frame: AnyFrame): boolean {
    const hasMoved = this.recent.every(({ pose }) => distance(pose.position, frame.pose.position) >= BASELINE_M_MIN);
    const mustConfirm = this.isUnconfirmed && hasMoved;
    if (this.doubt === "none" && !mustConfirm) return true;
    const parallax = frame.pixels ? checkParallax(this.recent, frame, mustConfirm) : "unknown";
    if (mustConfirm) {
      this.isUnconfirmed = false;
      return parallax === "fits";
    }
    if (this.doubt === "weak") return parallax !== "wrong_length";
    this.isUnconfirmed ||= parallax === "direction_fits";
    return parallax === "fits" || parallax === "direction_fits";
  }
}
