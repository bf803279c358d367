"""Picks the frames for hosting from their poses.

Invariant: the frames fit one request to build a map, also as raw pixels in JSON. Only JPEG files of
over 780 kB each can exceed that. `sdk/traces` specifies the rules for all SDKs.
"""

import copy
import math
from dataclasses import replace
from itertools import combinations
from typing import Literal, NamedTuple, TypeAlias

from anchorhold import _check, _hosting, _recording, _rigid
from anchorhold._hosting import Axes, Frame
from anchorhold._localization import Array, Camera, Transform
from anchorhold._motion import Motion
from anchorhold._rigid import Vector
from anchorhold._schedule import is_near

CaptureHint: TypeAlias = Literal["look_at_anchor", "move_sideways", "done"]

# Seen from the anchor, the frames of the arc are at least this far apart.
_STEP_DEG = 3
_ARC_FRAMES_MAX = 16
_ARC_FRAMES_ENOUGH = 8
_ARC_DEG_ENOUGH = 30
# A frame of the surroundings is this far from the last kept frame, or turned this much.
_SURROUNDINGS_STEP_M = 0.15
_SURROUNDINGS_STEP_DEG = 10
_SURROUNDINGS_MAX = 48
_SURROUNDINGS_ENOUGH = 24
# Until the anchor is placed, tracked frames are this far apart: most users never host.
_UNPLACED_INTERVAL_S = 0.35
# In Base64, this leaves 110 kB of a message for the poses and the anchor.
_BYTES_MAX = 12_500_000
# What a keypoint with its descriptor counts towards that.
_KEYPOINT_BYTES = 160
_SIDE_STEP_PX = 16
# A node accepts 64,000 keypoints, and extracts at most 2,000 from an image.
_ARC_KEYPOINTS_MAX = 2000
_SURROUNDINGS_KEYPOINTS_MAX = (64_000 - _ARC_FRAMES_MAX * _ARC_KEYPOINTS_MAX) // _SURROUNDINGS_MAX
# Stands for the camera until the first frame: 30° to each side.
_USUAL_CAMERA = Camera("SIMPLE_PINHOLE", 2, 2, (math.sqrt(3), 1, 1))


class _KeptFrame(NamedTuple):
    frame: Frame
    # Towards the anchor, for a frame of the arc.
    direction: Vector | None


