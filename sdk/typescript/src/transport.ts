// Sends a call until it is answered, no retry can help, or its time is over. Each error of a node says
// what to do about it. All attempts of a write carry one request id, so together they have one effect.

import { METHODS, type Methods } from "./api.gen.js";
import { Credential, noToken } from "./credential.js";
import { AnchorholdError, errorOf, unanswered } from "./error.js";
import { type HedgePlan, Hedging } from "./hedge.js";
import type { JpegEncoder } from "./jpeg.js";
import { toJson } from "./json.js";
import { sleep } from "./sleep.js";
import { checkFilters, withoutEmptyConditions } from "./strict-filters.js";

export { sleep };

/** A message of a request: any field may be left out. */
export type Init<T> = T extends (infer Item)[] ? Init<Item>[]
  : T extends object ? { [Key in keyof T]?: Init<T[Key]> | undefined } : T;

export interface ClientOptions {
  /** URLs of nodes in different zones or of a balancer, as a list or separated by commas. */
  endpoints: string | string[];
  /**
   * A token or key, or a function that fetches a token: at first, and whenever a node refuses it. If it throws, it is called again until
   * the call's timeout, but only twice if the error names a status from 400 to 404, and not after an `AnchorholdError` with `retry: "never"`.
   */
  token: string | (() => string | Promise<string>);
  /**
   * Time for a call with all its retries, at most 10 minutes. By default 30 s, or 60 s to build a map, plus 1 s
   * for each 32 kB that the client is uploading.
   */
  timeoutMs?: number;
  /** Whether to retry failed calls and resume watches. By default true. */
  retry?: boolean;
  /** Encodes frames. By default `OffscreenCanvas` does. Node.js has none, and sends pixels without this. */
  encodeJpeg?: JpegEncoder | undefined;
  /**
   * By default true: a `TypeError` refuses a filter with a field or a property that is `undefined` or `null`, with empty text in a field
   * such as `creator`, or with an empty `tagsAny`. With false such a condition is dropped, so a missing parameter matches every anchor.
   */
  strictFilters?: boolean | undefined;
}

export interface CallOptions {
  /** Ends the call, which rejects with the signal's reason. A write may have been applied. */
  signal?: AbortSignal | undefined;
  /** In place of the client's. */
  timeoutMs?: number | undefined;
}

export interface RunOptions extends CallOptions {
  /** For a mirror, which shows each failure of the token function and retries by itself. */
  fetchesTokenOnce?: boolean;
}

/** Sends one attempt, which has `timeMs` for the response's headers. Its body has the call's time. */
type Send = (body: BodyInit, headers: Record<string, string>, timeMs?: number) => Promise<Response>;

const TIMEOUT_MS = 30_000;
const BUILD_TIMEOUT_MS = 60_000;
/** Nodes remember a request id for 15 minutes; the rest allows for clock skew. */
const TIMEOUT_MS_MAX = 600_000;
/** Time for the first attempt. Each attempt that runs out of time doubles it. */
const ATTEMPT_MS = 5000;
/** Time before a build is hedged. */
const BUILD_LATE_MS = 20_000;
/** `fetch` does not show the progress of an upload, so that gets this multiple of its time before it is hedged. */
const UPLOAD_LATE_FACTOR = 2;
/** After a timeout, an attempt is hedged when this share of its time is over, however large its request is. */
const RETRY_SHARE = 0.75;
/** A browser sends all requests to an address over one HTTP/2 connection, and a page cannot ask for another. */
const IS_BROWSER = "document" in globalThis || "importScripts" in globalThis;
/** The slowest uplink that requests get time for: 256 kbit/s. */
const BYTES_PER_MS_MIN = 32;
const GZIP_ABOVE_BYTES = 16 * 1024;
const PAUSE_MS_MIN = 20;
const PAUSE_MS_MAX = 1000;
const CLUSTER_ID = "anchorhold-cluster-id";

export function pathOf(method: keyof Methods): string {
  return `/anchorhold.${METHODS[method][0]}/${method}`;
}

