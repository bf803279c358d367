// Sends copies of a request that gets no response, for an address that may stand for many nodes.
//
// A balancer hands each connection to one node, and may go on choosing a frozen one. Over HTTP/1.1 each copy
// takes another connection. Earlier ones stay open until one is answered, so a slow link loses nothing.

import { AnchorholdError } from "./error.js";

/** Copies in one attempt, at most. */
const COPIES_MAX = 4;
const DELAY_MS_MIN = 1000;
/** A response is late after so many times the usual. Slow nodes must not get everything twice. */
const LATE_FACTOR = 3;
/** The share of a response's time in the mean. Source: RFC 6298, section 2. */
const MEAN_SHARE = 0.125;

export interface HedgePlan {
  /** Time before the first copy, and between later ones. */
  delayMs: number;
  gapMs: number;
  /** Copies of a large request would starve each other, so it gets only one. */
  isLarge: boolean;
  onCopy: () => void;
}

/** A copy that finds no node or no capacity says nothing about the original. */
function endsAttempt(error: unknown): boolean {
  if (!(error instanceof AnchorholdError)) return false;
  return error.failure.retry === "never" || (error.reason !== "" && error.code !== "resource_exhausted");
}

export class Hedging {
  /** The mean time of responses, by URL. */
  private readonly usualMs = new Map<string, number>();

  /** The time after which a response is late. */
  lateMs(url: string): number {
    return Math.max(DELAY_MS_MIN, LATE_FACTOR * (this.usualMs.get(url) ?? 0));
  }

  /** Settles with the first response, and aborts the other requests. */
  async race(url: string, plan: HedgePlan, post: (signal: AbortSignal) => Promise<Response>): Promise<Response> {
    const open = new Set<AbortController>();
    let timer: ReturnType<typeof setTimeout> | undefined;
    const first = new Promise<[Response, AbortController, number]>((resolve, reject) => {
      const send = (copies: number): void => {
        const [own, begun] = [new AbortController(), performance.now()];
        open.add(own);
        if (copies > 0) plan.onCopy();
        if (copies < (plan.isLarge ? 1 : COPIES_MAX)) timer = setTimeout(() => send(copies + 1), copies === 0 ? plan.delayMs : plan.gapMs);
        post(own.signal).then((response) => resolve([response, own, performance.now() - begun]), (error: unknown) => {
          if (copies === 0 || endsAttempt(error)) reject(error instanceof Error ? error : new Error(String(error)));
        });
      };
      send(0);
    });
    try {
      const [response, winner, tookMs] = await first;
      const usualMs = this.usualMs.get(url) ?? 0;
      this.usualMs.set(url, usualMs + MEAN_SHARE * (tookMs - usualMs));
      open.delete(winner);
      return response;
    } finally {
      clearTimeout(timer);
      for (const loser of open) loser.abort();
    }
  }
}
