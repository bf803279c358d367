// Says where an expression is valid, but probably means something else than its writer thinks.
//
// The commands have the same rules in Rust. Both are tested against tests/queries/warnings.json.

const TOKEN = /"(?:\\[^]|[^"\\])*"|'(?:\\[^]|[^'\\])*'|[<>!=]=|<>|[\p{L}\p{M}\p{N}_.+-]+|\S/gu;
const SIGN = /^([<>!=]=|<>|[<>=:]|in)$/i;
const TIME_FIELD = /^(create|update|expire)(_time|Time)$/;
const DATE = /^\d{4}-\d\d-\d\d$/;
const TIME_WITHOUT_OFFSET = /^\d{4}-\d\d-\d\d[Tt ]\d\d:\d\d:\d\d(\.\d+)?$/;
const NUMBER = /^[-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?$/i;
const USUAL_SIGNS: Record<string, string> = { "==": "=", "<>": "!=" };
const EMPTY_SEARCH = 'every value contains the empty text, so FIELD:"" is true wherever the field is set: give a text to search for, or write FIELD:*';

/** Each warning once, in the order of the text. */
export function warningsAbout(expression: string): string[] {
  const warnings = new Set<string | undefined>();
  let [previous, field, sign] = ["", "", ""];
  for (const [token] of expression.matchAll(TOKEN)) {
    if (SIGN.test(token)) [field, sign] = [previous, USUAL_SIGNS[token] ?? token];
    else if (/^["']./s.test(token) && previous !== "properties.") warnings.add(warningAbout(field, sign, token.slice(1, -1)));
    previous = token;
  }
  return [...warnings].filter((it) => it !== undefined);
}

/** `text` is as it stands between its quotes. */
function warningAbout(field: string, sign: string, text: string): string | undefined {
  if (TIME_FIELD.test(field)) return aboutTime(field, sign, text);
  if (sign === ":" && text === "" && field !== "tags") return EMPTY_SEARCH;
  if (text.startsWith("*") || text.endsWith("*")) return aboutStar(field, sign);
  if (!/^[<>]/.test(sign) || !NUMBER.test(text)) return undefined;
  return `"${text}" in quotes compares as text, where "10" is less than "3": to compare numbers, write ${text} without quotes`;
}

function aboutStar(field: string, sign: string): string {
  const rule = "* is plain text, not a wildcard";
  if (field === "tags") return `${rule}: write each tag in full, as in tags:"a" OR tags:"b"`;
  if (sign !== "!=") return `${rule}: to find text within a value, write FIELD:"TEXT" without the *`;
  return `${rule}, so != is true of nearly every value: for the values that do not contain a text, write (FIELD:* AND NOT FIELD:"TEXT")`;
}

function aboutTime(field: string, sign: string, text: string): string | undefined {
  if (TIME_WITHOUT_OFFSET.test(text)) return `"${text}" has no offset, so it means UTC: add Z, or your offset, such as +09:00`;
  const [start, end] = [`"${text}"`, `"${text}T23:59:59.999Z"`];
  const wholeDay = {
    "=": `(${field} >= ${start} AND ${field} <= ${end})`,
    "!=": `(${field} < ${start} OR ${field} > ${end})`,
    "<=": `${field} <= ${end}`,
    ">": `${field} > ${end}`,
  }[sign];
  return wholeDay && DATE.test(text) ? `${start} means 00:00 UTC, not the whole day: write ${wholeDay}` : undefined;
}