/** Counts down by two clocks: the monotonic one stops while a device sleeps, and the other can be set back. */
function countdown(ms: number): () => number {
  if (!(ms > 0 && ms <= TIMEOUT_MS_MAX)) throw new RangeError(`timeoutMs must be in (0, ${TIMEOUT_MS_MAX}]`);
  const [monotonic, wall] = [performance.now(), Date.now()];
  return () => ms - Math.max(performance.now() - monotonic, Date.now() - wall);
}

/** `crypto.randomUUID` is missing on pages that are served without TLS. */
export function newRequestId(): string {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  const hex = Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
  return hex.replace(/^(.{8})(.{4}).(.{3}).(.{3})/, "$1-$2-4$3-8$4-");
}

function baseUrl(endpoint: string, index: number): string {
  // Not quoted: it may be a key in the wrong place.
  const isUrl = /^https?:\/\/[^\s@]+$/.test(endpoint);
  if (!isUrl) throw new TypeError(`endpoint ${index + 1} must be a URL, such as https://HOST:6480`);
  return new URL(endpoint).href.replace(/\/$/, "");
}

async function gzip(bytes: Uint8Array<ArrayBuffer>): Promise<Uint8Array<ArrayBuffer> | undefined> {
  if (typeof CompressionStream !== "function") return undefined;
  // Not through a `Response`: see `http1Options`.
  const reader = new Blob([bytes]).stream().pipeThrough(new CompressionStream("gzip")).getReader();
  const chunks: BlobPart[] = [];
  for (let next = await reader.read(); !next.done; next = await reader.read()) chunks.push(next.value);
  return new Uint8Array(await new Blob(chunks).arrayBuffer());
}

/** What `fetch` uses of a dispatcher of undici, the HTTP client of Node.js. */
interface Dispatcher {
  dispatch(options: object, handler: object): unknown;
  isMockActive?: boolean | undefined;
}

/** undici keeps one global dispatcher for each version of its handlers' interface. The symbols are undocumented. */
function globalDispatcher(version: 1 | 2): Dispatcher | undefined {
  return Reflect.get(globalThis, Symbol.for(`undici.globalDispatcher.${version}`)) as Dispatcher | undefined;
}

/**
 * Keeps the `fetch` of Node.js on HTTP/1.1. Since version 26 (undici 8) it prefers HTTP/2, where the copies of a request share a frozen
 * connection, and where aborting them can crash the process. Requests still go to the dispatcher that `fetch` would choose.
 *
 * Nothing here may read the global `Response`. That loads the undici of Node.js, which replaces an app's dispatcher of undici 5 or 6.
 */
function http1Options(): { dispatcher?: Dispatcher } {
  const { process } = globalThis as { process?: { versions?: { undici?: string } } };
  if (!globalDispatcher(2) && !(parseInt(process?.versions?.undici ?? "") >= 8)) return {};
  // The first `fetch` sets the symbols, so they are read only when it asks.
  const dispatcher: Dispatcher = {
    dispatch(options, handler) {
      // An app may have installed the `fetch` of another undici, so only the handler shows which version calls.
      const current = "onRequestStart" in handler ? globalDispatcher(2) : undefined;
      return current ? current.dispatch({ ...options, allowH2: false }, handler) : globalDispatcher(1)?.dispatch(options, handler);
    },
    get isMockActive() {
      return globalDispatcher(2)?.isMockActive === true || globalDispatcher(1)?.isMockActive;
    },
  };
  return { dispatcher };
}

function buildsMap(method: keyof Methods): boolean {
  return method === "BuildMap" || method === "HostAnchor";
}

function backoffMs(failures: number): number {
  return Math.min(PAUSE_MS_MIN * 2 ** (failures - 1), PAUSE_MS_MAX) * (0.5 + Math.random() / 2);
}

