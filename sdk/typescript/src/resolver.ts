import type { Anchor, LocalizeMiss, LocalizeRequest, LocalizeResponse, LocalPose, MissReason, Observation } from "./api.gen.js";
import type { Client } from "./client.js";
import type { Device } from "./device.js";
import { AnchorholdError } from "./error.js";
import { Floor, floorName } from "./floor.js";
import { Found, isSure, type Linked } from "./found.js";
import { type AnyFrame, copyToSend, shrinkToSend } from "./frames.js";
import { compose, fromOffset, inverse, plain, type XrPose } from "./poses.js";
import { type Plan, Schedule } from "./schedule.js";
import { NEAR_MISS_INLIERS, type ResolverHint, SearchState } from "./search.js";
import { sessionFile } from "./session.js";
import type { Resolved } from "./track.js";
import type { CallOptions, Init } from "./transport.js";

/** Where to look: `anchors`, `position` or `radio`, and a `filter`. A `floor` is as a first `setFloor`. */
export type ResolverQuery = Omit<Init<LocalizeRequest>, "observation">;

export interface ResolverOptions {
  /** The time after which a view that added no anchor is first searched again. By default 2,000. With 0 it never backs off, and `add` always waits for the node. */
  searchIntervalMs?: number | undefined;
  /** The time after which the anchors that were found are refreshed. By default 10,000. */
  restIntervalMs?: number | undefined;
  /**
   * Lets `poseOf` place any anchor of a local space by its pose. The resolved anchors of that space must have their true
   * orientation, as from `poseIn` or a survey.
   */
  placeBySpace?: boolean | undefined;
  /** For a recording: gives the time of the current frame in milliseconds. By default `performance.now`. */
  clockMs?: (() => number) | undefined;
  /** Resolves on this device, as its mode says. */
  device?: Device | undefined;
  /** Keeps the last 32 frames that were localized, for `record`. */
  keepFrames?: boolean | undefined;
}

/** One call of `Localize`, but for its frame. */
export interface Question {
  query: ResolverQuery;
  isSearch: boolean;
}

const SEARCH_INTERVAL_MS = 2000;
const REST_INTERVAL_MS = 10_000;
const FRAMES_KEPT = 32;
export const SMALL_SIDE_PX = 320;
/** The most that a node accepts. */
export const IDS_MAX = 64;
const SKIP_IDS_MAX = 256;
/** For a result whose links do not fit a response, so many anchors are listed, within this distance. */
const LISTED_MAX = 1000;
const LINKED_RADIUS_M = 300;
/** The data format from which nodes take a `floor`. */
const FLOOR_FORMAT = 10;
const ABSENT: MissReason[] = ["MISS_REASON_ANCHOR_NOT_FOUND", "MISS_REASON_NO_LANDMARK_MAP", "MISS_REASON_OTHER_FLOOR"];
/** Misses that a larger frame would get too. */
const SIZE_IS_IRRELEVANT: MissReason[] = [...ABSENT, "MISS_REASON_NO_CANDIDATES", "MISS_REASON_DESCRIPTOR_KIND", "MISS_REASON_INVALID_FRAME"];

/** All that `reset` forgets. */
export class State {
  /** By id, all anchors that were found, also those that are gone since. */
  readonly seen = new Map<string, Anchor>();
  /** By id, the results of refreshes that left anchors out. The next refresh skips them. */
  readonly round = new Map<string, Anchor>();
  /** The ids and aliases that name no anchor with a map on this floor. Only refreshes ask for them. */
  readonly absent = new Set<string>();
  /** Whether the last search by position or radio ids had no candidate left. */
  isExhausted = false;
  search = new SearchState();
  frames: AnyFrame[] = [];
  inFlight: AbortController | undefined;

  constructor(readonly schedule: Schedule, readonly found: Found) {}

