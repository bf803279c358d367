import type { Base64 } from "./api.gen.js";

/** A multiple of three, and few enough to be the arguments of one call. */
const CHUNK_BYTES = 3 * 4096;

/** Bytes as a field of a request. */
export function toBase64(bytes: Uint8Array): Base64 {
  const chunks: string[] = [];
  for (let at = 0; at < bytes.length; at += CHUNK_BYTES) {
    chunks.push(btoa(String.fromCharCode(...bytes.subarray(at, at + CHUNK_BYTES))));
  }
  return chunks.join("");
}

/** The bytes of a field of a response. */
export function fromBase64(text: Base64): Uint8Array {
  return Uint8Array.from(atob(text), (byte) => byte.charCodeAt(0));
}
