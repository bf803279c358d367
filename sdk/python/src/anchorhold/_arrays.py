"""Converts NumPy arrays, as OpenCV gives them, to what the API takes.

This is the only module that needs NumPy, and it is imported on first use.
"""

from typing import Any, TypeAlias

try:
    import numpy as np
    from numpy.typing import NDArray
except ImportError as error:
    raise ImportError("this call needs NumPy: pip install 'anchorhold[numpy]'") from error

from anchorhold import _check
from anchorhold._types import Quaternion
from anchorhold.v1 import localization_service_pb2 as pb

Floats: TypeAlias = NDArray[np.float64]

_WIDTHS = {"sift": 128, "root_sift": 128, "orb": 32}
# The length of a SIFT descriptor, and of a RootSIFT descriptor on the wire.
_SIFT_NORM = 512


def floats(name: str, values: Any) -> Floats:
    try:
        array = np.asarray(values, dtype=np.float64)
    except (TypeError, ValueError):
        raise _check.wrong_type(name, "an array of numbers", values) from None
    if not np.isfinite(array).all():
        raise ValueError(f"{name} must hold finite numbers only")
    return array


def rows(name: str, values: Any, width: int) -> Floats:
    """An `[n x width]` array. OpenCV's `[n x 1 x width]` is accepted too."""
    array = floats(name, values)
    if array.size and array.shape[1:] not in ((width,), (1, width)):
        raise ValueError(f"{name} must have the shape (n, {width}), not {array.shape}")
    return array.reshape(-1, width)


def pixels(keypoints: Any) -> Floats:
    """`[n x 2]` from such an array, or from objects with a `pt`, such as `cv2.KeyPoint`."""
    if not isinstance(keypoints, np.ndarray):
        keypoints = [getattr(point, "pt", point) for point in _check.items("keypoints", keypoints)]
    return rows("keypoints", keypoints, 2)


def _guess_kind(array: NDArray[Any]) -> str:
    if array.shape[1] == 32:
        return "orb"
    if array.shape[1] != 128:
        raise ValueError(
            f"descriptors must have 128 columns (SIFT) or 32 (ORB), not {array.shape[1]}"
        )
    # OpenCV's SIFT is whole numbers in floats. Converting RootSIFT again would spoil the matches.
    if array.dtype.kind == "f" and (array == array.round()).all():
        return "sift"
    raise ValueError('these descriptors may be SIFT or RootSIFT: pass kind="sift" or "root_sift"')


def descriptors(values: Any, kind: str | None, count: int) -> tuple[pb.DescriptorKind, bytes]:
    """The kind and the bytes of `count` descriptors. OpenCV gives `None` if it found none."""
    width = 128 if kind is None else _check.choice("kind", kind, _WIDTHS)
    array = np.empty((0, width), np.float32) if values is None else np.asarray(values)
    if array.ndim != 2 or array.dtype.kind not in "fiu":
        raise ValueError("descriptors must be an array of numbers with the shape (n, 128 or 32)")
    if len(array) != count:
        raise ValueError(f"there are {count} points, but {len(array)} descriptors")
    if not np.isfinite(array).all() or (array < 0).any():
        raise ValueError("descriptors must be finite and not negative")
    kind = kind or _guess_kind(array)
    if array.shape[1] != _WIDTHS[kind]:
        raise ValueError(f"{kind} descriptors have {_WIDTHS[kind]} columns, not {array.shape[1]}")
    if kind == "orb":
        if count and array.dtype != np.uint8:
            raise ValueError(f"ORB descriptors must be uint8, not {array.dtype}")
        return pb.DESCRIPTOR_KIND_ORB, array.tobytes()
    if kind == "sift" or array.dtype != np.uint8:
        wide = array.astype(np.float64)
        # The square root of a row that sums to 1 has the length 1.
        root = _unit_rows(np.sqrt(wide) if kind == "sift" else wide)
        array = (root * _SIFT_NORM).round().clip(0, 255).astype(np.uint8)
    return pb.DESCRIPTOR_KIND_ROOT_SIFT, array.tobytes()


def _unit_rows(array: Floats) -> Floats:
    """Rows of zeros stay zeros."""
    lengths = np.linalg.norm(array, axis=1, keepdims=True)
    return np.asarray(array / np.where(lengths > 0, lengths, 1.0))


def view_directions(values: Any, count: int) -> bytes:
    array = rows("view_directions", values, 3)
    if len(array) != count:
        raise ValueError(f"there are {count} points, but {len(array)} view_directions")
    # A mean of unit vectors is shorter than 1, and its length tells how much they differ.
    lengths = np.linalg.norm(array, axis=1, keepdims=True)
    return bytes((array / np.maximum(lengths, 1.0) * 127).round().astype(np.int8).tobytes())


def matrix(position: tuple[float, float, float], orientation: Quaternion) -> Floats:
    x, y, z, w = orientation
    cross = np.array([[0, -z, y], [z, 0, -x], [-y, x, 0]])
    result = np.eye(4)
    result[:3, :3] += 2 * w * cross + 2 * cross @ cross
    result[:3, 3] = position
    return result
