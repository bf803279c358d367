"""Cameras, landmark maps and the results of localization.

Camera axes are OpenCV's and COLMAP's: x right, y down, z forward.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Literal, TypeAlias

from anchorhold import _check, _wire
from anchorhold._types import (
    Anchor,
    AnchorRef,
    FeatureMap,
    Heights,
    LatLon,
    LocalXY,
    Pose,
    Quaternion,
)
from anchorhold.v1 import localization_service_pb2 as pb

if TYPE_CHECKING:
    from anchorhold._arrays import Floats

Array: TypeAlias = Any
"""A NumPy array, or anything that `numpy.asarray` takes."""
DescriptorKind: TypeAlias = Literal["sift", "root_sift", "orb"]
ResolverHint: TypeAlias = Literal[
    "look_around", "move_closer", "move_sideways", "choose_floor", "done"
]

_MAP_FORMAT = "anchorhold.landmarks/1"
_MAP_BYTES_MAX = 1 << 20
_KEYPOINTS_MAX = 16_384
_HINTS: dict[int, ResolverHint] = {
    pb.RESOLVE_HINT_LOOK_AROUND: "look_around",
    pb.RESOLVE_HINT_MOVE_CLOSER: "move_closer",
    pb.RESOLVE_HINT_MOVE_SIDEWAYS: "move_sideways",
}
_MISS_REASONS = {
    number: name.removeprefix("MISS_REASON_") for name, number in pb.MissReason.items()
}


@dataclass(frozen=True)
class Camera:
    """A camera as in COLMAP's `cameras.txt`: the first pixel's center is (0.5, 0.5).

    `focal_length_sigma` is the focal length's relative standard deviation: 0 if it is calibrated,
    0.05 if it is from EXIF. Above 0 it is refined with the pose.
    """

    model: str
    width: int
    height: int
    params: Sequence[float]
    focal_length_sigma: float = 0.0

    @classmethod
    def guess(cls, *, width: int, height: int) -> "Camera":
        """A camera of which only the image's size is known."""
        width, height = _check.integer("width", width, 1), _check.integer("height", height, 1)
        params = max(width, height), width / 2, height / 2
        return cls("SIMPLE_PINHOLE", width, height, params, focal_length_sigma=0.5)

    @classmethod
    def from_opencv(
        cls,
        camera_matrix: Array,
        dist_coeffs: Array | None = None,
        *,
        width: int,
        height: int,
        fisheye: bool = False,
    ) -> "Camera":
        """A camera from `cv2.calibrateCamera`, or with `fisheye` from `cv2.fisheye.calibrate`."""
        from anchorhold import _arrays

        matrix = _arrays.floats("camera_matrix", camera_matrix)
        if matrix.shape != (3, 3) or matrix[0, 1] or matrix[1, 0] or list(matrix[2]) != [0, 0, 1]:
            raise ValueError("camera_matrix must be [[fx, 0, cx], [0, fy, cy], [0, 0, 1]]")
        (fx, _, cx), (_, fy, cy), _ = matrix.tolist()
        given = [0.0] * 4 if dist_coeffs is None else dist_coeffs
        terms: list[float] = _arrays.floats("dist_coeffs", given).ravel().tolist()
        if len(terms) not in ((4,) if fisheye else (4, 5, 8, 12, 14)) or any(terms[8:]):
            raise ValueError(
                "dist_coeffs must have 4, 5 or 8 numbers, or 4 for a fisheye; "
                "thin-prism and tilt terms are not supported"
            )
        if fisheye:
            model = "OPENCV_FISHEYE"
        elif any(terms[4:]):
            model, terms = "FULL_OPENCV", (terms + [0.0] * 3)[:8]
        else:
            model, terms = ("OPENCV", terms[:4]) if any(terms) else ("PINHOLE", [])
        return cls(model, width, height, (fx, fy, cx + 0.5, cy + 0.5, *terms))


@dataclass(frozen=True)
class Transform:
    """Takes a point `p` to `orientation * p + position`."""

    position: tuple[float, float, float]
    orientation: Quaternion

    def matrix(self) -> "Floats":
        """The same as a 4 x 4 NumPy array."""
        from anchorhold import _arrays

        return _arrays.matrix(self.position, self.orientation)


