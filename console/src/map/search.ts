// What the search box understands, and the calls that answer it.

import { fromBinary, type MessageInitShape } from "@bufbuild/protobuf";
import { AnchorService, type ListAnchorsRequestSchema } from "../../gen/anchorhold/v1/anchor_service_pb.js";
import type { Anchor } from "../../gen/anchorhold/v1/anchor_pb.js";
import { type DescriptorKind, LandmarkMapSchema, type LocalizedAnchor } from "../../gen/anchorhold/v1/localization_service_pb.js";
import { LocateService } from "../../gen/anchorhold/v1/locate_service_pb.js";
import { codeOf, type Credential, explain, isAbsent, within } from "../api.js";
import { localOf } from "./anchors.js";
import type { LonLat } from "./cells.js";
import { count, readExtent } from "./counts.js";
import type { WatchScope } from "./feed.js";
import { localizePhoto, type PhotoQuery, type Preview } from "./photo.js";
import { parsePosition } from "./positions.js";
import { suggestExpression } from "./suggestion.js";
import type { Filter } from "./viewport.js";
import { anyOf, asSearch, candidatesExpression, hasWord, withinExpression, wordExpression, type WordField } from "./words.js";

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

export interface Matches {
  title: string;
  hits: { anchor: Anchor; distanceM?: number | undefined; localized?: LocalizedAnchor }[];
  note?: string | undefined;
  /** The expression that a search without hits was probably meant as. */
  suggestion?: string | undefined;
  /** How many anchors match. */
  total?: number | undefined;
  /** Covers all anchors that can become or cease to be matches. Unset if no watch does. */
  watched?: WatchScope;
  /** What the map should be narrowed to. */
  filter?: FilterQuery | undefined;
  /** The local space that was asked for, or whose plan a photo was dropped on. */
  space?: number | undefined;
  /** `misses` say why it shows no anchor. An `id` is empty if the reason is not about one anchor. */
  photo?: { preview: Preview; misses: { id: string; text: string }[] };
}

export interface Found extends Matches {
  /** Of a text that could be either of two queries, the one that was answered. */
  query: Query;
}

/** The landmarks of one kind in a map. */
export interface MapPart {
  kind: DescriptorKind;
  /** x, y, z of each. */
  positions: number[];
}

export const LANDMARKS_FORMAT = "anchorhold.landmarks/1";
export const PLAN_ANCHORS_MAX = 1000;

const NEAREST = 8;
/** Distances that differ by less are equal. */
const TIE_M = 0.001;
const LISTED_MAX = 50;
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
  const position = parsePosition(text);
  if (position) return { kind: "near", position };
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

/** Whether the map's filter narrows the query. Any other query replaces or removes the filter. */
export function keepsFilter({ kind }: Query): boolean {
  return kind === "near" || kind === "photo";
}

/** `filter` is the map's. */
export async function search(account: Credential, query: Query, filter: Filter, signal: AbortSignal): Promise<Found> {
  if (query.kind !== "either") return { ...await matchesOf(account, query, filter, signal), query };
  const plain = await search(account, query.plain, filter, signal).catch(unless("not_found", "invalid_argument"));
  return plain && plain.hits.length > 0 ? plain : search(account, asExpression(query.expression), filter, signal);
}

/** A photo is not localized again: only its anchors are read. */
export async function searchAgain(account: Credential, found: Found, filter: Filter, signal: AbortSignal): Promise<Found> {
  if (found.query.kind !== "photo") return search(account, found.query, filter, signal);
  const anchors = await readAnchors(account, found.hits.map((it) => it.anchor.id), signal);
  return { ...found, hits: found.hits.flatMap((hit, at) => (anchors[at] ? [{ ...hit, anchor: anchors[at] }] : [])) };
}

/** Positions that span all matches, on Earth or in the local space that was asked for. Unset if the hits do, or if they cannot be read. */
export async function extentOf(account: Credential, { query, hits, total, filter }: Found, signal: AbortSignal): Promise<LonLat[] | undefined> {
  if (total === hits.length) return undefined;
  if (query.kind !== "space") return filter && readExtent(account, filter.filter, signal).catch(() => undefined);
  const listing = await list(account, inSpace(query.space), PLAN_ANCHORS_MAX, signal).catch(() => undefined);
  return listing?.anchors.map((it) => localOf(it)?.point).filter((it) => !!it);
}

