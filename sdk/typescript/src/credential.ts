// The key or token of a client, and when its token function is called again after an error.

import { AnchorholdError } from "./error.js";
import { sleep } from "./sleep.js";
import type { ClientOptions } from "./transport.js";

/** Failures in a row, other than of the network, after which a call fails. */
const TRIES_MAX = 3;
/** The whole client pauses after such a failure, and twice as long after the next. */
const PAUSE_MS_MIN = 100;
const PAUSE_MS_MAX = 30_000;
/** During a longer pause, calls fail at once with the last error. */
const WAIT_MS_MAX = 1000;
/** `fetch` rejects with a plain `TypeError`, in each runtime's own words. */
const FETCH_FAILED = /failed to fetch|fetch failed|load failed|network|connection|offline|timed out|terminated/i;
const NETWORK_CODE = /^(ECONN|ENET|EHOST|ENOTFOUND|EAI_|ETIMEDOUT|EPIPE|ERR_NETWORK)/;
const CAUSES_MAX = 8;

/** No retry mends it. */
class MalformedToken extends TypeError {}

function isOfNetwork(error: unknown, depth = 0): boolean {
  if (error instanceof AnchorholdError) return !["never", "new_credential"].includes(error.failure.retry);
  if (!(error instanceof Error) || depth === CAUSES_MAX) return false;
  return ["TimeoutError", "AbortError", "NetworkError"].includes(error.name)
    || (error.name === "TypeError" && FETCH_FAILED.test(error.message))
    || ("code" in error && NETWORK_CODE.test(String(error.code)))
    || isOfNetwork(error.cause, depth + 1);
}

/** The error of a call whose token function has thrown `cause`. */
export function noToken(cause: unknown): AnchorholdError {
  const message = `no token: ${cause instanceof Error ? cause.message : "the token function failed"}`;
  const reason = cause instanceof AnchorholdError ? cause.reason : "";
  return new AnchorholdError({ code: "unauthenticated", reason, message, retry: "never", outcome: "not_applied" }, { cause });
}

export class Credential {
  readonly #options: ClientOptions;
  #token: Promise<string> | undefined;
  #pause: { failures: number; until: number; cause: unknown } | undefined;

  constructor(options: ClientOptions) {
    this.#options = options;
  }

  /** Concurrent calls share one fetch. */
  get(): Promise<string> {
    return (this.#token ??= this.fetch());
  }

  discard(token: Promise<string>): void {
    if (this.#token === token) this.#token = undefined;
  }

  /** Whether a call goes on after `get` has failed with `cause`. */
  mayFetchAgain(cause: unknown): boolean {
    if (cause instanceof MalformedToken || (cause instanceof AnchorholdError && cause.failure.retry === "never")) return false;
    return isOfNetwork(cause) || (this.#pause?.failures ?? 0) < TRIES_MAX;
  }

  private async fetch(): Promise<string> {
    const [source, waitMs] = [this.#options.token, (this.#pause?.until ?? 0) - performance.now()];
    if (waitMs > WAIT_MS_MAX) throw this.#pause?.cause;
    if (waitMs > 0) await sleep(waitMs);
    try {
      const token: unknown = typeof source === "function" ? await source() : source;
      if (typeof token !== "string" || !/^[!-~]+$/.test(token.trim())) throw new MalformedToken("a key or token is one word of ASCII characters");
      this.#pause = undefined;
      return token.trim();
    } catch (cause) {
      const before = this.#pause?.failures ?? 0;
      const until = performance.now() + Math.min(PAUSE_MS_MIN * 2 ** before, PAUSE_MS_MAX);
      if (!isOfNetwork(cause)) this.#pause = { failures: before + 1, until, cause };
      throw cause;
    }
  }
}