  /** Looks again for all that is not found. What earlier frames have given is void if it `hasLeft` a floor. */
  searchAnew(hasLeft: boolean): void {
    for (const id of this.seen.keys()) if (!this.found.tracks.has(id)) this.seen.delete(id);
    this.round.clear();
    this.absent.clear();
    this.isExhausted = false;
    this.schedule.ask();
    if (!hasLeft) return;
    this.inFlight?.abort();
    this.search = new SearchState();
  }

  /** The anchors that a search skips. */
  settled(): Map<string, Anchor> {
    return new Map([...this.seen].filter(([id]) => !this.found.tracks.get(id)?.isStale));
  }
}

/**
 * Finds anchors in the frames of one tracking session, and follows its drift and jumps. Make one with `Client.resolver`.
 *
 * A search looks for the anchors that are not found, and backs off while it adds none. A refresh corrects those that are,
 * every 10 s or 2 m, and drops those that are gone.
 */
export class Resolver {
  /** Why the last frame that was sent showed no other anchor. */
  misses: LocalizeMiss[] = [];
  /** By anchor id: why a pose of the last frame was not trusted, and what the user can do. */
  warnings = new Map<string, string>();
  protected state: State;
  protected readonly options: ResolverOptions;

  constructor(private readonly client: Client, protected readonly query: ResolverQuery, options: ResolverOptions) {
    this.options = { ...options };
    this.state = this.newState(query.floor === undefined || query.floor === "" ? undefined : floorName(query.floor));
  }

  /** Of each anchor found so far, the best of its last trusted results that agree. */
  get anchors(): Resolved[] {
    return this.state.found.anchors();
  }

  /** The anchors that are one link away from one of `anchors`, and are not among them. */
  get linked(): Linked[] {
    return this.state.found.linked();
  }

  /** Whether it has found all its ids that exist or, by position or radio, has an anchor and the last frame added none. It is false while it needs a floor. */
  get resting(): boolean {
    const { found, seen, absent, schedule } = this.state;
    if (found.needsFloor) return false;
    const ids = this.idsBut(seen, absent);
    return ids ? ids.length === 0 && seen.size + absent.size > 0 : found.tracks.size > 0 && !schedule.hasAdded;
  }

  /** How near the search is to a result, from 0 to 1. It can fall, and is 1 once `hint` is `done`. */
  get progress(): number {
    return this.hint === "done" ? 1 : this.state.search.progress;
  }

  /** What the user should do next. It is `done` with all its ids that exist on its floor or, by position or radio, with an anchor. */
  get hint(): ResolverHint {
    if (this.state.found.needsFloor) return "choose_floor";
    const isDone = this.query.anchors ? this.resting : this.anchors.length > 0;
    return isDone ? "done" : this.state.search.hint;
  }

  /** The floor that the user has named, in lower case. It is forgotten once the camera has risen or fallen by 2 m. */
  get floor(): string | null {
    return this.state.found.floor.name ?? null;
  }

  /**
   * Names the floor that the user is on, such as "3", or forgets it. Anchors with a floor are drawn only on theirs.
   * Those that were recognized before the first name are drawn at once.
   */
  setFloor(floor: string | null): void {
    const [name, before] = [floor === null ? null : floorName(floor), this.floor];
    this.state.found.setFloor(name ?? undefined);
    if (name !== before) this.state.searchAnew(before !== null);
  }

  /** Where to draw an anchor from elsewhere, such as a mirror, if it is one of `anchors` or is linked to one, or by `placeBySpace`. */
  poseOf(anchor: Anchor): XrPose | undefined {
    const [pose, local] = [this.state.found.poseOf(anchor), anchor.pose?.local];
    if (pose || !local || !this.options.placeBySpace) return pose;
    const origin = this.spacePose(local.space);
    return origin && compose(origin, fromOffset(local));
  }

  /** The origin of a local space in the frames' reference space, by the nearest of its anchors that were seen last. */
  spacePose(space: number): XrPose | undefined {
    return this.state.found.spacePose(space);
  }

