// Rewrites as an expression a search that was probably meant as one, such as `country==CH` or `country=CH AND tag:iata`.

import { quoted } from "./words.js";

/** In quotes, unless the quote is within a word, as in O'Hare. */
const STRING = /(?<![\p{L}\p{N}])("(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*')/gu;
const WHOLE_STRING = new RegExp(`^${STRING.source}$`, "u");
/** What people put between conditions, with the one that binds least first. */
const JOINTS = [[/\s+or\s+|\|\|/gi, "OR"], [/\s+and\s+|&&?|[,;]/gi, "AND"], [/(?<![\s=<>:])\s+(?![\s=<>!])/g, "AND"]] as const;
const COMPARISON = /^(.+?)\s*(===?|!=|<>|[<>]=?|=|:(?=\s*["'])|\sin(?=\s*\())\s*(.+)$/i;
const NUMBER = /^[-+]?\d+(\.\d+)?$/;
const FIELD = /^(properties\..+|alias|creator|quality|(create|update|expire)(_time|Time))$/;

/** Unset if `text` is no condition, or a single one that the search box reads as it is meant. */
export function suggestExpression(text: string): string | undefined {
  const isPlain = /^(tag:[^,"']*|creator:[^"']*|[^=]+=\s*([^\s="'].*)?)$/.test(text);
  const suggestion = joined(text, 0) ?? (isPlain ? undefined : condition(text));
  return suggestion === text ? undefined : suggestion;
}

/** Of several conditions, by the joints from `level` on. */
function joined(text: string, level: number): string | undefined {
  const [joint, keyword] = JOINTS[level] ?? [];
  if (!joint) return undefined;
  const parts = splitOutsideQuotes(text, joint);
  const conditions = parts.length < 2 ? [undefined] : parts.map((part) => {
    const inner = joined(part, level + 1);
    return inner && keyword === "OR" ? `(${inner})` : inner ?? condition(part);
  });
  return conditions.includes(undefined) ? joined(text, level + 1) : conditions.join(` ${keyword} `);
}

function splitOutsideQuotes(text: string, joint: RegExp): string[] {
  const parts: string[] = [];
  let start = 0;
  const masked = text.replace(STRING, mask).replace(/(?<=\sin\s*)\(.*?\)/gi, mask);
  for (const { index, 0: { length } } of masked.matchAll(joint)) {
    parts.push(text.slice(start, index).trim());
    start = index + length;
  }
  return [...parts, text.slice(start).trim()];
}

function mask(text: string): string {
  return "_".repeat(text.length);
}

function condition(text: string): string | undefined {
  const [, prefix, rest] = /^(tags?|alias|creator):\s*(.+)$/.exec(text) ?? [];
  if (prefix && rest) {
    if (!prefix.startsWith("tag")) return `${prefix} = ${literal(rest)}`;
    const tags = splitOutsideQuotes(rest, /,/g).map((tag) => `tags:${literal(tag)}`);
    return tags.length > 1 ? `(${tags.join(" OR ")})` : tags[0];
  }
  const [, key, typed, value] = COMPARISON.exec(text) ?? [];
  if (!key || !typed || !value) return undefined;
  const field = FIELD.test(key) ? key : `properties.${/^[\p{L}\p{N}_.-]+$/u.test(key) ? key : literal(key)}`;
  if (typed === ":") return `${field}:${literal(value)}`;
  if (/in$/i.test(typed)) return `${field} IN (${splitOutsideQuotes(value.replace(/^\(|\)$/g, ""), /,/g).map(literal).join(", ")})`;
  const sign = typed.startsWith("=") ? "=" : typed.replace("<>", "!=");
  return `${field} ${sign} ${NUMBER.test(value) && (/[<>]/.test(sign) || key === "quality") ? value : literal(value)}`;
}

function literal(text: string): string {
  return WHOLE_STRING.test(text) ? text : quoted(text);
}
