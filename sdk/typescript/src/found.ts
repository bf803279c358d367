// What a resolver has found. Linked anchors are placed from their links, so they move with their neighbor.
//
// An anchor whose floor is not named yet has a track like any other, but is not shown and places nothing.

import type { Anchor, LocalizedAnchor, LocalizeResponse } from "./api.gen.js";
import { type Floor, floorsOf } from "./floor.js";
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

  constructor(readonly floor: Floor) {}

  /** Whether a pose waits for the user's floor. */
  get needsFloor(): boolean {
    return this.floor.name === undefined && this.shown().length < this.tracks.size;
  }

  anchors(): Resolved[] {
    return this.shown().map((track) => this.current(track));
  }

  linked(): Linked[] {
    const ranked = this.ranked();
    const shown = new Set(ranked.map(({ anchor }) => anchor.id));
    return [...this.latest.values()].flatMap((anchor) => (shown.has(anchor.id) ? [] : place(anchor, ranked) ?? []));
  }

  poseOf(anchor: Anchor): XrPose | undefined {
    const ranked = this.ranked();
    return (ranked.find((it) => it.anchor.id === anchor.id) ?? place(anchor, ranked))?.pose;
  }

  /** Names the floor, or none. Only a first name keeps the poses of its anchors: after another name, they may have been seen on another floor. */
  setFloor(name: string | undefined): void {
    const before = this.floor.name;
    this.floor.name = name;
    if (name !== before) this.dropFloors(before !== undefined);
  }

  /**
   * Follows the camera. After a climb it forgets the floor and the anchors that have one, and returns true.
   * `isWaiting` says that a frame is in flight, whose result may have a floor.
   */
  moveTo(heightM: number, isWaiting: boolean): boolean {
    const [hasClimbed, matters] = [this.floor.climbs(heightM), isWaiting || this.floor.name !== undefined || this.hasFloors()];
    if (hasClimbed && matters) {
      this.floor.name = undefined;
      this.dropFloors(true);
    }
    if (hasClimbed || !matters) {
      this.floor.restartClimb();
      this.floor.climbs(heightM);
    }
    return hasClimbed && matters;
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
    for (const found of response.anchors) {
      const [{ anchor, trackingFromAnchor, inliers }, trusted] = [found, isSure(found)];
      if (anchor && !trusted && inliers >= SIGHTED_INLIERS_MIN && !this.tracks.has(anchor.id)) this.sighted.add(anchor.id);
      if (!trusted || !anchor || !trackingFromAnchor || this.floor.excludes(anchor)) continue;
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
    const ranked = this.ranked([...this.tracks.values()]);
    for (const [id, anchor] of this.latest) if (!this.tracks.has(id) && !place(anchor, ranked)) this.latest.delete(id);
  }

  store(anchor: Anchor): void {
    this.latest.delete(anchor.id);
    this.latest.set(anchor.id, anchor);
  }

  private current({ drawn }: Track): Resolved {
    return { ...drawn, anchor: this.latest.get(drawn.anchor.id) ?? drawn.anchor };
  }

  /** The tracks that may be drawn. */
  private shown(): Track[] {
    return [...this.tracks.values()].filter((track) => this.floor.shows(this.current(track).anchor));
  }

  private hasFloors(): boolean {
    return [...this.tracks.values()].some((track) => hasFloor(this.current(track).anchor));
  }

  /** Drops the tracks of all floors, or only those of other floors. */
  private dropFloors(ofAll: boolean): void {
    for (const [id, track] of this.tracks) {
      const { anchor } = this.current(track);
      if (ofAll ? hasFloor(anchor) : this.floor.excludes(anchor)) this.tracks.delete(id);
    }
    if (!this.hasFloors()) this.floor.restartClimb();
    this.update([]);
  }

  /** The freshest first, and of those the nearest. */
  private ranked(tracks = this.shown()): Resolved[] {
    return tracks.sort((a, b) => b.frame - a.frame || a.distanceM - b.distanceM).map((track) => this.current(track));
  }
}

function place(anchor: Anchor, ranked: Resolved[]): Linked | undefined {
  for (const via of ranked) {
    const pose = poseByLink(anchor, via.anchor, via.pose);
    if (pose) return { anchor, pose, viaAnchorId: via.anchor.id };
  }
  return undefined;
}

function hasFloor({ tags }: Anchor): boolean {
  return floorsOf(tags).length > 0;
}

/** Whether a pose is trusted, or would be on its anchor's floor. */
export function isSure({ trusted, needsFloor }: LocalizedAnchor): boolean {
  return trusted || needsFloor === true;
}

function anchorsOf({ anchors, linked, linkedNeedingFloor = [] }: LocalizeResponse): Anchor[] {
  return [...anchors.filter(isSure), ...linked, ...linkedNeedingFloor].flatMap(({ anchor }) => anchor ?? []);
}
