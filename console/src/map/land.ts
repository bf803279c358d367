// The outlines of the land: Natural Earth, 1:50 million, as TopoJSON from the world-atlas package.

import type { FeatureCollection, MultiPolygon, Position } from "geojson";
import { feature } from "topojson-client";
import { lonNear } from "./cells.js";

export async function loadLand(): Promise<MultiPolygon> {
  const response = await fetch("land.json");
  const atlas = (await response.json()) as Parameters<typeof feature>[0];
  const { features } = feature(atlas, "land") as unknown as FeatureCollection<MultiPolygon>;
  const polygons = features.flatMap((it) => it.geometry.coordinates);
  return { type: "MultiPolygon", coordinates: polygons.flatMap(flatten) };
}

/** The outlines are drawn on a sphere. On a plane they must not jump at the antimeridian. */
function flatten(polygon: Position[][]): Position[][][] {
  const rings = polygon.map((ring) => {
    let last = ring[0]?.[0] ?? 0;
    return ring.map(([lon = 0, lat = 0]) => [(last = lonNear(lon, last)), lat]);
  });
  const lonAt = (ring: Position[] | undefined, at: number): number => ring?.at(at)?.[0] ?? 0;
  // Only Antarctica's coast goes around a pole.
  const coast = rings.find((ring) => lonAt(ring, 0) !== lonAt(ring, -1) && ring.some(([, lat = 0]) => lat > -85));
  if (coast) return [[[...coast, [lonAt(coast, -1), -89], [lonAt(coast, 0), -89], ...coast.slice(0, 1)]]];
  const lons = rings[0]?.map(([lon = 0]) => lon) ?? [];
  const middle = (Math.min(...lons) + Math.max(...lons)) / 2;
  // A hole must lie in the same copy of the world as its polygon.
  return [rings.map((ring, at) => (at === 0 ? ring : ring.map(([lon = 0, lat = 0]) => [lonNear(lon, middle), lat])))];
}
