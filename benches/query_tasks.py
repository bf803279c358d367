# The type check also runs where the peers are not installed.
# mypy: disable-error-code="import-not-found, import-untyped"
"""The notes and the reads of queries.py: each as a request, in SQL, and by a plain scan."""

import math
import random
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, Protocol, TypeAlias

import numpy as np

SITE_NOTES = 150
NEWEST = 20
TILE_ZOOM = 6
FEW = 10
MANY = 10_000
EXPORTED = 50_000
CHANGED_SITE = "S9"
NEAREST_PLACES = 24
# The stores measure on a sphere or on the ellipsoid, which differ by less than this factor.
DISTANCE_MARGIN = 1.02
INTERFACES = ("grpc", "json", "python", "typescript", "command")

# Asset numbers, a count for each key, or the size of a map.
Answer: TypeAlias = list[int] | dict[str, int] | int


class Note(NamedTuple):
    asset: int
    lat: float
    lon: float
    height_m: float
    creator: str
    tags: list[str]
    properties: dict[str, str]


class Call(NamedTuple):
    """A request in protobuf's field names, and the same in SQL. A write expects no answer.

    An interface follows the pages of a response, and splits a batch that is too large.
    """

    method: str
    request: dict[str, Any]
    expected: Answer | None
    sql: str
    parameters: Sequence[object] | None = None

    def accepts(self, answer: Any) -> bool:
        if isinstance(self.expected, list) and "order_by" not in self.request:
            return sorted(answer) == sorted(self.expected)
        return self.expected is None or bool(answer == self.expected)


class Draft(NamedTuple):
    """What a write changes in a note that was added for it."""

    quality: float = 0
    map_bytes: int = 0


class Store(Protocol):
    """A cluster or a database with the notes. `CHANGED_SITE` was updated after the load."""

    ids: dict[int, str]
    """By asset number, for the drafts and for `sample(notes)`."""
    changed_since: str
    resume_tokens: list[str]
    """From before that update, for each of `sizes(notes)`."""

    def add_drafts(self, drafts: list[Note], feature_map: bytes) -> None: ...

    def take_drafts(self) -> dict[int, Draft]:
        """Removes the drafts, and returns them by asset number."""


class Batch(NamedTuple):
    """The calls of one sample, and the drafts that they must leave."""

    calls: list[Call]
    drafts: dict[int, Draft] | None = None


class Task(NamedTuple):
    """`prepare` makes a number of calls for a store, and is not timed."""

    name: str
    prepare: Callable[[Store, int], Batch]
    interfaces: Sequence[str] = INTERFACES
    release_min: tuple[int, int] = (0, 0)
    has_sql: bool = True


def repeat(*calls: Call) -> Callable[[Store, int], Batch]:
    """Makes these calls in turns."""
    return lambda _, count: Batch([calls[it % len(calls)] for it in range(count)])


def repeat_for_store(call: Callable[[Store], Call]) -> Callable[[Store, int], Batch]:
    return lambda store, count: Batch([call(store)] * count)


def make_notes(count: int) -> list[Note]:
    """Maintenance notes at sites of 200 m across Europe. One in fifty is open."""
    draw, notes = random.Random(1), []
    sites = [(draw.uniform(37, 60), draw.uniform(-9, 30)) for _ in range(0, count, SITE_NOTES)]
    for number in range(count):
        site, floor = number // SITE_NOTES, number % 5
        properties = {
            "asset": str(number),
            "name": draw.choice(["Boiler room", "Pump", "Valve", "Switchboard", "Fire door"]),
            "site": f"S{site}",
            "floor": str(floor),
            "status": "open" if draw.random() < 0.02 else "closed",
            "priority": str(draw.randint(1, 5)),
            "team": f"team {draw.randrange(40)}",
            "due": f"2027-{draw.randint(1, 12):02}-15",
            "text": f"Check the seal, and note the reading of meter {draw.randrange(10**6)}.",
        }
        lat, lon = (it + draw.uniform(0, 0.002) for it in sites[site])
        tags = ["note", f"batch-{number % len(sites)}"]
        creator = f"user {draw.randrange(count // 100)}" if number < count - NEWEST else "me"
        creator = "new user" if number in (0, SITE_NOTES, 2 * SITE_NOTES) else creator
        notes.append(Note(number, lat, lon, 3.0 * floor, creator, tags, properties))
    return notes


