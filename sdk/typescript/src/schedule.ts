// Decides which frames a resolver sends, what for, and when a large frame follows a small one.
//
// A pure state machine: `plan` before a frame, `record` after it. Times are seconds. The other SDKs have the same one
// under the same names, and `docs/reference/localization.md` states its rules.
//
// Invariant: once nothing has been found for 9 s, any minute has at most one frame a second and 10 large ones, unless the
// camera moves faster than a person. `sdk/traces` specifies the rules for all SDKs.

import { angleDeg, distance, type XrPose } from "./poses.js";

/** The camera is moving if it has moved or turned this much since the last search. */
const KEYFRAME_M = 0.1;
const KEYFRAME_DEG = 10;
/** The pause of a moving camera that searches: a second, less what the rounding of times may take. */
const MOVING_PAUSE_S = 0.999;
/** So many frames after progress skip that pause. */
const PROGRESS_FRAMES = 2;
/**
 * A keyframe's motion in this time, 5 m or 500° a second, shows a recording that is replayed without its times. Then frames
 * skip the pause too: twice as many each time in a row, up to the maximum.
 */
const REPLAY_KEYFRAME_S = 0.02;
const REPLAY_FRAMES_MAX = 32;
/** The speed is measured over about this time. */
const REPLAY_WINDOW_S = 0.1;
const REFRESH_M = 2;
/** After a weak first pose, anchors are refreshed at this interval for this long. */
const SETTLING_INTERVAL_S = 0.999;
const SETTLING_S = 5.5;
/** The least pause between other frames grows from 0 to its maximum between these times after progress. */
const PAUSE_FROM_S = 1;
const EAGER_S = 9;
const PAUSE_S_MAX = 2;
/** Two poses that are this close show the same view. */
const VIEW_M = 0.5;
const VIEW_DEG = 15;
const VIEWS_KEPT = 64;
/** A view that adds nothing is searched again after this many rest intervals at the latest. */
const IDLE_RESTS = 3;
/** Frames that are sent to settle a contradiction. The first does not wait. */
const CONFIRMATIONS = 3;
const CONFIRMATION_PAUSE_S = 0.5;
/** A miss earns credits. A large frame follows once they are full, or after a near miss if they pay for it. */
const LARGE_COST = 8;
const LARGE_CREDIT_MAX = 24;
/** What a miss earns: usually, of a moving camera, and of one that moves in the 9 s after progress. */
const CREDIT = 2;
const MOVING_CREDIT = 1;
const EARLY_MOVING_CREDIT = 3;
/** The longest pause after frames that have failed. */
const RETRY_PAUSE_S_MAX = 30;

/** What the resolver has, and lacks. */
export interface Needs {
  hasAnchors: boolean;
  /** Whether a search could add an anchor. */
  hasCandidates: boolean;
  /** Whether a result contradicts the drawn pose. */
  hasDoubts: boolean;
}

/** What a frame is sent for. With neither a search nor a refresh, it confirms a contradiction. */
export interface Plan {
  time: number;
  pose: XrPose;
  /** How often the app had asked for a frame. */
  asked: number;
  /** It looks for the anchors that are not found. */
  isSearch: boolean;
  /** It corrects those that are. */
  isRefresh: boolean;
  /** What a miss earns. With the full cost, a large frame follows any miss. */
  credit: number;
}

/** What a frame has given. */
export interface Outcome {
  hasTrusted: boolean;
  hasAdded: boolean;
  /** The drawn pose of an anchor has followed a jump. */
  hasJumped: boolean;
  /** An anchor that is not found has its first good pose, but an untrusted one: it may be in view next. */
  hasSighted: boolean;
  /** A drawn pose is contradicted for the first time. */
  hasNewDoubt: boolean;
  /** The node has left candidates out. */
  isCut: boolean;
  /** The first pose of an anchor has few inliers. */
  isWeak: boolean;
}