  /** The `pose.local` for a new anchor that is at `at`. Unset until an anchor of that space is found. */
  poseIn(space: number, at: XrPose): LocalPose | undefined {
    const origin = this.spacePose(space);
    if (!origin) return undefined;
    const { position: { x, y, z }, orientation } = compose(inverse(origin), at);
    return { space, xM: x, yM: y, zM: z, orientation };
  }

  /** Whether `add` would send a frame with this pose. Ask before reading pixels from the GPU. */
  wants(pose: XrPose): boolean {
    return this.plan(pose) !== undefined;
  }

  /** Has the next frame sent for all anchors, whatever its time and pose, and drops the evidence of earlier frames. Call it when tracking returns. */
  refresh(): void {
    this.state.schedule.ask();
    this.state.search = new SearchState();
  }

  /** Localizes the frame if `wants` says so, and returns `anchors`. The image is copied at once. */
  async add(frame: AnyFrame, options?: CallOptions): Promise<Resolved[]> {
    const plan = this.plan(frame.pose);
    if (plan) await this.run(plan, frame, options);
    return this.anchors;
  }

  /** With `keepFrames`: the file for `anchorhold localize --session`. It holds the images. */
  record(): string {
    if (!this.options.keepFrames) throw new TypeError("record needs the option keepFrames");
    return sessionFile(this.state.frames);
  }

  /** Forgets all results and the floor, and drops the frame in flight. Call it when the reference space is reset. */
  reset(): void {
    this.state.inFlight?.abort();
    [this.state, this.misses, this.warnings] = [this.newState(), [], new Map<string, string>()];
  }

  /** Works on a copy of the frame. No other frame is wanted meanwhile, and `reset` ends it. */
  protected async run(plan: Plan, frame: AnyFrame, options: CallOptions | undefined): Promise<void> {
    const [copy, state] = [this.copy(frame), this.state];
    const call = (state.inFlight = new AbortController());
    const signal = options?.signal ? AbortSignal.any([options.signal, call.signal]) : call.signal;
    try {
      await this.send(plan, this.keep(copy instanceof Promise ? await copy : copy, state), state, { ...options, signal });
    } catch (error) {
      if (error instanceof AnchorholdError) state.schedule.fail(plan);
      if (!call.signal.aborted) throw error;
    } finally {
      state.inFlight = undefined;
    }
  }

  /** Copies the image at once, with at most 640 pixels a side in the end. */
  protected copy(frame: AnyFrame): AnyFrame | Promise<AnyFrame> {
    return copyToSend(frame);
  }

  protected shrink(frame: AnyFrame, longerSidePx: number): AnyFrame | Promise<AnyFrame> {
    return shrinkToSend(frame, longerSidePx);
  }

  protected keep(frame: AnyFrame, state: State): AnyFrame {
    if (this.options.keepFrames) state.frames = [...state.frames, frame].slice(-FRAMES_KEPT);
    return frame;
  }

  protected timeS(): number {
    return (this.options.clockMs?.() ?? performance.now()) / 1000;
  }

  /** Asks a node about the frame, or about `keypoints` in its place. The floor is left out until the cluster is finalized. */
  protected async ask({ query }: Question, frame: AnyFrame, options: CallOptions, keypoints?: Init<Observation>): Promise<LocalizeResponse> {
    const floor = query.floor && await this.client.hasFormat(FLOOR_FORMAT, options) ? query.floor : undefined;
    return this.client.call("Localize", { ...query, floor, observation: keypoints ?? await this.client.observation(frame) }, options);
  }

  /** Learns which of these anchors still exist. */
  protected async read(ids: string[], found: Found, options: CallOptions): Promise<void> {
    if (ids.length > 0) found.update((await this.client.call("BatchGetAnchors", { ids, read: this.query.read }, options)).results);
  }

