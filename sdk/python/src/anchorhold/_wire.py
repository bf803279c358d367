"""Converts the public values to and from protobuf messages."""

import enum
from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta, timezone
from typing import Any
from uuid import UUID

from google.protobuf.timestamp_pb2 import Timestamp

from anchorhold import _check, _geojson
from anchorhold._check import integer, number, optional_number
from anchorhold._types import (
    UNSET_ORIENTATION,
    Accuracy,
    Along,
    Anchor,
    AnchorRef,
    Box,
    Circle,
    FeatureMapSummary,
    Filter,
    GeoPose,
    Heights,
    Inside,
    LatLon,
    Link,
    LocalPose,
    LocalXY,
    NewAnchor,
    Pose,
    Quaternion,
    Rectangle,
    Region,
    Space,
    Sphere,
    Unset,
)
from anchorhold.v1 import anchor_pb2 as pb
from anchorhold.v1 import locate_service_pb2 as locate_pb
from anchorhold.v1 import token_service_pb2 as token_pb

_EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)


class Keep(enum.Enum):
    """The default of an update's arguments, where `None` clears the field."""

    KEEP = enum.auto()

    def __repr__(self) -> str:
        return "KEEP"


def anchor_id(anchor: AnchorRef) -> str:
    if isinstance(anchor, Anchor):
        return anchor.id
    if not isinstance(anchor, str | UUID):
        raise _check.wrong_type("anchor", "an Anchor or its id as a str or UUID", anchor)
    return str(anchor)


def _coordinates(place: Pose | LatLon | LocalXY) -> dict[str, Any]:
    """The fields of these classes have the names that they have in the messages."""
    return {
        name: integer(name, value) if name == "space" else number(name, value)
        for name, value in vars(place).items()
        if name != "orientation"
    }


def pose(value: Pose) -> dict[str, Any]:
    """The fields of a pose. Protobuf would copy a message into the one that holds it."""
    if not isinstance(value, GeoPose | LocalPose):
        raise _check.wrong_type("pose", "a GeoPose or a LocalPose", value)
    turn = {"w": 1.0}
    if value.orientation is not UNSET_ORIENTATION:
        turn = dict(zip("xyzw", _check.vector("orientation", value.orientation, 4), strict=True))
    frame = "geo" if isinstance(value, GeoPose) else "local"
    return {frame: {**_coordinates(value), "orientation": turn}}


def point(name: str, value: Pose) -> dict[str, Any]:
    """The `geo` or `local` field of a message with a 3-D point."""
    if not isinstance(value, GeoPose | LocalPose):
        raise _check.wrong_type(name, "a GeoPose or a LocalPose", value)
    return {"geo" if isinstance(value, GeoPose) else "local": _coordinates(value)}


def flat_point(name: str, value: LatLon | LocalXY) -> dict[str, Any]:
    """The `geo` or `local` field of a message with a point that has no height."""
    if not isinstance(value, LatLon | LocalXY):
        raise _check.wrong_type(name, "a LatLon or a LocalXY", value)
    return {"geo" if isinstance(value, LatLon) else "local": _coordinates(value)}


def _bounds(value: Heights | None) -> list[float | None]:
    bounds = [None, None] if value is None else _check.items("heights", value)
    if len(bounds) != 2:
        raise ValueError("heights must be a pair: (lowest, highest)")
    return [optional_number("heights", bound) for bound in bounds]


def heights(value: Heights | None) -> pb.HeightBand | None:
    low, high = _bounds(value)
    return None if value is None else pb.HeightBand(min_m=low, max_m=high)


