// Writes a message as JSON, and refuses the values that a node would read as 0 or as unset.

/** The paths of coordinates, in either spelling, and of the number of a point's local space. */
const COORDINATE = /(?:^|\.)(?:(?:latitude|longitude|south|west|north|east)(?:Deg|_deg)|(?:height|x|y|z)(?:M|_m)|[xyzw]|(?:local|min|max)\.space)$/;

/** Throws an error with the field's path for NaN, an infinity, an invalid `Date`, and a coordinate that is given as `undefined` or `null`. */
export function toJson(message: object): string {
  const prefixes = new Map<unknown, string>();
  return JSON.stringify(message, function (this: Record<string, unknown>, key, value: unknown) {
    const prefix = prefixes.get(this) ?? "";
    if (value === undefined || value === null) {
      // The `toJSON` of an invalid date returns null.
      if (this[key] !== value) throw new RangeError(`${prefix}${key} must be a valid date`);
      if (COORDINATE.test(prefix + key) && !prefix.endsWith("properties.")) {
        throw new TypeError(`${prefix}${key} must be a number, not ${String(value)}. Write 0 if you mean that`);
      }
    } else if (typeof value === "object") {
      prefixes.set(value, key && `${prefix}${key}.`);
    } else if (typeof value === "number" && !Number.isFinite(value)) {
      throw new RangeError(`${prefix}${key} must be finite, not ${value}`);
    }
    return value;
  });
}