  private newState(floor?: string): State {
    const { searchIntervalMs = SEARCH_INTERVAL_MS, restIntervalMs = REST_INTERVAL_MS } = this.options;
    if (!(searchIntervalMs >= 0 && restIntervalMs >= 0)) throw new RangeError("searchIntervalMs and restIntervalMs must be 0 or more");
    const schedule = new Schedule(searchIntervalMs / 1000, restIntervalMs / 1000, this.query.anchors !== undefined);
    return new State(schedule, new Found(new Floor(floor, this.query.filter)));
  }

  protected plan(pose: XrPose): Plan | undefined {
    const { state } = this;
    if (state.found.moveTo(pose.position.y, state.inFlight !== undefined)) state.searchAnew(true);
    if (state.inFlight) return undefined;
    const [tracks, ids] = [[...state.found.tracks.values()], this.idsBut(state.settled(), state.absent)];
    const hasAnchors = tracks.length > 0;
    const hasCandidates = ids ? ids.length > 0 : !hasAnchors || !state.isExhausted || tracks.some((it) => it.isStale);
    const needs = { hasAnchors, hasCandidates, hasDoubts: tracks.some((it) => it.doubted) };
    return state.schedule.plan(this.timeS(), plain(pose), needs);
  }

  private async send(plan: Plan, frame: AnyFrame, state: State, options: CallOptions): Promise<void> {
    const skipped = plan.isRefresh ? state.round : state.settled();
    const ids = this.idsFor(plan, skipped, state);
    const response = await this.localize(frame, plan, state, { ids, skipped }, options);
    options.signal?.throwIfAborted();
    const isCut = response.truncated;
    this.misses = response.misses;
    this.warnings = new Map(response.anchors.flatMap(({ anchor, trusted, warning }) => (anchor && !trusted ? [[anchor.id, warning]] : [])));
    // The hint of a refresh may be about an anchor that is found already.
    if (plan.isSearch && (!plan.isRefresh || state.found.tracks.size === 0)) state.search.advise(response);
    const outcome = { ...state.found.keep(response, plan.pose), isCut };
    if (outcome.hasJumped) state.search = new SearchState();
    const trusted = response.anchors.filter(isSure).flatMap(({ anchor }) => anchor ?? []);
    for (const anchor of trusted) state.seen.set(anchor.id, anchor);
    if (plan.isSearch) state.isExhausted = response.misses.some(({ reason }) => reason === "MISS_REASON_NO_CANDIDATES");
    if (plan.isRefresh) state.absent.clear();
    for (const { reason, anchorId } of response.misses) if (ABSENT.includes(reason)) state.absent.add(asInResponses(anchorId));
    state.schedule.record(plan, outcome);
    if (plan.isRefresh) this.continueRound(state.round, trusted, isCut);
    const mayList = response.linkedTruncated && (plan.isRefresh || outcome.hasAdded);
    const listed = mayList ? await this.listLinked(trusted, state.found, options) : new Set<string>();
    if (plan.isRefresh) await this.read(state.found.idsMissingFrom(response).filter((id) => !listed.has(id)), state.found, options);
    // An anchor that went with its map on the device still exists, so the search goes on.
    if (response.misses.some(({ reason }) => reason === "MISS_REASON_NOT_TRIED")) {
      for (const id of state.seen.keys()) if (!state.found.tracks.has(id)) state.seen.delete(id);
    }
  }

  /** The ids that a frame is sent for. Unset means the query's position or radio ids. */
  private idsFor({ isSearch, isRefresh }: Plan, skipped: Map<string, Anchor>, { found: { tracks }, absent }: State): string[] | undefined {
    if (!isSearch && !isRefresh) return [...tracks.keys()].filter((id) => tracks.get(id)?.doubted).slice(0, IDS_MAX);
    if (this.query.anchors) return this.idsBut(skipped, isRefresh ? undefined : absent);
    const ids = isSearch || tracks.size > IDS_MAX ? [] : [...tracks.keys()].filter((id) => !skipped.has(id));
    return ids.length > 0 ? ids : undefined;
  }

