// What a resolver has found. Linked anchors are placed from their links, so they move with their neighbor.

import type { Anchor, LocalizeResponse } from "./api.gen.js";
import { compose, distance, fromOffset, fromTransform, inverse, poseByLink, type XrPose } from "./poses.js";
import type { Outcome } from "./schedule.js";
import { type Change, type Resolved, Track } from "./track.js";

/** An untrusted pose with this many inliers shows that the anchor is close. */
const SIGHTED_INLIERS_MIN = 25;
/** A first pose with fewer inliers may be several percent off. */
const STRONG_INLIERS_MIN = 100;

/** An anchor that is placed by a link from or to one that was found. */
export interface Linked {
  anchor: Anchor;
  /** Where to draw it, in the reference space of the frames. */
  pose: XrPose;
  /** The anchor that was found. Of several, the nearest of those that were seen last. */
  viaAnchorId: string;
}

/** The most that `BatchGetAnchors` accepts. */
const BATCH_IDS_MAX = 1000;

export class Found {
  readonly tracks = new Map<string, Track>();
  /** The latest state of the tracks' anchors and of their neighbors, by id. The stalest is first. */
  private readonly latest = new Map<string, Anchor>();
  /** The ids that have had an untrusted pose with many inliers. */
  private readonly sighted = new Set<string>();
  private frames = 0;

  anchors(): Resolved[] {
    return [...this.tracks.values()].map((track) => this.current(track));
  }

  linked(): Linked[] {
    const ranked = this.ranked();
    return [...this.latest.values()].flatMap((anchor) => (this.tracks.has(anchor.id) ? [] : place(anchor, ranked) ?? []));
  }

  poseOf(anchor: Anchor): XrPose | undefined {
    return (this.tracks.get(anchor.id)?.drawn ?? place(anchor, this.ranked()))?.pose;
  }

  spacePose(space: number): XrPose | undefined {
    for (const { anchor, pose } of this.ranked()) {
      if (anchor.pose?.local?.space === space) return compose(pose, inverse(fromOffset(anchor.pose.local)));
    }
    return undefined;
  }

  /** Stores the trusted results and the linked anchors of a frame that was taken at `camera`. */
  keep(response: LocalizeResponse, camera: XrPose): Omit<Outcome, "isCut"> {
    const [frame, countBefore, changes] = [++this.frames, this.tracks.size, new Set<Change>()];
    const sightedBefore = this.sighted.size;
    let isWeak = false;
    for (const anchor of anchorsOf(response)) this.store(anchor);
    for (const { anchor, trackingFromAnchor, trusted, inliers } of response.anchors) {
      if (anchor && !trusted && inliers >= SIGHTED_INLIERS_MIN && !this.tracks.has(anchor.id)) this.sighted.add(anchor.id);
      if (!trusted || !anchor || !trackingFromAnchor) continue;
      const result = { anchor, pose: fromTransform(trackingFromAnchor), inliers };
      const [track, distanceM] = [this.tracks.get(anchor.id), distance(camera.position, result.pose.position)];
      changes.add(track?.add(result, frame, distanceM) ?? "kept");
      isWeak ||= !track && result.inliers < STRONG_INLIERS_MIN;
      if (!track) this.tracks.set(anchor.id, new Track(result, frame, distanceM));
    }
    const hasJumped = changes.has("jumped");
    for (const track of this.tracks.values()) track.isStale ||= hasJumped && track.frame < frame;
    const [hasAdded, hasSighted] = [this.tracks.size > countBefore, this.sighted.size > sightedBefore];
    return { hasTrusted: changes.size > 0, hasAdded, hasJumped, hasSighted, hasNewDoubt: changes.has("doubted"), isWeak };
  }

  /** The anchors of which the response does not tell whether they still exist. */
  idsMissingFrom(response: LocalizeResponse): string[] {
    const present = new Set(anchorsOf(response).map(({ id }) => id));
    return [...this.latest.keys()].filter((id) => !present.has(id)).slice(0, BATCH_IDS_MAX);
  }

  /** Drops the anchors that are gone or outside the token's scope, and neighbors that have lost their link. */
  update(read: { id: string; anchor?: Anchor; error?: { reason: string } }[]): void {
    for (const { id, anchor, error } of read) {
      if (anchor) this.store(anchor);
      if (error?.reason !== "ANCHOR_NOT_FOUND" && error?.reason !== "OUTSIDE_SCOPE") continue;
      this.tracks.delete(id);
      this.latest.delete(id);
    }
    const linked = new Set(this.linked().map(({ anchor }) => anchor.id));
    for (const id of this.latest.keys()) if (!this.tracks.has(id) && !linked.has(id)) this.latest.delete(id);
  }

  store(anchor: Anchor): void {
    this.latest.delete(anchor.id);
    this.latest.set(anchor.id, anchor);
  }

  private current({ drawn }: Track): Resolved {
    return { ...drawn, anchor: this.latest.get(drawn.anchor.id) ?? drawn.anchor };
  }

  /** The freshest first, and of those the nearest. */
  private ranked(): Resolved[] {
    return [...this.tracks.values()].sort((a, b) => b.frame - a.frame || a.distanceM - b.distanceM).map((track) => this.current(track));
  }
}

function place(anchor: Anchor, ranked: Resolved[]): Linked | undefined {
  for (const via of ranked) {
    const pose = poseByLink(anchor, via.anchor, via.pose);
    if (pose) return { anchor, pose, viaAnchorId: via.anchor.id };
  }
  return undefined;
}

function anchorsOf({ anchors, linked }: LocalizeResponse): Anchor[] {
  return [...anchors.filter(({ trusted }) => trusted), ...linked].flatMap(({ anchor }) => anchor ?? []);
}
