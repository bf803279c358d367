import type { Vector3 } from "./api.gen.js";
import { compose, distance, fromTransform, inverse, plain, type XrPose } from "./poses.js";

/** An anchor of the AR platform, such as an `XRAnchor`. */
export interface PlatformAnchor {
  delete: () => void;
}

interface Held<Anchor> {
  /** In the anchored space. */
  pose: XrPose;
  /** Unset until the platform has created it, and if it has refused. */
  anchor?: Anchor | undefined;
  /** After a refusal, the call of `hold` that may ask again. */
  retryAt?: number;
}

/** One anchor serves all points within this distance. */
const REACH_M = 0.5;
/** Each costs the platform CPU time. */
const ANCHORS_MAX = 16;
/** After a refusal, `hold` waits for so many of its calls. */
const RETRY_CALLS = 30;

/**
 * Coordinates that stay with the room when the tracker corrects itself, because they follow the nearest anchor of the AR platform.
 * Give captures and resolvers their poses in it. Without anchors it equals the session's reference space.
 */
export class AnchoredSpace<Anchor extends PlatformAnchor> {
  private spaceFromSession = fromTransform({});
  private held: Held<Anchor>[] = [];
  private holdCalls = 0;

  fromSession(pose: XrPose): XrPose {
    return compose(this.spaceFromSession, pose);
  }

  toSession(pose: XrPose): XrPose {
    return compose(inverse(this.spaceFromSession), pose);
  }

  /** Call it first in every frame. `camera` and what `locate` returns are in the session's reference space. */
  update(camera: XrPose, locate: (anchor: Anchor) => XrPose | undefined): void {
    const located = this.held.flatMap((held) => {
      const inSession = held.anchor && locate(held.anchor);
      return inSession ? { held, inSession, distanceM: distance(inSession.position, camera.position) } : [];
    });
    const [nearest, ...others] = located.sort((a, b) => a.distanceM - b.distanceM);
    if (nearest) this.spaceFromSession = compose(nearest.held.pose, inverse(nearest.inSession));
    // So the space does not jump when another anchor becomes the nearest.
    for (const { held, inSession } of others) held.pose = this.fromSession(inSession);
  }

  /**
   * Keeps anchors at the first 16 of these points of this space, and deletes the oldest beyond 16. Call it in every frame, with the user's tap and
   * the anchors that were found. `create` gets a pose in the session's reference space. If it rejects, it is asked again 30 calls later.
   */
  hold(points: Vector3[], create: (pose: XrPose) => Promise<Anchor> | undefined): void {
    this.holdCalls += 1;
    this.held = this.held.filter(({ retryAt = Infinity }) => this.holdCalls < retryAt);
    for (const position of points.slice(0, ANCHORS_MAX)) {
      if (this.held.some(({ pose }) => distance(pose.position, position) < REACH_M)) continue;
      const held: Held<Anchor> = { pose: plain({ position, orientation: this.spaceFromSession.orientation }) };
      if (this.held.push(held) > ANCHORS_MAX) this.held.shift()?.anchor?.delete();
      create(this.toSession(held.pose))?.then((anchor) => {
        if (this.held.includes(held)) held.anchor = anchor;
        else anchor.delete();
      }, () => (held.retryAt = this.holdCalls + RETRY_CALLS));
    }
  }

  /** Deletes all anchors. Call it when the reference space is reset. */
  reset(): void {
    for (const { anchor } of this.held.splice(0)) anchor?.delete();
    this.spaceFromSession = fromTransform({});
  }
}
