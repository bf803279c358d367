// Stands for WebGL and WebXR under read-frame.js, which test_frames.py takes from
// docs/apps/devices.md.

export async function readView(gray, [width, height], projectionMatrix, transform) {
  const { readFrame } = await import("./read-frame.js");
  const view = { camera: { width, height }, projectionMatrix: Float32Array.from(projectionMatrix), transform };
  const binding = { getCameraImage: (camera) => (camera === view.camera ? gray : null) };
  let bound = null;
  const gl = {
    getParameter: () => bound,
    createFramebuffer: () => ({}),
    deleteFramebuffer() {},
    bindFramebuffer: (_target, framebuffer) => (bound = framebuffer),
    framebufferTexture2D: (_target, _attachment, _kind, texture) => (bound.texture = texture),
    readPixels(x, y, columns, rows, _format, _type, rgba) {
      const words = new Uint32Array(rgba.buffer);
      for (let row = 0; row < rows; row++) {
        // WebGL's first row is the bottom one.
        const start = (height - 1 - y - row) * width + x;
        for (let column = 0; column < columns; column++) words[row * columns + column] = 0x01010101 * bound.texture[start + column];
      }
    },
  };
  return readFrame(gl, binding, view);
}
