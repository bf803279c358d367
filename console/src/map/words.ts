// Turns a searched word into an expression. `=` compares text exactly, so it names the word's usual capitalizations.

import type { Anchor } from "../../gen/anchorhold/v1/anchor_pb.js";

export type WordField = "alias" | "tag" | { property: string };

const EXPRESSION_BYTES_MAX = 2048;

function spellings(word: string): string[] {
  const [lower, capitals] = [word.toLowerCase(), (text: string): string => text.toUpperCase()];
  return [...new Set([word, lower, lower.replace(/^./u, capitals), lower.replace(/(?<=^|[\s-])./gu, capitals), capitals(word)])];
}

export function quoted(text: string): string {
  return `"${text.replace(/["\\]/g, "\\$&")}"`;
}

/** With escapes for the wildcards at its ends, which a node would refuse. */
function exactly(word: string): string {
  return quoted(word).replace(/(?<=^")[*%]|[*%](?="$)/g, (it) => `\\u00${it.charCodeAt(0).toString(16)}`);
}

/** For up to six fields. Empty if there are none, or if it would be too long. */
export function wordExpression(word: string, fields: WordField[]): string {
  const tests = fields.map((it) => (it === "tag" ? "tags:" : it === "alias" ? "alias=" : `properties.${quoted(it.property)}=`));
  return anyOf(tests.flatMap((test) => spellings(word).map((it) => test + exactly(it))));
}

/** True if the name or the alias contains the word, in any case. Empty if it would be too long. */
export function withinExpression(word: string): string {
  return anyOf([`properties.name:${exactly(word)}`, `alias:${exactly(word)}`]);
}

/** True for every anchor that has the word as a tag, or within its name, its alias or one of `properties`. Empty if it would be too long. */
export function candidatesExpression(word: string, properties: string[]): string {
  const searches = ["name", ...properties].map((it) => `properties.${quoted(it)}:${exactly(word)}`);
  return anyOf([...searches, `alias:${exactly(word)}`, ...spellings(word).map((it) => `tags:${exactly(it)}`)]);
}

/** Empty if it would be too long. */
export function anyOf(tests: string[]): string {
  const expression = tests.join(" OR ");
  return new TextEncoder().encode(expression).length <= EXPRESSION_BYTES_MAX ? expression : "";
}

export function hasWord(anchor: Anchor, field: WordField, word: string): boolean {
  const values = field === "tag" ? anchor.tags : [field === "alias" ? anchor.alias : anchor.properties[field.property]];
  return spellings(word).some((it) => values.includes(it));
}

/** As the search box takes it. */
export function asSearch(field: WordField, word: string): string {
  return typeof field === "string" ? `${field}:${word}` : `${field.property}=${word}`;
}
