// Cuts a view of the map into a bounded number of Web Mercator squares, which are queried one by one.

import type { LonLat } from "./cells.js";

/** In degrees. `west` is less than `east`; either may lie beyond ±180. */
export interface Bounds {
  west: number;
  south: number;
  east: number;
  north: number;
}

export interface Tile extends Bounds {
  key: string;
}

export interface Grid {
  /** From the middle of the view outwards. */
  tiles: Tile[];
  /** All tiles together. `east` is less than `west` if they cross the antimeridian. */
  bounds: Bounds;
  keyAt: (position: LonLat) => string;
}

export const LATITUDE_MAX = 85.0511287798066;
export const TILES_MAX = 64;

/** 0 at the northern edge of the map, 1 at the southern. */
export function mercatorY(lat: number): number {
  const radians = (Math.max(-LATITUDE_MAX, Math.min(LATITUDE_MAX, lat)) * Math.PI) / 180;
  return 0.5 - Math.asinh(Math.tan(radians)) / (2 * Math.PI);
}

/** The finest grid that covers `view` with at most `TILES_MAX` tiles. */
export function gridOf(view: Bounds): Grid {
  for (let level = 26; ; level--) {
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
    const key = (x: number, y: number): string => `${level}/${wrap(x)}/${y}`;
    const offCenter = ([x, y]: [number, number]): number => Math.hypot(x + 0.5 - columns / 2, y + 0.5 - rows / 2);
    const tiles = Array.from({ length: columns * rows }, (_, at): [number, number] => [at % columns, Math.floor(at / columns)])
      .sort((a, b) => offCenter(a) - offCenter(b))
      .map(([dx, dy]) => {
        const [x, y] = [wrap(left + dx), top + dy];
        return { key: key(x, y), west: lon(x), east: lon(x + 1), north: lat(y), south: lat(y + 1) };
      });
    const [west, east] = columns === side ? [-180, 180] : [lon(wrap(left)), lon(wrap(left + columns - 1) + 1)];
    const bounds = { west, east, north: lat(top), south: lat(top + rows) };
    return { tiles, bounds, keyAt: (position) => key(column(position[0]), row(position[1])) };
  }
}
