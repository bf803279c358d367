"""Picks the frames for hosting from their poses."""

import math
from dataclasses import replace
from itertools import combinations
from typing import Literal, TypeAlias

from anchorhold import _hosting, _recording, _rigid
from anchorhold._hosting import Axes, Frame
from anchorhold._localization import Array, Camera, Transform
from anchorhold._rigid import Vector

CaptureHint: TypeAlias = Literal["look_at_anchor", "move_sideways", "done"]

# Seen from the anchor, kept frames are at least this far apart.
_STEP_DEG = 3
_FRAMES_MAX = 16
_FRAMES_ENOUGH = 8
_ARC_DEG_ENOUGH = 30
# Stands for the camera until the first frame: 30° to each side.
_USUAL_CAMERA = Camera("SIMPLE_PINHOLE", 2, 2, (math.sqrt(3), 1, 1))


class Capture:
    """Picks the frames for `Client.host` while the user moves around the anchor.

    It keeps at most 16: a further one must widen the arc, and replaces the one that adds least.

    Args:
        at: Where the user put the anchor: a `Transform` or a 4 x 4 matrix.
        axes: As in `Client.host`.
    """

    def __init__(self, at: Transform | Array, *, axes: Axes = "opencv") -> None:
        _hosting.is_opengl(axes)
        self._at, self._axes = _hosting.transform("at", at).position, axes
        self._frames: list[Frame] = []
        self._directions: list[Vector] = []
        # Has the camera and screen orientation of the last frame.
        self._lens = Frame(_USUAL_CAMERA, None)
        self._is_in_view = False

    @property
    def frames(self) -> list[Frame]:
        """In the order of time."""
        return list(self._frames)

    @property
    def progress(self) -> float:
        """From 0 to 1, which takes 8 frames on an arc of 30°."""
        arc_deg = _arc_deg(self._directions)
        return min(1.0, len(self._frames) / _FRAMES_ENOUGH, arc_deg / _ARC_DEG_ENOUGH)

    @property
    def hint(self) -> CaptureHint:
        """What the user should do next, for the pose that `wants` or `add` got last."""
        if self.progress == 1:
            return "done"
        return "move_sideways" if self._is_in_view else "look_at_anchor"

    def wants(self, tracking_from_camera: Transform | Array) -> bool:
        """Whether `add` would keep a frame with this pose."""
        lens = replace(self._lens, tracking_from_camera=tracking_from_camera)
        pose, _ = _hosting.sensor(lens, self._axes)
        towards = _rigid.difference(self._at, pose.position)
        point = _rigid.rotate(_rigid.inverse(pose.orientation), towards)
        self._is_in_view = _hosting.shows(lens.camera, point)
        kept = self._directions
        if not self._is_in_view or any(_angle_deg(it, towards) < _STEP_DEG for it in kept):
            return False
        return len(kept) < _FRAMES_MAX or _arc_deg([*kept, towards]) > _arc_deg(kept)

    def add(self, frame: Frame) -> bool:
        """Keeps the frame, with a copy of its pixels, if `wants` says so, and returns that."""
        pose = _hosting.pose_of(frame)
        self._lens = Frame(frame.camera, pose, screen_orientation=frame.screen_orientation)
        if not self.wants(pose):
            return False
        self._frames.append(_hosting.copy_to_send(frame))
        self._directions.append(_rigid.difference(self._at, pose.position))
        if len(self._frames) > _FRAMES_MAX:
            index = _least_useful(self._directions)
            del self._frames[index], self._directions[index]
        return True

    def record(self) -> str:
        """`frames` as the file for `anchorhold localize --session`. It holds the images."""
        return _recording.session_file(self._frames, self._axes)


def _angle_deg(a: Vector, b: Vector) -> float:
    (ax, ay, az), (bx, by, bz) = a, b
    sine = math.hypot(ay * bz - az * by, az * bx - ax * bz, ax * by - ay * bx)
    return math.degrees(math.atan2(sine, ax * bx + ay * by + az * bz))


def _arc_deg(directions: list[Vector]) -> float:
    return max((_angle_deg(a, b) for a, b in combinations(directions, 2)), default=0.0)


def _least_useful(directions: list[Vector]) -> int:
    """The index of the direction that is nearest to two others, and is no end of the arc."""
    arc_deg = _arc_deg(directions)

    def gap_deg(index: int) -> float:
        # The first angle is that to itself.
        angles = sorted(_angle_deg(directions[index], it) for it in directions)
        return math.inf if arc_deg in angles else angles[1] + angles[2]

    return min(range(len(directions)), key=gap_deg)
