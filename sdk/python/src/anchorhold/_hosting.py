"""Tracked frames, and the maps that a node builds from them."""

import math
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import Literal, TypeAlias

from anchorhold import _check, _localization, _pixels, _rigid, _wire
from anchorhold._localization import Array, Camera, DescriptorKind, Transform
from anchorhold._rigid import Vector
from anchorhold._types import UNSET_ORIENTATION, Anchor, NewAnchor, Pose, Quaternion
from anchorhold.v1 import localization_service_pb2 as pb
from anchorhold.v1.anchor_service_pb2 import SetFeatureMapRequest

Axes: TypeAlias = Literal["opencv", "opengl"]
ScreenOrientation: TypeAlias = Literal[
    "portrait", "landscape_left", "portrait_upside_down", "landscape_right"
]

_IS_OPENGL = {"opencv": False, "opengl": True}
_TILT_DEG_MAX = 10
# From the display's pose to the sensor's, about the z of OpenCV's camera axes.
_SENSOR_TURNS_DEG = {
    "portrait": 90,
    "landscape_left": 0,
    "portrait_upside_down": -90,
    "landscape_right": 180,
}
# What a node accepts.
_PIXELS_MAX = _JPEG_BYTES_MAX = 1 << 20
_SIDE_PX_MIN = 48
_SHRUNK_SIDE_PX = 640
# Their parameters begin with fx, fy, cx, cy. Those of the others begin with f, cx, cy.
_MODELS_WITH_TWO_FOCAL_LENGTHS = {"PINHOLE", "OPENCV", "OPENCV_FISHEYE", "FULL_OPENCV"}


@dataclass(frozen=True, eq=False)
class Frame:
    """One camera image of an AR session, as `pixels`, `jpeg`, or `keypoints` and `descriptors`.

    Attributes:
        camera: The intrinsics of this image, with its lens distortion if it has any.
        tracking_from_camera: The camera's pose in the session: a `Transform` or a 4 x 4 matrix.
        pixels: 8-bit gray, as `bytes` row by row or as a `[height x width]` array. They are sent
            as JPEG if Pillow or OpenCV is installed. `host` and a `Resolver` shrink them to 640 a
            side, and other calls do so above a megapixel. A node keeps no pixel.
        jpeg: A baseline JPEG, gray or color, of the camera's size and at most 1 MiB. It is sent as
            it is. Its EXIF orientation is ignored.
        keypoints: With `descriptors`, `kind` and `pixel_offset` as in `Client.localize`, the
            strongest first. The image then stays on the device.
        gravity: The direction in which things fall, along the axes of `tracking_from_camera`. With
            `axes="opengl"` the default is the session's -y.
        screen_orientation: Only if the image is the sensor's while the pose turns with the screen,
            as ARCore's `getDisplayOrientedPose` does. In `landscape_left` the phone's top is on the
            left, and the two poses are the same.
    """

    camera: Camera
    tracking_from_camera: Transform | Array
    pixels: bytes | Array | None = field(default=None, repr=False)
    jpeg: bytes | None = field(default=None, repr=False, kw_only=True)
    keypoints: Array | None = field(default=None, repr=False, kw_only=True)
    descriptors: Array | None = field(default=None, repr=False, kw_only=True)
    kind: DescriptorKind | None = field(default=None, kw_only=True)
    pixel_offset: float | None = field(default=None, kw_only=True)
    gravity: Array | None = field(default=None, kw_only=True)
    screen_orientation: ScreenOrientation | None = field(default=None, kw_only=True)

    def shrunk(self, longer_side_px: int = _SHRUNK_SIDE_PX) -> "Frame":
        """This frame with a longer side of at most `longer_side_px`, and intrinsics to match."""
        side = _check.integer("longer_side_px", longer_side_px, 1)
        camera, pixels = self.camera, _gray_bytes(self)
        longer = max(camera.width, camera.height)
        if longer <= side:
            return self
        # One scale for both axes: less than a pixel is cut from the right or the bottom.
        width, height = camera.width * side // longer, camera.height * side // longer
        if not width * height:
            raise ValueError(f"longer_side_px {side} leaves no pixel of the shorter side")
        lengths = 4 if camera.model in _MODELS_WITH_TWO_FOCAL_LENGTHS else 3
        params = list(camera.params)
        params[:lengths] = [length * side / longer for length in params[:lengths]]
        return replace(
            self,
            camera=replace(camera, width=width, height=height, params=tuple(params)),
            pixels=_pixels.area_average(pixels, camera.width, longer / side, width, height),
        )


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