export function inSpace(space: number): WatchScope {
  return { space: { kind: { case: "local", value: space } } };
}

/** Of an anchor whose feature map has `LANDMARKS_FORMAT`. */
export async function readLandmarks(account: Credential, id: string, signal: AbortSignal): Promise<MapPart[]> {
  const { featureMap } = await account.client(AnchorService).getFeatureMap({ id }, within(signal));
  if (featureMap?.format !== LANDMARKS_FORMAT) return [];
  const map = fromBinary(LandmarkMapSchema, featureMap.content);
  return [map, ...map.otherKinds].map(({ descriptorKind, positions }) => ({ kind: descriptorKind, positions }));
}

async function matchesOf(account: Credential, query: Exclude<Query, { kind: "either" }>, filter: Filter, signal: AbortSignal): Promise<Matches> {
  switch (query.kind) {
    case "near":
      return nearest(account, query.position, filter, signal);
    case "id": {
      const { anchor } = await account.client(AnchorService).getAnchor({ id: query.id }, within(signal));
      return { title: "Found", hits: anchor ? [{ anchor }] : [] };
    }
    case "space":
      return { ...await firstOf(account, `In local space ${query.space}`, inSpace(query.space), signal), space: query.space };
    case "filter": {
      const found = await byFilter(account, query, signal);
      return query.filter.expression ? found : withSuggestion(found, query.text);
    }
    case "word":
      return withSuggestion(await byWord(account, query.text, signal), query.text);
    case "photo":
      // A photo that shows nothing leaves the plan open.
      return { ...await localizePhoto(account, query, filter, signal), space: query.view?.space };
  }
}

/** For `catch`: an error with one of these codes gives no result, and any other is thrown again. */
function unless(...codes: string[]): (error: unknown) => undefined {
  return (error) => {
    if (!codes.includes(codeOf(error))) throw error;
  };
}

