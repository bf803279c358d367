"""Reads the polygons and lines of GeoJSON: a geometry, a feature, or a collection of either."""

import json
import re
from collections.abc import Iterator, Mapping
from typing import Any

from anchorhold import _check
from anchorhold.v1 import anchor_pb2 as pb

_WGS84 = re.compile(r"(^|[:/# ])(CRS84h?|WGS84|84|4326|4979)$", re.IGNORECASE)
_COLLECTIONS = {"FeatureCollection": "features", "GeometryCollection": "geometries"}


def is_geojson(value: object) -> bool:
    return isinstance(value, Mapping) or hasattr(value, "__geo_interface__")


def polygons(geojson: object, is_on_earth: bool) -> list[pb.PolygonRings]:
    return [
        pb.PolygonRings(rings=[_vertices(*ring) for ring in _items(*polygon)])
        for polygon in _parts(geojson, "Polygon", is_on_earth)
    ]


def lines(geojson: object, is_on_earth: bool) -> list[pb.Vertices]:
    return [_vertices(*line) for line in _parts(geojson, "LineString", is_on_earth)]


def _parts(geojson: object, kind: str, is_on_earth: bool) -> list[tuple[str, Any]]:
    """The path and the coordinates of each polygon or line."""

    def walk(path: str, value: Any) -> Iterator[tuple[str, Any]]:
        value = getattr(value, "__geo_interface__", value)
        if not isinstance(value, Mapping):
            raise _check.wrong_type(path, "GeoJSON or have a __geo_interface__", value)
        if is_on_earth and value.get("crs") is not None:
            _check_crs(f"{path}.crs", value["crs"])
        found, coordinates = value.get("type"), (f"{path}.coordinates", value.get("coordinates"))
        if member := _COLLECTIONS.get(str(found)):
            for item in _items(f"{path}.{member}", value.get(member)):
                yield from walk(*item)
        elif found == "Feature":
            if value.get("geometry") is not None:
                yield from walk(f"{path}.geometry", value["geometry"])
        elif found == kind:
            yield coordinates
        elif found == f"Multi{kind}":
            yield from _items(*coordinates)
        else:
            expected = f"{kind}, Multi{kind}, a feature or a collection"
            raise ValueError(f"{path}.type must be {expected}, not {found!r}")

    parts = list(walk("geojson", json.loads(geojson) if isinstance(geojson, str) else geojson))
    if not parts:
        raise ValueError(f"geojson has no {kind}")
    return parts


def _check_crs(path: str, crs: Any) -> None:
    properties = (crs.get("properties") if isinstance(crs, Mapping) else None) or {}
    name = str(properties.get("name", properties.get("code", crs)))
    if not _WGS84.search(name):
        raise ValueError(f"{path} must be WGS84, not {name}")


def _items(path: str, values: Any) -> list[tuple[str, Any]]:
    return [(f"{path}[{at}]", value) for at, value in enumerate(_check.items(path, values))]


def _vertices(path: str, positions: Any) -> pb.Vertices:
    pairs = (_check.vector(at, _check.items(at, it)[:2], 2) for at, it in _items(path, positions))
    return pb.Vertices(coordinates=[number for pair in pairs for number in pair])
