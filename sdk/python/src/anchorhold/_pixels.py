"""Shrinks gray images, without NumPy."""

import math

# Weights are fixed-point numbers. A weighted sum of bytes then has its integer part in byte 2 of 4.
_ONE = 1 << 16


def area_average(pixels: bytes, row_length: int, step: float, width: int, height: int) -> bytes:
    """A `width` x `height` image, each pixel the mean of a square of `step` x `step` pixels."""
    flat = _shrink_and_transpose(pixels, row_length, step, height)
    return _shrink_and_transpose(flat, height, step, width)


def _shrink_and_transpose(pixels: bytes, row_length: int, step: float, length: int) -> bytes:
    """Averages each column down to `length` pixels, and makes it a row.

    A row is computed as one integer with four bytes for each pixel, which is far faster than a loop
    over pixels.
    """
    result, widened = bytearray(row_length * length), bytearray(4 * row_length)
    halves = int.from_bytes((_ONE // 2).to_bytes(4, "little") * row_length, "little")
    for index in range(length):
        start, end = index * step, min((index + 1) * step, len(pixels) // row_length)
        total, weighed = halves, 0
        for row in range(math.floor(start), math.ceil(end)):
            weight = round(_ONE * (min(row + 1, end) - start) / (end - start)) - weighed
            widened[::4] = pixels[row * row_length : (row + 1) * row_length]
            total, weighed = total + weight * int.from_bytes(widened, "little"), weighed + weight
        result[index::length] = total.to_bytes(4 * row_length, "little")[2::4]
    return bytes(result)
