"""Resolves anchors from the frames of one tracking session."""

import math
import time
from collections import deque
from collections.abc import Iterable
from functools import partial

from anchorhold import _check, _hosting, _rigid
from anchorhold._client import Client
from anchorhold._hosting import Axes, Frame
from anchorhold._localization import Localization, LocalizedAnchor, Transform
from anchorhold._types import AnchorRef, Filter, Heights, LatLon, LocalXY

# A frame is sent if the camera has moved or turned this much since the last, or after this time.
_KEYFRAME_M = 0.1
_KEYFRAME_DEG = 10
_KEYFRAME_INTERVAL_S = 2
# Trusted results that are kept for each anchor. Older ones have drifted.
_RESULTS_KEPT = 5


class Resolver:
    """Finds anchors in a device's tracking frame, and corrects them as its tracking drifts.

    Give it every frame: it sends only keyframes, and drops results that are not trusted. Make a new
    one when the tracking session is reset. The arguments are those of `Client.localize_frame`.

    Attributes:
        last_result: For the last keyframe. Its misses and untrusted anchors say why nothing is
            resolved.
    """

    def __init__(
        self,
        client: Client,
        *,
        axes: Axes = "opencv",
        near: LatLon | LocalXY | None = None,
        anchors: Iterable[AnchorRef] | None = None,
        radio: Iterable[str] | None = None,
        accuracy_m: float = 20.0,
        range_m: float | None = None,
        heights: Heights | None = None,
        filter: Filter | None = None,
    ) -> None:
        self._localize = partial(
            client.localize_frame,
            axes=axes,
            near=near,
            anchors=None if anchors is None else _check.items("anchors", anchors),
            radio=None if radio is None else _check.texts("radio", radio),
            accuracy_m=accuracy_m,
            range_m=range_m,
            heights=heights,
            filter=filter,
        )
        self._last_sent: tuple[Transform, float] | None = None
        self._results: dict[str, deque[LocalizedAnchor]] = {}
        self.last_result: Localization | None = None

    def add(self, frame: Frame) -> LocalizedAnchor | None:
        """Localizes the frame if it is a keyframe, and returns `best`."""
        given = _check.instance("frame", frame, Frame).tracking_from_camera
        pose = _hosting.transform("tracking_from_camera", given)
        if self._is_keyframe(pose):
            self.last_result = self._localize(frame)
            self._last_sent = pose, time.monotonic()
            for found in self.last_result.anchors:
                if found.trusted:
                    kept = self._results.setdefault(found.anchor.id, deque(maxlen=_RESULTS_KEPT))
                    kept.appendleft(found)
        return self.best

    @property
    def anchors(self) -> dict[str, LocalizedAnchor]:
        """By anchor id, the result with the most inliers among its last five.

        Draw the anchor at its `tracking_from_anchor`.
        """
        return {anchor_id: max(kept, key=_inliers) for anchor_id, kept in self._results.items()}

    @property
    def best(self) -> LocalizedAnchor | None:
        """The one of `anchors` with the most inliers."""
        return max(self.anchors.values(), key=_inliers, default=None)

    def _is_keyframe(self, pose: Transform) -> bool:
        if self._last_sent is None:
            return True
        last, sent_at = self._last_sent
        return (
            time.monotonic() - sent_at >= _KEYFRAME_INTERVAL_S
            or math.dist(last.position, pose.position) >= _KEYFRAME_M
            or _rigid.angle_deg(last.orientation, pose.orientation) >= _KEYFRAME_DEG
        )


def _inliers(found: LocalizedAnchor) -> int:
    return len(found.inlier_keypoints)
