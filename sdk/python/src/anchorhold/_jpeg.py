"""Encodes frames with Pillow or OpenCV, if the app has one of them."""

import functools
import importlib
import io
from collections.abc import Callable
from contextlib import suppress
from typing import Any, TypeAlias

from anchorhold.v1 import localization_service_pb2 as pb

Encoder: TypeAlias = Callable[[bytes, int, int], bytes]

_QUALITY = 70


def _with_pillow(image: Any, pixels: bytes, width: int, height: int) -> bytes:
    file = io.BytesIO()
    image.frombytes("L", (width, height), pixels).save(file, "JPEG", quality=_QUALITY)
    return file.getvalue()


def _with_opencv(cv2: Any, pixels: bytes, width: int, height: int) -> bytes:
    numpy = importlib.import_module("numpy")
    rows = numpy.frombuffer(pixels, numpy.uint8).reshape(height, width)
    return bytes(cv2.imencode(".jpg", rows, [cv2.IMWRITE_JPEG_QUALITY, _QUALITY])[1])


@functools.cache
def encoder() -> Encoder | None:
    for module, encode in ("PIL.Image", _with_pillow), ("cv2", _with_opencv):
        with suppress(ImportError):
            return functools.partial(encode, importlib.import_module(module))
    return None


def prepare(seen: pb.Observation) -> None:
    """Replaces pixels by a JPEG if there is an encoder."""
    if seen.pixels and (encode := encoder()):
        seen.jpeg, seen.pixels = encode(seen.pixels, seen.camera.width, seen.camera.height), b""
