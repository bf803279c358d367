# The type check also runs where the peers are not installed.
# mypy: disable-error-code="import-not-found, import-untyped"
"""The notes and the questions of queries.py: each for Anchorhold, in SQL, and by a plain scan."""

import importlib
import math
import random
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import grpc

SITE_NOTES = 150
NEWEST = 20
TILE_ZOOM = 6
SERVICES = {"Locate": "Locate", "Localize": "Localization", "CreateToken": "Token"}


class Note(NamedTuple):
    asset: int
    lat: float
    lon: float
    height_m: float
    creator: str
    tags: list[str]
    properties: dict[str, str]


class Task(NamedTuple):
    """An answer is a set of asset numbers, a list of them in order, or a count for each key."""

    name: str
    expected: set[int] | list[int] | dict[str, int]
    ask: Callable[[], object]
    sql: str

    def ask_postgis(self, connection: Any) -> object:
        rows = connection.execute(self.sql).fetchall()
        if isinstance(self.expected, dict):
            return dict(rows)
        return type(self.expected)(row[0] for row in rows)


class Api:
    """Unary gRPC calls to one node, without retries."""

    def __init__(self, address: str, key: str) -> None:
        self.address, self.key, self.channel = address, key, grpc.insecure_channel(address)

    def call(self, method: str, **fields: Any) -> Any:
        service = SERVICES.get(method, "Anchor")
        messages = importlib.import_module(f"anchorhold.v1.{service.lower()}_service_pb2")
        request = getattr(messages, f"{method}Request")(**fields).SerializeToString()
        send: Any = self.channel.unary_unary(f"/anchorhold.v1.{service}Service/{method}")
        response = send(request, metadata=[("authorization", f"Bearer {self.key}")], timeout=10)
        return getattr(messages, f"{method}Response").FromString(response)

    def user(self, subject: str) -> "Api":
        token = self.call("CreateToken", subject=subject, search=True).token
        return Api(self.address, token)

    def pages(self, method: str, **fields: Any) -> Iterator[Any]:
        yield (page := self.call(method, **fields))
        while page.next_page_token:
            yield (page := self.call(method, **fields, page_token=page.next_page_token))

    def anchors(self, **fields: Any) -> list[Any]:
        pages = self.pages("ListAnchors", page_size=1000, **fields)
        return [anchor for page in pages for anchor in page.anchors]

    def newest(self, **conditions: Any) -> list[int]:
        page = self.call(
            "ListAnchors", order_by="create_time desc", page_size=NEWEST, filter=conditions
        )
        return [asset(it) for it in page.anchors]

    def nearest(self, lat: float, lon: float, **conditions: Any) -> list[int]:
        near = {"horizontal": {"geo": {"latitude_deg": lat, "longitude_deg": lon}}, "k": 10}
        found = self.call(
            "Locate", near_point=near, filter=conditions, require_complete=True
        ).anchors
        return [asset(it.anchor) for it in found]

    def counts(self, **fields: Any) -> dict[str, int]:
        counts: Counter[str] = Counter()
        for page in self.pages("CountAnchors", **fields):
            counts.update({it.key: it.count for it in page.groups} if fields else {"": page.count})
        return counts


def asset(anchor: Any) -> int:
    return int(anchor.properties["asset"])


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


def tile(note: Note) -> str:
    x, y = note.lon / 360 + 0.5, 0.5 - math.asinh(math.tan(math.radians(note.lat))) / math.tau
    return f"{TILE_ZOOM}/{int(x * 2**TILE_ZOOM)}/{int(y * 2**TILE_ZOOM)}"


def direction(lat: float, lon: float) -> list[float]:
    lat, lon = math.radians(lat), math.radians(lon)
    return [math.cos(lat) * math.cos(lon), math.cos(lat) * math.sin(lon), math.sin(lat)]