/** What the attempts of one call have met. */
class Attempts {
  failures = 0;
  timeouts = 0;
  mayHaveApplied = false;
  hasRefreshed = false;
  /** The error to report when time is over: a node's reason says more than a dead connection. */
  report: AnchorholdError | undefined;
  /** The token function's first error. Retries may cause others, as by using up a one-time code. */
  tokenError: unknown;
  /** Endpoints that will never serve the call. */
  readonly refusing = new Set<string>();
  /** Endpoints of another cluster than the client's. */
  readonly foreign = new Set<string>();
}

export class Transport {
  readonly retries: boolean;
  /** Whether the only way past a silent node is another connection to the same address. */
  readonly redials: boolean;
  /** The highest data format that a node of the client's cluster has listed. */
  format = 0;
  private readonly hedging = new Hedging();
  private readonly endpoints: string[];
  /** Calls stay with one node until it fails. Any node forwards a call to its shard's leader. */
  private current: number;
  readonly #credential: Credential;
  /** The cluster of the first response. Nodes of any other refuse requests that name it. */
  private cluster: string | null = null;
  /** The bodies of all open calls. They share one uplink, so a small call may have to wait for a large one. */
  private bytesInFlight = 0;
  readonly #options: ClientOptions;

  constructor(options: ClientOptions) {
    const listed = typeof options.endpoints === "string" ? options.endpoints.split(",") : options.endpoints;
    if (!Array.isArray(listed) || listed.length === 0) throw new TypeError("endpoints must name a node");
    this.endpoints = [...new Set(listed.map((endpoint, index) => baseUrl(endpoint.trim(), index)))];
    this.current = Math.floor(Math.random() * this.endpoints.length);
    this.retries = options.retry ?? true;
    this.redials = this.retries && this.endpoints.length === 1 && !IS_BROWSER;
    this.#options = options;
    this.#credential = new Credential(options);
  }

  /** The client's, if it has one. */
  get timeoutMs(): number | undefined {
    return this.#options.timeoutMs;
  }

