// A watch that resumes at another node when its stream breaks.

import type { WatchRequest, WatchResponse } from "./api.gen.js";
import { AnchorholdError, isFailure, unanswered } from "./error.js";
import { toJson } from "./json.js";
import { withoutEmptyConditions } from "./strict-filters.js";
import { type Init, pathOf, type RunOptions, sleep, type Transport } from "./transport.js";

/** Silence after which a stream counts as broken. */
const SILENCE_MS_MAX = 15_000;
/** The time between progress marks. A request asks for it, and a node that follows repeats it. */
const PROGRESS_HEADER = "anchorhold-progress-ms";
const PROGRESS_MS_USUAL = 5000;
/** Behind a balancer: the time to ask for, and how late a mark may be. */
const PROGRESS_MS = 1000;
const PROGRESS_LATE_MS = 1500;
/** Two streams that break within this time are one problem. */
const REPEAT_MS = 30_000;
const REOPEN_PAUSE_MS = 250;
/** Flags, and a length in four bytes. Source: the Connect protocol, "Enveloped-Message". */
const HEADER_BYTES = 5;
const END_OF_STREAM = 2;

/** One call of `Watch`. */
class Stream {
  readonly endpoint: string;
  private readonly reader: ReadableStreamDefaultReader<Uint8Array>;
  private rest: Uint8Array = new Uint8Array();
  private readonly progressMs: number;
  /** A node sends no progress marks while it reads a page of the existing anchors. */
  private isListing = true;

  constructor(private readonly transport: Transport, response: Response) {
    this.progressMs = Number(response.headers.get(PROGRESS_HEADER)) || PROGRESS_MS_USUAL;
    this.endpoint = response.url.slice(0, -pathOf("Watch").length);
    this.reader = (response.body ?? new ReadableStream<Uint8Array>()).getReader();
  }

  /** Throws only `AnchorholdError`, and closes the stream then. */
  async next(): Promise<WatchResponse> {
    try {
      const header = new DataView((await this.read(HEADER_BYTES)).buffer);
      const message: unknown = JSON.parse(new TextDecoder().decode(await this.read(header.getUint32(1))));
      if (!(header.getUint8(0) & END_OF_STREAM)) {
        const response = message as WatchResponse;
        this.isListing = response.existingPending;
        return response;
      }
      const { error } = message as { error?: unknown };
      throw isFailure(error) ? new AnchorholdError(error) : new Error("the stream has ended");
    } catch (cause) {
      this.close();
      throw cause instanceof AnchorholdError ? cause : unanswered("unavailable", `the watch at ${this.endpoint} broke`, cause);
    }
  }

  close(): void {
    this.reader.cancel().catch(() => undefined);
  }

  private silenceMs(): number {
    if (!this.transport.redials || this.isListing) return SILENCE_MS_MAX;
    return Math.min(this.progressMs + PROGRESS_LATE_MS + this.transport.uploadMs(), SILENCE_MS_MAX);
  }

  private async read(length: number): Promise<Uint8Array> {
    const bytes = new Uint8Array(length);
    for (let filled = 0; filled < length;) {
      if (this.rest.length === 0) {
        const silence = setTimeout(() => this.close(), this.silenceMs());
        const { value } = await this.reader.read().finally(() => clearTimeout(silence));
        if (!value) throw new Error("the stream is silent or has ended");
        this.rest = value;
      }
      const piece = this.rest.subarray(0, length - filled);
      bytes.set(piece, filled);
      [filled, this.rest] = [filled + piece.length, this.rest.subarray(piece.length)];
    }
    return bytes;
  }
}

function open(transport: Transport, request: Init<WatchRequest>, options: RunOptions): Promise<[Stream, WatchResponse]> {
  transport.checkFilters(request);
  const message = new TextEncoder().encode(toJson(withoutEmptyConditions(request)));
  const body = new Uint8Array(HEADER_BYTES + message.length);
  new DataView(body.buffer).setUint32(1, message.length);
  body.set(message, HEADER_BYTES);
  const headers: Record<string, string> = { "content-type": "application/connect+json" };
  if (transport.redials) headers[PROGRESS_HEADER] = String(PROGRESS_MS);
  return transport.run("Watch", options, async (send) => {
    const stream = new Stream(transport, await send(body, headers));
    return [stream, await stream.next()];
  });
}

/** `onBreak` is called before the watch resumes. */
export async function* watch(
  transport: Transport, request: Init<WatchRequest>, options: RunOptions, onBreak?: (error: AnchorholdError) => void,
): AsyncGenerator<WatchResponse, void> {
  let [resumeToken, lastBreak] = [request.resumeToken, { reason: "", time: -Infinity }];
  for (;;) {
    const [stream, first] = await open(transport, { ...request, resumeToken }, options);
    const close = (): void => stream.close();
    options.signal?.addEventListener("abort", close);
    try {
      for (let response = first; ; response = await stream.next()) {
        options.signal?.throwIfAborted();
        if (response.resumeToken !== "") resumeToken = response.resumeToken;
        yield response;
      }
    } catch (error) {
      options.signal?.throwIfAborted();
      if (!(error instanceof AnchorholdError) || !transport.retries || error.failure.retry === "never") throw error;
      const isRepeated = performance.now() < lastBreak.time + REPEAT_MS;
      // Two nodes in a row cannot serve it, as when a shard has lost its majority.
      if (isRepeated && error.failure.retry === "any_node" && error.reason === lastBreak.reason) throw error;
      lastBreak = { reason: error.reason, time: performance.now() };
      onBreak?.(error);
      if (error.failure.retry !== "new_credential") transport.moveOn(stream.endpoint);
      if (isRepeated) await sleep(REOPEN_PAUSE_MS, options.signal);
    } finally {
      options.signal?.removeEventListener("abort", close);
      close();
    }
  }
}
