// What a resolver carries from one response to the next request, and what it tells the user meanwhile.

import type { LocalizeResponse } from "./api.gen.js";
import { isSure } from "./found.js";

/** What the user can do so that an anchor is found. */
export type ResolverHint = "look_around" | "move_closer" | "move_sideways" | "choose_floor" | "done";

/** The fields of a request that join its frame to the earlier ones. */
export interface Carried {
  timeS: number;
  evidence: string | undefined;
}

/** With this many inliers, a miss is near. */
export const NEAR_MISS_INLIERS = 10;
/** If a response has no hint, progress is its inliers as a share of this, up to the maximum. */
const ESTIMATE_INLIERS = 40;
const ESTIMATE_MAX = 0.9;
const HINTS: Record<string, ResolverHint> = {
  RESOLVE_HINT_LOOK_AROUND: "look_around", RESOLVE_HINT_MOVE_CLOSER: "move_closer", RESOLVE_HINT_MOVE_SIDEWAYS: "move_sideways",
};

/** It is replaced at a reset, a refresh by the app and a jump, so a call in flight writes to the old one. */
export class SearchState {
  progress = 0;
  hint: ResolverHint = "look_around";
  private evidence: string | undefined;

  /** Makes a call with the evidence of the last response, and keeps that of this one. Evidence that is refused fails only one call. */
  async exchange<T extends LocalizeResponse | undefined>(timeS: number, call: (carried: Carried) => Promise<T>): Promise<T> {
    const { evidence } = this;
    this.evidence = undefined;
    const response = await call({ timeS, evidence });
    this.evidence = response?.evidence;
    return response;
  }

  /** Takes progress and hint from the response to a search. */
  advise(response: LocalizeResponse): void {
    const hint = HINTS[response.hint ?? ""];
    [this.hint, this.progress] = hint ? [hint, response.progress ?? 0] : estimate(response);
  }
}

/** For frames that cannot add evidence. */
function estimate({ anchors, misses }: LocalizeResponse): [ResolverHint, number] {
  const untrusted = anchors.filter((it) => !isSure(it));
  const inliers = Math.max(0, ...(untrusted.length > 0 ? untrusted : misses).map((it) => it.inliers));
  const progress = Math.min(inliers / ESTIMATE_INLIERS, ESTIMATE_MAX);
  if (untrusted.length > 0) return ["move_sideways", progress];
  return inliers >= NEAR_MISS_INLIERS ? ["move_closer", progress] : ["look_around", 0];
}
