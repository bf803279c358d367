// Takes frames of the room with the SDK's `CameraReader`, in a context whose state an engine has changed.

import { CameraReader, type Frame, frameFromView } from "anchorhold";
import { clipFromRoom, poseIn, projectionOf, stanceOf } from "../src/room.js";
import { prepareRoom } from "../src/room/draw.js";
import { LENS } from "./lens.js";
import type { Stop } from "./scans.js";

declare global {
  /** The same view from the GPU and from the CPU, with its pose in the room. */
  var takePhoto: (stop: Stop) => { gpu: Frame; cpu: Frame; keepsState: boolean };
}

const { width, height } = LENS;
const gl = new OffscreenCanvas(width, height).getContext("webgl2", { antialias: false }) as WebGL2RenderingContext;
const [draw, reader, image] = [prepareRoom(gl), new CameraReader(gl), gl.createTexture()];
const STATE = [gl.ACTIVE_TEXTURE, gl.TEXTURE_BINDING_2D, gl.CURRENT_PROGRAM, gl.FRAMEBUFFER_BINDING, gl.VERTEX_ARRAY_BINDING, gl.SCISSOR_TEST, gl.CULL_FACE];
const state = (): unknown[] => [...STATE.map((name): unknown => gl.getParameter(name)), String(gl.getParameter(gl.VIEWPORT))];

globalThis.takePhoto = (stop) => {
  const [stance, rgba] = [stanceOf(...stop), new Uint8Array(4 * width * height)];
  gl.disable(gl.SCISSOR_TEST);
  draw(clipFromRoom(stance, LENS), width, height);
  gl.readPixels(0, 0, width, height, gl.RGBA, gl.UNSIGNED_BYTE, rgba);
  gl.activeTexture(gl.TEXTURE3);
  gl.bindTexture(gl.TEXTURE_2D, image);
  gl.texImage2D(gl.TEXTURE_2D, 0, gl.RGBA, width, height, 0, gl.RGBA, gl.UNSIGNED_BYTE, rgba);
  gl.enable(gl.SCISSOR_TEST);
  gl.scissor(0, 0, 1, 1);
  const view = { transform: poseIn({ yaw: 0, shift: [0, 0, 0] }, stance), projectionMatrix: projectionOf(LENS), camera: LENS };
  const [before, gpu] = [state(), reader.read(view, image)];
  return { gpu, cpu: frameFromView(view, rgba), keepsState: state().every((it, index) => it === before[index]) };
};