def region(value: Region | None) -> pb.Region | None:
    match value:
        case None:
            return None
        case Circle():
            band = heights(value.heights)
            center = pb.HorizontalPoint(**flat_point("center", value.center), heights=band)
            radius_m = number("radius_m", value.radius_m)
            return pb.Region(sphere=pb.Sphere(horizontal=center, radius_m=radius_m))
        case Sphere():
            radius_m = number("radius_m", value.radius_m)
            return pb.Region(sphere=pb.Sphere(**point("center", value.center), radius_m=radius_m))
        case Rectangle():
            low, high = _bounds(value.heights)
            edges = {key: number(key, at) for key, at in vars(value).items() if key != "heights"}
            rectangle = pb.GeoRectangle(**edges, height_m_min=low, height_m_max=high)
            return pb.Region(geo_rectangle=rectangle)
        case Box():
            corners = _check.vector("min_m", value.min_m, 3), _check.vector("max_m", value.max_m, 3)
            least, most = (
                pb.LocalPoint(space=integer("space", value.space), x_m=x, y_m=y, z_m=z)
                for x, y, z in corners
            )
            return pb.Region(local_box=pb.LocalBox(min=least, max=most))
        case Inside():
            polygons = _geojson.polygons(value.geojson, value.space is None)
            return pb.Region(polygon=pb.PolygonRegion(polygons=polygons, **_extent(value)))
        case Along():
            lines = _geojson.lines(value.geojson, value.space is None)
            radius_m = number("radius_m", value.radius_m)
            corridor = pb.CorridorRegion(lines=lines, radius_m=radius_m, **_extent(value))
            return pb.Region(corridor=corridor)
    if _geojson.is_geojson(value):
        return region(Inside(value))
    expected = "a Circle, Sphere, Rectangle, Box, Inside, Along or GeoJSON"
    raise _check.wrong_type("region", expected, value)


def _extent(shape: Inside | Along) -> dict[str, Any]:
    local_space = None if shape.space is None else integer("space", shape.space)
    return {"local_space": local_space, "heights": heights(shape.heights)}


def space(value: Space | None) -> pb.Space | None:
    if value is None:
        return None
    if value == "earth":
        return pb.Space(earth=pb.EarthSpace())
    if isinstance(value, str):
        raise ValueError('space must be "earth" or the number of a local space')
    return pb.Space(local=integer("space", value))


def anchor_filter(value: Filter | None) -> pb.Filter | None:
    if value is None:
        return None
    _check.instance("filter", value, Filter)
    fields: dict[str, Any] = {}
    for name in Filter.__dataclass_fields__:
        given = getattr(value, name)
        if isinstance(given, Unset):
            continue
        if given is None:
            raise _dropped_condition(name, "None")
        if name == "properties":
            fields[name] = _check.properties(given)
        elif name in ("tags_all", "tags_any"):
            fields[name] = _check.texts(name, given)
        else:
            fields[name] = anchor_id(given) if name == "linked_to" else _check.text(name, given)
        # Every anchor does have all of no tags or properties.
        if not fields[name] and name not in ("properties", "tags_all"):
            raise _dropped_condition(name, "empty")
    return pb.Filter(**fields)


def _dropped_condition(name: str, what: str) -> ValueError:
    return ValueError(
        f"a filter's {name} must not be {what}: it would match every anchor. "
        "Leave out a condition that you do not want"
    )


def nearest(
    near: LatLon | LocalXY | Pose | AnchorRef,
    k: int,
    radius_m: float | None,
    band: Heights | None,
    accuracy_m: float | None,
) -> locate_pb.LocateRequest:
    k, radius_m = integer("k", k, least=1), optional_number("radius_m", radius_m)
    if isinstance(near, LatLon | LocalXY):
        center = pb.HorizontalPoint(**flat_point("near", near), heights=heights(band))
        if accuracy_m is not None:
            center.widening.device_accuracy_m = number("accuracy_m", accuracy_m)
        return locate_pb.LocateRequest(
            near_point=locate_pb.NearPoint(horizontal=center, k=k, radius_m=radius_m)
        )
    if not isinstance(near, GeoPose | LocalPose | Anchor | str | UUID):
        raise _check.wrong_type("near", "a LatLon, LocalXY, GeoPose, LocalPose or anchor", near)
    if band is not None or accuracy_m is not None:
        raise ValueError("heights and accuracy_m need a LatLon or a LocalXY to search around")
    if isinstance(near, Anchor | str | UUID):
        return locate_pb.LocateRequest(
            near_anchor=locate_pb.NearAnchor(id=anchor_id(near), k=k, radius_m=radius_m)
        )
    return locate_pb.LocateRequest(
        near_point=locate_pb.NearPoint(**point("near", near), k=k, radius_m=radius_m)
    )