def sizes(notes: list[Note]) -> tuple[int, int]:
    return FEW, min(MANY, len(notes) // 4)


def sample(notes: list[Note]) -> list[Note]:
    """The notes that are read by id."""
    return random.Random(2).sample(notes, sizes(notes)[1])


def changed(notes: list[Note]) -> list[Note]:
    return [it for it in notes if it.properties["site"] == CHANGED_SITE]


def closest(
    notes: list[Note], count: int, distance: Callable[[float, float], float]
) -> tuple[Note, float, list[Note]]:
    """A changed note, a distance from it in degrees, and the `count` notes within that."""
    center = changed(notes)[0]
    distances = [distance(abs(it.lat - center.lat), abs(it.lon - center.lon)) for it in notes]
    reach = sum(sorted(distances)[count - 1 : count + 1]) / 2
    return center, reach, [it for it, away in zip(notes, distances, strict=True) if away < reach]


class Area(NamedTuple):
    region: dict[str, Any]
    where: str
    notes: list[Note]

    def call(self, method: str, **fields: Any) -> Call:
        request, sql = {"region": self.region, **fields}, f"select * from notes where {self.where}"
        return Call(method, request, [it.asset for it in self.notes], sql)


def square(notes: list[Note], count: int) -> Area:
    center, half, held = closest(notes, count, max)
    south, west = center.lat - half, center.lon - half
    north, east = center.lat + half, center.lon + half
    edges = {"south_deg": south, "west_deg": west, "north_deg": north, "east_deg": east}
    box = f"st_intersects(place, st_makeenvelope({west}, {south}, {east}, {north}, 4326))"
    return Area({"geo_rectangle": edges}, box, held)


def tile(note: Note) -> str:
    x, y = note.lon / 360 + 0.5, 0.5 - math.asinh(math.tan(math.radians(note.lat))) / math.tau
    return f"{TILE_ZOOM}/{int(x * 2**TILE_ZOOM)}/{int(y * 2**TILE_ZOOM)}"


def direction(lat: float, lon: float) -> list[float]:
    lat, lon = math.radians(lat), math.radians(lon)
    return [math.cos(lat) * math.cos(lon), math.cos(lat) * math.sin(lon), math.sin(lat)]


def gets(notes: list[Note]) -> list[Task]:
    assets = [it.asset for it in sample(notes)]

    def by_id(store: Store, count: int) -> Batch:
        sql = "select * from notes where asset = %s"
        calls = (Call("GetAnchor", {"id": store.ids[it]}, [it], sql, [it]) for it in assets[:count])
        return repeat(*calls)(store, count)

    def by_alias(asset: int) -> Call:
        sql = "select * from notes where alias = %s"
        return Call("GetAnchor", {"id": f"alias:{asset}"}, [asset], sql, [str(asset)])

    def by_ids(size: int) -> Task:
        def call(store: Store) -> Call:
            some, sql = assets[:size], "select * from notes where asset = any(%s::bigint[])"
            ids = [store.ids[it] for it in some]
            return Call("BatchGetAnchors", {"ids": ids}, some, sql, [some])

        return Task(f"get {size} by id", repeat_for_store(call))

    return [
        Task("get by id", by_id),
        Task("get by alias", repeat(*(by_alias(it.asset) for it in notes[-NEWEST:]))),
        *map(by_ids, sizes(notes)),
    ]


def areas(notes: list[Note]) -> list[Task]:
    def tasks(index: int, size: int) -> list[Task]:
        area = square(notes, size)
        changes = Area(area.region, f"{area.where} and updated > 'epoch'", changed(area.notes))

        def catch_up(store: Store) -> Call:
            return changes.call("Watch", catch_up=True, resume_token=store.resume_tokens[index])

        return [
            Task(f"list {size} by rectangle", repeat(area.call("ListAnchors"))),
            Task(f"watch {size} existing", repeat(area.call("Watch", include_existing=True))),
            Task(f"catch up among {size}", repeat_for_store(catch_up), release_min=(0, 9)),
        ]

    site, exported = square(notes, SITE_NOTES), square(notes, min(EXPORTED, len(notes) // 2))
    floor = Area(
        {"geo_rectangle": {**site.region["geo_rectangle"], "height_m_max": 1}},
        f"{site.where} and height <= 1",
        [it for it in site.notes if it.height_m <= 1],
    )
    return [
        *(task for index, size in enumerate(sizes(notes)) for task in tasks(index, size)),
        Task(f"list {SITE_NOTES} by rectangle", repeat(site.call("ListAnchors")), ["grpc"]),
        Task("list a floor", repeat(floor.call("ListAnchors")), ["grpc"]),
        *(
            Task(
                f"export {len(exported.notes)} as {it}",
                repeat(exported.call("Export", format=it)),
                ["command"],
                has_sql=it == "ndjson",
            )
            for it in ("ndjson", "csv", "geojson")
        ),
    ]


def filters(notes: list[Note]) -> list[Task]:
    """One call with different filters, so one interface is enough."""

    def call(where: str, holds: Callable[[Note], bool], **conditions: Any) -> Call:
        expected, sql = [it.asset for it in notes if holds(it)], "select * from notes where "
        return Call("ListAnchors", {"filter": conditions}, expected, sql + where)

    calls = {
        "list by property": call(
            """properties @> '{"site": "S7"}'""",
            lambda it: it.properties["site"] == "S7",
            properties={"site": "S7"},
        ),
        "list by tag": call(
            "tags @> '{batch-7}'", lambda it: "batch-7" in it.tags, tags_all=["batch-7"]
        ),
        "list by unquoted number": call(
            "asset = 2711", lambda it: it.asset == 2711, expression="properties.asset = 2711"
        ),
        "list open above a priority": call(
            """properties @> '{"status": "open"}' and (properties->>'priority')::int > 3""",
            lambda it: it.properties["status"] == "open" and int(it.properties["priority"]) > 3,
            expression='properties.status = "open" AND properties.priority > 3',
        ),
        "search within text": call(
            "strpos(lower(properties->>'text'), 'meter 123') > 0",
            lambda it: "meter 123" in it.properties["text"],
            expression='properties.text:"meter 123"',
        ),
    }
    changes = call("updated > 'epoch'", lambda it: it.properties["site"] == CHANGED_SITE)

    def by_change(store: Store) -> Call:
        expression = f'update_time >= "{store.changed_since}"'
        return changes._replace(request={"filter": {"expression": expression}})

    return [
        *(Task(name, repeat(it), ["grpc"]) for name, it in calls.items()),
        Task("list by change", repeat_for_store(by_change), ["grpc"]),
    ]


def newest(notes: list[Note]) -> list[Task]:
    expected = [it.asset for it in notes[::-1][:NEWEST]]
    page = {"order_by": "create_time desc", "page_size": NEWEST}

    def call(request: dict[str, Any], where: str) -> Call:
        sql = f"select * from notes where {where} order by created desc limit {NEWEST}"
        return Call("ListAnchors", request, expected, sql)

    mine = call({**page, "filter": {"creator": "me"}}, "creator = 'me'")
    return [
        Task(f"newest {NEWEST}", repeat(call(page, "true"))),
        Task(f"my newest {NEWEST}", repeat(mine), ["grpc"]),
    ]


def near(lat: float, lon: float, k: int, **conditions: Any) -> dict[str, Any]:
    point = {"horizontal": {"geo": {"latitude_deg": lat, "longitude_deg": lon}}, "k": k}
    wanted = {"filter": conditions} if conditions else {}
    return {"near_point": point, "require_complete": True, **wanted}


def nearest(notes: list[Note]) -> list[Task]:
    directions, draw = np.array([direction(it.lat, it.lon) for it in notes]), random.Random(3)
    order = "order by place::geography <-> st_point(%s, %s, 4326)::geography limit"

    def around_notes(k: int) -> Task:
        calls: list[Call] = []
        while len(calls) < NEAREST_PLACES:
            at = draw.choice(notes)
            distances = np.linalg.norm(directions - directions[at.asset], axis=1)
            *found, beyond = map(int, np.argpartition(distances, k)[: k + 1])
            if distances[found].max() * DISTANCE_MARGIN < distances[beyond]:
                request, sql = near(at.lat, at.lon, k), f"select * from notes {order} {k}"
                calls.append(Call("Locate", request, found, sql, [at.lon, at.lat]))
        return Task(f"nearest {k}", repeat(*calls))

    rare = Call(
        "Locate",
        near(47, 8, FEW, creator="new user"),
        [it.asset for it in notes if it.creator == "new user"],
        f"select * from notes where creator = 'new user' {order} {FEW}",
        [8, 47],
    )
    # The most whole sites that one search returns.
    many = 1000 // SITE_NOTES * SITE_NOTES
    return [*map(around_notes, (FEW, many)), Task("nearest of a new user", repeat(rare), ["grpc"])]


def counts(notes: list[Note]) -> list[Task]:
    column = f"floor((st_x(place) / 360 + 0.5) * {2**TILE_ZOOM})"
    row = f"floor((0.5 - asinh(tand(st_y(place))) / 2 / pi()) * {2**TILE_ZOOM})"
    tiles = f"(select {column} x, {row} y, count(*) from notes group by 1, 2) tiles"

    def task(name: str, request: dict[str, Any], expected: Answer, sql: str) -> Task:
        return Task(name, repeat(Call("CountAnchors", request, expected, sql)))

    return [
        task("count all", {}, {"": len(notes)}, "select '', count(*) from notes"),
        task(
            "count with a filter",
            {"filter": {"expression": 'properties.status != "open"'}},
            {"": sum(it.properties["status"] != "open" for it in notes)},
            "select '', count(*) from notes where properties->>'status' != 'open'",
        )._replace(interfaces=["grpc"]),
        task(
            "count by tile",
            {"tile_zoom": TILE_ZOOM},
            Counter(map(tile, notes)),
            f"select concat_ws('/', {TILE_ZOOM}, x, y), count from {tiles}",
        ),
        task(
            "count by site again",
            {"group_by": "properties.site"},
            Counter(it.properties["site"] for it in notes),
            "select properties->>'site', count(*) from notes group by 1",
        ),
    ]


def read_tasks(notes: list[Note]) -> list[Task]:
    kinds = gets, areas, filters, newest, nearest, counts
    return [task for kind in kinds for task in kind(notes)]
