// Stands for a WebXR session: the frames that harness.py has filmed.

import { readFileSync } from "node:fs";

const capture = JSON.parse(readFileSync(new URL("capture.json", import.meta.url)));
const [width, height, fx, fy, cx, cy] = capture.camera;
export const poseOf = ([x, y, z, ...q]) => ({ position: { x, y, z }, orientation: { x: q[0], y: q[1], z: q[2], w: q[3] } });
const frameOf = ({ path, pose }) => ({ pixels: readFileSync(path), camera: { width, height, fx, fy, cx, cy }, pose: poseOf(pose) });

export const frames = capture.frames.map(frameOf);
export const placed = poseOf(capture.placed);
export const laterFrame = frameOf(capture.later);