@dataclass(frozen=True, kw_only=True)
class LocalizedAnchor:
    """The camera's pose relative to one anchor.

    Attributes:
        anchor_from_camera: The camera in the anchor's frame.
        camera_pose: The camera in the anchor's space, if it lies within a pose's ranges.
        covariance: 6 x 6, of position in meters and rotation vector in radians.
        inlier_keypoints: Indexes of the keypoints that agree with the pose.
        inlier_landmarks: For each of those, the index of its landmark in the map.
        principal_point_px: As in `Camera`. Subtract 0.5 for OpenCV's camera matrix.
        tracking_from_anchor: Where an app draws the anchor, if the frame was tracked.
        map_share_in_view: The share of the map's landmarks that the pose projects into the image.
        trusted: False if the pose could be one repeat off on a repeating pattern.
        inliers: How many keypoints agree with the pose, also with `omit_inliers`.
        warning: Why the pose is not trusted, and what to do. Empty if it is trusted.
        descriptor_kind: The part of the map in which the pose was found: "root_sift", "orb" or
            "aliked_t16".
        needs_floor: Whether it is untrusted only because the request did not name its floor.
    """

    anchor: Anchor
    anchor_from_camera: Transform
    camera_pose: Pose | None
    covariance: tuple[tuple[float, ...], ...] = field(repr=False)
    inlier_keypoints: list[int] = field(repr=False)
    inlier_landmarks: list[int] = field(repr=False)
    rms_error_px: float
    focal_length_px: float
    principal_point_px: tuple[float, ...]
    tracking_from_anchor: Transform | None = None
    map_share_in_view: float = 0.0
    trusted: bool = False
    inliers: int = 0
    warning: str = ""
    descriptor_kind: str = ""
    needs_floor: bool = False

    @property
    def _is_sure(self) -> bool:
        """Whether it is trusted, or would be on its anchor's floor."""
        return self.trusted or self.needs_floor


@dataclass(frozen=True)
class LinkedAnchor:
    """An anchor that is placed by a link from or to the resolved anchor `via_anchor_id`."""

    anchor: Anchor
    via_anchor_id: str
    tracking_from_anchor: Transform


@dataclass(frozen=True)
class Miss:
    """Why an anchor was not recognized.

    `reason` is such as `TOO_FEW_MATCHES`, `NOT_TRIED` or `INVALID_FRAME`, and `UNSPECIFIED` if it
    is newer than this package.
    """

    anchor_id: str | None
    reason: str
    message: str
    inliers: int


@dataclass(frozen=True, kw_only=True)
class Localization:
    """The result of `Client.localize`. It is true if an anchor was recognized.

    Attributes:
        anchors: The recognized anchors, best first.
        misses: Why others were not, the nearest miss first. Never empty if `anchors` is.
        candidates: How many anchors were searched.
        truncated: Whether candidates were left out that the image may show. Ask again with the
            results in `skip_ids`.
        complete: Whether every shard with candidates answered in time.
        linked: With `include_linked`: up to 100 anchors one link away from a trusted result.
        linked_truncated: Whether there may be more of them.
        linked_needing_floor: As `linked`, for the results with `needs_floor`.
    """

    anchors: list[LocalizedAnchor]
    misses: list[Miss]
    candidates: int
    truncated: bool
    complete: bool
    linked: list[LinkedAnchor] = field(default_factory=list)
    linked_truncated: bool = False
    linked_needing_floor: list[LinkedAnchor] = field(default_factory=list)
    # Only the requests of a `Resolver` get these. The evidence is no field, because `asdict` would
    # return its bytes, which JSON cannot hold.
    _evidence = b""
    _progress: float = field(default=0.0, repr=False, compare=False)
    _hint: ResolverHint | None = field(default=None, repr=False, compare=False)

    def __bool__(self) -> bool:
        return bool(self.anchors)


def _gravity(gravity: Array | None) -> pb.Vector3 | None:
    if gravity is None:
        return None
    x, y, z = _check.vector("gravity", gravity, 3)
    return pb.Vector3(x=x, y=y, z=z)


def landmark_map(
    points: Array,
    descriptors: Array,
    *,
    kind: DescriptorKind | None = None,
    view_directions: Array | None = None,
    gravity: Array | None = None,
) -> FeatureMap:
    """Builds the feature map that `Client.localize` searches. Store it with `set_feature_map`.

    Args:
        points: `[n x 3]` landmarks in the anchor's frame, in meters.
        descriptors: One for each landmark. They and `kind` are as in `Client.localize`.
        view_directions: `[n x 3]`, the mean unit vector from each landmark to the cameras that saw
            it. Longer vectors are normalized. They help to refuse wrong poses.
        gravity: The direction in which things fall, in the anchor's frame.
    """
    from anchorhold import _arrays

    positions = _arrays.rows("points", points, 3)
    count = len(positions)
    if not count:
        raise ValueError("a landmark map needs at least one point")
    wire_kind, content = _arrays.descriptors(descriptors, kind, count)
    message = pb.LandmarkMap(
        descriptor_kind=wire_kind,
        positions=positions.ravel().tolist(),
        descriptors=content,
        gravity=_gravity(gravity),
    )
    if view_directions is not None:
        message.view_directions = _arrays.view_directions(view_directions, count)
    if (size := message.ByteSize()) > _MAP_BYTES_MAX:
        fit = (_MAP_BYTES_MAX - 64) // (size // count)
        raise ValueError(f"{count} landmarks take more than 1 MiB; keep the best {fit}")
    return FeatureMap(_MAP_FORMAT, message.SerializeToString())


