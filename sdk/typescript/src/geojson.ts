// Regions from GeoJSON: a geometry, a feature, or a collection of either, as an object or as text.

import type { HeightBand, Region, Vertices } from "./api.gen.js";
import type { Init } from "./transport.js";

export interface ShapeOptions {
  /** The local space that it lies in. Positions are then x and y in meters. */
  localSpace?: number;
  /** Only anchors at these heights. The heights of positions are ignored. */
  heights?: HeightBand;
}

/** A value, after its path. */
type Found = [string, unknown];

const WGS84 = /(?:^|[:/# ])(?:CRS84h?|WGS84|84|4326|4979)$/i;

/** Everything in the polygons of GeoJSON, edges included. Throws a `TypeError` if it has none, or another geometry. */
export function inside(geojson: object | string, options: ShapeOptions = {}): Init<Region> {
  const polygons = parts(geojson, "Polygon", options).map((polygon) => ({ rings: items(polygon).map(vertices) }));
  return { polygon: { ...options, polygons } };
}

/** Everything within a horizontal distance of the lines of GeoJSON. Throws a `TypeError` if it has none, or another geometry. */
export function along(geojson: object | string, radiusM: number, options: ShapeOptions = {}): Init<Region> {
  return { corridor: { ...options, lines: parts(geojson, "LineString", options).map(vertices), radiusM } };
}

/** The coordinates of each polygon or line. */
function parts(geojson: object | string, kind: string, { localSpace }: ShapeOptions): Found[] {
  const walk = ([path, value]: Found): Found[] => {
    const object = (value ?? {}) as Record<string, unknown>;
    const member = (name: string): Found => [`${path}.${name}`, object[name]];
    if (typeof localSpace !== "number" && object.crs) checkCrs(member("crs"));
    switch (object.type) {
      case "FeatureCollection": return items(member("features")).flatMap(walk);
      case "GeometryCollection": return items(member("geometries")).flatMap(walk);
      case "Feature": return object.geometry ? walk(member("geometry")) : [];
      case kind: return [member("coordinates")];
      case `Multi${kind}`: return items(member("coordinates"));
      default: throw new TypeError(`${path}.type must be ${kind}, Multi${kind}, a feature or a collection, not ${JSON.stringify(object.type)}`);
    }
  };
  const found = walk(["geojson", typeof geojson === "string" ? JSON.parse(geojson) : geojson]);
  if (found.length === 0) throw new TypeError(`geojson has no ${kind}`);
  return found;
}

function checkCrs([path, crs]: Found): void {
  const { properties } = crs as { properties?: { name?: unknown; code?: unknown } };
  const name = JSON.stringify(properties?.name ?? properties?.code ?? crs);
  if (!WGS84.test(name.replace(/"/g, ""))) throw new TypeError(`${path} must be WGS84, not ${name}`);
}

function items([path, list]: Found): Found[] {
  if (!Array.isArray(list)) throw new TypeError(`${path} must be an array`);
  return Array.from(list as unknown[], (item, at) => [`${path}[${at}]`, item]);
}

function vertices(positions: Found): Vertices {
  const coordinates = items(positions).flatMap(([path, position]) => {
    const [x, y] = Array.isArray(position) ? position as unknown[] : [];
    if (typeof x !== "number" || typeof y !== "number") throw new TypeError(`${path} must be an array of numbers`);
    return [x, y];
  });
  return { coordinates };
}