function withSuggestion(found: Matches, text: string): Matches {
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

/** In the order of `ids`. An item is unset if there is no such anchor. */
export async function readAnchors(account: Credential, ids: string[], signal: AbortSignal): Promise<(Anchor | undefined)[]> {
  if (ids.length === 0) return [];
  const { results } = await account.client(AnchorService).batchGetAnchors({ ids }, within(signal));
  return results.map(({ result }) => {
    if (result.case === "error" && !isAbsent(result.value)) throw new Error(result.value.message);
    return result.case === "anchor" ? result.value : undefined;
  });
}

async function byFilter(account: Credential, query: FilterQuery, signal: AbortSignal): Promise<Matches> {
  return { ...await firstOf(account, `With ${query.text}`, { filter: query.filter }, signal), filter: query };
}

/** The first anchors in `watched`, and how many it has. */
async function firstOf(account: Credential, title: string, watched: WatchScope, signal: AbortSignal): Promise<Matches> {
  const { anchors, isPartial } = await list(account, watched, LISTED_MAX, signal);
  const found = { title, hits: anchors.map((anchor) => ({ anchor })), watched };
  if (!isPartial) return { ...found, total: anchors.length };
  const note = `These are the first ${anchors.length} by id.`;
  try {
    const { total } = await count(account, watched, signal);
    return { ...found, total, note: total > anchors.length ? note : undefined };
  } catch (error) {
    return { ...found, note: `${note} There may be more. ${explain(error)}` };
  }
}

/** Tries a word as an alias, a name and a tag. If it is none of them, as the value of other properties and as a part of a name or alias. */
async function byWord(account: Credential, word: string, signal: AbortSignal): Promise<Matches> {
  const find = async (fields: WordField[]): Promise<Matches | undefined> => {
    const found = await inFields(account, word, fields, signal);
    if (!found || found.total === 0) return undefined;
    const matched = fields.filter((field) => found.hits.some((it) => hasWord(it.anchor, field, word)));
    return found.total === found.hits.length ? { ...found, title: `With ${matched.map((it) => asSearch(it, word)).join(" or ")}` } : found;
  };
  const finished = (found: Matches, properties: string[]): Matches => {
    // A few anchors are shown among their neighbors, unless the word is their tag.
    const isFew = found.total === found.hits.length && !found.hits.some((it) => hasWord(it.anchor, "tag", word));
    return { ...found, filter: isFew ? undefined : found.filter, watched: { filter: { expression: candidatesExpression(word, properties) } } };
  };
  const named = await find(["alias", { property: "name" }, "tag"]);
  if (named) return finished(named, []);
  const sample = await list(account, { filter: {} }, SAMPLED_MAX, signal);
  const names = [...new Set(sample.anchors.flatMap((it) => Object.keys(it.properties)))].filter((it) => it !== "name").slice(0, OTHER_PROPERTIES_MAX);
  const [exact, inNames] = await Promise.all([find(names.map((property) => ({ property }))), withinNames(account, word, signal)]);
  const partial = inNames?.total === 0 ? undefined : inNames;
  const found = exact && partial ? await bothKinds(account, word, exact, partial, signal) : exact ?? partial;
  const note = `${inNames ? "" : "The whole text must match. "}For a property, write key=value.`;
  return finished(found ?? { title: `With the alias, name or tag ${word}`, hits: [], note }, names);
}

/** The exact matches come first. */
async function bothKinds(account: Credential, word: string, exact: Matches, partial: Matches, signal: AbortSignal): Promise<Matches> {
  const hits = [...new Map([...exact.hits, ...partial.hits].map((it) => [it.anchor.id, it])).values()];
  const found = { title: `${exact.title}, or with it in the name or alias`, hits: hits.slice(0, LISTED_MAX) };
  if ([exact, partial].every((it) => it.total === it.hits.length) && hits.length <= LISTED_MAX) return { ...found, total: hits.length };
  const expressions = [exact, partial].map((it) => it.filter?.filter.expression ?? "");
  const expression = expressions.includes("") ? "" : anyOf(expressions);
  const all = expression ? await byFilter(account, { kind: "filter", filter: { expression }, text: word }, signal) : undefined;
  const note = `These are the first ${found.hits.length}, the exact matches first.${all?.total === undefined ? " There may be more." : ""}`;
  return { ...found, total: all?.total, filter: all?.filter, note };
}

/** Unset if the word is too long for an expression. */
async function withinNames(account: Credential, word: string, signal: AbortSignal): Promise<Matches | undefined> {
  const expression = withinExpression(word);
  return expression ? byFilter(account, { kind: "filter", filter: { expression }, text: `${word} in the name or alias` }, signal) : undefined;
}

/** By one expression. If that would be too long, by the first field that has the exact word. */
async function inFields(account: Credential, word: string, fields: WordField[], signal: AbortSignal): Promise<Matches | undefined> {
  const by = (filter: Filter): Promise<Matches> => byFilter(account, { kind: "filter", filter, text: word }, signal);
  const expression = wordExpression(word, fields);
  if (expression) return by({ expression });
  for (const field of fields) {
    if (field === "alias") {
      // Most words are no alias. Any other failure ends the listings too.
      const anchor = await readAnchor(account, `alias:${word}`, signal).catch(() => undefined);
      if (anchor) return { title: word, hits: [{ anchor }], total: 1 };
    } else if (field !== "tag" || new TextEncoder().encode(word).length <= TAG_BYTES_MAX) {
      const found = await by(field === "tag" ? { tagsAll: [word] } : { properties: { [field.property]: word } });
      if (found.total !== 0) return found;
    }
  }
  return undefined;
}

/** Also lists those that are as near as the last one: no zoom separates anchors that share a position. */
async function nearest(account: Credential, [lon, lat]: LonLat, filter: Filter, signal: AbortSignal): Promise<Matches> {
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
  account: Credential, request: Pick<MessageInitShape<typeof ListAnchorsRequestSchema>, "space" | "region" | "filter" | "read">,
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