def observation(
    keypoints: Array,
    descriptors: Array | None,
    camera: Camera,
    kind: DescriptorKind | None,
    pixel_offset: float | None,
    gravity: Array | None,
) -> pb.Observation:
    from anchorhold import _arrays

    seen = bare_observation(camera, gravity)
    pixels = _arrays.pixels(keypoints)
    if len(pixels) > _KEYPOINTS_MAX:
        raise ValueError(f"{len(pixels)} keypoints are too many; keep the best {_KEYPOINTS_MAX}")
    wire_kind, content = _arrays.descriptors(descriptors, kind, len(pixels))
    if pixel_offset is None:
        # OpenCV's first pixel has its center at (0, 0), and its SIFT reports 0.25 too much.
        pixel_offset = 0.5 if wire_kind == pb.DESCRIPTOR_KIND_ORB else 0.25
    seen.descriptor_kind, seen.descriptors = wire_kind, content
    seen.keypoints.extend((pixels + _check.number("pixel_offset", pixel_offset)).ravel().tolist())
    return seen


def bare_observation(camera: Camera, gravity: Array | None) -> pb.Observation:
    """An observation without features or pixels."""
    params = _check.items("params", _check.instance("camera", camera, Camera).params)
    return pb.Observation(
        camera=pb.Camera(
            model=_check.text("model", camera.model),
            width=_check.integer("width", camera.width),
            height=_check.integer("height", camera.height),
            params=_check.vector("params", params, len(params)),
            focal_length_sigma=_check.number("focal_length_sigma", camera.focal_length_sigma),
        ),
        gravity=_gravity(gravity),
    )


def request(
    near: LatLon | LocalXY | None,
    anchors: Iterable[AnchorRef] | None,
    radio: Iterable[str] | None,
    accuracy_m: float,
    range_m: float | None,
    heights: Heights | None,
) -> pb.LocalizeRequest:
    """A request that says where to look."""
    if sum(prior is not None for prior in (near, anchors, radio)) != 1:
        raise ValueError("say where to look with either near or anchors, or radio")
    if near is not None:
        position = pb.PositionPrior(
            **_wire.flat_point("near", near),
            accuracy_m=_check.number("accuracy_m", accuracy_m),
            range_m=_check.optional_number("range_m", range_m),
            heights=_wire.heights(heights),
        )
        return pb.LocalizeRequest(position=position)
    if range_m is not None or heights is not None:
        raise ValueError("range_m and heights need near")
    if anchors is None:
        return pb.LocalizeRequest(radio={"ids": _check.texts("radio", radio or ())})
    ids = [_wire.anchor_id(anchor) for anchor in _check.items("anchors", anchors)]
    return pb.LocalizeRequest(anchors={"ids": ids})


_KIND_NAMES = {
    pb.DESCRIPTOR_KIND_ROOT_SIFT: "root_sift",
    pb.DESCRIPTOR_KIND_ORB: "orb",
    pb.DESCRIPTOR_KIND_ALIKED_T16: "aliked_t16",
}


def _read_transform(transform: pb.RigidTransform) -> Transform:
    at = transform.position
    return Transform((at.x, at.y, at.z), _wire.read_quaternion(transform.orientation))


def _read_found(found: pb.LocalizedAnchor) -> LocalizedAnchor:
    is_tracked = found.HasField("tracking_from_anchor")
    return LocalizedAnchor(
        anchor=_wire.read_anchor(found.anchor),
        anchor_from_camera=_read_transform(found.anchor_from_camera),
        camera_pose=_wire.read_pose(found.camera_pose) if found.HasField("camera_pose") else None,
        covariance=tuple(tuple(found.covariance[row : row + 6]) for row in range(0, 36, 6)),
        inlier_keypoints=list(found.inlier_keypoints),
        inlier_landmarks=list(found.inlier_landmarks),
        rms_error_px=found.rms_error_px,
        focal_length_px=found.focal_length_px,
        principal_point_px=tuple(found.principal_point_px),
        tracking_from_anchor=_read_transform(found.tracking_from_anchor) if is_tracked else None,
        map_share_in_view=found.map_share_in_view,
        trusted=found.trusted,
        inliers=found.inliers,
        warning=found.warning,
        descriptor_kind=_KIND_NAMES.get(found.descriptor_kind, ""),
        needs_floor=found.needs_floor,
    )


def _read_linked(linked: pb.LinkedAnchor) -> LinkedAnchor:
    pose = _read_transform(linked.tracking_from_anchor)
    return LinkedAnchor(_wire.read_anchor(linked.anchor), linked.via_anchor_id, pose)


def read_response(response: pb.LocalizeResponse) -> Localization:
    result = Localization(
        anchors=[_read_found(found) for found in response.anchors],
        misses=[
            Miss(
                miss.anchor_id or None,
                _MISS_REASONS.get(miss.reason, "UNSPECIFIED"),
                miss.message,
                miss.inliers,
            )
            for miss in response.misses
        ],
        candidates=response.candidates,
        truncated=response.truncated,
        complete=response.complete,
        linked=[_read_linked(it) for it in response.linked],
        linked_truncated=response.linked_truncated,
        linked_needing_floor=[_read_linked(it) for it in response.linked_needing_floor],
        _progress=response.progress,
        _hint=_HINTS.get(response.hint),
    )
    object.__setattr__(result, "_evidence", response.evidence)
    return result