export class Schedule {
  hasAdded = false;
  private lastTime = 0;
  /** When a frame last added or moved an anchor, or the app asked for one. */
  private progressTime = 0;
  /** When a frame last gave a weak first pose. */
  private weakTime = -Infinity;
  private lastSearch: Plan | undefined;
  private lastRefresh: Plan | undefined;
  /** The poses of the searches since then. */
  private views: XrPose[] = [];
  private asked = 0;
  private answered = -1;
  private confirmationsLeft = 0;
  private largeCredit = LARGE_CREDIT_MAX - LARGE_COST;
  /** How many more frames skip the pause of a moving camera. */
  private freeFrames = 0;
  /** How many of them the last sign of a replay gave. */
  private replayFrames = 0;
  /** A frame since the last response. The speed from it excludes a request's time. */
  private offered: Pick<Plan, "time" | "pose"> | undefined;
  /** After a failure: the time before which no frame is sent, and the pause after the next failure. */
  private retryTime = -Infinity;
  private retryPauseS = 0;

  constructor(private readonly searchIntervalS: number, private readonly restIntervalS: number, private readonly isByIds: boolean) {}

  /** Has the next frame sent for everything, and starts the backoff anew. */
  ask(): void {
    [this.asked, this.retryTime] = [this.asked + 1, -Infinity];
  }

  /** Notes that the frame of this plan has failed. By default the pauses are 0, 1, 3, 7, 15 and 30 s. */
  fail(plan: Plan): void {
    if (plan.asked === this.asked) this.retryTime = plan.time + this.retryPauseS;
    this.retryPauseS = Math.min(2 * this.retryPauseS + this.searchIntervalS / 2, RETRY_PAUSE_S_MAX);
  }

  /** Whether the last frame has failed. */
  get isFailing(): boolean {
    return this.retryPauseS > 0;
  }

  /** Unset if a frame at this time and pose is not sent. */
  plan(time: number, pose: XrPose, needs: Needs): Plan | undefined {
    const { lastSearch, lastRefresh, asked, confirmationsLeft } = this;
    const plan = (isSearch: boolean, isRefresh: boolean, credit: number): Plan => ({ time, pose, asked, isSearch, isRefresh, credit });
    if (time < this.retryTime) return undefined;
    if (!lastRefresh || asked > this.answered) return plan(true, true, LARGE_COST);
    const [waitedS, quietS] = [time - this.lastTime, this.lastTime - this.progressTime];
    const mayConfirm = confirmationsLeft === CONFIRMATIONS || (confirmationsLeft > 0 && waitedS >= CONFIRMATION_PAUSE_S);
    if (needs.hasDoubts && mayConfirm) return plan(false, false, LARGE_COST);
    const isMoving = needs.hasCandidates && lastSearch !== undefined && !isNear(lastSearch.pose, pose, KEYFRAME_M, KEYFRAME_DEG);
    if (needs.hasCandidates) this.detectReplay(time, pose);
    const movingPauseS = this.freeFrames > 0 ? 0 : MOVING_PAUSE_S;
    const pauseS = isMoving ? movingPauseS : (PAUSE_S_MAX * (quietS - PAUSE_FROM_S)) / (EAGER_S - PAUSE_FROM_S);
    if (waitedS < Math.min(pauseS, PAUSE_S_MAX, this.searchIntervalS, this.restIntervalS)) return undefined;
    const isSettling = time - this.weakTime < SETTLING_S && time - Math.max(lastRefresh.time, this.weakTime) >= SETTLING_INTERVAL_S;
    const isRefresh = isSettling || time - lastRefresh.time >= this.restIntervalS || !isNear(lastRefresh.pose, pose, REFRESH_M, Infinity);
    const isSearch = isMoving || (isRefresh && !needs.hasAnchors) || this.isSearchDue(time, pose, needs);
    const credit = isSearch ? this.searchCredit(isMoving, quietS < EAGER_S) : CREDIT;
    return isSearch || isRefresh ? plan(isSearch, isRefresh, credit) : undefined;
  }

