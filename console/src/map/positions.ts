// Reads a latitude and a longitude in the spellings that people copy from maps and articles.

import type { LonLat } from "./cells.js";

/** With a decimal comma, the two numbers need a space or a semicolon between them. */
const SPELLINGS = [[String.raw`\d+(?:\.\d*)?`, String.raw`[,;\s]`], [String.raw`\d+,\d+`, String.raw`(?:;|,?\s)`]].map(([number = "", joint = ""]) => {
  const coordinate = String.raw`([-+]?${number})\s*°?\s*([NSEW]?)`;
  return new RegExp(String.raw`^[([]?\s*${coordinate}\s*${joint}\s*${coordinate}\s*[)\]]?$`, "i");
});

/** Unset if `text` is no position. Throws if it is one that the Earth does not have. */
export function parsePosition(text: string): LonLat | undefined {
  const plain = text.replaceAll("−", "-");
  const [, first, firstSide = "", second, secondSide = ""] = SPELLINGS.map((it) => it.exec(plain)).find((it) => !!it) ?? [];
  if (!first || !second) return undefined;
  const sides = `${firstSide},${secondSide}`.toUpperCase();
  const degrees = (number: string, side: string): number => {
    if (side !== "" && number.startsWith("-")) throw new Error("write a minus sign or N, S, E or W, but not both");
    return Number(number.replace(",", ".")) * (/[SW]/i.test(side) ? -1 : 1);
  };
  const [a, b] = [degrees(first, firstSide), degrees(second, secondSide)];
  const [lat, lon] = /^[NS]?,[EW]?$/.test(sides) ? [a, b] : /^[EW]?,[NS]?$/.test(sides) ? [b, a] : [NaN, NaN];
  if (!(Math.abs(lat) <= 90 && Math.abs(lon) <= 180)) throw new Error("write a latitude from -90 to 90, then a longitude from -180 to 180");
  return [lon, lat];
}
