// Decides which of an anchor's trusted results is drawn.
//
// Invariants: one result that contradicts the drawn pose never moves it, two in a row that agree do, and so does the
// first result in another map.

import type { Anchor } from "./api.gen.js";
import { angleDeg, distance, type XrPose } from "./poses.js";

/** An anchor that was found. */
export interface Resolved {
  anchor: Anchor;
  /** Where to draw it, in the reference space of the frames. */
  pose: XrPose;
  /** The keypoints that agree with the pose. */
  inliers: number;
}

/** A result is `doubted` if it is the first to contradict the drawn pose. */
export type Change = "kept" | "doubted" | "jumped";

/** Results that are kept. Older ones have drifted. */
const RESULTS_KEPT = 5;
/** Two results contradict each other beyond this share of the viewing distance, within these bounds, or beyond this angle. */
const AGREEMENT_SHARE = 0.05;
const AGREEMENT_M_MIN = 0.02;
const AGREEMENT_M_MAX = 0.2;
const AGREEMENT_DEG = 3;

export class Track {
  /** The last result, if it contradicts the drawn pose. */
  doubted: Resolved | undefined;
  /** Another anchor has shown that tracking jumped since this one was last seen. */
  isStale = false;
  /** The newest first. */
  private kept: [Resolved, ...Resolved[]];

  /** `frame` is the number of the frame that gave the last kept result, and `distanceM` its distance from the anchor. */
  constructor(result: Resolved, public frame: number, public distanceM: number) {
    this.kept = [result];
  }

  /** The kept result with the most inliers; of equal ones, the newest. */
  get drawn(): Resolved {
    return this.kept.reduce((best, next) => (next.inliers > best.inliers ? next : best));
  }

  add(result: Resolved, frame: number, distanceM: number): Change {
    const meters = Math.min(Math.max(AGREEMENT_SHARE * distanceM, AGREEMENT_M_MIN), AGREEMENT_M_MAX);
    /** Above 1, two results contradict each other. */
    const gap = ({ pose: a }: Resolved, { pose: b }: Resolved): number =>
      Math.max(angleDeg(a.orientation, b.orientation) / AGREEMENT_DEG, distance(a.position, b.position) / meters);
    const [drawn, last] = [this.drawn, this.doubted ?? this.kept[0]];
    const [off, step] = [gap(result, drawn), gap(result, last)];
    const isConfirmed = this.doubted !== undefined && off > 1 && step <= 1;
    let [older, hasJumped]: [Resolved[], boolean] = [this.kept.slice(0, RESULTS_KEPT - 1), false];
    if (result.anchor.featureMap?.sha256 !== drawn.anchor.featureMap?.sha256) {
      older = [];
    } else if (isConfirmed || 2 * step < Math.min(off, gap(last, drawn))) {
      // Drift shows as two results that are much closer to each other than to the drawn one.
      [older, hasJumped] = [[last], off > 1 && !this.isStale];
    } else if (off > 1) {
      const isFirst = !this.doubted;
      this.doubted = result;
      return isFirst ? "doubted" : "kept";
    }
    [this.kept, this.doubted, this.isStale, this.frame, this.distanceM] = [[result, ...older], undefined, false, frame, distanceM];
    return hasJumped ? "jumped" : "kept";
  }
}
