// Rewrites as an expression a search that was probably meant as one, such as `country==CH` or `country=CH AND tag:iata`.

import { quoted } from "./words.js";

/** In quotes, unless the quote is within a word, as in O'Hare. */
const STRING = /(?<![\p{L}\p{N}])("(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*')/gu;
const WHOLE_STRING = new RegExp(`^${STRING.source}$`, "u");
/** What people put between conditions, with the one that binds least first. */
const JOINTS = [[/\s+or\s+|\|\|/gi, "OR"], [/\s+and\s+|&&?|[,;]/gi, "AND"], [/(?<![\s=<>:])\s+(?![\s=<>!])/g, "AND"]] as const;
const COMPARISON = /^(.+?)\s*(===?|!=|<>|[<>]=?|=|:(?=\s*["'])|\s(?:not\s+)?in(?=\s*\())\s*(.+)$/i;
const NUMBER = /^[-+]?\d+(\.\d+)?$/;
const FIELD = /^(alias|creator|quality|(create|update|expire)(_time|Time))$/;
const NEGATION = /^not(?:\s+|(?=\())/i;
/** Signs that an unquoted key or value has taken in a part of another condition. */
const LEFTOVER = /^[!(]|(^|\s)["']|[=<>]|&&|\|\||(^|[\s(])(and|or|not|in\s*\(.*)($|[\s(])|[\s,;&]\S*\p{L}:|:\S+\s/iu;

/** Unset if `text` is no condition, a single one that the search box reads as it is meant, or of doubtful meaning. */
export function suggestExpression(text: string): string | undefined {
  if (/[()]/.test(masked(text))) return undefined;
  const isPlain = !NEGATION.test(text) && !isGroup(text) && /^(tag:[^,"']*|creator:[^"']*|[^=]*[^=<>!]=\s*([^\s="'].*)?)$/.test(text);
  const suggestion = joined(text, 0) ?? (isPlain ? undefined : condition(text));
  return suggestion === text ? undefined : suggestion;
}

/** Of several conditions, by the joints from `level` on. */
function joined(text: string, level: number): string | undefined {
  const [joint, keyword] = JOINTS[level] ?? [];
  if (!joint) return undefined;
  const parts = split(text, joint);
  const conditions = parts.length < 2 ? [undefined] : parts.map((part) => {
    const inner = joined(part, level + 1);
    return inner && keyword === "OR" ? `(${inner})` : inner ?? condition(part);
  });
  return conditions.includes(undefined) ? joined(text, level + 1) : conditions.join(` ${keyword} `);
}

function split(text: string, joint: RegExp): string[] {
  const parts: string[] = [];
  let start = 0;
  for (const { index, 0: { length } } of masked(text).matchAll(joint)) {
    parts.push(text.slice(start, index).trim());
    start = index + length;
  }
  return [...parts, text.slice(start).trim()];
}

/** With a filler in place of all that is in quotes or in a pair of parentheses. */
function masked(text: string): string {
  const fill = (part: string): string => "\0".repeat(part.length);
  let rest = text.replace(STRING, fill);
  while (/\([^()]*\)/.test(rest)) rest = rest.replace(/\([^()]*\)/g, fill);
  return rest;
}

/** Whether one pair of parentheses encloses all of `text`. */
function isGroup(text: string): boolean {
  return /^\(.*\)$/.test(text) && !/[()]/.test(masked(text.slice(1, -1)));
}

function condition(text: string): string | undefined {
  if (NEGATION.test(text)) {
    const negated = condition(text.replace(NEGATION, ""));
    return negated && `NOT ${negated}`;
  }
  if (isGroup(text)) {
    const inner = text.slice(1, -1).trim();
    const expression = joined(inner, 0) ?? condition(inner);
    return expression && `(${expression})`;
  }
  const [, prefix, rest] = /^(tags?|alias|creator):\s*(.+)$/.exec(text) ?? [];
  if (!prefix || !rest) return comparison(text);
  const field = prefix.startsWith("tag") ? "tags" : prefix;
  if (rest === "*") return `${field}:*`;
  if (field !== "tags") return isOperand(rest) ? `${field} = ${literal(rest)}` : undefined;
  const tags = literals(rest)?.map((tag) => `tags:${tag}`) ?? [];
  return tags.length > 1 ? `(${tags.join(" OR ")})` : tags[0];
}

function comparison(text: string): string | undefined {
  const [, name = "", typed, value] = COMPARISON.exec(text) ?? [];
  const key = name.replace(/^properties\./, "");
  if (!isOperand(key) || !typed || !value) return undefined;
  const field = FIELD.test(name) ? name : `properties.${/^[\p{L}\p{N}_.-]+$/u.test(key) ? key : literal(key)}`;
  if (/in$/i.test(typed)) {
    const values = isGroup(value) ? literals(value.slice(1, -1)) : undefined;
    return values && `${/not/i.test(typed) ? "NOT " : ""}${field} IN (${values.join(", ")})`;
  }
  if (!isOperand(value)) return undefined;
  if (typed === ":") return `${field}:${literal(value)}`;
  const sign = typed.startsWith("=") ? "=" : typed.replace("<>", "!=");
  return `${field} ${sign} ${NUMBER.test(value) && (/[<>]/.test(sign) || name === "quality") ? value : literal(value)}`;
}

/** Whether `text` is one key or value, and nothing more. */
function isOperand(text: string): boolean {
  return WHOLE_STRING.test(text) || (text !== "" && !LEFTOVER.test(text));
}

/** Of a list with commas. */
function literals(text: string): string[] | undefined {
  const items = split(text, /,/g);
  return items.every(isOperand) ? items.map(literal) : undefined;
}

function literal(text: string): string {
  return WHOLE_STRING.test(text) ? text : quoted(text);
}
