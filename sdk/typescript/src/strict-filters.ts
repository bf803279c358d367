// Refuses the conditions of a filter that JSON or a node would drop, so that more anchors would match than were meant.

/** The fields of a request that hold a filter. Nodes take the protos' names too. */
const FILTER_FIELDS = ["filter", "linkedFilter", "linked_filter"];
const TAGS_ANY = ["tagsAny", "tags_any"];

/** Throws a `TypeError` that names the first such condition. */
export function checkFilters(request: object): void {
  for (const name of FILTER_FIELDS) {
    for (const [field, value] of entriesOf(name, (request as Record<string, unknown>)[name] ?? {})) {
      if (isDropped(field, value)) {
        const what = value === undefined || value === null ? String(value) : "empty";
        throw new TypeError(`${name}.${field} must not be ${what}: it would match every anchor. Leave out a condition that you do not want`);
      }
      // A node refuses a number or a boolean.
      if (!["string", "number", "boolean"].includes(typeof value)) checkItems(`${name}.${field}`, value);
    }
  }
}

/** An empty `tagsAll` or `properties` means what it says: every anchor has all of none. */
function isDropped(field: string, value: unknown): boolean {
  if (Array.isArray(value)) return value.length === 0 && TAGS_ANY.includes(field);
  return value === undefined || value === null || value === "";
}

function checkItems(path: string, items: unknown): void {
  for (const [key, item] of entriesOf(path, items)) {
    if (typeof item === "string") continue;
    throw new TypeError(`${path}.${key} must be a string, not ${item === null ? "null" : typeof item}. Leave out a condition that you do not want`);
  }
}

/** JSON has nothing of a `Map`, a `Set`, `URLSearchParams`, a promise or a function. */
function entriesOf(path: string, value: unknown): [string, unknown][] {
  const isPlain = Object.prototype.toString.call(value) === "[object Object]" && !(Symbol.iterator in (value as object));
  if (isPlain || Array.isArray(value)) return Object.entries(value as object);
  throw new TypeError(`${path} must be a plain object, an array or a string`);
}

/** For requests whose empty conditions are unset ones: those of the device's module, and all without `strictFilters`. */
export function withoutEmptyConditions(request: object): object {
  return Object.fromEntries(Object.entries(request).map(([name, filter]: [string, unknown]) => {
    if (!FILTER_FIELDS.includes(name) || !filter || typeof filter !== "object") return [name, filter];
    return [name, Object.fromEntries(Object.entries(filter).filter(([field, value]) => !isDropped(field, value)))];
  }));
}