  /** Throws what `strictFilters` refuses, unless that is false. */
  checkFilters(request: object): void {
    if (this.#options.strictFilters ?? true) checkFilters(request);
  }

  async unary(method: keyof Methods, request: object, options: CallOptions): Promise<unknown> {
    this.checkFilters(request);
    const effect = METHODS[method][1];
    const given = (request as { requestId?: string }).requestId;
    const requestId = effect === "write" ? (given === undefined || given === "" ? newRequestId() : given) : undefined;
    const body = new TextEncoder().encode(toJson({ ...withoutEmptyConditions(request), requestId }));
    const packed = body.length > GZIP_ABOVE_BYTES ? await gzip(body) : undefined;
    const headers = { "content-type": "application/json", ...(packed && { "content-encoding": "gzip" }) };
    const bytes = (packed ?? body).length;
    this.bytesInFlight += bytes;
    const usualMs = Math.min((buildsMap(method) ? BUILD_TIMEOUT_MS : TIMEOUT_MS) + this.uploadMs(), TIMEOUT_MS_MAX);
    // Stopping one of these early would waste its work, or leave its outcome unknown for good.
    const needsAllTime = buildsMap(method) || effect === "once" || !this.retries;
    try {
      return await this.run(method, { ...options, timeoutMs: options.timeoutMs ?? this.timeoutMs ?? usualMs }, async (send): Promise<unknown> => {
        return (await send(packed ?? body, headers, needsAllTime ? Infinity : ATTEMPT_MS + this.uploadMs())).json();
      });
    } catch (error) {
      if (error instanceof AnchorholdError) error.requestId = requestId;
      throw error;
    } finally {
      this.bytesInFlight -= bytes;
    }
  }

  /** Whether a call that has failed with `error` may succeed later, as when the network is back. */
  mayRecover({ failure: { retry }, code, reason, cause }: AnchorholdError): boolean {
    if (retry === "new_credential") return typeof this.#options.token === "function";
    // Offline, the token function fails too.
    return retry !== "never" || (code === "unauthenticated" && (!reason || cause !== undefined) && typeof this.#options.token === "function");
  }

  /** Runs `attempt` with one node after another until it returns. */
  async run<T>(method: keyof Methods, options: RunOptions, attempt: (send: Send) => Promise<T>): Promise<T> {
    const [path, effect] = [pathOf(method), METHODS[method][1]];
    const { signal, timeoutMs = this.timeoutMs ?? TIMEOUT_MS } = options;
    const leftMs = countdown(timeoutMs);
    const tried = new Attempts();
    const final = (error: AnchorholdError): AnchorholdError => {
      error.outcomeUnknown = effect !== "read" && tried.mayHaveApplied && error.failure.outcome !== "final";
      return error;
    };
    for (;;) {
      const fetching = this.#credential.get();
      const token = await within(fetching, leftMs(), signal).catch((cause: unknown) => {
        signal?.throwIfAborted();
        this.#credential.discard(fetching);
        tried.tokenError ??= cause;
        const isFinal = options.fetchesTokenOnce === true || !this.#credential.mayFetchAgain(cause);
        const pauseMs = backoffMs(++tried.failures);
        if (this.retries && !isFinal && leftMs() > pauseMs) return sleep(pauseMs, signal);
        throw final(noToken(isFinal ? cause : tried.tokenError));
      });
      if (typeof token !== "string") continue;
      tried.tokenError = undefined;
      // After every wait: a device that has slept must not send a request id that nodes have forgotten.
      if (tried.report && leftMs() <= 0) throw final(tried.report);
      const endpoint = this.endpoints[this.current] ?? "";
      const result = await this.once({ method, url: endpoint + path, token, leftMs, tried, signal, isStream: method === "Watch" }, attempt);
      if (!(result instanceof AnchorholdError)) return result;
      const { retry, outcome } = result.failure;
      tried.mayHaveApplied ||= outcome === "unknown";
      if (!tried.report || rankOf(result) >= rankOf(tried.report)) tried.report = result;
      if (retry === "new_credential") this.#credential.discard(fetching);
      // As after a restore into new nodes at the old addresses.
      if (result.metadata.cluster_id && tried.foreign.add(endpoint).size === this.endpoints.length) [this.cluster, this.format] = [null, 0];
      const maySend = this.retries && !(effect === "once" && tried.mayHaveApplied);
      const pauseMs = maySend ? this.nextAttempt(endpoint, result, tried) : undefined;
      if (pauseMs === undefined) throw final(result);
      if (leftMs() <= pauseMs) throw final(tried.report);
      await sleep(pauseMs, signal);
    }
  }

  /** Leaves an endpoint for the next one, unless another call has done so. */
  moveOn(endpoint: string): void {
    if (this.endpoints[this.current] === endpoint) this.current = (this.current + 1) % this.endpoints.length;
  }

  /** What the bodies of all open calls take at the slowest rate. */
  uploadMs(): number {
    return this.bytesInFlight / BYTES_PER_MS_MIN;
  }

  private async once<T>(call: Target, attempt: (send: Send) => Promise<T>): Promise<T | AnchorholdError> {
    const timeout = new AbortController();
    let timer: ReturnType<typeof setTimeout> | undefined;
    const abortIn = (ms: number): void => {
      clearTimeout(timer);
      timer = setTimeout(() => timeout.abort(), ms);
    };
    const send: Send = async (body, given, firstMs = ATTEMPT_MS) => {
      const timeMs = Math.max(1, Math.ceil(Math.min(firstMs * 2 ** call.tried.timeouts, call.leftMs())));
      const headers: Record<string, string> = { ...given, authorization: `Bearer ${call.token}` };
      if (!call.isStream) headers["connect-timeout-ms"] = String(timeMs);
      if (this.cluster) headers[CLUSTER_ID] = this.cluster;
      abortIn(timeMs);
      const post = async (lost?: AbortSignal): Promise<Response> => {
        const signal = AbortSignal.any([timeout.signal, call.signal, lost].filter((it) => it !== undefined));
        const answer = await fetch(call.url, { method: "POST", headers, body, signal, redirect: "error", ...http1Options() });
        if (!answer.ok) throw await errorOf(answer);
        return answer;
      };
      const plan = this.hedgePlan(call, timeMs);
      const response = await (plan ? this.hedging.race(call.url, plan, post) : post());
      if (!call.isStream) {
        abortIn(call.leftMs());
        this.cluster ??= response.headers.get(CLUSTER_ID);
      }
      return response;
    };
    try {
      return await attempt(send);
    } catch (cause) {
      call.signal?.throwIfAborted();
      if (cause instanceof AnchorholdError) return cause;
      const { host } = new URL(call.url);
      if (timeout.signal.aborted) return unanswered("deadline_exceeded", `${host} did not answer in time`, cause);
      return unanswered("unavailable", `${host} did not answer: ${innermost(cause)}`, cause);
    } finally {
      clearTimeout(timer);
    }
  }

  /** When an attempt of `timeMs` sends copies of its request, if it does. */
  private hedgePlan({ method, url, tried }: Target, timeMs: number): HedgePlan | undefined {
    const [service, effect] = METHODS[method];
    // Only the first response to an administrator's write shows a new secret.
    if (!this.redials || effect === "once" || (effect === "write" && service.startsWith("admin."))) return undefined;
    const isLarge = this.bytesInFlight > GZIP_ABOVE_BYTES;
    const isCostly = method === "Localize" || isLarge;
    const lateMs = Math.max(this.hedging.lateMs(url), buildsMap(method) ? BUILD_LATE_MS : isCostly ? ATTEMPT_MS : 0);
    const delayMs = Math.ceil(Math.min(lateMs + UPLOAD_LATE_FACTOR * this.uploadMs(), tried.timeouts > 0 ? timeMs * RETRY_SHARE : Infinity));
    return { delayMs, gapMs: lateMs / 2, isLarge, onCopy: () => (tried.mayHaveApplied = true) };
  }

  /** Chooses the next node. Returns the pause before asking it, or nothing to give up. */
  private nextAttempt(endpoint: string, error: AnchorholdError, tried: Attempts): number | undefined {
    const { retry, retryAfterMs = 0 } = error.failure;
    const hadRefreshed = tried.hasRefreshed;
    tried.hasRefreshed = retry === "new_credential";
    if (tried.hasRefreshed) return hadRefreshed || typeof this.#options.token === "string" ? undefined : 0;
    if (retry === "never") return undefined;
    if (retry !== "same_node") this.moveOn(endpoint);
    if (retry === "other_region") return tried.refusing.add(endpoint).size < this.endpoints.length ? 0 : undefined;
    if (error.code === "deadline_exceeded" || error.reason === "INCOMPLETE") tried.timeouts += 1;
    // Each node gets one attempt before anything is waited for.
    if (++tried.failures < this.endpoints.length && retry === "other_node") return 0;
    return Math.max(retryAfterMs, backoffMs(tried.failures));
  }
}

/** Where one attempt goes, and what bounds it. */
interface Target {
  method: keyof Methods;
  url: string;
  token: string;
  leftMs: () => number;
  tried: Attempts;
  signal: AbortSignal | undefined;
  isStream: boolean;
}

/** Waits for a promise that other calls share. */
async function within<T>(promise: Promise<T>, ms: number, signal: AbortSignal | undefined): Promise<T> {
  const done = new AbortController();
  const late = sleep(ms, signal ? AbortSignal.any([signal, done.signal]) : done.signal).then(() => {
    throw new Error("the token function took too long");
  });
  try {
    return await Promise.race([promise, late]);
  } finally {
    done.abort();
  }
}

/** Node.js says what went wrong, such as an unknown CA, only in an error's cause. */
function innermost(error: unknown): string {
  if (!(error instanceof Error)) return String(error);
  return error.cause instanceof Error ? innermost(error.cause) : error.message;
}

/** How much an error says about its cause. A call's last attempt is often too short to learn it. */
function rankOf({ reason, metadata }: AnchorholdError): number {
  if (reason === "REGION_UNAVAILABLE" || "quorum" in metadata) return 3;
  if (reason === "DEADLINE_EXCEEDED") return 1;
  return reason ? 2 : 0;
}
