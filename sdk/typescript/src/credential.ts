// The key or token of a client, and when its token function is called again after an error.

import { AnchorholdError } from "./error.js";
import { sleep } from "./sleep.js";
import type { ClientOptions } from "./transport.js";

/** Refusals in a row after which a call fails. */
const TRIES_MAX = 3;
/** The whole client pauses after a refusal, and twice as long after the next. */
const PAUSE_MS_MIN = 100;
const PAUSE_MS_MAX = 30_000;
/** During a longer pause, calls fail at once with the last error. */
const WAIT_MS_MAX = 1000;
/** An HTTP status in an error's text, and no port, part of a URL or an id, or duration. */
const STATUS = /(?:(?:status|code)\W{0,3}|^|[^\w.:/=-])(40[0-4]|429|5\d\d)(?![\w/-]|\.\d| ms)/i;
const CAUSES_MAX = 8;

/** No retry mends it. */
class MalformedToken extends TypeError {}

/** Whether it is final, or the first status that it or its causes name is 400 to 404. */
function isRefusal(error: unknown, depth = 0): boolean {
  if (error instanceof AnchorholdError) return ["never", "new_credential"].includes(error.failure.retry);
  if (error instanceof MalformedToken) return true;
  if (!error || depth === CAUSES_MAX) return false;
  const { status, message = error, cause } = error as Record<string, unknown>;
  const named = STATUS.exec([status, message].filter((it) => typeof it === "string" || typeof it === "number").join(" "))?.[1];
  return named ? named.startsWith("40") : isRefusal(cause, depth + 1);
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
    return !isRefusal(cause) || (this.#pause?.failures ?? 0) < TRIES_MAX;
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
      if (isRefusal(cause)) this.#pause = { failures: before + 1, until, cause };
      throw cause;
    }
  }
}