  /** Sends the frame small, and then large if that may help and the schedule allows it. */
  private async localize(
    frame: AnyFrame, plan: Plan, state: State, { ids, skipped }: { ids: string[] | undefined; skipped: Map<string, Anchor> }, options: CallOptions,
  ): Promise<LocalizeResponse> {
    const given = this.query.skipIds ?? [];
    const skipIds = [...given, ...(ids ? [] : skipped.keys())].slice(0, Math.max(SKIP_IDS_MAX, given.length));
    const added = { skipIds, floor: state.found.floor.name, omitInliers: true, includeLinked: this.query.includeLinked ?? true };
    const prior = ids && (this.query.anchors ? { anchors: { ids } } : { anchors: { ids }, position: undefined, radio: undefined });
    const [query, { isSearch }, { search }] = [{ ...this.query, ...prior, ...added }, plan, state];
    const call = (sized: AnyFrame): Promise<LocalizeResponse> => {
      const first = isSearch && sized !== frame && { firstSearchOnly: true };
      return search.exchange(plan.time, (carried) => this.ask({ query: { ...query, ...first, ...carried }, isSearch }, sized, options));
    };
    const small = await this.shrink(frame, SMALL_SIDE_PX);
    const response = await call(small);
    const isNear = response.anchors.length > 0 || response.misses.some(({ inliers }) => inliers >= NEAR_MISS_INLIERS);
    return small !== frame && needsLargerFrame(response) && state.schedule.takeLarge(plan, isNear) ? call(frame) : response;
  }

  /** Stores all anchors that link to these, and returns their ids. A listing that fails does not fail the frame. */
  private async listLinked(anchors: Anchor[], found: Found, options: CallOptions): Promise<Set<string>> {
    const listed = new Set<string>();
    for (const { id, pose: { geo, local } = {} } of anchors) {
      const sphere = {
        geo: geo && { latitudeDeg: geo.latitudeDeg, longitudeDeg: geo.longitudeDeg, heightM: geo.heightM },
        local: local && { space: local.space, xM: local.xM, yM: local.yM, zM: local.zM },
        radiusM: LINKED_RADIUS_M,
      };
      const [request, end] = [{ region: { sphere }, filter: { ...this.query.linkedFilter, linkedTo: id }, pageSize: LISTED_MAX, read: this.query.read }, listed.size + LISTED_MAX];
      try {
        for await (const anchor of this.client.listAnchors(request, options)) {
          found.store(anchor);
          if (listed.add(anchor.id).size === end) break;
        }
      } catch (error) {
        if (!(error instanceof AnchorholdError)) throw error;
      }
    }
    return listed;
  }

  /** The query's ids and aliases, without those of `anchors` and without `names`. */
  private idsBut(anchors: Map<string, Anchor>, names?: Set<string>): string[] | undefined {
    const aliases = new Set([...anchors.values()].map(({ alias }) => `alias:${alias}`));
    const isOpen = (name: string): boolean => !aliases.has(name) && !anchors.has(name) && !names?.has(name);
    return this.query.anchors && (this.query.anchors.ids ?? []).filter((id) => isOpen(asInResponses(id)));
  }

  /** If one answer cannot hold all anchors in view, they are refreshed in turns. */
  private continueRound(round: Map<string, Anchor>, trusted: Anchor[], isCut: boolean): void {
    const countBefore = round.size;
    for (const anchor of trusted) round.set(anchor.id, anchor);
    if (!isCut || round.size === countBefore || round.size > SKIP_IDS_MAX || this.idsBut(round)?.length === 0) round.clear();
  }
}

/** An id in lower case. An alias stays as it is. */
function asInResponses(name: string): string {
  return name.startsWith("alias:") ? name : name.toLowerCase();
}

function needsLargerFrame({ anchors, misses }: LocalizeResponse): boolean {
  if (anchors.length > 0) return !anchors.some(isSure);
  return misses.some(({ reason }) => !SIZE_IS_IRRELEVANT.includes(reason));
}
