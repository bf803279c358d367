// What the search box understands, and the calls that answer it.

import { AnchorService } from "../../gen/anchorhold/v1/anchor_service_pb.js";
import type { Anchor } from "../../gen/anchorhold/v1/anchor_pb.js";
import { LocateService } from "../../gen/anchorhold/v1/locate_service_pb.js";
import { type Credential, within } from "../api.js";
import type { LonLat } from "./cells.js";
import type { Filter } from "./viewport.js";

export type Query =
  | { kind: "near"; position: LonLat }
  | { kind: "id"; id: string }
  | { kind: "space"; space: number }
  | { kind: "filter"; filter: Filter; text: string };

export interface Found {
  title: string;
  hits: { anchor: Anchor; distanceM?: number | undefined }[];
  note?: string | undefined;
}

const NEAREST = 8;
const LISTED_MAX = 50;
/** Pages may be empty where few anchors pass a filter. */
const PAGES_MAX = 5;

/** Throws an error that says what is wrong with `text`. */
export function parseQuery(text: string): Query {
  const [, lat, lon] = /^([-+]?\d+(?:\.\d*)?)\s*[,\s]\s*([-+]?\d+(?:\.\d*)?)$/.exec(text) ?? [];
  if (lat && lon) {
    if (Math.abs(Number(lat)) > 90 || Math.abs(Number(lon)) > 180) {
      throw new Error("write a latitude from -90 to 90, then a longitude from -180 to 180");
    }
    return { kind: "near", position: [Number(lon), Number(lat)] };
  }
  if (/^[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}$/i.test(text)) return { kind: "id", id: text.toLowerCase() };
  if (text.startsWith("alias:")) return { kind: "id", id: text };
  if (text.startsWith("space:")) {
    if (!/^space:\s*\d{1,9}$/.test(text)) throw new Error("write a local space by its number, such as space:7");
    return { kind: "space", space: Number(text.slice("space:".length)) };
  }
  const [, name, value] = (text.startsWith("tag:") ? null : /^([^=]+)=(.*)$/.exec(text)) ?? [];
  if (name) return { kind: "filter", filter: { properties: { [name.trim()]: value?.trim() ?? "" } }, text };
  const tag = text.replace(/^tag:\s*/, "");
  return { kind: "filter", filter: { tagsAll: [tag] }, text: `tag:${tag}` };
}

/** `filter` is the map's, and narrows a search for the nearest anchors. */
export async function search(account: Credential, query: Query, filter: Filter, signal: AbortSignal): Promise<Found> {
  switch (query.kind) {
    case "near":
      return nearest(account, query.position, filter, signal);
    case "id": {
      const { anchor } = await account.client(AnchorService).getAnchor({ id: query.id }, within(signal));
      return { title: "Found", hits: anchor ? [{ anchor }] : [] };
    }
    case "space":
      return list(account, `In local space ${query.space}`, { space: { kind: { case: "local", value: query.space } } }, signal);
    case "filter":
      return list(account, `With ${query.text}`, { filter: query.filter }, signal);
  }
}

async function nearest(account: Credential, [lon, lat]: LonLat, filter: Filter, signal: AbortSignal): Promise<Found> {
  const position = { case: "geo", value: { latitudeDeg: lat, longitudeDeg: lon } } as const;
  // A confined token may start outside its area only with a radius that reaches it.
  const radius = account.who.scope ? { radiusM: 30_000_000 } : {};
  const { anchors, completeness } = await account.client(LocateService).locate({
    criterion: { case: "nearPoint", value: { point: { case: "horizontal", value: { position } }, k: NEAREST, ...radius } },
    filter,
  }, within(signal));
  return {
    title: `Nearest to ${lat.toFixed(4)}, ${lon.toFixed(4)}`,
    hits: anchors.flatMap(({ anchor, distanceM }) => (anchor ? [{ anchor, distanceM }] : [])),
    note: completeness?.complete === false ? "A shard did not answer, so nearer anchors may exist." : undefined,
  };
}

async function list(
  account: Credential, title: string,
  request: { filter: Filter } | { space: { kind: { case: "local"; value: number } } }, signal: AbortSignal,
): Promise<Found> {
  const hits: Found["hits"] = [];
  let pageToken = "";
  for (let page = 0; page < PAGES_MAX && hits.length < LISTED_MAX; page++) {
    const pageSize = LISTED_MAX - hits.length;
    const reply = await account.client(AnchorService).listAnchors({ ...request, pageSize, pageToken }, within(signal));
    hits.push(...reply.anchors.map((anchor) => ({ anchor })));
    pageToken = reply.nextPageToken;
    if (pageToken === "") return { title, hits };
  }
  return { title, hits, note: `These are the first ${hits.length} by id. There may be more.` };
}
