"""The values that calls take and return. Lengths are in meters, angles in degrees."""

import enum
from collections.abc import Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from datetime import datetime
from typing import Any, Literal, NamedTuple, Protocol, TypeAlias
from uuid import UUID

from anchorhold import _check


class Quaternion(NamedTuple):
    """A rotation as a unit quaternion. The real part is last, as in SciPy and ROS."""

    x: float = 0.0
    y: float = 0.0
    z: float = 0.0
    w: float = 1.0


UNSET_ORIENTATION = Quaternion()
"""No rotation. `Client.host` tells it by identity from one that the caller has chosen."""


@dataclass(frozen=True)
class GeoPose:
    """A pose on Earth.

    The height is above the WGS84 ellipsoid. The orientation takes the anchor's frame to
    east-north-up.
    """

    latitude_deg: float
    longitude_deg: float
    height_m: float = 0.0
    orientation: Quaternion = UNSET_ORIENTATION


@dataclass(frozen=True)
class LocalPose:
    """A pose in the local space with the number `space`."""

    space: int
    x_m: float
    y_m: float
    z_m: float = 0.0
    orientation: Quaternion = UNSET_ORIENTATION


@dataclass(frozen=True)
class LatLon:
    """A place on Earth without a height. Distances from it are horizontal."""

    latitude_deg: float
    longitude_deg: float


@dataclass(frozen=True)
class LocalXY:
    """A place in a local space without a height. Distances from it are horizontal."""

    space: int
    x_m: float
    y_m: float


Pose: TypeAlias = GeoPose | LocalPose
Heights: TypeAlias = tuple[float | None, float | None]
"""The lowest and the highest height, both included. `None` is no bound."""
Space: TypeAlias = int | Literal["earth"]


@dataclass(frozen=True)
class Circle:
    """Everything within a horizontal distance."""

    center: LatLon | LocalXY
    radius_m: float
    heights: Heights | None = None


@dataclass(frozen=True)
class Sphere:
    """Everything within a 3-D distance."""

    center: Pose
    radius_m: float


@dataclass(frozen=True, kw_only=True)
class Rectangle:
    """Everything between two parallels and two meridians.

    It crosses the antimeridian if `west_deg` is greater than `east_deg`. Otherwise they may lie
    beyond ±180, as the bounds of a web map do.
    """

    south_deg: float
    west_deg: float
    north_deg: float
    east_deg: float
    heights: Heights | None = None


@dataclass(frozen=True)
class Box:
    """A box along the axes of a local space, between two corners `(x, y, z)`."""

    space: int
    min_m: Sequence[float]
    max_m: Sequence[float]


class _HasGeoInterface(Protocol):
    @property
    def __geo_interface__(self) -> Any: ...


GeoJson: TypeAlias = Mapping[str, Any] | _HasGeoInterface
"""A geometry, a feature, or a collection of either, such as those of Shapely and GeoPandas."""


@dataclass(frozen=True)
class Inside:
    """Everything in the polygons of GeoJSON or its text, edges included.

    In a local `space`, positions are x and y in meters. The heights of positions are ignored.
    """

    geojson: GeoJson | str
    heights: Heights | None = None
    space: int | None = None


@dataclass(frozen=True)
class Along:
    """Everything within a horizontal distance of the lines of GeoJSON, read as by `Inside`."""

    geojson: GeoJson | str
    radius_m: float
    heights: Heights | None = None
    space: int | None = None


Region: TypeAlias = Circle | Sphere | Rectangle | Box | Inside | Along | GeoJson
"""GeoJSON by itself means `Inside` it."""


class Unset(enum.Enum):
    """The default of a filter's fields. It is not `None`, which a missing value often is."""

    UNSET = enum.auto()

    def __bool__(self) -> Literal[False]:
        return False

    def __repr__(self) -> str:
        return "UNSET"


