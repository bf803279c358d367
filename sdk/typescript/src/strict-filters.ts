// Refuses the conditions of a filter that JSON or a node would drop, so that more anchors would match than were meant.

/** The fields of a request that hold a filter. Nodes take the protos' names too. */
const FILTER_FIELDS = ["filter", "linkedFilter", "linked_filter"];

/** Throws a `TypeError` that names the first such condition. A field that is `undefined` is no condition. */
export function checkFilters(request: object): void {
  for (const name of FILTER_FIELDS) {
    const filter = (request as Record<string, object | undefined>)[name];
    for (const [field, value] of Object.entries(filter ?? {})) checkCondition(`${name}.${field}`, value);
  }
}

function checkCondition(path: string, value: unknown): void {
  if (value === "" || value === null) {
    throw new TypeError(`${path} must not be ${value === "" ? "empty" : "null"}: it would match every anchor`);
  }
  if (typeof value !== "object") return;
  // JSON has none of the entries of a `Map`, a `Set` or `URLSearchParams`.
  if (!Array.isArray(value) && Symbol.iterator in value) throw new TypeError(`${path} must be a plain object or an array`);
  for (const [key, item] of Object.entries(value)) {
    if (typeof item !== "string") throw new TypeError(`${path}.${key} must be a string, not ${item === null ? "null" : typeof item}`);
  }
}

/** For the requests of the device's module, which writes an unset `creator` or `linkedTo` as empty text. */
export function withoutEmptyConditions(request: object): object {
  const { filter } = request as { filter?: object };
  return filter ? { ...request, filter: Object.fromEntries(Object.entries(filter).filter(([, value]) => value !== "")) } : request;
}
