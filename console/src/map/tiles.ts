// Cuts a view of the map into a bounded number of Web Mercator squares, in which anchors are counted.

import { lonNear, type LonLat } from "./cells.js";

/** In degrees. `west` is less than `east`; either may lie beyond ±180. */
export interface Bounds {
  west: number;
  south: number;
  east: number;
  north: number;
}

export interface Grid {
  zoom: number;
  /** All tiles together. `east` is less than `west` if they cross the antimeridian. */
  bounds: Bounds;
}

export const LATITUDE_MAX = 85.0511287798066;
export const TILES_MAX = 4096;
/** The finest zoom of `CountAnchors`. */
export const TILE_ZOOM_MAX = 24;

/** 0 at the northern edge of the map, 1 at the southern. */
export function mercatorY(lat: number): number {
  const radians = (Math.max(-LATITUDE_MAX, Math.min(LATITUDE_MAX, lat)) * Math.PI) / 180;
  return 0.5 - Math.asinh(Math.tan(radians)) / (2 * Math.PI);
}

/** The finest grid that covers `view` with at most `TILES_MAX` tiles. */
export function gridOf(view: Bounds): Grid {
  for (let level = TILE_ZOOM_MAX; ; level--) {
    const side = 2 ** level;
    const column = (lon: number): number => Math.floor(((lon + 180) / 360) * side);
    const row = (lat: number): number => Math.max(0, Math.min(side - 1, Math.floor(mercatorY(lat) * side)));
    const [left, top] = [column(view.west), row(view.north)];
    const [columns, rows] = [Math.min(side, column(view.east) - left + 1), row(view.south) - top + 1];
    if (level > 0 && !(columns * rows <= TILES_MAX)) continue;
    const wrap = (x: number): number => ((x % side) + side) % side;
    const lon = (x: number): number => (x / side) * 360 - 180;
    // The outer rows reach to the poles, so that no anchor is outside every tile.
    const lat = (y: number): number => (
      y === 0 ? 90 : y === side ? -90 : (Math.atan(Math.sinh(Math.PI * (1 - (2 * y) / side))) * 180) / Math.PI
    );
    const [west, east] = columns === side ? [-180, 180] : [lon(wrap(left)), lon(wrap(left + columns - 1) + 1)];
    return { zoom: level, bounds: { west, east, north: lat(top), south: lat(top + rows) } };
  }
}

/** Around one position or more. It crosses the antimeridian only if that keeps it to half of the Earth. */
export function boundsAround(positions: LonLat[]): Bounds {
  const near = positions.map(([lon]) => lonNear(lon, positions[0]?.[0] ?? 0));
  const lons = Math.max(...near) - Math.min(...near) < 180 ? near : positions.map(([lon]) => lon);
  const lats = positions.map(([, lat]) => Math.max(-LATITUDE_MAX, Math.min(LATITUDE_MAX, lat)));
  return { west: Math.min(...lons), south: Math.min(...lats), east: Math.max(...lons), north: Math.max(...lats) };
}
