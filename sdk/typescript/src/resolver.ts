import type { Anchor, LocalizeMiss, LocalizeRequest } from "./api.gen.js";
import type { Client } from "./client.js";
import { type Frame, fromTransform, observationOf, plain, type XrPose } from "./frames.js";
import type { CallOptions, Init } from "./transport.js";

/** Where to look: `anchors`, `position` or `radio`, and a `filter`. */
export type ResolverQuery = Omit<Init<LocalizeRequest>, "observation">;

/** An anchor that was found. */
export interface Resolved {
  anchor: Anchor;
  /** Where to draw it, in the reference space of the frames. */
  pose: XrPose;
  /** The keypoints that agree with the pose. */
  inliers: number;
}

/** A frame is sent if the camera has moved or turned this much since the last one, or after this time. */
const KEYFRAME_M = 0.1;
const KEYFRAME_RAD = (10 * Math.PI) / 180;
const KEYFRAME_MS = 2000;
/** Results that are kept of each anchor. Older ones go, so that the pose follows the tracker's drift. */
const RESULTS_KEPT = 5;

/** Finds anchors in the frames of one tracking session. Make one with `Client.resolver`. */
export class Resolver {
  /** Why the last frame that was sent showed no other anchor. */
  misses: LocalizeMiss[] = [];
  private readonly results = new Map<string, Resolved[]>();
  private lastSent: { pose: XrPose; time: number } | undefined;
  private isBusy = false;

  constructor(private readonly client: Client, private readonly query: ResolverQuery) {}

  /** Of each anchor found so far, the best of its last five trusted results. */
  get anchors(): Resolved[] {
    return [...this.results.values()].map((last) => last.reduce((best, next) => (next.inliers >= best.inliers ? next : best)));
  }

  /** Whether `add` would send a frame with this pose. Ask before reading pixels from the GPU. */
  wants({ position: p, orientation: q }: XrPose): boolean {
    if (this.isBusy) return false;
    if (!this.lastSent || performance.now() - this.lastSent.time >= KEYFRAME_MS) return true;
    const { position: p0, orientation: q0 } = this.lastSent.pose;
    const cosine = Math.abs(q.x * q0.x + q.y * q0.y + q.z * q0.z + q.w * q0.w);
    return Math.hypot(p.x - p0.x, p.y - p0.y, p.z - p0.z) >= KEYFRAME_M || cosine <= Math.cos(KEYFRAME_RAD / 2);
  }

  /** Localizes the frame if `wants` says so, and returns `anchors`. The pixels are copied at once. */
  async add(frame: Frame, options?: CallOptions): Promise<Resolved[]> {
    if (!this.wants(frame.pose)) return this.anchors;
    const request = { ...this.query, observation: observationOf(frame) };
    const pose = plain(frame.pose);
    this.isBusy = true;
    try {
      const { anchors, misses } = await this.client.call("Localize", request, options);
      [this.misses, this.lastSent] = [misses, { pose, time: performance.now() }];
      for (const { anchor, trackingFromAnchor, trusted, inlierKeypoints } of anchors) {
        if (!trusted || !anchor || !trackingFromAnchor) continue;
        const result = { anchor, pose: fromTransform(trackingFromAnchor), inliers: inlierKeypoints.length };
        this.results.set(anchor.id, [...(this.results.get(anchor.id) ?? []), result].slice(-RESULTS_KEPT));
      }
      return this.anchors;
    } finally {
      this.isBusy = false;
    }
  }
}
