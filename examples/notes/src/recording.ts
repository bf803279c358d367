// A stand-in for the camera: plays one of two walks through a rendered room. Your app does not need it.

import { type Frame, grayFromRgba, sleep } from "anchorhold";
import { clipFromRoom, hit, type Lens, type Origin, pointIn, poseIn, rayOf, stanceOf, type Xyz } from "./room.js";
import { prepareRoom } from "./room/draw.js";
import type { CameraListener } from "./view.js";

/** The walks have no position. All users of the demo meet here. */
export const RECORDED_AT = { latitudeDeg: 47.3769, longitudeDeg: 8.5417, accuracyM: 10 };

/** Each has a reference space of its own, as two sessions have, and goes from side to side in front of the wall. */
const WALKS: Record<"host" | "resolve", { origin: Origin; eyeAt: (side: number) => Xyz }> = {
  host: { origin: { yaw: 0.4, shift: [0.5, -1.4, -2] }, eyeAt: (side) => [0.9 * side, 1.45 + 0.05 * Math.sin(7 * side), 2.5] },
  resolve: { origin: { yaw: 2.5, shift: [4, -1.6, 1] }, eyeAt: (side) => [0.1 - 0.5 * side, 1.6, 2.8 + 0.15 * side] },
};
const SPOT: Xyz = [0.5, 1.1, 0];
const TICK_MS = 80;
/** From one side to the other. */
const TICKS_A_WAY = 100;
/** From the spot to the floor, or back. */
const TICKS_A_GLANCE = 10;
const LONGER_SIDE_PX = 800;

/** Plays back and forth until `signal` is aborted, and looks around when the app asks for that. A click on a surface aims there. */
export async function playRecording(
  name: keyof typeof WALKS, canvas: HTMLCanvasElement, listener: CameraListener & { asksForSurroundings: boolean }, signal: AbortSignal,
): Promise<void> {
  const { origin, eyeAt } = WALKS[name];
  const gl = canvas.getContext("webgl2", { antialias: false });
  if (!gl) throw new Error("This browser has no WebGL 2.");
  const draw = prepareRoom(gl);
  let [aim, away] = [SPOT, 0];
  for (let tick = 0; !signal.aborted; tick++) {
    const paused = sleep(TICK_MS);
    away = Math.min(1, Math.max(0, away + (listener.asksForSurroundings ? 1 : -1) / TICKS_A_GLANCE));
    const target: Xyz = [away * Math.sin(tick / 12), (1 - away) * SPOT[1], 1.5 * away];
    const [lens, stance] = [lensOfWindow(), stanceOf(eyeAt(-Math.cos((Math.PI * tick) / TICKS_A_WAY)), target)];
    const { width, height, focal, cx, cy } = lens;
    if (canvas.hidden || canvas.width !== width || canvas.height !== height) Object.assign(canvas, { width, height, hidden: false });
    draw(clipFromRoom(stance, lens), width, height);
    // Reading every picture also keeps a slow GPU from falling behind.
    const rgba = new Uint8Array(4 * width * height);
    gl.readPixels(0, 0, width, height, gl.RGBA, gl.UNSIGNED_BYTE, rgba);
    canvas.onclick = ({ offsetX, offsetY }) => {
      aim = hit(stance.eye, rayOf(stance, lens, (offsetX / canvas.clientWidth) * width, (offsetY / canvas.clientHeight) * height)) ?? aim;
    };
    const [pose, camera] = [poseIn(origin, stance), { width, height, fx: focal, fy: focal, cx, cy }];
    const read = (): Frame => ({ pixels: grayFromRgba(rgba, width, "bottom-up"), camera, pose });
    listener.onView({ pose, lens: camera, aim: pointIn(origin, aim), read }, tick * TICK_MS);
    await paused;
    // A slow machine still gets to its other tasks.
    await sleep(0);
  }
}

/** The picture fills the window, as a camera's does. */
function lensOfWindow(): Lens {
  const scale = LONGER_SIDE_PX / Math.max(innerWidth, innerHeight, 1);
  const [width, height] = [Math.max(Math.round(innerWidth * scale), 64), Math.max(Math.round(innerHeight * scale), 64)];
  return { width, height, focal: 0.77 * LONGER_SIDE_PX, cx: width / 2, cy: height / 2 };
}
