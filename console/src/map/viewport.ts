// Reads the anchors of one view: an area of the map, or a local space.
//
// One `CountAnchors` gives an area's tiles. If they hold few anchors, one `Locate` reads those.

import type { MessageInitShape } from "@bufbuild/protobuf";
import type { Anchor, FilterSchema } from "../../gen/anchorhold/v1/anchor_pb.js";
import { Consistency } from "../../gen/anchorhold/v1/common_pb.js";
import { LocateService } from "../../gen/anchorhold/v1/locate_service_pb.js";
import { codeOf, type Credential, explain, within } from "../api.js";
import { count, type Marker, regionOf } from "./counts.js";
import type { WatchScope } from "./feed.js";
import { inSpace, list, PLAN_ANCHORS_MAX } from "./search.js";
import type { Grid } from "./tiles.js";

export type Filter = MessageInitShape<typeof FilterSchema>;

export type View = { grid: Grid; filter: Filter } | { space: number };

export interface Contents {
  anchors: Anchor[];
  /** In place of `anchors`, if an area has too many. */
  tiles: Marker[];
  total: number;
  /** A local space has more than `total`. */
  hasMore?: boolean;
  /** Why an area may hold more than `total`. */
  gap?: string | undefined;
}

/** Up to so many anchors are drawn one by one, with their names. */
const NAMED_MAX = 500;

export function scopeOf(view: View): WatchScope {
  return "space" in view ? inSpace(view.space) : { region: regionOf(view.grid.bounds), filter: view.filter };
}

/** `mayBeOld` reads from any replica, which can show what it holds without a quorum. */
export async function readView(account: Credential, view: View, mayBeOld: boolean, signal: AbortSignal): Promise<Contents> {
  const read = { consistency: mayBeOld ? Consistency.LOCAL : Consistency.LINEARIZABLE };
  if ("space" in view) {
    const { anchors, isPartial } = await list(account, { ...inSpace(view.space), read }, PLAN_ANCHORS_MAX, signal);
    return { anchors, tiles: [], total: anchors.length, hasMore: isPartial };
  }
  const [{ filter }, region] = [view, regionOf(view.grid.bounds)];
  let [whyUncounted, allowPartial] = ["Counting again…", false];
  try {
    const { total, markers } = await count(account, { region, filter, read, tileZoom: view.grid.zoom }, signal);
    if (total === 0 || total > NAMED_MAX) return { anchors: [], tiles: markers, total };
  } catch (error) {
    if (codeOf(error) === "resource_exhausted") throw error;
    // A search also works without one of the shards.
    [whyUncounted, allowPartial] = [explain(error), true];
  }
  const request = { criterion: { case: "region", value: region }, filter, limit: 2 * NAMED_MAX, read, allowPartial } as const;
  const { anchors: located, truncated, completeness } = await account.client(LocateService).locate(request, within(signal));
  const anchors = located.flatMap((it) => it.anchor ?? []);
  const gap = truncated ? `Only the first are shown: zoom in. ${whyUncounted}` : undefined;
  return { anchors, tiles: [], total: anchors.length, gap: completeness?.complete === false ? "A shard does not answer" : gap };
}
