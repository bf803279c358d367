// Adds up the pages of a count.

import type { CountAnchorsResponse, LatLon } from "./api.gen.js";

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
