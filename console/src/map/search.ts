// What the search box understands, and the calls that answer it.

import { fromBinary, type MessageInitShape } from "@bufbuild/protobuf";
import { AnchorService, type ListAnchorsRequestSchema } from "../../gen/anchorhold/v1/anchor_service_pb.js";
import type { Anchor } from "../../gen/anchorhold/v1/anchor_pb.js";
import { type DescriptorKind, LandmarkMapSchema, type LocalizedAnchor } from "../../gen/anchorhold/v1/localization_service_pb.js";
import { LocateService } from "../../gen/anchorhold/v1/locate_service_pb.js";
import { codeOf, type Credential, explain, within } from "../api.js";
import { localOf } from "./anchors.js";
import type { LonLat } from "./cells.js";
import { count, readExtent } from "./counts.js";
import { localizePhoto, type PhotoQuery, type Preview } from "./photo.js";
import { suggestExpression } from "./suggestion.js";
import type { Filter } from "./viewport.js";
import { asSearch, hasWord, withinExpression, wordExpression, type WordField } from "./words.js";

export type Query =
  | { kind: "near"; position: LonLat }
  | { kind: "id"; id: string }
  | { kind: "space"; space: number }
  | { kind: "word"; text: string }
  | { kind: "either"; plain: Query; expression: string }
  | FilterQuery
  | PhotoQuery;

export interface FilterQuery {
  kind: "filter";
  filter: Filter;
  text: string;
}

export interface Found {
  title: string;
  hits: { anchor: Anchor; distanceM?: number | undefined; localized?: LocalizedAnchor }[];
  note?: string | undefined;
  /** The expression that a search without hits was probably meant as. */
  suggestion?: string | undefined;
  /** How many anchors match. */
  total?: number | undefined;
  /** Positions that span all matches, if `hits` are only some. */
  extent?: LonLat[];
  /** What the map should be narrowed to. */
  filter?: FilterQuery | undefined;
  /** The local space that was asked for, or that of the first hit. */
  space?: { number: number; anchors: Anchor[]; isPartial: boolean };
  /** `misses` say why it shows no anchor. An `id` is empty if the reason is not about one anchor. */
  photo?: { preview: Preview; misses: { id: string; text: string }[] };
}

/** The landmarks of one kind in a map. */
export interface MapPart {
  kind: DescriptorKind;
  /** x, y, z of each. */
  positions: number[];
}

export const LANDMARKS_FORMAT = "anchorhold.landmarks/1";

