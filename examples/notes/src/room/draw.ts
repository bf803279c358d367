// Draws the living room with WebGL.

import { LIVING_ROOM } from "./living-room.js";
import { ATLAS_PX, meshOf } from "./mesh.js";

const VERTEX_SHADER = `#version 300 es
uniform mat4 clipFromRoom;
layout(location = 0) in vec4 position;
layout(location = 1) in vec3 texelAndLight;
out vec3 paint;
void main() {
  gl_Position = clipFromRoom * position;
  paint = texelAndLight;
}`;
const FRAGMENT_SHADER = `#version 300 es
precision highp float;
uniform sampler2D atlas;
in vec3 paint;
out vec4 color;
void main() { color = vec4(texture(atlas, paint.xy / ${ATLAS_PX}.0).rgb * paint.z, 1); }`;

/** Returns a function that draws into the context's framebuffer, which needs a depth buffer. */
export function prepareRoom(gl: WebGL2RenderingContext): (clipFromRoom: DOMMatrix, width: number, height: number) => void {
  const [{ vertices, triangles, atlas }, program] = [meshOf(LIVING_ROOM), gl.createProgram()];
  for (const [kind, source] of [[gl.VERTEX_SHADER, VERTEX_SHADER], [gl.FRAGMENT_SHADER, FRAGMENT_SHADER]] as const) {
    const shader = gl.createShader(kind);
    if (!shader) throw new Error("The browser has stopped WebGL.");
    gl.shaderSource(shader, source);
    gl.compileShader(shader);
    gl.attachShader(program, shader);
  }
  gl.linkProgram(program);
  gl.useProgram(program);
  for (const [kind, numbers] of [[gl.ARRAY_BUFFER, new Float32Array(vertices)], [gl.ELEMENT_ARRAY_BUFFER, new Uint32Array(triangles)]] as const) {
    gl.bindBuffer(kind, gl.createBuffer());
    gl.bufferData(kind, numbers, gl.STATIC_DRAW);
  }
  for (const location of [0, 1]) {
    gl.enableVertexAttribArray(location);
    gl.vertexAttribPointer(location, 3, gl.FLOAT, false, 24, 12 * location);
  }
  gl.bindTexture(gl.TEXTURE_2D, gl.createTexture());
  gl.texImage2D(gl.TEXTURE_2D, 0, gl.RGBA, ATLAS_PX, ATLAS_PX, 0, gl.RGBA, gl.UNSIGNED_BYTE, atlas);
  gl.texParameteri(gl.TEXTURE_2D, gl.TEXTURE_MIN_FILTER, gl.LINEAR);
  gl.enable(gl.DEPTH_TEST);
  gl.enable(gl.CULL_FACE);
  return (clipFromRoom, width, height) => {
    gl.viewport(0, 0, width, height);
    gl.clearBufferfv(gl.COLOR, 0, [0.9, 0.88, 0.85, 1]);
    gl.clear(gl.DEPTH_BUFFER_BIT);
    gl.uniformMatrix4fv(gl.getUniformLocation(program, "clipFromRoom"), false, clipFromRoom.toFloat32Array());
    gl.drawElements(gl.TRIANGLES, triangles.length, gl.UNSIGNED_INT, 0);
  };
}