  /** Whether a large frame follows the small one of this plan, which has missed. */
  takeLarge(plan: Plan, isNearMiss: boolean): boolean {
    if (plan.credit === LARGE_COST) return true;
    this.largeCredit += plan.credit;
    const isPaid = this.largeCredit >= (isNearMiss ? LARGE_COST : LARGE_CREDIT_MAX);
    if (isPaid) this.largeCredit -= LARGE_COST;
    return isPaid;
  }

  record(plan: Plan, outcome: Outcome): void {
    this.retryPauseS = 0;
    if (this.freeFrames === 0) this.replayFrames = 0;
    [this.freeFrames, this.offered] = [Math.max(this.freeFrames - 1, 0), undefined];
    const isProgress = outcome.hasAdded || outcome.hasJumped || outcome.hasSighted;
    if (isProgress || plan.asked > this.answered) {
      [this.progressTime, this.views, this.freeFrames] = [plan.time, [], Math.max(this.freeFrames, PROGRESS_FRAMES)];
    }
    [this.lastTime, this.answered, this.hasAdded] = [plan.time, plan.asked, outcome.hasAdded];
    this.confirmationsLeft = outcome.hasNewDoubt ? CONFIRMATIONS : Math.max(this.confirmationsLeft - 1, 0);
    if (outcome.isWeak) this.weakTime = plan.time;
    if (plan.isRefresh) this.lastRefresh = plan;
    // An anchor that was found before has kept the others from a large frame.
    const isMasked = plan.isRefresh && outcome.hasTrusted && !outcome.hasAdded;
    if (outcome.hasAdded && outcome.isCut) this.lastSearch = undefined;
    else if (plan.isSearch && !isMasked) [this.lastSearch, this.views] = [plan, [plan.pose, ...this.views].slice(0, VIEWS_KEPT)];
  }

  private detectReplay(time: number, pose: XrPose): void {
    const isFast = (from: Pick<Plan, "time" | "pose">): boolean => {
      const keyframes = Math.max((time - from.time) / REPLAY_KEYFRAME_S, 1);
      return !isNear(from.pose, pose, keyframes * KEYFRAME_M, keyframes * KEYFRAME_DEG);
    };
    if (this.freeFrames === 0 && [this.lastSearch, this.offered].some((it) => it && isFast(it))) {
      this.freeFrames = this.replayFrames = Math.min(Math.max(2 * this.replayFrames, 1), REPLAY_FRAMES_MAX);
    }
    if (!this.offered || time - this.offered.time >= REPLAY_WINDOW_S) this.offered = { time, pose };
  }

  private searchCredit(isMoving: boolean, isEarly: boolean): number {
    if (this.searchIntervalS === 0 || (isMoving && this.freeFrames > 0)) return LARGE_COST;
    if (isMoving) return isEarly ? EARLY_MOVING_CREDIT : MOVING_CREDIT;
    return isEarly ? LARGE_COST : CREDIT;
  }

  private isSearchDue(time: number, pose: XrPose, needs: Needs): boolean {
    const last = this.lastSearch;
    if (!last) return needs.hasCandidates;
    const idleS = Math.max(IDLE_RESTS * this.restIntervalS, this.searchIntervalS);
    // Somebody may host a new one.
    if (!needs.hasCandidates) return !this.isByIds && time - last.time >= idleS;
    const tries = this.views.filter((view) => isNear(view, pose, VIEW_M, VIEW_DEG)).length;
    return tries === 0 || time - last.time >= Math.min(this.searchIntervalS * 2 ** (tries - 1), idleS);
  }
}

export function isNear(a: XrPose, b: XrPose, meters: number, degrees: number): boolean {
  return distance(a.position, b.position) < meters && angleDeg(a.orientation, b.orientation) < degrees;
}
