import type { Anchor, LocalizeMiss, LocalizeRequest, LocalizeResponse } from "./api.gen.js";
import type { Client } from "./client.js";
import { AnchorholdError } from "./error.js";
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
/** The most that a node accepts. */
const SKIP_IDS_MAX = 256;

/**
 * Finds anchors in the frames of one tracking session. Make one with `Client.resolver`.
 *
 * One frame may not get an answer for every anchor in view. The next ones then ask for the rest, until
 * nothing is left out or a frame adds nothing. That ends a round, and the next frame asks for all again.
 */
export class Resolver {
  /** Why the last frame that was sent showed no other anchor. */
  misses: LocalizeMiss[] = [];
  /** By anchor id: why a pose of the last frame was not trusted, and what the user can do. */
  warnings = new Map<string, string>();
  private readonly results = new Map<string, Resolved[]>();
  private lastSent: { pose: XrPose; time: number } | undefined;
  /** The anchors that this round has found, by id. */
  private readonly round = new Map<string, Anchor>();
  private inFlight: AbortController | undefined;
  /** Whether to send `skipIds` and `omitInliers`. A node of 0.2.0 refuses them, and its results have no `inliers`. */
  private usesNewFields = false;

  constructor(private readonly client: Client, private readonly query: ResolverQuery) {}

  /** Of each anchor found so far, the best of its last five trusted results. */
  get anchors(): Resolved[] {
    return [...this.results.values()].map((last) => last.reduce((best, next) => (next.inliers >= best.inliers ? next : best)));
  }

  /** Whether `add` would send a frame with this pose. Ask before reading pixels from the GPU. */
  wants({ position: p, orientation: q }: XrPose): boolean {
    if (this.inFlight) return false;
    if (!this.lastSent || performance.now() - this.lastSent.time >= KEYFRAME_MS) return true;
    const { position: p0, orientation: q0 } = this.lastSent.pose;
    const cosine = Math.abs(q.x * q0.x + q.y * q0.y + q.z * q0.z + q.w * q0.w);
    return Math.hypot(p.x - p0.x, p.y - p0.y, p.z - p0.z) >= KEYFRAME_M || cosine <= Math.cos(KEYFRAME_RAD / 2);
  }

  /** Localizes the frame if `wants` says so, and returns `anchors`. The pixels are copied at once. */
  async add(frame: Frame, options?: CallOptions): Promise<Resolved[]> {
    if (!this.wants(frame.pose)) return this.anchors;
    const [observation, pose] = [observationOf(frame), plain(frame.pose)];
    const ids = this.idsLeft();
    const request = { ...this.query, anchors: ids && { ids }, observation };
    const call = (this.inFlight = new AbortController());
    const signal = options?.signal ? AbortSignal.any([options.signal, call.signal]) : call.signal;
    try {
      const response = await this.localize(request, { ...options, signal });
      call.signal.throwIfAborted();
      const countBefore = this.results.size;
      this.keep(response);
      // By ids, a node of 0.2.0 does not say that it has left some out.
      const isCut = response.truncated || (ids !== undefined && response.anchors.length + response.misses.length < ids.length);
      const isUnfinished = this.continueRound(response, isCut);
      this.lastSent = isUnfinished && this.results.size > countBefore ? undefined : { pose, time: performance.now() };
    } catch (error) {
      if (!call.signal.aborted) throw error;
    } finally {
      if (this.inFlight === call) this.inFlight = undefined;
    }
    return this.anchors;
  }

  /** Forgets all results, and drops the frame in flight. Call it when the reference space is reset or tracking is lost. */
  reset(): void {
    this.inFlight?.abort();
    [this.inFlight, this.lastSent, this.misses] = [undefined, undefined, []];
    this.warnings = new Map();
    this.results.clear();
    this.round.clear();
  }

  /** Those of the query's ids and aliases that this round has not found. */
  private idsLeft(): string[] | undefined {
    const aliases = new Set([...this.round.values()].map(({ alias }) => `alias:${alias}`));
    return this.query.anchors && (this.query.anchors.ids ?? []).filter((id) => !aliases.has(id) && !this.round.has(id.toLowerCase()));
  }

  private skipIds(): string[] {
    return [...(this.query.skipIds ?? []), ...(this.query.anchors ? [] : this.round.keys())];
  }

  private async localize(request: Init<LocalizeRequest>, options: CallOptions): Promise<LocalizeResponse> {
    if (!this.usesNewFields) return this.client.call("Localize", request, options);
    try {
      return await this.client.call("Localize", { ...request, skipIds: this.skipIds(), omitInliers: true }, options);
    } catch (error) {
      // During an upgrade the call may have reached a node of 0.2.0.
      if (!(error instanceof AnchorholdError && /skipIds|omitInliers/.test(error.message))) throw error;
      this.usesNewFields = false;
      return this.client.call("Localize", request, options);
    }
  }

  private keep({ anchors, misses }: LocalizeResponse): void {
    this.misses = misses;
    this.warnings = new Map();
    for (const { anchor, trackingFromAnchor, trusted, warning, inliers, inlierKeypoints } of anchors) {
      if (anchor && !trusted) this.warnings.set(anchor.id, warning);
      this.usesNewFields ||= inliers > 0;
      if (!trusted || !anchor || !trackingFromAnchor) continue;
      const result = { anchor, pose: fromTransform(trackingFromAnchor), inliers: inliers || inlierKeypoints.length };
      this.results.set(anchor.id, [...(this.results.get(anchor.id) ?? []), result].slice(-RESULTS_KEPT));
    }
  }

  /** Adds the trusted results to the round, or ends it. Returns whether it goes on. */
  private continueRound({ anchors }: LocalizeResponse, isCut: boolean): boolean {
    const countBefore = this.round.size;
    for (const { anchor, trusted } of anchors) if (trusted && anchor) this.round.set(anchor.id, anchor);
    const goesOn = isCut && this.round.size > countBefore && this.idsLeft()?.length !== 0 && this.skipIds().length <= SKIP_IDS_MAX;
    if (!goesOn) this.round.clear();
    return goesOn;
  }
}
