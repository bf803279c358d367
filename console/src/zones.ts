// A name and a color for each zone. A zone keeps its color for as long as the page is open.

import type { Place } from "./topology.js";

type Zone = Pick<Place, "region" | "zone">;

/** Red is left out: it means "no leader". */
const COLORS = ["#3b82f6", "#e9a014", "#12a884", "#a855f7", "#06b6d4", "#84b316", "#e261b4", "#a1744a", "#6366f1"];
export const NO_LEADER_COLOR = "#e5484d";

export class Zones {
  private readonly seen: string[] = [];
  private readonly regions = new Set<string>();

  learn(places: Iterable<Place>): void {
    const all = [...places];
    for (const place of all) this.regions.add(place.region);
    for (const key of all.map(zoneKey).sort()) if (!this.seen.includes(key)) this.seen.push(key);
  }

  color(zone: Zone | undefined): string {
    return (zone && COLORS[this.seen.indexOf(zoneKey(zone)) % COLORS.length]) ?? NO_LEADER_COLOR;
  }

  name(zone: Zone | undefined): string {
    if (!zone) return "no leader";
    if (this.regions.size > 1) return zoneKey(zone);
    return zoneTitle(zone);
  }
}

export function zoneKey({ region, zone }: Zone): string {
  return `${region}/${zone}`;
}

export function zoneTitle({ zone }: Zone): string {
  return zone.startsWith("zone") ? zone : `zone ${zone}`;
}
