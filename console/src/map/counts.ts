// Counts anchors: in all, by tile, and to find where they are.

import type { MessageInitShape } from "@bufbuild/protobuf";
import type { RegionSchema } from "../../gen/anchorhold/v1/anchor_pb.js";
import { AnchorService, type CountAnchorsRequestSchema } from "../../gen/anchorhold/v1/anchor_service_pb.js";
import { type Credential, within } from "../api.js";
import type { LonLat } from "./cells.js";
import { type Bounds, boundsAround, gridOf, mercatorY, TILE_ZOOM_MAX } from "./tiles.js";
import type { Filter } from "./viewport.js";

/** One anchor, or those of a tile at their mean position. */
export interface Marker {
  position: LonLat;
  count: number;
  title?: string;
}

type Request = Pick<MessageInitShape<typeof CountAnchorsRequestSchema>, "space" | "region" | "filter" | "tileZoom" | "read">;

/** Mean positions that span so many tiles show the anchors' extent well enough. */
const EXTENT_TILES_MIN = 6;

/** A tile that is on two pages gets two markers, which the map joins. */
export async function count(account: Credential, request: Request, signal: AbortSignal): Promise<{ total: number; markers: Marker[] }> {
  const markers: Marker[] = [];
  let [total, pageToken] = [0, ""];
  do {
    const page = await account.client(AnchorService).countAnchors({ ...request, pageToken }, within(signal));
    for (const { meanPosition: at, count } of page.groups) {
      if (at) markers.push({ position: [at.longitudeDeg, at.latitudeDeg], count: Number(count) });
    }
    [total, pageToken] = [total + Number(page.count), page.nextPageToken];
  } while (pageToken !== "");
  return { total, markers };
}

/** Positions that span the matching anchors on Earth. It counts in ever smaller tiles while they lie close together. */
export async function readExtent(account: Credential, filter: Filter, signal: AbortSignal): Promise<LonLat[]> {
  for (let tileZoom = 6; ;) {
    const { total, markers } = await count(account, { filter, tileZoom }, signal);
    const positions = markers.map((it) => it.position);
    if (total === markers.length || tileZoom === TILE_ZOOM_MAX) return positions;
    const [{ west, south, east, north }, tileDeg] = [boundsAround(positions), 360 / 2 ** tileZoom];
    const finer = gridOf({ west: west - tileDeg, south: south - tileDeg, east: east + tileDeg, north: north + tileDeg }).zoom;
    if (finer <= tileZoom || Math.max(east - west, north - south) >= EXTENT_TILES_MIN * tileDeg) return positions;
    tileZoom = finer;
  }
}

/**
 * Adds each tile's marker to the nearest larger one within `radius`, a share of the map's width. MapLibre's own clusters ignore
 * counts, and would draw a city's anchors halfway to a village.
 */
export function joinTiles(markers: Marker[], radius: number): Marker[] {
  const groups: (Marker & { x: number; y: number })[] = [];
  for (const { position: [lon, lat], count } of [...markers].sort((a, b) => b.count - a.count)) {
    const [x, y] = [lon / 360, mercatorY(lat)];
    const away = (it: { x: number; y: number }): number => Math.hypot(it.x - x, it.y - y);
    const [group] = groups.filter((it) => away(it) < radius).sort((a, b) => away(a) - away(b));
    if (!group) {
      groups.push({ position: [lon, lat], count, x, y });
      continue;
    }
    group.count += count;
    const [[groupLon, groupLat], weight] = [group.position, count / group.count];
    group.position = [groupLon + weight * (lon - groupLon), groupLat + weight * (lat - groupLat)];
  }
  return groups.map(({ position, count }) => ({ position, count }));
}

export function regionOf({ west, south, east, north }: Bounds): MessageInitShape<typeof RegionSchema> {
  const value = { westDeg: west, southDeg: south, eastDeg: east, northDeg: north };
  return { shape: { case: "geoRectangle", value } };
}
