// Decides which frames a resolver sends, what for, and when a large frame follows a small one.
//
// A pure state machine: `plan` before a frame, `record` after it. Times are seconds. The other SDKs have the same one
// under the same names, and `docs/sdks.md` states its rules.
//
// Invariant: once nothing has been found for 9 s, any minute has at most 30 frames and 10 large ones.

import { angleDeg, distance, type XrPose } from "./poses.js";

/** Right after progress, a frame is sent if the camera has moved or turned this much. */
const KEYFRAME_M = 0.1;
const KEYFRAME_DEG = 10;
const REFRESH_M = 2;
/** The least pause between frames grows from 0 to its maximum between these times after progress. */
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
/** A miss earns one credit. A large frame follows once they are full, or after a near miss if they pay for it. */
const LARGE_COST = 4;
const LARGE_CREDIT_MAX = 12;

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
  /** A large frame follows any miss. */
  isEager: boolean;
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
}

export class Schedule {
  hasAdded = false;
  private lastTime = 0;
  /** When a frame last added or moved an anchor, or the app asked for one. */
  private progressTime = 0;
  private lastSearch: Plan | undefined;
  private lastRefresh: Plan | undefined;
  /** The poses of the searches since then. */
  private views: XrPose[] = [];
  private asked = 0;
  private answered = -1;
  private confirmationsLeft = 0;
  private largeCredit = LARGE_CREDIT_MAX - LARGE_COST;

  constructor(private readonly searchIntervalS: number, private readonly restIntervalS: number, private readonly isByIds: boolean) {}

  /** Has the next frame sent for everything, and starts the backoff anew. */
  ask(): void {
    this.asked += 1;
  }

  /** Unset if a frame at this time and pose is not sent. */
  plan(time: number, pose: XrPose, needs: Needs): Plan | undefined {
    const { lastRefresh, asked, confirmationsLeft } = this;
    const plan = (isSearch: boolean, isRefresh: boolean, isEager: boolean): Plan => ({ time, pose, asked, isSearch, isRefresh, isEager });
    if (!lastRefresh || asked > this.answered) return plan(true, true, true);
    const [waitedS, quietS] = [time - this.lastTime, this.lastTime - this.progressTime];
    const mayConfirm = confirmationsLeft === CONFIRMATIONS || (confirmationsLeft > 0 && waitedS >= CONFIRMATION_PAUSE_S);
    if (needs.hasDoubts && mayConfirm) return plan(false, false, true);
    const pauseS = (PAUSE_S_MAX * (quietS - PAUSE_FROM_S)) / (EAGER_S - PAUSE_FROM_S);
    if (waitedS < Math.min(pauseS, PAUSE_S_MAX, this.searchIntervalS, this.restIntervalS)) return undefined;
    const isEager = quietS < EAGER_S || this.searchIntervalS === 0;
    const isRefresh = time - lastRefresh.time >= this.restIntervalS || !isNear(lastRefresh.pose, pose, REFRESH_M, Infinity);
    const isSearch = (isRefresh && !needs.hasAnchors) || this.isSearchDue(time, pose, needs, isEager);
    return isSearch || isRefresh ? plan(isSearch, isRefresh, isSearch && isEager) : undefined;
  }

  /** Whether a large frame follows the small one of this plan, which has missed. */
  takeLarge(plan: Plan, isNearMiss: boolean): boolean {
    if (plan.isEager) return true;
    this.largeCredit += 1;
    const isPaid = this.largeCredit >= (isNearMiss ? LARGE_COST : LARGE_CREDIT_MAX);
    if (isPaid) this.largeCredit -= LARGE_COST;
    return isPaid;
  }

  record(plan: Plan, outcome: Outcome): void {
    const isProgress = outcome.hasAdded || outcome.hasJumped || outcome.hasSighted;
    if (isProgress || plan.asked > this.answered) [this.progressTime, this.views] = [plan.time, []];
    [this.lastTime, this.answered, this.hasAdded] = [plan.time, plan.asked, outcome.hasAdded];
    this.confirmationsLeft = outcome.hasNewDoubt ? CONFIRMATIONS : Math.max(this.confirmationsLeft - 1, 0);
    if (plan.isRefresh) this.lastRefresh = plan;
    // An anchor that was found before has kept the others from a large frame.
    const isMasked = plan.isRefresh && outcome.hasTrusted && !outcome.hasAdded;
    if (outcome.hasAdded && outcome.isCut) this.lastSearch = undefined;
    else if (plan.isSearch && !isMasked) [this.lastSearch, this.views] = [plan, [plan.pose, ...this.views].slice(0, VIEWS_KEPT)];
  }

  private isSearchDue(time: number, pose: XrPose, needs: Needs, isEager: boolean): boolean {
    const last = this.lastSearch;
    if (!last) return needs.hasCandidates;
    const idleS = Math.max(IDLE_RESTS * this.restIntervalS, this.searchIntervalS);
    // Somebody may host a new one.
    if (!needs.hasCandidates) return !this.isByIds && time - last.time >= idleS;
    const takesKeyframes = isEager && (this.hasAdded || !needs.hasAnchors);
    if (takesKeyframes && !isNear(last.pose, pose, KEYFRAME_M, KEYFRAME_DEG)) return true;
    const tries = this.views.filter((view) => isNear(view, pose, VIEW_M, VIEW_DEG)).length;
    return tries === 0 || time - last.time >= Math.min(this.searchIntervalS * 2 ** (tries - 1), idleS);
  }
}

function isNear(a: XrPose, b: XrPose, meters: number, degrees: number): boolean {
  return distance(a.position, b.position) < meters && angleDeg(a.orientation, b.orientation) < degrees;
}
