// Scans of a place as frames for the phone, with or without a shift of the tracking.

import type { Xyz } from "../src/room.js";
import type { Move } from "./phone.js";

/** A walker moves at 1 m/s and 30 frames a second. A stepper moves 16 cm between two frames, and then stands. */
export type Gait = "walker" | "stepper";
export type Stop = [eye: Xyz, target: Xyz];

export interface Shift {
  moment: keyof typeof MOMENTS;
  by: Xyz;
  /** Tracking is lost for two frames before it. */
  withLoss: boolean;
}

/** On the painting. */
export const SPOT: Xyz = [-0.1, 1.2, 0.034];
const eyeAt = (step: number): Xyz => [-0.9 + 0.16 * step, 1.4 + 0.03 * Math.sin(step), 2.2];
/** Four views of the window's corner, the arc of 11 steps, a quick turn, and four views of the bookcase. */
const STOPS: Stop[] = [
  ...[-4, -3, -2, -1].map((step): Stop => [eyeAt(step), [-1.6, 1, 0]]),
  ...Array.from({ length: 11 }, (_, step): Stop => [eyeAt(step), SPOT]),
  ...[11, 12, 13, 14].map((step): Stop => [eyeAt(step), [1.5, 1, 0]]),
];
const TAP = 4;
/** The shift comes on the way to this stop. */
export const MOMENTS = { "before the tap": 3, "at the tap": TAP, "after the tap": TAP + 1, "in the arc": TAP + 4, "in the turn": TAP + 11, "in the room": TAP + 12 };

/** The frames after `from`, up to `to`, at about 1 m/s. */
export function walk(from: Stop, to: Stop): Move[] {
  const count = Math.ceil(Math.hypot(...to[0].map((it, axis) => it - (from[0][axis] ?? 0))) / 0.034);
  return Array.from({ length: count }, (_, index) => {
    const mix = (part: 0 | 1): Xyz => from[part].map((it, axis) => it + (((to[part][axis] ?? 0) - it) * (index + 1)) / count) as Xyz;
    return { eye: mix(0), target: mix(1), ms: 33 };
  });
}

/** After an early shift it ends within the arc, to save time. */
export function scan(gait: Gait, shift?: Shift): Move[] {
  return STOPS.slice(0, shift && MOMENTS[shift.moment] < TAP + 6 ? TAP + 6 : undefined).flatMap(([eye, target], index) => {
    const before = STOPS[index - 1];
    const moves: Move[] = gait === "walker" && before ? walk(before, [eye, target]) : [{ eye, target, ms: 33 }, { eye, target, ms: 400 }];
    if (shift && MOMENTS[shift.moment] === index) {
      // A stepper's shift is in the same frame as the step, where no position can reveal it.
      if (gait === "stepper" && before) moves.unshift(...[33, 33].map((ms) => ({ eye: before[0], target: before[1], ms })));
      moves.forEach((move, at) => Object.assign(move, { isLost: shift.withLoss && at < 2, shift: at === 2 ? shift.by : undefined }));
    }
    return index === TAP ? [...moves, { eye, target, ms: 33, press: "add-place" }, { eye, target, ms: 33 }] : moves;
  });
}
