// Traces a ray for each pixel of a picture.

import type { Intrinsics, XrPose } from "anchorhold";
import { firstHit, type Group, length, lightAt, type Triple, triple } from "../../../examples/notes/src/room/solids.js";
import { rotate } from "../../../sdk/typescript/src/poses.js";

function trace(scene: Group[], eye: Triple, ray: Triple): Triple {
  const hit = firstHit(scene, eye, ray);
  if (!hit) return [255, 255, 255];
  const [paint, light] = [hit.solid.color(...hit.point), lightAt(scene, hit.solid, hit.point)];
  return triple((channel) => paint[channel] * light);
}

/** What a camera with WebXR's axes sees, as rows of RGBA from the top. */
export function render(scene: Group[], { width, height, fx, fy, cx, cy }: Intrinsics, { position, orientation }: XrPose): Uint8ClampedArray {
  const rgba = new Uint8ClampedArray(4 * width * height).fill(255);
  const eye: Triple = [position.x, position.y, position.z];
  for (let row = 0; row < height; row++) {
    for (let column = 0; column < width; column++) {
      const { x, y, z } = rotate(orientation, { x: (column + 0.5 - cx) / fx, y: (cy - row - 0.5) / fy, z: -1 });
      const norm = length(x, y, z);
      rgba.set(trace(scene, eye, [x / norm, y / norm, z / norm]), 4 * (row * width + column));
    }
  }
  return rgba;
}