@dataclass(frozen=True)
class HostProgress:
    """How far `Client.host` is. gRPC tells nothing about an upload, so `sending` comes once.

    Attributes:
        stage: `sending` includes the node's work on the map.
        frames: The frames that are encoded so far.
        bytes: Their size, which is about that of the upload.
    """

    stage: Literal["encoding", "sending"]
    frames: int
    bytes: int


def is_opengl(axes: Axes) -> bool:
    return _check.choice("axes", axes, _IS_OPENGL)


def transform(name: str, value: Transform | Array) -> Transform:
    """A `Transform` from itself or from a rigid 4 x 4 matrix."""
    if not isinstance(value, Transform):
        return Transform(*_rigid.from_matrix(name, value))
    x, y, z = _check.vector(f"{name}.position", value.position, 3)
    i, j, k, w = _check.vector(f"{name}.orientation", value.orientation, 4)
    return Transform((x, y, z), Quaternion(i, j, k, w))


def pose_of(frame: Frame) -> Transform:
    given = _check.instance("frame", frame, Frame).tracking_from_camera
    return transform("tracking_from_camera", given)


def shows(camera: Camera, point: Vector) -> bool:
    """Whether a point in the camera's frame projects into the image, if there is no distortion."""
    x, y, z = point
    if camera.model in _MODELS_WITH_TWO_FOCAL_LENGTHS:
        fx, fy, cx, cy = camera.params[:4]
    else:
        fx, fy, cx, cy = camera.params[0], *camera.params[:3]
    return z > 0 and 0 <= fx * x / z + cx <= camera.width and 0 <= fy * y / z + cy <= camera.height


def shrunk_to_send(frame: Frame, longer_side_px: int = _SHRUNK_SIDE_PX) -> Frame:
    """As `Frame.shrunk`, but only for pixels, and no side gets shorter than a node accepts."""
    if _check.instance("frame", frame, Frame).pixels is None or frame.jpeg is not None:
        return frame
    size = _localization.bare_observation(frame.camera, None).camera
    shorter, longer = sorted((size.width, size.height))
    return frame.shrunk(max(longer_side_px, math.ceil(_SIDE_PX_MIN * longer / max(shorter, 1))))


def copy_to_send(frame: Frame) -> Frame:
    """The frame at 640 pixels a side or less, with a pose and pixels of its own."""
    frame = shrunk_to_send(frame)
    pixels = None if frame.pixels is None else _gray_bytes(frame)
    return replace(frame, tracking_from_camera=pose_of(frame), pixels=pixels)


def _wire_transform(value: Transform) -> pb.RigidTransform:
    return pb.RigidTransform(
        position=dict(zip("xyz", value.position, strict=True)),
        orientation=dict(zip("xyzw", value.orientation, strict=True)),
    )


def _gray_bytes(frame: Frame) -> bytes:
    size = frame.camera.height, frame.camera.width
    try:
        view = memoryview(frame.pixels)  # type: ignore[arg-type]
    except TypeError:
        raise _check.wrong_type("pixels", "bytes or an array of uint8", frame.pixels) from None
    if view.format != "B" or view.shape not in (size, (size[0] * size[1],)):
        is_color = view.format == "B" and view.nbytes / max(size[0] * size[1], 1) in (3, 4)
        hint = ": convert a color image to gray" if is_color else ""
        raise ValueError(
            f"pixels must be 8-bit gray with the camera's shape {size}, not {view.shape} "
            f"of format {view.format!r}{hint}"
        )
    return view.tobytes()


def _jpeg_bytes(frame: Frame) -> bytes:
    try:
        jpeg = memoryview(frame.jpeg).tobytes()  # type: ignore[arg-type]
    except TypeError:
        raise _check.wrong_type("jpeg", "bytes", frame.jpeg) from None
    if not jpeg.startswith(b"\xff\xd8"):
        raise ValueError("jpeg must be the bytes of a JPEG file")
    if len(jpeg) > _JPEG_BYTES_MAX:
        raise ValueError(f"jpeg must have at most {_JPEG_BYTES_MAX} bytes, not {len(jpeg)}")
    return jpeg


