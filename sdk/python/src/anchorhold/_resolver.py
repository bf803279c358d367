"""Resolves anchors from the frames of one tracking session."""

import math
import time
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import partial

from anchorhold import _check, _hosting, _rigid, _wire
from anchorhold._client import Client
from anchorhold._hosting import Axes, Frame
from anchorhold._localization import Localization, LocalizedAnchor, Transform
from anchorhold._types import Anchor, AnchorRef, Filter, Heights, LatLon, LocalXY, by_alias

# A frame is sent if the camera has moved or turned this much since the last, or after this time.
_KEYFRAME_M = 0.1
_KEYFRAME_DEG = 10
_KEYFRAME_INTERVAL_S = 2
# Trusted results that are kept for each anchor. Older ones have drifted.
_RESULTS_KEPT = 5
# The most that a node accepts.
_SKIP_IDS_MAX = 256


@dataclass
class _State:
    """All that `reset` forgets. It is replaced, so a call in flight writes to the old one."""

    results: dict[str, deque[LocalizedAnchor]] = field(default_factory=dict)
    # The anchors that this round has found, by id.
    round: dict[str, Anchor] = field(default_factory=dict)
    last_sent: tuple[Transform, float] | None = None
    last_result: Localization | None = None


class Resolver:
    """Finds anchors in a device's tracking frame, and corrects them as its tracking drifts.

    Give it every frame: it sends only keyframes, and drops results that are not trusted. The
    arguments are those of `Client.localize_frame`.

    One frame may not get an answer for every anchor in view. The next ones then ask for the rest,
    until nothing is left out or a frame adds nothing. That ends a round, and the next frame asks
    for all again.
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
            radio=None if radio is None else _check.texts("radio", radio),
            accuracy_m=accuracy_m,
            range_m=range_m,
            heights=heights,
            filter=filter,
        )
        self._ids: list[str] | None = None
        if anchors is not None:
            self._ids = [_wire.anchor_id(anchor) for anchor in _check.items("anchors", anchors)]
        self._state = _State()

    def add(self, frame: Frame) -> LocalizedAnchor | None:
        """Localizes the frame if it is a keyframe, and returns `best`."""
        given = _check.instance("frame", frame, Frame).tracking_from_camera
        pose, state = _hosting.transform("tracking_from_camera", given), self._state
        if _is_keyframe(pose, state.last_sent):
            ids, count_before = self._ids_left(state), len(state.results)
            skipped = list(state.round) if ids is None else []
            result = state.last_result = self._localize(frame, anchors=ids, skip_ids=skipped)
            for found in result.anchors:
                if found.trusted:
                    kept = state.results.setdefault(found.anchor.id, deque(maxlen=_RESULTS_KEPT))
                    kept.appendleft(found)
            # By ids, a node of 0.2.0 does not say that it has left some out.
            is_cut = result.truncated or len(result.anchors) + len(result.misses) < len(ids or ())
            is_unfinished = self._continue_round(state, result, is_cut)
            wants_next = is_unfinished and len(state.results) > count_before
            state.last_sent = None if wants_next else (pose, time.monotonic())
        return self.best

    def reset(self) -> None:
        """Forgets all results, also that of a frame which another thread has in flight.

        Call it when the tracking session is reset or has lost tracking.
        """
        self._state = _State()

    @property
    def last_result(self) -> Localization | None:
        """For the last keyframe. Its misses and untrusted anchors say why nothing is resolved."""
        return self._state.last_result

    @last_result.setter
    def last_result(self, result: Localization | None) -> None:
        self._state.last_result = result

    @property
    def anchors(self) -> dict[str, LocalizedAnchor]:
        """By anchor id, the result with the most inliers among its last five.

        Draw the anchor at its `tracking_from_anchor`.
        """
        results = self._state.results
        return {anchor_id: max(kept, key=_inliers) for anchor_id, kept in results.items()}

    @property
    def best(self) -> LocalizedAnchor | None:
        """The one of `anchors` with the most inliers."""
        return max(self.anchors.values(), key=_inliers, default=None)

    def _ids_left(self, state: _State) -> list[str] | None:
        """Those of the given ids and aliases that this round has not found."""
        if self._ids is None:
            return None
        aliases = {by_alias(anchor.alias) for anchor in state.round.values() if anchor.alias}
        return [id for id in self._ids if id not in aliases and id.lower() not in state.round]

    def _continue_round(self, state: _State, result: Localization, is_cut: bool) -> bool:
        """Adds the trusted results to the round, or ends it. Returns whether it goes on."""
        count_before = len(state.round)
        state.round.update((it.anchor.id, it.anchor) for it in result.anchors if it.trusted)
        if is_cut and count_before < len(state.round) <= _SKIP_IDS_MAX:
            if self._ids_left(state) != []:
                return True
        state.round.clear()
        return False


def _is_keyframe(pose: Transform, last_sent: tuple[Transform, float] | None) -> bool:
    if last_sent is None:
        return True
    last, sent_at = last_sent
    return (
        time.monotonic() - sent_at >= _KEYFRAME_INTERVAL_S
        or math.dist(last.position, pose.position) >= _KEYFRAME_M
        or _rigid.angle_deg(last.orientation, pose.orientation) >= _KEYFRAME_DEG
    )


def _inliers(found: LocalizedAnchor) -> int:
    return found.inliers or len(found.inlier_keypoints)
