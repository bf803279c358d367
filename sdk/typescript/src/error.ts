import type { Anchor, Reason } from "./api.gen.js";

/** An error as a node describes it, with its advice. */
export interface Failure {
  code: string;
  message: string;
  reason?: Reason | "";
  retry: "never" | "same_node" | "any_node" | "other_node" | "other_region" | "new_credential";
  outcome: "unknown" | "not_applied" | "final";
  retryAfterMs?: number;
  metadata?: Record<string, string>;
  violations?: Record<string, string>;
}

/** A call failed, after all retries that were safe. */
export class AnchorholdError extends Error {
  override readonly name = "AnchorholdError";
  /** The stable reason, such as `ANCHOR_NOT_FOUND`. Empty if no node gave one. */
  readonly reason: Reason | "";
  /** The Connect code, such as `not_found`. */
  readonly code: string;
  /** Facts that belong to the reason, such as `current_etag`. */
  readonly metadata: Record<string, string>;
  /** What is wrong with each invalid field, by its path. */
  readonly violations: Record<string, string>;
  /** Whether a write may have been applied. Repeat it unchanged with `requestId` within 10 minutes. */
  outcomeUnknown = false;
  /** The id of the write, if it has one. */
  requestId: string | undefined;

  /** `failure` is the last attempt's error, with the node's advice. */
  constructor(readonly failure: Failure, options?: ErrorOptions) {
    super(failure.reason ? `${failure.reason}: ${failure.message}` : failure.message, options);
    this.reason = failure.reason ?? "";
    this.code = failure.code;
    this.metadata = failure.metadata ?? {};
    this.violations = failure.violations ?? {};
  }
}

/** An attempt to which no node has answered. `fetch` does not tell whether the request left. */
export function unanswered(code: string, message: string, cause?: unknown): AnchorholdError {
  return new AnchorholdError({ code, message, retry: "other_node", outcome: "unknown" }, { cause });
}

export function isFailure(value: unknown): value is Failure {
  return typeof value === "object" && value !== null && "retry" in value && "outcome" in value;
}

/** The error in a response. One without advice comes from a proxy. */
export async function errorOf(response: Response): Promise<AnchorholdError> {
  const [text, { status, url }] = [await response.text(), response];
  let body: unknown;
  try {
    body = JSON.parse(text);
  } catch {
    body = undefined;
  }
  if (isFailure(body)) return new AnchorholdError(body);
  const message = `${new URL(url).host} answered HTTP ${status}: ${text.trim().slice(0, 200)}`;
  if (status < 400 || status >= 500 || status === 408) return unanswered("unavailable", message);
  const retry = status === 429 ? "any_node" : "never";
  return new AnchorholdError({ code: "unknown", message, retry, outcome: "not_applied" });
}

/** The response to a retried write has no anchor if that is gone since. */
export function anchorOf({ anchor }: { anchor?: Anchor }): Anchor {
  if (anchor) return anchor;
  const message = "an earlier attempt of this write succeeded, and the anchor is gone since";
  throw new AnchorholdError({ code: "not_found", reason: "ANCHOR_DELETED", message, retry: "never", outcome: "final" });
}