class Capture:
    """Picks the frames for `Client.host`. Start it before the user places the anchor.

    It keeps up to 16 frames on an arc around the anchor: a further one must widen the arc, and
    replaces the one that adds least.

    Args:
        at: Where the user put the anchor: a `Transform` or a 4 x 4 matrix. Or call `place` later.
        axes: As in `Client.host`.
        surroundings: Also keeps one of the other frames after each 15 cm or 10°, the newest 48.
            More of the room is sent, and the anchor is also found from elsewhere in it.
    """

    def __init__(
        self,
        at: Transform | Array | None = None,
        *,
        axes: Axes = "opencv",
        surroundings: bool = True,
    ) -> None:
        _hosting.is_opengl(axes)
        _check.instance("surroundings", surroundings, bool)
        self._at = None if at is None else _hosting.transform("at", at).position
        self._axes, self._surroundings_max = axes, _SURROUNDINGS_MAX if surroundings else 0
        self._kept: list[_KeptFrame] = []
        # Has the camera and screen orientation of the last frame.
        self._lens = Frame(_USUAL_CAMERA, None)
        self._is_in_view = False
        # Whether a frame of the surroundings was dropped for lack of space.
        self._is_full = False
        self._stage: Literal["open", "needs_rescan", "ended"] = "open"
        self._motion, self._interruptions = Motion(), 0
        # The time that `track` got last, and what that was at the last kept frame.
        self._time_s = self._kept_time_s = math.nan

    @property
    def frames(self) -> list[Frame]:
        """Those of the arc and of the surroundings, in the order of time."""
        return [it.frame for it in self._kept]

    @property
    def progress(self) -> float:
        """From 0 to 1, which takes 8 frames on an arc of 30°. The surroundings do not count."""
        arc = self._arc()
        return min(1.0, len(arc) / _ARC_FRAMES_ENOUGH, _arc_deg(arc) / _ARC_DEG_ENOUGH)

    @property
    def hint(self) -> CaptureHint:
        """What the user should do next, for the pose that `wants` or `add` got last."""
        if self.progress == 1:
            return "done"
        return "move_sideways" if self._is_in_view else "look_at_anchor"

    @property
    def needs_surroundings(self) -> bool:
        """Whether the user should walk and look around.

        It has fewer than 24 frames of the surroundings, and takes more.
        """
        enough = min(_SURROUNDINGS_ENOUGH, self._surroundings_max)
        return self._stage != "ended" and not self._is_full and len(self._surroundings()) < enough

    @property
    def interruptions(self) -> int:
        """How often it was interrupted. When this grows, refresh the session's resolvers."""
        return self._interruptions

    @property
    def needs_rescan(self) -> bool:
        """Whether an interruption has dropped the anchor. Ask the user to place it again."""
        return self._stage == "needs_rescan"

    def place(self, at: Transform | Array) -> None:
        """Sets or moves the anchor. Frames that no longer fit its arc become surroundings."""
        self._at = _hosting.transform("at", at).position
        if self._stage == "ended":
            self._clear()
        self._stage = "open"
        before, self._kept = self._kept, []
        for kept in before:
            self._kept.append(self._classify(kept.frame) if kept.direction else kept)
        self._trim()

    def track(self, tracking_from_camera: Transform | Array, time_s: float) -> None:
        """Call it for every frame of a live session, before `wants`, with a steady clock's time.

        It calls `interrupt` if the position jumps. Until the anchor is placed, it also limits the
        capture to three frames a second.
        """
        position = _hosting.transform("tracking_from_camera", tracking_from_camera).position
        if self._motion.advance(position, time_s):
            self.interrupt()
        self._time_s = time_s

    def interrupt(self) -> None:
        """Call it when tracking is lost, because later poses may not fit the earlier ones.

        With a complete arc, the capture keeps its frames and takes no more: host them with the
        pose that `place` got. Otherwise it drops its frames and its anchor.
        """
        self._interruptions += 1
        self._motion = Motion()
        if self.progress == 1:
            self._stage = "ended"
            return
        if self._at is not None:
            self._at, self._stage = None, "needs_rescan"
        self._clear()

    def wants(self, tracking_from_camera: Transform | Array) -> bool:
        """Whether `add` would keep a frame with this pose."""
        lens = replace(self._lens, tracking_from_camera=tracking_from_camera)
        direction = self._direction(lens)
        self._is_in_view = direction is not None
        is_early = self._at is None and 0 <= self._time_s - self._kept_time_s < _UNPLACED_INTERVAL_S
        if is_early or self._stage == "ended":
            return False
        return self._arc_takes(direction) or self._surroundings_take(_hosting.pose_of(lens))

    def add(self, frame: Frame) -> bool:
        """Keeps the frame, with a copy of its pixels, if `wants` says so, and returns that.

        Of many keypoints only the first are kept, so give the strongest first. A frame with
        zero keypoints is not kept.
        """
        pose = _hosting.pose_of(frame)
        self._lens = Frame(frame.camera, pose, screen_orientation=frame.screen_orientation)
        # A blank wall has no keypoints, and so no kind of descriptor that fits the other frames.
        if not self.wants(pose) or (frame.keypoints is not None and len(frame.keypoints) == 0):
            return False
        copied = _with_first_keypoints(_hosting.copy_to_send(frame), _ARC_KEYPOINTS_MAX)
        self._kept.append(self._classify(copied))
        self._kept_time_s = self._time_s
        if len(arc := self._arc()) > _ARC_FRAMES_MAX:
            dropped = arc[_least_useful(arc)]
            self._kept = [it for it in self._kept if it.direction != dropped]
        self._trim()
        return True

    def record(self) -> str:
        """`frames` as the file for `anchorhold localize --session`. It holds the images."""
        return _recording.session_file(self.frames, self._axes)

    def _clear(self) -> None:
        self._kept, self._is_full, self._is_in_view = [], False, False

    def _arc(self) -> list[Vector]:
        return [it.direction for it in self._kept if it.direction]

    def _surroundings(self) -> list[_KeptFrame]:
        return [it for it in self._kept if not it.direction]

    def _direction(self, frame: Frame) -> Vector | None:
        """From the camera to the anchor, if that is in its image."""
        pose, _ = _hosting.sensor(frame, self._axes)
        if self._at is None:
            return None
        towards = _rigid.difference(self._at, pose.position)
        point = _rigid.rotate(_rigid.inverse(pose.orientation), towards)
        return towards if _hosting.shows(frame.camera, point) else None

    def _arc_takes(self, direction: Vector | None) -> bool:
        arc = self._arc()
        if direction is None or any(_angle_deg(it, direction) < _STEP_DEG for it in arc):
            return False
        return len(arc) < _ARC_FRAMES_MAX or _arc_deg([*arc, direction]) > _arc_deg(arc)

    def _surroundings_take(self, pose: Transform) -> bool:
        step = _SURROUNDINGS_STEP_M, _SURROUNDINGS_STEP_DEG
        is_close = self._kept and is_near(_hosting.pose_of(self._kept[-1].frame), pose, *step)
        return self._surroundings_max > 0 and not is_close

    def _classify(self, frame: Frame) -> _KeptFrame:
        if self._arc_takes(direction := self._direction(frame)):
            return _KeptFrame(frame, direction)
        return _KeptFrame(_for_surroundings(frame), None)

    def _trim(self) -> None:
        """Drops the oldest surroundings until the frames fit a request."""
        while others := self._surroundings():
            size_bytes = sum(map(_size_bytes, self.frames))
            if len(others) <= self._surroundings_max and size_bytes <= _BYTES_MAX:
                return
            self._kept.remove(others[0])
            self._is_full = True


def _length(items: Array | None) -> int:
    return 0 if items is None else len(items)


def _size_bytes(frame: Frame) -> int:
    return _length(frame.pixels) + _length(frame.jpeg) + _KEYPOINT_BYTES * _length(frame.keypoints)


def _for_surroundings(frame: Frame) -> Frame:
    """Reduces a frame until 48 of it fit beside 16 of its present size."""
    pixels = _length(frame.pixels)
    allowed = max(_BYTES_MAX - _ARC_FRAMES_MAX * pixels, 0) // _SURROUNDINGS_MAX
    if pixels > allowed:
        side_px = max(frame.camera.width, frame.camera.height) * math.sqrt(allowed / pixels)
        frame = _hosting.shrunk_to_send(frame, int(side_px) // _SIDE_STEP_PX * _SIDE_STEP_PX)
    return _with_first_keypoints(frame, _SURROUNDINGS_KEYPOINTS_MAX)


def _with_first_keypoints(frame: Frame, count: int) -> Frame:
    """A malformed frame stays as it is: `host` names the mistake."""
    keypoints, descriptors = frame.keypoints, frame.descriptors
    if keypoints is None or descriptors is None or len(keypoints) != len(descriptors):
        return frame
    # A slice of an array would keep all of it in memory.
    keypoints, descriptors = copy.copy(keypoints[:count]), copy.copy(descriptors[:count])
    return replace(frame, keypoints=keypoints, descriptors=descriptors)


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
