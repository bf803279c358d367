// The messages of the device module: the length of a JSON header, the header, and raw bytes.

import { AnchorholdError, type Failure } from "./error.js";
import { toJson } from "./json.js";

/** One running copy of the module. */
export interface ModuleInstance {
  /** Calls are answered in order. It rejects if the instance has ended, which is for good. */
  call: (message: Uint8Array<ArrayBuffer>) => Promise<Uint8Array<ArrayBuffer>>;
  close: () => void;
}

/** What `loadModule` of the package `anchorhold-device` returns. */
export interface DeviceModule {
  start: () => ModuleInstance;
}

export interface Answer<Response = unknown> {
  response?: Response;
  /** The call to make next, as `Service/Method` with its request, or a method of the store. */
  method?: string;
  request?: object;
  /** Of the raw bytes, in the store. */
  key?: string;
  progress?: number;
  /** The node's refusal ends the download. */
  stop?: boolean;
  error?: Failure;
  /** Names a map that is too old, or that a frame needs. */
  lack?: string;
}

/** The module has ended in a call, and holds nothing any more. */
export class ModuleEnded extends Error {
  override readonly name = "ModuleEnded";
}

/** Leaves an `error` in the answer to the caller. */
export async function exchange<T>(instance: ModuleInstance, call: string, fields: object, raw?: Uint8Array): Promise<[T, Uint8Array]> {
  const header = new TextEncoder().encode(toJson({ call, nowMs: Math.floor(Date.now()), ...fields }));
  const message = new Uint8Array(4 + header.length + (raw?.length ?? 0));
  new DataView(message.buffer).setUint32(0, header.length, true);
  message.set(header, 4);
  if (raw) message.set(raw, 4 + header.length);
  const reply = await instance.call(message).catch((cause: unknown) => {
    throw new ModuleEnded(`the device module has ended: ${cause instanceof Error ? cause.message : String(cause)}`, { cause });
  });
  const end = 4 + new DataView(reply.buffer, reply.byteOffset).getUint32(0, true);
  return [JSON.parse(new TextDecoder().decode(reply.subarray(4, end))) as T, reply.slice(end)];
}

export function checked<T>([answer]: [Answer<T>, Uint8Array]): Answer<T> {
  if (answer.error) throw new AnchorholdError(answer.error);
  return answer;
}