def scope(value: Circle | int | None, known_ids: bool, maps: bool) -> token_pb.TokenScope | None:
    if known_ids:
        if value is not None:
            raise ValueError("pass scope or known_ids, not both")
        if maps:
            return token_pb.TokenScope(known_ids_with_maps=True)
        return token_pb.TokenScope(known_ids=True)
    if value is None:
        return None
    if isinstance(value, int):
        return token_pb.TokenScope(local_space=integer("scope", value))
    if not isinstance(value, Circle):
        raise _check.wrong_type("scope", "a Circle or the number of a local space", value)
    if not isinstance(value.center, LatLon) or value.heights is not None:
        raise ValueError("a scope's Circle must be around a LatLon, and have no heights")
    radius_m = number("radius_m", value.radius_m)
    return token_pb.TokenScope(
        area=token_pb.Circle(center=_coordinates(value.center), radius_m=radius_m)
    )


def _accuracy(value: Accuracy | None) -> pb.Accuracy | None:
    if value is None:
        return None
    _check.instance("accuracy", value, Accuracy)
    return pb.Accuracy(
        horizontal_m=optional_number("horizontal_m", value.horizontal_m),
        vertical_m=optional_number("vertical_m", value.vertical_m),
    )


def _expire_time(value: datetime | None) -> Timestamp | None:
    if value is None:
        return None
    stamp = Timestamp()
    stamp.FromDatetime(_check.moment("expire_time", value))
    return stamp


def _links(values: Iterable[Link]) -> list[pb.Link]:
    links = []
    for value in _check.items("links", values):
        target = anchor_id(_check.instance("each of links", value, Link).anchor_id)
        x, y, z = _check.vector("a link's position", value.position, 3)
        i, j, k, w = _check.vector("a link's orientation", value.orientation, 4)
        turn = pb.Quaternion(x=i, y=j, z=k, w=w)
        links.append(pb.Link(anchor_id=target, x_m=x, y_m=y, z_m=z, orientation=turn))
    return links


def new_anchor(value: NewAnchor) -> pb.Anchor:
    return pb.Anchor(**anchor_fields(value))


def anchor_fields(value: NewAnchor) -> dict[str, Any]:
    """Protobuf skips a field that is `None`, but makes a container for an empty one."""
    _check.instance("each of anchors", value, NewAnchor)
    return {
        "pose": pose(value.pose),
        "alias": _check.optional_text("alias", value.alias),
        "tags": _check.texts("tags", value.tags) or None,
        "properties": _check.properties(value.properties) or None,
        "accuracy": _accuracy(value.accuracy),
        "quality": optional_number("quality", value.quality),
        "expire_time": _expire_time(value.expire_time),
        "creator": _check.optional_text("creator", value.creator),
        "audience": _check.texts("audience", value.audience) or None,
        "links": _links(value.links) or None,
    }


def update(
    new_pose: Pose | Keep,
    tags: Iterable[str] | Keep,
    properties: Mapping[str, str] | Keep,
    merge_properties: Mapping[str, str | None] | None,
    accuracy: Accuracy | None | Keep,
    quality: float | None | Keep,
    expire_time: datetime | None | Keep,
    audience: Iterable[str] | Keep,
    links: Iterable[Link] | Keep,
) -> tuple[pb.Anchor, list[str]]:
    """The new values, and the paths of the update mask."""
    fields: dict[str, Any] = {}
    if not isinstance(new_pose, Keep):
        fields["pose"] = pose(new_pose)
    if not isinstance(tags, Keep):
        fields["tags"] = _check.texts("tags", tags)
    if not isinstance(properties, Keep):
        fields["properties"] = _check.properties(properties)
    if not isinstance(accuracy, Keep):
        fields["accuracy"] = _accuracy(accuracy)
    if not isinstance(quality, Keep):
        fields["quality"] = optional_number("quality", quality)
    if not isinstance(expire_time, Keep):
        fields["expire_time"] = _expire_time(expire_time)
    if not isinstance(audience, Keep):
        fields["audience"] = _check.texts("audience", audience)
    if not isinstance(links, Keep):
        fields["links"] = _links(links)
    paths = list(fields)
    if merge_properties is not None:
        if "properties" in fields:
            raise ValueError("pass properties or merge_properties, not both")
        if not isinstance(merge_properties, Mapping):
            raise _check.wrong_type("merge_properties", "a dict", merge_properties)
        keys = sorted(_check.texts("the keys of merge_properties", merge_properties))
        paths += ["properties.`" + key.replace("`", "``") + "`" for key in keys]
        kept = {key: value for key, value in merge_properties.items() if value is not None}
        fields["properties"] = _check.properties(kept)
    if not paths:
        raise ValueError("nothing to update: pass at least one field")
    return pb.Anchor(**fields), paths


