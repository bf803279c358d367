// Keeps to one floor of a building. Like floors fit each other's maps, so a resolver also finds the places above and below.

import type { Anchor, Resolved } from "anchorhold";

/** Unset for a blank name. */
export function floorTag(name: string): string | undefined {
  return name.trim() ? `floor:${name.trim().toLowerCase()}` : undefined;
}

// The guide to hosting and resolving quotes the rest of this file.
const floorOf = (anchor: Anchor): string | undefined => anchor.tags.find((tag) => tag.startsWith("floor:"));

export function likeliestFloor(found: Resolved[]): string | undefined {
  return [...found].sort((a, b) => b.inliers - a.inliers).map((it) => floorOf(it.anchor)).find(Boolean);
}

export function isOnFloor(anchor: Anchor, floor: string | undefined): boolean {
  return !floor || (floorOf(anchor) ?? floor) === floor;
}
