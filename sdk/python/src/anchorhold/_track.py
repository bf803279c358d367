"""Decides which of an anchor's trusted results is drawn.

Invariants: one result that contradicts the drawn pose never moves it, two in a row that agree do,
and so does the first result in another map.
"""

import math
from typing import Literal, TypeAlias

from anchorhold import _rigid
from anchorhold._localization import LocalizedAnchor, Transform
from anchorhold._types import Quaternion

# Results that are kept. Older ones have drifted.
_RESULTS_KEPT = 5
# Two results contradict each other beyond this share of the viewing distance, within these bounds,
# or beyond this angle.
_AGREEMENT_SHARE = 0.05
_AGREEMENT_M_MIN = 0.02
_AGREEMENT_M_MAX = 0.2
_AGREEMENT_DEG = 3

Change: TypeAlias = Literal["kept", "doubted", "jumped"]
"""A result is "doubted" if it is the first to contradict the drawn pose."""


class Track:
    def __init__(self, result: LocalizedAnchor, frame: int, distance_m: float) -> None:
        # The newest first.
        self._kept = [result]
        # The last result, if it contradicts the drawn pose.
        self.doubted: LocalizedAnchor | None = None
        # Another anchor has shown that tracking jumped since this one was last seen.
        self.is_stale = False
        # The number of the frame that gave the last kept result, and its distance from the anchor.
        self.frame, self.distance_m = frame, distance_m

    @property
    def drawn(self) -> LocalizedAnchor:
        """The kept result with the most inliers; of equal ones, the newest."""
        return max(self._kept, key=inliers)

    def add(self, result: LocalizedAnchor, frame: int, distance_m: float) -> Change:
        meters = min(max(_AGREEMENT_SHARE * distance_m, _AGREEMENT_M_MIN), _AGREEMENT_M_MAX)

        def gap(a: LocalizedAnchor, b: LocalizedAnchor) -> float:
            """Above 1, two results contradict each other."""
            turn_deg = _rigid.angle_deg(pose(a).orientation, pose(b).orientation)
            apart_m = math.dist(pose(a).position, pose(b).position)
            return max(turn_deg / _AGREEMENT_DEG, apart_m / meters)

        drawn, last = self.drawn, self.doubted or self._kept[0]
        off, step = gap(result, drawn), gap(result, last)
        is_confirmed = self.doubted is not None and off > 1 and step <= 1
        has_jumped = False
        if _map_hash(result) != _map_hash(drawn):
            self._kept = []
        # Drift shows as two results that are much closer to each other than to the drawn one.
        elif is_confirmed or 2 * step < min(off, gap(last, drawn)):
            self._kept, has_jumped = [last], off > 1 and not self.is_stale
        elif off > 1:
            is_first, self.doubted = self.doubted is None, result
            return "doubted" if is_first else "kept"
        self._kept = [result, *self._kept[: _RESULTS_KEPT - 1]]
        self.doubted, self.is_stale, self.frame, self.distance_m = None, False, frame, distance_m
        return "jumped" if has_jumped else "kept"


def inliers(result: LocalizedAnchor) -> int:
    return result.inliers


def pose(result: LocalizedAnchor) -> Transform:
    return result.tracking_from_anchor or Transform((0, 0, 0), Quaternion())


def _map_hash(result: LocalizedAnchor) -> bytes | None:
    return result.anchor.feature_map.sha256 if result.anchor.feature_map else None