const NEAREST = 8;
/** Distances that differ by less are equal. */
const TIE_M = 0.001;
const LISTED_MAX = 50;
const PLAN_ANCHORS_MAX = 1000;
const TAG_BYTES_MAX = 64;
/** Properties beside `name` in which a word is looked for, and the anchors that their names are taken from. */
const OTHER_PROPERTIES_MAX = 6;
const SAMPLED_MAX = 500;
/** Pages may be empty where few anchors pass a filter. */
const PAGES_MAX = 5;
/** How an expression begins. With any other comparison too, the node then says what is wrong. */
const EXPRESSION = /^(NOT\b|[(\s])*(properties\.|tags\s*:|(alias|creator|quality|(create|update|expire)_time)\s*(=|:\s*\*)|[\w.-]+\s*(!=|[<>]))/;
/** Spellings of an expression that may also be a name, an alias, a creator or a property's value. */
const MAYBE_EXPRESSION = new RegExp(
  String.raw`^([Nn][Oo][Tt]\b|[(\s])*(properties\.|tags\s*:|(alias|creator|quality|(create|update|expire)(_time|Time))`
  + String.raw`(\s*(!=|[<>]|==?\s*["']|:\s*["'*])|\s+[Ii][Nn]\s*\()|(alias|creator|quality)\s*=)`,
);

/** Throws an error that says what is wrong with `text`. */
export function parseQuery(text: string): Query {
  if (EXPRESSION.test(text)) return asExpression(text);
  const plain = parsePlain(text);
  return MAYBE_EXPRESSION.test(text) ? { kind: "either", plain, expression: text } : plain;
}

function asExpression(text: string): FilterQuery {
  return { kind: "filter", filter: { expression: text }, text };
}

function parsePlain(text: string): Query {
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
  if (text.startsWith("creator:")) {
    const creator = text.slice("creator:".length).trim();
    if (creator === "") throw new Error("write a creator's name, such as creator:phone-17");
    return { kind: "filter", filter: { creator }, text: `creator:${creator}` };
  }
  const [, name, value] = (text.startsWith("tag:") ? null : /^([^=]+)=(.*)$/.exec(text)) ?? [];
  if (name) return { kind: "filter", filter: { properties: { [name.trim()]: value?.trim() ?? "" } }, text };
  return text.startsWith("tag:") ? withTag(text.replace(/^tag:\s*/, "")) : { kind: "word", text };
}

function withTag(tag: string): FilterQuery {
  return { kind: "filter", filter: { tagsAll: [tag] }, text: `tag:${tag}` };
}

/** `filter` is the map's, and narrows a search for the nearest anchors or by a photo. */
export async function search(account: Credential, query: Query, filter: Filter, signal: AbortSignal): Promise<Found> {
  const found = await hitsOf(account, query, filter, signal);
  signal.throwIfAborted();
  // A photo that shows nothing leaves the plan open.
  const number = localOf(found.hits[0]?.anchor)?.space ?? (query.kind === "photo" ? query.view?.space : undefined);
  return found.space || number === undefined ? found : { ...found, space: await readSpace(account, number, signal) };
}

/** Of an anchor whose feature map has `LANDMARKS_FORMAT`. */
export async function readLandmarks(account: Credential, id: string, signal: AbortSignal): Promise<MapPart[]> {
  const { featureMap } = await account.client(AnchorService).getFeatureMap({ id }, within(signal));
  if (featureMap?.format !== LANDMARKS_FORMAT) return [];
  const map = fromBinary(LandmarkMapSchema, featureMap.content);
  return [map, ...map.otherKinds].map(({ descriptorKind, positions }) => ({ kind: descriptorKind, positions }));
}

async function hitsOf(account: Credential, query: Query, filter: Filter, signal: AbortSignal): Promise<Found> {
  switch (query.kind) {
    case "near":
      return nearest(account, query.position, filter, signal);
    case "id": {
      const { anchor } = await account.client(AnchorService).getAnchor({ id: query.id }, within(signal));
      return { title: "Found", hits: anchor ? [{ anchor }] : [] };
    }
    case "space": {
      const space = await readSpace(account, query.space, signal);
      const found = { ...listed(`In local space ${query.space}`, space), space };
      return space.isPartial ? withTotal(found, count(account, { space: { kind: { case: "local", value: query.space } } }, signal)) : found;
    }
    case "either": {
      const plain = await hitsOf(account, query.plain, filter, signal).catch(unless("not_found", "invalid_argument"));
      return plain && plain.hits.length > 0 ? plain : hitsOf(account, asExpression(query.expression), filter, signal);
    }
    case "filter": {
      const found = await byFilter(account, query, signal);
      return query.filter.expression ? found : withSuggestion(found, query.text);
    }
    case "word":
      return withSuggestion(await byWord(account, query.text, signal), query.text);
    case "photo":
      return localizePhoto(account, query, filter, signal);
  }
}

/** For `catch`: an error with one of these codes gives no result, and any other is thrown again. */
function unless(...codes: string[]): (error: unknown) => undefined {
  return (error) => {
    if (!codes.includes(codeOf(error))) throw error;
  };
}

function withSuggestion(found: Found, text: string): Found {
  return found.hits.length > 0 ? found : { ...found, suggestion: suggestExpression(text) };
}

/** Unset if there is no such anchor. */
export async function readAnchor(account: Credential, id: string, signal: AbortSignal): Promise<Anchor | undefined> {
  try {
    return (await account.client(AnchorService).getAnchor({ id }, within(signal))).anchor;
  } catch (error) {
    if (codeOf(error) === "not_found") return undefined;
    throw error;
  }
}

/** The first matches. If there are more, also how many and where. */
async function byFilter(account: Credential, query: FilterQuery, signal: AbortSignal): Promise<Found> {
  const { filter, text } = query;
  const found = { ...listed(`With ${text}`, await list(account, { filter }, LISTED_MAX, signal)), filter: query };
  if (found.total !== undefined) return found;
  const [counted, extent] = await Promise.all([
    withTotal(found, count(account, { filter }, signal)), readExtent(account, filter, signal).catch(() => []),
  ]);
  return { ...counted, extent };
}

async function withTotal(found: Found, counting: Promise<{ total: number }>): Promise<Found> {
  try {
    return { ...found, total: (await counting).total };
  } catch (error) {
    return { ...found, note: `${found.note ?? ""} There may be more. ${explain(error)}` };
  }
}

/** Tries a word as an alias, a name and a tag. If it is none of them, as the value of other properties, and last as a part of a name or alias. */
async function byWord(account: Credential, word: string, signal: AbortSignal): Promise<Found> {
  const find = async (fields: WordField[]): Promise<Found | undefined> => {
    const found = await inFields(account, word, fields, signal);
    if (!found || found.total === 0) return undefined;
    const matched = fields.filter((field) => found.hits.some((it) => hasWord(it.anchor, field, word)));
    const isAll = found.total === found.hits.length;
    // A few named anchors are shown among their neighbors.
    const filter = isAll && !matched.includes("tag") ? undefined : found.filter;
    return isAll ? { ...found, filter, title: `With ${matched.map((it) => asSearch(it, word)).join(" or ")}` } : found;
  };
  const named = await find(["alias", { property: "name" }, "tag"]);
  if (named) return named;
  const sample = await list(account, { filter: {} }, SAMPLED_MAX, signal);
  const names = [...new Set(sample.anchors.flatMap((it) => Object.keys(it.properties)))].filter((it) => it !== "name");
  const others = names.slice(0, OTHER_PROPERTIES_MAX).map((property) => ({ property }));
  const found = await find(others) ?? await withinNames(account, word, signal);
  if (found && found.total !== 0) return found;
  const note = `${found ? "" : "The whole text must match. "}For a property, write key=value.`;
  return { title: `With the alias, name or tag ${word}`, hits: [], note };
}

/** Unset if the word is too long for an expression. */
async function withinNames(account: Credential, word: string, signal: AbortSignal): Promise<Found | undefined> {
  const expression = withinExpression(word);
  if (!expression) return undefined;
  const query: FilterQuery = { kind: "filter", filter: { expression }, text: `${word} in the name or alias` };
  const found = await byFilter(account, query, signal);
  // A few anchors are shown among their neighbors.
  return found.total === found.hits.length ? { ...found, filter: undefined } : found;
}

/** By one expression. If that would be too long, by the first field that has the exact word. */
async function inFields(account: Credential, word: string, fields: WordField[], signal: AbortSignal): Promise<Found | undefined> {
  const by = (filter: Filter): Promise<Found> => byFilter(account, { kind: "filter", filter, text: word }, signal);
  const expression = wordExpression(word, fields);
  if (expression) return by({ expression });
  for (const field of fields) {
    if (field === "alias") {
      // Most words are no alias. Any other failure ends the listings too.
      const anchor = await readAnchor(account, `alias:${word}`, signal).catch(() => undefined);
      if (anchor) return listed(word, { anchors: [anchor], isPartial: false });
    } else if (field !== "tag" || new TextEncoder().encode(word).length <= TAG_BYTES_MAX) {
      const found = await by(field === "tag" ? { tagsAll: [word] } : { properties: { [field.property]: word } });
      if (found.total !== 0) return found;
    }
  }
  return undefined;
}

async function readSpace(account: Credential, number: number, signal: AbortSignal): Promise<Listing & { number: number }> {
  return { number, ...await list(account, { space: { kind: { case: "local", value: number } } }, PLAN_ANCHORS_MAX, signal) };
}

/** Also lists those that are as near as the last one: no zoom separates anchors that share a position. */
async function nearest(account: Credential, [lon, lat]: LonLat, filter: Filter, signal: AbortSignal): Promise<Found> {
  const position = { case: "geo", value: { latitudeDeg: lat, longitudeDeg: lon } } as const;
  // A confined token may start outside its area only with a radius that reaches it.
  const radius = account.who.scope ? { radiusM: 30_000_000 } : {};
  // One more than `countMax` tells whether others are as near.
  const locate = async (countMax: number): Promise<Found["hits"]> => {
    const { anchors } = await account.client(LocateService).locate({
      criterion: { case: "nearPoint", value: { point: { case: "horizontal", value: { position } }, k: countMax + 1, ...radius } },
      filter,
      requireComplete: true,
    }, within(signal));
    const limitM = (anchors[NEAREST - 1]?.distanceM ?? Infinity) + TIE_M;
    return anchors.flatMap(({ anchor, distanceM }) => (anchor && (distanceM ?? 0) <= limitM ? [{ anchor, distanceM }] : []));
  };
  const first = await locate(NEAREST);
  const hits = first.length > NEAREST ? await locate(LISTED_MAX) : first;
  const note = hits.length > LISTED_MAX ? `More anchors are as near as these ${LISTED_MAX}.` : undefined;
  return { title: `Nearest to ${lat.toFixed(4)}, ${lon.toFixed(4)}`, hits: hits.slice(0, LISTED_MAX), note };
}

interface Listing {
  anchors: Anchor[];
  isPartial: boolean;
}

export async function list(
  account: Credential, request: Pick<MessageInitShape<typeof ListAnchorsRequestSchema>, "space" | "region" | "filter">,
  countMax: number, signal: AbortSignal,
): Promise<Listing> {
  const anchors: Anchor[] = [];
  let pageToken = "";
  for (let page = 0; page < PAGES_MAX && anchors.length < countMax; page++) {
    const pageSize = countMax - anchors.length;
    const reply = await account.client(AnchorService).listAnchors({ ...request, pageSize, pageToken }, within(signal));
    anchors.push(...reply.anchors);
    pageToken = reply.nextPageToken;
    if (pageToken === "") break;
  }
  return { anchors, isPartial: pageToken !== "" };
}

function listed(title: string, listing: Listing): Found {
  const hits = listing.anchors.slice(0, LISTED_MAX).map((anchor) => ({ anchor }));
  const isPartial = listing.isPartial || hits.length < listing.anchors.length;
  const total = listing.isPartial ? undefined : listing.anchors.length;
  return { title, hits, total, note: isPartial ? `These are the first ${hits.length} by id.` : undefined };
}