@dataclass(frozen=True, kw_only=True)
class Filter:
    """Anchors that have all of `properties`, all of `tags_all` and at least one of `tags_any`.

    With `creator`, only those of that creator. With `linked_to`, an anchor or its id, only those
    that have a link to it. With `expression`, only those for which it is true, such as
    `properties.priority > 3 AND NOT tags:"done"`. Put users' text into the other fields, which
    need no quoting.

    Leave out a condition that you do not want. A call refuses a field that is `None` or empty
    text, and an empty `tags_any`, because they would match every anchor.
    """

    properties: Mapping[str, str] | Unset = Unset.UNSET
    tags_all: Sequence[str] = ()
    tags_any: Sequence[str] | Unset = Unset.UNSET
    creator: str | Unset = Unset.UNSET
    linked_to: "AnchorRef | Unset" = Unset.UNSET
    expression: str | Unset = Unset.UNSET


@dataclass(frozen=True)
class Accuracy:
    """How well a position is known, at 95 % confidence. `None` is unknown."""

    horizontal_m: float | None = None
    vertical_m: float | None = None


@dataclass(frozen=True)
class Link:
    """Where an anchor is in the frame of another, within 100 m. `link` makes one from two poses."""

    anchor_id: str
    position: tuple[float, float, float]
    orientation: Quaternion = UNSET_ORIENTATION


@dataclass(frozen=True)
class NewAnchor:
    """An item of `Client.create_anchors`, with the arguments of `Client.create_anchor`."""

    pose: Pose
    _: KW_ONLY
    alias: str | None = None
    tags: Sequence[str] = ()
    properties: Mapping[str, str] | None = None
    accuracy: Accuracy | None = None
    quality: float | None = None
    expire_time: datetime | None = None
    creator: str | None = None
    audience: Sequence[str] = ()
    links: Sequence[Link] = ()


@dataclass(frozen=True)
class FeatureMap:
    """Up to 1 MiB in a format of your choice, or the result of `landmark_map`."""

    format: str
    content: bytes = field(repr=False)


@dataclass(frozen=True)
class FeatureMapSummary:
    """An anchor's feature map without its content.

    `landmarks` and `view_arc_deg` are 0 unless `Client.host` has stored the map in one call,
    `Client.extend_map` has stored it, or an import has copied such a map. The arc of an extended
    map is that of its last visit.
    """

    format: str
    size_bytes: int
    sha256: bytes
    landmarks: int = 0
    view_arc_deg: int = 0


@dataclass(frozen=True, kw_only=True)
class Anchor:
    """An anchor as it was read. `Client.update_anchor` changes the stored one."""

    id: str
    pose: Pose
    alias: str | None
    tags: tuple[str, ...]
    properties: Mapping[str, str] = field(hash=False)
    accuracy: Accuracy | None
    quality: float | None
    expire_time: datetime | None
    creator: str | None
    audience: tuple[str, ...] = ()
    links: tuple[Link, ...] = ()
    feature_map: FeatureMapSummary | None
    create_time: datetime
    update_time: datetime
    etag: str
    revision: int


AnchorRef: TypeAlias = Anchor | str | UUID
"""An anchor, its id, or the result of `by_alias`."""


def by_alias(alias: str) -> str:
    """Names an anchor by its alias, wherever a call takes an id."""
    return "alias:" + _check.text("alias", alias)


class RadioMatch(NamedTuple):
    """An anchor, and how many of a search's radio ids are among its tags."""

    anchor: Anchor
    ids_shared: int


@dataclass(frozen=True)
class AnchorPage:
    """A part of a listing. It may be short or empty: only a `next_page_token` of "" is the end."""

    anchors: list[Anchor]
    next_page_token: str


class Neighbor(NamedTuple):
    """A result of `Client.nearest`."""

    anchor: Anchor
    distance_m: float


@dataclass(frozen=True)
class Token:
    """A short-lived token. `secret` is what the device needs; `str` and `repr` leave it out."""

    secret: str = field(repr=False)
    expire_time: datetime
