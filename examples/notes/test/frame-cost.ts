// Measures the CPU time of a page's main thread, from the time stamps that `phone.ts` puts into a trace.

import type { Browser, Page } from "playwright-core";

interface TraceEvent {
  name: string;
  /** The thread's CPU time, in microseconds. */
  tts: number;
  args: { data?: { message?: string } };
}

function summary(valuesMs: number[]): string {
  const at = (share: number): string => (valuesMs.toSorted((a, b) => a - b)[Math.round(share * (valuesMs.length - 1))] ?? NaN).toFixed(1);
  return `${valuesMs.length}, median ${at(0.5)} ms, p95 ${at(0.95)} ms, most ${at(1)} ms`;
}

/** Drawing the emulated camera's image is left out. */
export async function frameCost(browser: Browser, page: Page, work: () => Promise<unknown>): Promise<string> {
  await browser.startTracing(page, { categories: ["devtools.timeline"] });
  await work();
  const { traceEvents } = JSON.parse((await browser.stopTracing()).toString()) as { traceEvents: TraceEvent[] };
  const stamps = traceEvents.filter(({ name }) => name === "TimeStamp");
  const frames: { ms: number; hasImage: boolean }[] = [];
  let [lastUs, totalMs] = [stamps[0]?.tts ?? 0, 0];
  for (const { tts, args } of stamps) {
    const [stamp, ms, frame] = [args.data?.message, (tts - lastUs) / 1000, frames.at(-1)];
    lastUs = tts;
    if (stamp === "resume") continue;
    totalMs += ms;
    if (stamp === "begin") frames.push({ ms: 0, hasImage: false });
    else if (frame) Object.assign(frame, { ms: frame.ms + ms, hasImage: frame.hasImage || stamp === "pause" });
  }
  const of = (hasImage: boolean): string => summary(frames.filter((it) => it.hasImage === hasImage).map(({ ms }) => ms));
  return `frames with an image: ${of(true)}; without: ${of(false)}; mean with all work between frames: ${(totalMs / frames.length).toFixed(1)} ms`;
}
