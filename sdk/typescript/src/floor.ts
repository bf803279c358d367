// The floors of a building, which anchors state in tags such as `floor:3`.
//
// A resolver checks each anchor's floor itself, because a cluster that is not finalized does not.

import type { Anchor, Filter } from "./api.gen.js";
import type { Init } from "./transport.js";

/** An anchor with the floor that it is on. */
export type AnchorToHost = Init<Anchor> & {
  /** A name such as "3", or `null` outdoors and on a single level. It is stored as the tag `floor:3`. */
  floor: string | null;
};

const PREFIX = "floor:";
const NAME_BYTES_MAX = 58;
/** The camera may be on another floor once it has risen or fallen this far. */
const CLIMB_M = 2;
const BOTH_WAYS = 'write floor: "3" in a building with several floors, or floor: null outdoors and on a single level';

/** A floor's name as it is stored and compared. */
export function floorName(given: string): string {
  if (typeof given !== "string") throw new TypeError('floor must be a string such as "3"');
  const name = given.trim().toLowerCase();
  if (name && new TextEncoder().encode(name).length <= NAME_BYTES_MAX && !name.startsWith(PREFIX)) return name;
  throw new RangeError(`floor must be a name such as "3", of 1 to ${NAME_BYTES_MAX} bytes and without "${PREFIX}"`);
}

export function floorsOf(tags: readonly string[] | undefined): string[] {
  return (tags ?? []).filter((tag) => /^floor:/i.test(tag)).map((tag) => tag.slice(PREFIX.length).trim().toLowerCase()).filter(Boolean);
}

/** The anchor with the tag of its floor. A tag that it has already can stand in for `floor`. */
export function withFloorTag({ floor, ...anchor }: Init<Anchor> & Partial<AnchorToHost>): Init<Anchor> {
  const tagged = floorsOf(anchor.tags);
  if (floor === undefined && tagged.length === 0) throw new TypeError(`hosting needs the anchor's floor: ${BOTH_WAYS}`);
  if (floor === null && tagged.length > 0) throw new RangeError(`floor is null, but a tag names one: write floor: "${tagged[0]}"`);
  const name = floor === null || floor === undefined ? undefined : floorName(floor);
  return !name || tagged.includes(name) ? anchor : { ...anchor, tags: [...anchor.tags ?? [], PREFIX + name] };
}

/** The floor that the user has named, and the climb after which it no longer holds. */
export class Floor {
  /** The floors of the filter's tags. They count as named while there is no `name`. */
  private readonly ofFilter: string[];
  private lowestM = Infinity;
  private highestM = -Infinity;

  constructor(public name?: string, filter?: Init<Filter>) {
    this.ofFilter = floorsOf([...filter?.tagsAll ?? [], ...filter?.tagsAny ?? []]);
  }

  /** Whether an anchor may be drawn. */
  shows({ tags }: Anchor): boolean {
    const [floors, named] = [floorsOf(tags), this.name ? [this.name] : this.ofFilter];
    return floors.length === 0 || floors.some((it) => named.includes(it));
  }

  /** Whether an anchor is known to be on another floor. */
  excludes(anchor: Anchor): boolean {
    return this.name !== undefined && !this.shows(anchor);
  }

  /** Measures the climb from the camera's next height on. */
  restartClimb(): void {
    [this.lowestM, this.highestM] = [Infinity, -Infinity];
  }

  /** Follows the camera, and returns whether it has climbed. */
  climbs(heightM: number): boolean {
    if (Number.isFinite(heightM)) [this.lowestM, this.highestM] = [Math.min(this.lowestM, heightM), Math.max(this.highestM, heightM)];
    return this.highestM - this.lowestM >= CLIMB_M;
  }
}