def position_paths(at: Pose) -> list[str]:
    """The paths of an update mask for a pose without its orientation."""
    if isinstance(at, GeoPose):
        return [f"pose.geo.{it}" for it in ("latitude_deg", "longitude_deg", "height_m")]
    return [f"pose.local.{it}" for it in ("space", "x_m", "y_m", "z_m")]


def read_time(stamp: Timestamp) -> datetime:
    return _EPOCH + timedelta(0, stamp.seconds, stamp.nanos // 1000)


def read_quaternion(turn: pb.Quaternion) -> Quaternion:
    parts = turn.x, turn.y, turn.z, turn.w
    # An unset orientation reads as four zeros, and means no rotation.
    return Quaternion._make(parts) if any(parts) else Quaternion()


def read_pose(message: pb.Pose) -> Pose:
    if message.HasField("geo"):
        geo = message.geo
        turn = read_quaternion(geo.orientation)
        return GeoPose(geo.latitude_deg, geo.longitude_deg, geo.height_m, turn)
    at = message.local
    return LocalPose(at.space, at.x_m, at.y_m, at.z_m, read_quaternion(at.orientation))


def _read_accuracy(known: pb.Accuracy) -> Accuracy | None:
    horizontal_m = known.horizontal_m if known.HasField("horizontal_m") else None
    vertical_m = known.vertical_m if known.HasField("vertical_m") else None
    if horizontal_m is None and vertical_m is None:
        return None
    return Accuracy(horizontal_m, vertical_m)


def _read_link(link: pb.Link) -> Link:
    return Link(link.anchor_id, (link.x_m, link.y_m, link.z_m), read_quaternion(link.orientation))


def _read_map_summary(summary: pb.FeatureMapSummary) -> FeatureMapSummary:
    return FeatureMapSummary(
        summary.format, summary.size_bytes, summary.sha256, summary.landmarks, summary.view_arc_deg
    )


def read_anchor(message: pb.Anchor) -> Anchor:
    """Most of a listing's time is spent here.

    Protobuf's containers are faster to slice and to index than to iterate over.
    """
    has, properties, links = message.HasField, message.properties, message.links
    fields = {
        "id": message.id,
        "pose": read_pose(message.pose),
        "alias": message.alias or None,
        "tags": tuple(message.tags[:]),
        "properties": {key: properties[key] for key in sorted(properties)},
        "accuracy": _read_accuracy(message.accuracy) if has("accuracy") else None,
        "quality": message.quality if has("quality") else None,
        "expire_time": read_time(message.expire_time) if has("expire_time") else None,
        "creator": message.creator or None,
        "audience": tuple(message.audience[:]),
        "links": tuple(map(_read_link, links)) if links else (),
        "feature_map": _read_map_summary(message.feature_map) if has("feature_map") else None,
        "create_time": read_time(message.create_time),
        "update_time": read_time(message.update_time),
        "etag": message.etag,
        "revision": message.revision,
    }
    # The `__init__` of a frozen class would call `object.__setattr__` once for each field.
    anchor = object.__new__(Anchor)
    object.__setattr__(anchor, "__dict__", fields)
    return anchor
