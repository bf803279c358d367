// Prepares the request of a count, and adds up its pages.

import type { CountAnchorsRequest, CountAnchorsResponse, LatLon } from "./api.gen.js";
import type { Cluster } from "./features.js";
import type { CallOptions, Init } from "./transport.js";

const QUOTED_KEY = /^properties\.(["'])((?:\\["'\\/bfnrtu]|(?!\1)[^\\])+)\1$/;

export interface Counts {
  count: number;
  /** By value, which is "" for anchors without one, or by tile as "ZOOM/X/Y". Only a tile has a mean position. */
  groups: Map<string, { count: number; meanPosition?: LatLon }>;
}

/** The counts of one range of ids. */
export interface CountPage extends Counts {
  /** Empty on the last page, and only there. */
  nextPageToken: string;
}

/** Release 0.7.0 takes the quotes in `groupBy` as a part of the key. So a simple key loses them, and any other needs format 9. */
export async function forEveryNode(cluster: Cluster, request: Init<CountAnchorsRequest>, options: CallOptions = {}): Promise<Init<CountAnchorsRequest>> {
  const key = QUOTED_KEY.exec(request.groupBy ?? "")?.[2];
  if (key === undefined) return request;
  const groupBy = `properties.${key}`;
  if (!key.includes("\\") && !QUOTED_KEY.test(groupBy)) return { ...request, groupBy };
  await cluster.requireFormat9("grouping by a key that has quotes or escapes", options);
  return request;
}

export function addPage(counts: Counts, page: CountAnchorsResponse): void {
  counts.count += Number(page.count);
  for (const { key, count, meanPosition } of page.groups) {
    const sum = counts.groups.get(key) ?? { count: 0 };
    sum.count += Number(count);
    counts.groups.set(key, sum);
    if (!meanPosition) continue;
    const [mean, weight] = [sum.meanPosition ??= meanPosition, Number(count) / sum.count];
    mean.latitudeDeg += weight * (meanPosition.latitudeDeg - mean.latitudeDeg);
    mean.longitudeDeg += weight * (meanPosition.longitudeDeg - mean.longitudeDeg);
  }
}