def sensor(frame: Frame, axes: Axes) -> tuple[Transform, Vector | None]:
    """The pose that fits the image, and gravity in it, both with OpenCV's camera axes."""
    pose = transform("tracking_from_camera", frame.tracking_from_camera)
    screen = "landscape_left" if frame.screen_orientation is None else frame.screen_orientation
    turn = _rigid.about_z(_check.choice("screen_orientation", screen, _SENSOR_TURNS_DEG))
    gravity: Vector | None = None
    if is_opengl(axes):
        turn = _rigid.multiply(_rigid.HALF_TURN_X, turn)
        # The tracking frames of ARKit, ARCore and WebXR have y up.
        gravity = _rigid.rotate(_rigid.inverse(pose.orientation), (0, -1, 0))
    if frame.gravity is not None:
        x, y, z = _check.vector("gravity", frame.gravity, 3)
        gravity = x, y, z
    return (
        Transform(pose.position, _rigid.multiply(pose.orientation, turn)),
        None if gravity is None else _rigid.rotate(_rigid.inverse(turn), gravity),
    )


def up_of(frame: Frame, axes: Axes) -> Vector | None:
    """The unit vector against gravity in the tracking frame, if a frame tells it."""
    pose, gravity = sensor(frame, axes)
    if gravity is None or not (length := math.hypot(*gravity)):
        return None
    x, y, z = _rigid.rotate(pose.orientation, gravity)
    return -x / length, -y / length, -z / length


def observation(frame: Frame, axes: Axes) -> pb.Observation:
    pose, gravity = sensor(_check.instance("frame", frame, Frame), axes)
    if sum(it is not None for it in (frame.pixels, frame.jpeg, frame.keypoints)) != 1:
        raise ValueError("a frame needs either pixels, or jpeg, or keypoints and descriptors")
    if frame.jpeg is not None:
        seen = _localization.bare_observation(frame.camera, gravity)
        seen.jpeg = _jpeg_bytes(frame)
    elif frame.pixels is None:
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
        if seen.camera.width * seen.camera.height > _PIXELS_MAX:
            return observation(frame.shrunk(), axes)
        seen.pixels = _gray_bytes(frame)
    seen.tracking_from_camera.CopyFrom(_wire_transform(pose))
    return seen


def request(frames: Iterable[Frame], origin: Transform, axes: Axes) -> pb.BuildMapRequest:
    return pb.BuildMapRequest(
        frames=[observation(shrunk_to_send(it), axes) for it in _check.items("frames", frames)],
        tracking_from_anchor=_wire_transform(origin),
    )


def host_request(
    build: pb.BuildMapRequest, new: NewAnchor, request_id: str
) -> pb.HostAnchorRequest:
    anchor = _wire.new_anchor(new)
    if new.pose.orientation is UNSET_ORIENTATION:
        # The node turns it upright.
        (anchor.pose.geo if anchor.pose.HasField("geo") else anchor.pose.local).ClearField(
            "orientation"
        )
    return pb.HostAnchorRequest(
        anchor=anchor,
        frames=build.frames,
        tracking_from_anchor=build.tracking_from_anchor,
        request_id=request_id,
    )


def extension_request(id: str, built: pb.BuildMapResponse, etag: str) -> SetFeatureMapRequest:
    return SetFeatureMapRequest(
        id=id,
        feature_map=built.feature_map,
        etag=etag,
        request_id=_check.request_id(None),
        landmarks=built.summary.landmarks,
        view_arc_deg=round(built.summary.view_arc_deg),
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


def _leveled(orientation: Quaternion, gravity: Vector) -> tuple[Quaternion, float]:
    """The nearest orientation that turns `gravity` to (0, 0, -1), and how many degrees away."""
    x, y, z = _rigid.rotate(orientation, gravity)
    tilt = math.atan2(math.hypot(x, y), -z)
    heading, sin = math.atan2(x, -y), math.sin(tilt / 2)
    turn = Quaternion(math.cos(heading) * sin, math.sin(heading) * sin, 0.0, math.cos(tilt / 2))
    return _rigid.multiply(turn, orientation), math.degrees(tilt)


def tilt_warnings(summary: MapSummary, pose: Pose) -> list[str]:
    """Warns if the anchor's orientation does not turn the map's gravity to (0, 0, -1)."""
    if summary.gravity is None:
        return []
    orientation, tilt_deg = _leveled(pose.orientation, summary.gravity)
    if tilt_deg <= _TILT_DEG_MAX:
        return []
    level = tuple(round(part, 4) + 0.0 for part in orientation)
    return [
        f"the map's gravity is {tilt_deg:.0f}° from the anchor's down, so camera_pose "
        f"will be tilted; its heading is unknown in any case. To level it, give the anchor the "
        f"orientation {level}"
    ]
