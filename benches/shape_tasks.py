"""The polygons and routes of queries.py. PostGIS says which anchors routes and borders hold."""

import json
import operator
import random
import sys
from itertools import pairwise
from pathlib import Path
from typing import Any

from demo import Demo
from query_clients import Grpc, asset
from query_tasks import Area, Note, Task, closest, repeat, sizes, square

ROUTE_RADIUS_M = 1_000
BORDER_RADIUS_M = 5_000
SCATTERED_ANCHORS = 20_000


def flat(positions: Any) -> dict[str, list[float]]:
    return {"coordinates": [number for position in positions for number in position[:2]]}


def inside(polygons: Any) -> tuple[dict[str, Any], str]:
    """The region of a MultiPolygon's coordinates, and its condition in SQL."""
    text = json.dumps({"type": "MultiPolygon", "coordinates": polygons})
    region = {"polygon": {"polygons": [{"rings": list(map(flat, it))} for it in polygons]}}
    return region, f"st_intersects(place, st_geomfromgeojson('{text}'))"


def along(line: Any, radius_m: float) -> tuple[dict[str, Any], str]:
    text = json.dumps({"type": "LineString", "coordinates": line})
    condition = f"st_dwithin(place::geography, st_geomfromgeojson('{text}')::geography, {radius_m})"
    return {"corridor": {"lines": [flat(line)], "radius_m": radius_m}}, condition


def polygon_tasks(notes: list[Note]) -> list[Task]:
    def diamond(size: int) -> Task:
        center, reach, held = closest(notes, size, operator.add)
        corners = [(1, 0), (0, 1), (-1, 0), (0, -1), (1, 0)]
        ring = [[center.lon + x * reach, center.lat + y * reach] for x, y in corners]
        call = Area(*inside([[ring]]), held).call("ListAnchors")
        return Task(f"list {size} by polygon", repeat(call), release_min=(0, 9))

    return list(map(diamond, sizes(notes)))


def route_tasks(notes: list[Note], sql: Any) -> list[Task]:
    """A thin diagonal across Europe, and a square with as many anchors."""
    ends = [by(notes, key=lambda it: it.lat + it.lon) for by in (min, max)]
    region, where = along([[it.lon, it.lat] for it in ends], ROUTE_RADIUS_M)
    held = [notes[row[0]] for row in sql.execute(f"select asset from notes where {where}")]
    route, as_many = Area(region, where, held), square(notes, len(held))
    return [
        Task("list along a route", repeat(route.call("ListAnchors")), ["grpc"], (0, 9)),
        Task("list as many by rectangle", repeat(as_many.call("ListAnchors")), ["grpc"]),
    ]


def compare_borders(cluster: Demo, address: str, sql: Any, path: Path) -> None:
    """Compares each polygon feature of a file, with anchors on, beside and far from its edges."""
    draw, api = random.Random(1), Grpc(address, cluster.account("borders"))
    geometries = [it["geometry"] for it in json.loads(path.read_text())["features"]]
    countries = [
        [it["coordinates"]] if it["type"] == "Polygon" else it["coordinates"] for it in geometries
    ]
    places = [(draw.uniform(-180, 180), draw.uniform(-90, 90)) for _ in range(SCATTERED_ANCHORS)]
    for ring in (ring for country in countries for polygon in country for ring in polygon):
        for (x, y), (next_x, next_y) in pairwise(ring):
            beside = x + draw.uniform(-0.1, 0.1), y + draw.uniform(-0.1, 0.1)
            places += [(x, y), ((x + next_x) / 2, (y + next_y) / 2), beside]
    # In PostGIS's plane, a pole and the antimeridian are not one place each.
    places = [(x, y) for x, y in places if abs(x) < 179.999_999 and abs(y) < 90]
    rows = "".join(f"{number},{x},{y}\n" for number, (x, y) in enumerate(places))
    (file := cluster.directory / "places.csv").write_text("asset,lon,lat\n" + rows)
    cluster.run("import", str(file), key=api.key)
    sql.execute("create table places (asset int, place geometry(Point, 4326))")
    with sql.cursor().copy("copy places from stdin") as copy:
        for number, (x, y) in enumerate(places):
            copy.write_row([number, f"SRID=4326;POINT({x} {y})"])
    for index in "(place)", "((place::geography))":
        sql.execute(f"create index on places using gist {index}")
    selected, unclear, differing = 0, 0, []
    for number, country in enumerate(countries):
        shapes = {"inside": inside(country), "along": along(country[0][0], BORDER_RADIUS_M)}
        for name, shape in shapes.items():
            expected = {row[0] for row in sql.execute(f"select asset from places where {shape[1]}")}
            selected += len(expected)
            found = set(map(asset, api.anchors(region=shape[0])))
            others = found.symmetric_difference(expected)
            if name == "inside" and others:
                # Within 1e-12 degrees of an edge, PostGIS rounds, and contradicts itself.
                disjoint = shape[1].replace("st_intersects", "st_disjoint")
                rows = sql.execute(f"select asset from places where {shape[1]} = {disjoint}")
                unclear += len(others)
                others -= {row[0] for row in rows}
            if others:
                differing.append(f"{name} feature {number}")
    print(f"{len(countries)} borders, {len(places)} anchors: PostGIS selects {selected} in all")
    if differing:
        sys.exit(f"these answers differ: {', '.join(differing)}")
    print(f"Anchorhold selects the same, except {unclear} on which PostGIS contradicts itself")
