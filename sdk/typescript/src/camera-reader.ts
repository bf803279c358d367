// Reads the camera's texture of a WebXR session. The GPU shrinks it, makes it gray, and packs four pixels into each RGBA value.

import { type Frame, intrinsicsFromProjection, SHRUNK_SIDE_PX, shrunkCamera, type XrCameraView } from "./frames.js";
import { plain } from "./poses.js";

/** `WebGL2RenderingContext`. It is not named, so that the package's types also compile without those of the DOM. */
type Gl = typeof globalThis extends { WebGL2RenderingContext: { prototype: infer Context } } ? Context : never;

const VERTEX_SHADER = `#version 300 es
void main() { gl_Position = vec4(gl_VertexID == 1 ? 3 : -1, gl_VertexID == 2 ? 3 : -1, 0, 1); }`;
// Four bilinear samples approximate a pixel's area, and equal it at a third of the size. The texture begins with its bottom row, and the result with its top row.
const FRAGMENT_SHADER = `#version 300 es
precision highp float;
uniform sampler2D image;
uniform vec2 pixelSize;
out vec4 four;
float gray(vec2 center) {
  vec4 at = vec4(0, 1, 0, 1) + vec4(center - 2.0 / 9.0, center + 2.0 / 9.0) * pixelSize.xyxy * vec4(1, -1, 1, -1);
  vec4 sum = texture(image, at.xy) + texture(image, at.zy) + texture(image, at.xw) + texture(image, at.zw);
  return dot(sum.rgb, vec3(0.299, 0.587, 0.114)) / 4.0;
}
void main() {
  vec2 first = vec2(4.0 * gl_FragCoord.x - 1.5, gl_FragCoord.y);
  four = vec4(gray(first), gray(first + vec2(1, 0)), gray(first + vec2(2, 0)), gray(first + vec2(3, 0)));
}`;

/** Makes frames from the camera's texture. Make one for a session's WebGL 2 context, whose state it leaves as it was. */
export class CameraReader {
  private readonly program: WebGLProgram;
  private readonly sampler: WebGLSampler;
  private readonly vertices: WebGLVertexArrayObject;
  private readonly target: WebGLFramebuffer;

  constructor(private readonly gl: Gl) {
    if (!("createSampler" in (gl as object))) throw new TypeError("CameraReader needs WebGL 2: with WebGL 1, use frameFromView");
    [this.program, this.sampler, this.vertices, this.target] = [linkProgram(gl), gl.createSampler(), gl.createVertexArray(), gl.createFramebuffer()];
    gl.samplerParameteri(this.sampler, gl.TEXTURE_MIN_FILTER, gl.LINEAR);
    for (const axis of [gl.TEXTURE_WRAP_S, gl.TEXTURE_WRAP_T]) gl.samplerParameteri(this.sampler, axis, gl.CLAMP_TO_EDGE);
    withPlainState(gl, () => {
      const storage = gl.createTexture();
      gl.bindTexture(gl.TEXTURE_2D, storage);
      gl.texStorage2D(gl.TEXTURE_2D, 1, gl.RGBA8, SHRUNK_SIDE_PX / 4, SHRUNK_SIDE_PX);
      gl.bindFramebuffer(gl.FRAMEBUFFER, this.target);
      gl.framebufferTexture2D(gl.FRAMEBUFFER, gl.COLOR_ATTACHMENT0, gl.TEXTURE_2D, storage, 0);
    });
  }

  /** A frame of at most 640 pixels a side. `image` is `binding.getCameraImage(view.camera)`. It waits for the GPU, so call it before drawing. */
  read(view: XrCameraView, image: object | null): Frame {
    if (!view.camera || !image) throw new TypeError("the view has no camera: request the feature camera-access");
    const [{ gl }, full] = [this, intrinsicsFromProjection(view.projectionMatrix, view.camera.width, view.camera.height)];
    const [camera, step] = shrunkCamera(full, Math.min(SHRUNK_SIDE_PX, Math.max(full.width, full.height)));
    // Up to three columns are cut from the right, so that rows have no padding.
    camera.width -= camera.width % 4;
    const pixels = new Uint8Array(camera.width * camera.height);
    withPlainState(gl, () => {
      gl.bindFramebuffer(gl.FRAMEBUFFER, this.target);
      gl.viewport(0, 0, camera.width / 4, camera.height);
      gl.useProgram(this.program);
      gl.uniform2f(gl.getUniformLocation(this.program, "pixelSize"), step / full.width, step / full.height);
      gl.bindTexture(gl.TEXTURE_2D, image);
      gl.bindSampler(0, this.sampler);
      gl.bindVertexArray(this.vertices);
      gl.drawArrays(gl.TRIANGLES, 0, 3);
      gl.readPixels(0, 0, camera.width / 4, camera.height, gl.RGBA, gl.UNSIGNED_BYTE, pixels);
    });
    return { pixels, camera, pose: plain(view.transform) };
  }
}

function linkProgram(gl: Gl): WebGLProgram {
  const program = gl.createProgram();
  for (const [kind, source] of [[gl.VERTEX_SHADER, VERTEX_SHADER], [gl.FRAGMENT_SHADER, FRAGMENT_SHADER]] as const) {
    const shader = gl.createShader(kind);
    if (!shader) throw new Error("the WebGL context is lost");
    gl.shaderSource(shader, source);
    gl.compileShader(shader);
    gl.attachShader(program, shader);
  }
  gl.linkProgram(program);
  if (!gl.getProgramParameter(program, gl.LINK_STATUS)) throw new Error(`the camera's shader does not link: ${gl.getProgramInfoLog(program) ?? ""}`);
  return program;
}

/** Turns off what would change a draw, and restores all state afterwards: engines such as three.js cache it. */
function withPlainState(gl: Gl, work: () => void): void {
  const unit = gl.getParameter(gl.ACTIVE_TEXTURE) as number;
  gl.activeTexture(gl.TEXTURE0);
  const [draw = null, read = null, program = null, texture = null, sampler = null, vertices = null, pack = null] = [
    gl.DRAW_FRAMEBUFFER_BINDING, gl.READ_FRAMEBUFFER_BINDING, gl.CURRENT_PROGRAM, gl.TEXTURE_BINDING_2D, gl.SAMPLER_BINDING, gl.VERTEX_ARRAY_BINDING,
    gl.PIXEL_PACK_BUFFER_BINDING,
  ].map((name) => gl.getParameter(name) as object | null);
  const viewport = gl.getParameter(gl.VIEWPORT) as Parameters<Gl["viewport"]>;
  const mask = gl.getParameter(gl.COLOR_WRITEMASK) as Parameters<Gl["colorMask"]>;
  const enabled = [gl.BLEND, gl.CULL_FACE, gl.DITHER, gl.RASTERIZER_DISCARD, gl.SCISSOR_TEST].filter((it) => gl.isEnabled(it));
  for (const it of enabled) gl.disable(it);
  gl.colorMask(true, true, true, true);
  gl.bindBuffer(gl.PIXEL_PACK_BUFFER, null);
  work();
  for (const it of enabled) gl.enable(it);
  gl.colorMask(...mask);
  gl.viewport(...viewport);
  gl.bindBuffer(gl.PIXEL_PACK_BUFFER, pack);
  gl.bindVertexArray(vertices);
  gl.bindSampler(0, sampler);
  gl.bindTexture(gl.TEXTURE_2D, texture);
  gl.useProgram(program);
  gl.bindFramebuffer(gl.READ_FRAMEBUFFER, read);
  gl.bindFramebuffer(gl.DRAW_FRAMEBUFFER, draw);
  gl.activeTexture(unit);
}
