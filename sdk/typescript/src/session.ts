import type { Observation } from "./api.gen.js";
import { toBase64 } from "./base64.js";
import { type AnyFrame, bareObservation } from "./frames.js";
import type { Init } from "./transport.js";

/** A frame with its pixels, or else its JPEG file. */
export function wholeObservation(frame: AnyFrame): Init<Observation> {
  return { ...bareObservation(frame), ...(frame.pixels ? { pixels: toBase64(frame.pixels) } : { jpeg: toBase64(frame.jpeg) }) };
}

/** The file for `anchorhold localize --session`. */
export function sessionFile(frames: AnyFrame[]): string {
  return JSON.stringify({ format: "anchorhold.session/1", frames: frames.map(wholeObservation) });
}
