// Gray images, row by row from the top.

/** The pixels of a frame from RGBA. `gl.readPixels` gives rows bottom-up, and a canvas top-down. */
export function grayFromRgba(rgba: ArrayLike<number>, width: number, rows: "top-down" | "bottom-up"): Uint8Array {
  const height = rgba.length / 4 / width;
  if (!Number.isInteger(height)) throw new RangeError(`${rgba.length} bytes are not RGBA rows of ${width} pixels`);
  const gray = new Uint8Array(width * height);
  for (let row = 0; row < height; row++) {
    let at = 4 * width * (rows === "top-down" ? row : height - 1 - row);
    for (let column = 0; column < width; column++, at += 4) {
      gray[row * width + column] = Math.round(0.299 * (rgba[at] ?? 0) + 0.587 * (rgba[at + 1] ?? 0) + 0.114 * (rgba[at + 2] ?? 0));
    }
  }
  return gray;
}

/** An image of `width` x `height`, of which each pixel is the mean of a square of `step` x `step` pixels. */
export function areaAverage(pixels: Uint8Array, rowLength: number, step: number, width: number, height: number): Uint8Array {
  const narrow = shrinkAndTranspose(pixels, rowLength, step, width);
  return shrinkAndTranspose(narrow, pixels.length / rowLength, step, height);
}

/** Averages each row down to `length` pixels, and makes it a column. */
function shrinkAndTranspose(pixels: Uint8Array, rowLength: number, step: number, length: number): Uint8Array {
  const rows = pixels.length / rowLength;
  const result = new Uint8Array(rows * length);
  for (let row = 0; row < rows; row++) {
    for (let index = 0; index < length; index++) {
      const start = index * step;
      const end = Math.min(start + step, rowLength);
      let sum = 0;
      for (let at = Math.floor(start); at < end; at++) {
        sum += (pixels[row * rowLength + at] ?? 0) * (Math.min(at + 1, end) - Math.max(at, start));
      }
      result[index * rows + row] = Math.round(sum / (end - start));
    }
  }
  return result;
}
