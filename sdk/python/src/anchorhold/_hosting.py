"""Tracked frames, and the maps that a node builds from them."""

import math
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Literal, TypeAlias

from anchorhold import _check, _localization, _rigid
from anchorhold._localization import Array, Camera, DescriptorKind, Transform
from anchorhold._rigid import Vector
from anchorhold._types import Anchor, Pose, Quaternion
from anchorhold.v1 import localization_service_pb2 as pb

Axes: TypeAlias = Literal["opencv", "opengl"]

_IS_OPENGL = {"opencv": False, "opengl": True}
_TILT_DEG_MAX = 10


@dataclass(frozen=True, eq=False)
class Frame:
    """One camera image of an AR session, as `pixels` or as `keypoints` and `descriptors`.

    Attributes:
        camera: The intrinsics of this image.
        tracking_from_camera: The camera's pose in the session: a `Transform` or a 4 x 4 matrix.
        pixels: 8-bit gray, as `bytes` row by row or as a `[height x width]` array; at most a
            megapixel. They are sent to a node, which extracts the features and keeps no pixel.
        keypoints: With `descriptors`, `kind` and `pixel_offset` as in `Client.localize`, the
            strongest first. The image then stays on the device.
        gravity: The direction in which things fall, in the camera's frame.
    """

    camera: Camera
    tracking_from_camera: Transform | Array
    pixels: bytes | Array | None = field(default=None, repr=False)
    keypoints: Array | None = field(default=None, repr=False, kw_only=True)
    descriptors: Array | None = field(default=None, repr=False, kw_only=True)
    kind: DescriptorKind | None = field(default=None, kw_only=True)
    pixel_offset: float | None = field(default=None, kw_only=True)
    gravity: Array | None = field(default=None, kw_only=True)


@dataclass(frozen=True, kw_only=True)
class MapSummary:
    """The quality of a built map.

    Attributes:
        landmarks_added: Those of `landmarks` that come from these frames.
        view_arc_deg: The widest angle between two frames, seen from the landmarks. The anchor is
            found from within this arc, and up to about 30 degrees outside it.
        view_direction: Towards the middle of that arc, in the anchor's frame.
        gravity: In the anchor's frame, if the frames state theirs.
        warnings: Sentences for the user about what would make the map better.
    """

    frames: int
    frames_used: int
    landmarks: int
    landmarks_added: int
    reprojection_error_px: float
    viewing_distance_m: float
    view_arc_deg: float
    view_direction: Vector
    gravity: Vector | None
    poses_refined: bool
    warnings: list[str]


@dataclass(frozen=True)
class Hosted:
    """An anchor with its new map."""

    anchor: Anchor
    summary: MapSummary


def is_opengl(axes: Axes) -> bool:
    return _check.choice("axes", axes, _IS_OPENGL)


def transform(name: str, value: Transform | Array) -> Transform:
    """A `Transform` from itself or from a rigid 4 x 4 matrix."""
    if not isinstance(value, Transform):
        return Transform(*_rigid.from_matrix(name, value))
    x, y, z = _check.vector(f"{name}.position", value.position, 3)
    i, j, k, w = _check.vector(f"{name}.orientation", value.orientation, 4)
    return Transform((x, y, z), Quaternion(i, j, k, w))


def _wire_transform(value: Transform) -> pb.RigidTransform:
    return pb.RigidTransform(
        position=dict(zip("xyz", value.position, strict=True)),
        orientation=dict(zip("xyzw", value.orientation, strict=True)),
    )


def _pixels(frame: Frame) -> bytes:
    size = frame.camera.height, frame.camera.width
    try:
        view = memoryview(frame.pixels)  # type: ignore[arg-type]
    except TypeError:
        raise _check.wrong_type("pixels", "bytes or an array of uint8", frame.pixels) from None
    if view.format != "B" or view.shape not in (size, (size[0] * size[1],)):
        raise ValueError(
            f"pixels must be 8-bit gray with the camera's shape {size}, not {view.shape} "
            f"of format {view.format!r}"
        )
    return view.tobytes()


def observation(frame: Frame, axes: Axes) -> pb.Observation:
    _check.instance("frame", frame, Frame)
    pose, gravity = transform("tracking_from_camera", frame.tracking_from_camera), frame.gravity
    if is_opengl(axes):
        pose = Transform(pose.position, _rigid.multiply(pose.orientation, _rigid.HALF_TURN_X))
        if gravity is not None:
            x, y, z = _check.vector("gravity", gravity, 3)
            gravity = x, -y, -z
    if (frame.pixels is None) == (frame.keypoints is None):
        raise ValueError("a frame needs either pixels, or keypoints and descriptors")
    if frame.pixels is None:
        seen = _localization.observation(
            frame.keypoints,
            frame.descriptors,
            frame.camera,
            frame.kind,
            frame.pixel_offset,
            gravity,
        )
    else:
        seen = _localization.bare_observation(frame.camera, gravity)
        seen.pixels = _pixels(frame)
    seen.tracking_from_camera.CopyFrom(_wire_transform(pose))
    return seen


def request(frames: Iterable[Frame], origin: Transform, axes: Axes) -> pb.BuildMapRequest:
    return pb.BuildMapRequest(
        frames=[observation(frame, axes) for frame in _check.items("frames", frames)],
        tracking_from_anchor=_wire_transform(origin),
    )


def read_summary(summary: pb.MapSummary) -> MapSummary:
    towards, down = summary.view_direction, summary.gravity
    return MapSummary(
        frames=summary.frames,
        frames_used=summary.frames_used,
        landmarks=summary.landmarks,
        landmarks_added=summary.landmarks_added,
        reprojection_error_px=summary.reprojection_error_px,
        viewing_distance_m=summary.viewing_distance_m,
        view_arc_deg=summary.view_arc_deg,
        view_direction=(towards.x, towards.y, towards.z),
        gravity=(down.x, down.y, down.z) if summary.HasField("gravity") else None,
        poses_refined=summary.poses_refined,
        warnings=list(summary.warnings),
    )


def tilt_warnings(summary: MapSummary, origin: Transform, axes: Axes, pose: Pose) -> list[str]:
    """Warns if the anchor's orientation does not turn the map's gravity to (0, 0, -1)."""
    down = summary.gravity
    if down is None and is_opengl(axes):
        # The tracking frames of ARKit, ARCore and WebXR have y up.
        down = _rigid.rotate(_rigid.inverse(origin.orientation), (0, -1, 0))
    if down is None:
        return []
    x, y, z = _rigid.rotate(pose.orientation, down)
    tilt = math.atan2(math.hypot(x, y), -z)
    if math.degrees(tilt) <= _TILT_DEG_MAX:
        return []
    heading, sin = math.atan2(x, -y), math.sin(tilt / 2)
    turn = Quaternion(math.cos(heading) * sin, math.sin(heading) * sin, 0.0, math.cos(tilt / 2))
    level = tuple(round(part, 4) + 0.0 for part in _rigid.multiply(turn, pose.orientation))
    return [
        f"the map's gravity is {math.degrees(tilt):.0f}° from the anchor's down, so camera_pose "
        f"will be tilted; its heading is unknown in any case. To level it, give the anchor the "
        f"orientation {level}"
    ]