def listings(api: Api, notes: list[Note], since: str) -> list[Task]:
    def task(name: str, where: str, holds: Callable[[Note], bool], **fields: Any) -> Task:
        expected, sql = (
            {it.asset for it in notes if holds(it)},
            f"select * from notes where {where}",
        )
        return Task(name, expected, lambda: set(map(asset, api.anchors(**fields))), sql)

    site = [it for it in notes if it.properties["site"] == "S7"]
    (south, *_, north), (west, *_, east) = (
        sorted(it.lat for it in site),
        sorted(it.lon for it in site),
    )
    edges = {"south_deg": south, "west_deg": west, "north_deg": north, "east_deg": east}
    box = f"st_intersects(place, st_makeenvelope({west}, {south}, {east}, {north}, 4326))"

    def is_inside(it: Note) -> bool:
        return south <= it.lat <= north and west <= it.lon <= east

    return [
        task("a site by its rectangle", box, is_inside, region={"geo_rectangle": edges}),
        task(
            "a floor",
            f"{box} and height <= 1",
            lambda it: is_inside(it) and it.height_m <= 1,
            region={"geo_rectangle": {**edges, "height_m_max": 1}},
        ),
        task(
            "a property",
            """properties @> '{"site": "S7"}'""",
            lambda it: it.properties["site"] == "S7",
            filter={"properties": {"site": "S7"}},
        ),
        task(
            "a tag",
            "tags @> '{batch-7}'",
            lambda it: "batch-7" in it.tags,
            filter={"tags_all": ["batch-7"]},
        ),
        task(
            "an unquoted number",
            "asset = 2711",
            lambda it: it.asset == 2711,
            filter={"expression": "properties.asset = 2711"},
        ),
        task(
            "open tickets above a priority",
            """properties @> '{"status": "open"}' and (properties->>'priority')::int > 3""",
            lambda it: it.properties["status"] == "open" and int(it.properties["priority"]) > 3,
            filter={"expression": 'properties.status = "open" AND properties.priority > 3'},
        ),
        task(
            "a day's changes",
            f"updated >= '{since}'",
            lambda it: it.properties["site"] == "S9",
            filter={"expression": f'update_time >= "{since}"'},
        ),
    ]


def make_tasks(api: Api, notes: list[Note], since: str) -> list[Task]:
    """The site S9 has been updated `since` then."""
    newest, by_age = (
        [it.asset for it in notes[::-1][:NEWEST]],
        f"order by created desc limit {NEWEST}",
    )
    rare = [it for it in notes if it.creator == "new user"]
    rare.sort(key=lambda it: math.dist(direction(it.lat, it.lon), direction(47, 8)))
    column = f"floor((st_x(place) / 360 + 0.5) * {2**TILE_ZOOM})"
    row = f"floor((0.5 - asinh(tand(st_y(place))) / 2 / pi()) * {2**TILE_ZOOM})"
    tiles = f"(select {column} x, {row} y, count(*) from notes group by 1, 2) tiles"
    return [
        *listings(api, notes, since),
        Task(
            "an alias",
            newest[:1],
            lambda: [asset(api.call("GetAnchor", id=f"alias:{newest[0]}").anchor)],
            f"select * from notes where asset = {newest[0]}",
        ),
        Task("the newest 20", newest, api.newest, f"select * from notes {by_age}"),
        Task(
            "my newest 20",
            newest,
            lambda: api.newest(creator="me"),
            f"select * from notes where creator = 'me' {by_age}",
        ),
        Task(
            "a new user's nearest notes",
            [it.asset for it in rare],
            lambda: api.nearest(47, 8, creator="new user"),
            "select * from notes where creator = 'new user' "
            "order by place::geography <-> st_point(8, 47, 4326)::geography limit 10",
        ),
        Task("a count", {"": len(notes)}, api.counts, "select '', count(*) from notes"),
        Task(
            "counts by tile",
            Counter(map(tile, notes)),
            lambda: api.counts(tile_zoom=TILE_ZOOM),
            f"select concat_ws('/', {TILE_ZOOM}, x, y), count from {tiles}",
        ),
        Task(
            "counts by site",
            Counter(it.properties["site"] for it in notes),
            lambda: api.counts(group_by="properties.site"),
            "select properties->>'site', count(*) from notes group by 1",
        ),
    ]
