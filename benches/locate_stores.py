# The type check also runs where the peers are not installed.
# mypy: disable-error-code="import-not-found, import-untyped"
"""The stores that locate_peers.py compares: how each is loaded and asked."""

import contextlib
import csv
import importlib
import itertools
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple, Protocol, TypeAlias

import grpc
import psycopg
import redis
from common import ROOT, cpu_s, free_port
from demo import Demo
from numpy.typing import NDArray
from peer_servers import (
    MongoReplicaSet,
    PostGisServers,
    connect_mongodb,
    geojson_point,
    once_started,
)

Array: TypeAlias = NDArray[Any]
# From a latitude, a longitude and a height to the store's own list of results.
Search: TypeAlias = Callable[[float, float, float], Any]

K = 10
READ_OPTIONS = {
    "linearizable": {"consistency": "CONSISTENCY_LINEARIZABLE"},
    "bounded": {"consistency": "CONSISTENCY_BOUNDED_STALENESS", "max_staleness": {"seconds": 1}},
    "local": {"consistency": "CONSISTENCY_LOCAL"},
}
PLANE_QUERY = "id, place <-> st_point(%s, %s, 4326) as distance from anchors"
SPHERE_QUERY = "*, place <-> st_point(%s, %s, 4326)::geography as distance from sphere"
MONGODB_READ_CONCERNS = ("linearizable", "majority")
MONGODB_BATCH = 10_000
REDIS_LATITUDE_DEG_MAX = 85.0
# Holds 23 of the default points on average, and nearly always K.
REDIS_RADIUS_M = 750
REDIS_BATCH = 2000


class Target(Protocol):
    """One way to ask one store. It is sent to the client processes."""

    def connect(self) -> Search: ...


class Store(Protocol):
    """A running store. CPU time and memory are listed by node."""

    name: str

    def load(self) -> None:
        """Imports the rows. This is timed."""

    def prepare_searches(self) -> str:
        """Does what only the searches need, and describes the store."""

    def targets(self) -> dict[str, Target]: ...

    def cpu_s(self) -> list[float]: ...

    def memory_mb(self) -> list[float]: ...


def memory_mb(pid: int, field: str = "Rss:") -> float:
    """Zero if the process has ended."""
    with contextlib.suppress(OSError):
        words = Path(f"/proc/{pid}/smaps_rollup").read_text().split()
        return int(words[words.index(field) + 1]) * 1024 / 1e6
    return 0


def read_rows(lines: Iterable[str]) -> Iterator[list[str]]:
    """The rows of a CSV file without its header."""
    return itertools.islice(csv.reader(lines), 1, None)


def generate_stubs(out: Path) -> None:
    """Makes the Python modules of proto/ importable, also in processes that start later."""
    command = [sys.executable, "-m", "grpc_tools.protoc", f"-I{ROOT}/proto"]
    command += [f"--python_out={out}", f"--grpc_python_out={out}"]
    subprocess.run([*command, *ROOT.glob("proto/anchorhold/v1/*.proto")], check=True)
    sys.path.insert(0, str(out))


class GrpcTarget(NamedTuple):
    """Unary calls that go to each node in turn, whichever leads the shard."""

    endpoints: tuple[str, ...]
    key: str
    level: str

    def connect(self) -> Search:
        messages = importlib.import_module("anchorhold.v1.locate_service_pb2")
        stub = importlib.import_module("anchorhold.v1.locate_service_pb2_grpc").LocateServiceStub
        nodes = itertools.cycle([stub(grpc.insecure_channel(it)) for it in self.endpoints])
        read, metadata = READ_OPTIONS[self.level], [("authorization", f"Bearer {self.key}")]

        def search(latitude: float, longitude: float, height: float) -> Any:
            geo = {"latitude_deg": latitude, "longitude_deg": longitude, "height_m": height}
            request = messages.LocateRequest(near_point={"geo": geo, "k": K}, read=read)
            return next(nodes).Locate(request, metadata=metadata, timeout=20).anchors

        return search


class Anchorhold:
    """Three copies. A search returns whole anchors, by their distance in three dimensions."""

    def __init__(self, name: str, cluster: Demo, rows: Path, shards: int) -> None:
        self.name, self.cluster, self.rows, self.shards = name, cluster, rows, shards
        self.key = cluster.account("survey")
        self.endpoints = tuple(node["client_address"] for node in cluster.run("node", "list"))

    def load(self) -> None:
        flags = [f"--shards={self.shards}", f"--progress-file={self.cluster.directory}/progress"]
        self.cluster.run("import", str(self.rows), *flags, key=self.key)

    def prepare_searches(self) -> str:
        # So that every round measures the same shards.
        self.cluster.run("scheduler", "pause")
        shards = self.cluster.run("shard", "list", "--account", "survey")
        version = subprocess.check_output([self.cluster.binary, "--version"], text=True)
        return f"{version.splitlines()[0]}, {len(shards)} shards"

    def targets(self) -> dict[str, Target]:
        return {level: GrpcTarget(self.endpoints, self.key, level) for level in READ_OPTIONS}

    def cpu_s(self) -> list[float]:
        return [cpu_s([pid]) for pid in self.cluster.pids()]

    def memory_mb(self) -> list[float]:
        return [memory_mb(pid) for pid in self.cluster.pids()]

    def move(self, anchor_id: str, latitude: float, longitude: float, height: float) -> None:
        geo = {"latitudeDeg": latitude, "longitudeDeg": longitude, "heightM": height}
        request = {"anchor": {"id": anchor_id, "pose": {"geo": geo}}, "updateMask": "pose"}
        self.cluster.call("AnchorService/UpdateAnchor", request, self.key)


class SqlTarget(NamedTuple):
    """A statement that is parsed and planned once, with results in binary. Servers take turns."""

    urls: tuple[str, ...]
    selection: str

    def connect(self) -> Search:
        connections = [psycopg.connect(url, autocommit=True) for url in self.urls]
        cursors = itertools.cycle([it.cursor(binary=True) for it in connections])
        query = f"select {self.selection} order by distance limit {K}"

        def search(latitude: float, longitude: float, _height: float) -> Any:
            return next(cursors).execute(query, (longitude, latitude), prepare=True).fetchall()

        return search


class PostGis:
    """One copy, or three. Distances ignore heights, and on the plane they are in degrees."""

    # Where a row on the sphere has its number.
    number_key = 1

    def __init__(
        self, started: contextlib.ExitStack, programs: Path, rows: Path, is_replicated: bool = False
    ) -> None:
        self.name = "PostGIS with standbys" if is_replicated else "PostGIS"
        self.servers = PostGisServers(started, programs, is_replicated)
        self.sql, self.url = self.servers.sql, self.servers.urls[0]
        self.rows = rows.with_name("postgis.tsv")
        with rows.open() as source, self.rows.open("w") as out:
            for number, latitude, longitude, height, surveyor in read_rows(source):
                place = f"SRID=4326;POINT({longitude} {latitude})"
                out.write(f"{int(number):032x}\t{number}\t{place}\t{height}\t{surveyor}\n")

    def load(self) -> None:
        self.sql.execute(
            "create table anchors"
            "(id uuid, number int, place geometry(Point, 4326), height float8, surveyor text)"
        )
        with self.sql.cursor().copy("copy anchors from stdin") as copy:
            copy.write(self.rows.read_bytes())
        self.sql.execute("alter table anchors add primary key (id)")
        self.sql.execute("create index on anchors using gist (place)")

    def prepare_searches(self) -> str:
        start = time.monotonic()
        # Both tables are stored in the order of their places, as Anchorhold's rows are.
        self.sql.execute("cluster anchors using anchors_place_idx")
        self.sql.execute(
            "create table sphere as "
            "select id, number, place::geography, height, surveyor from anchors"
        )
        self.sql.execute("create index on sphere using gist (place)")
        took_s = time.monotonic() - start
        self.sql.execute("vacuum analyze anchors, sphere")
        self.sql.execute("checkpoint")
        self.servers.wait_for_standbys()
        versions = "select postgis_lib_version(), current_setting('server_version')"
        postgis, postgres = self.sql.execute(versions).fetchone()
        return f"{postgis} on PostgreSQL {postgres}; {took_s:.1f} s to sort and to add the sphere"

    def sphere_targets(self) -> dict[str, Target]:
        primary = SqlTarget((self.url,), SPHERE_QUERY)
        if not self.servers.standbys:
            return {"rows on the sphere": primary}
        # A standby may lag, as a local read of Anchorhold may.
        return {"primary": primary, "any": SqlTarget(tuple(self.servers.urls), SPHERE_QUERY)}

    def targets(self) -> dict[str, Target]:
        if self.servers.standbys:
            return self.sphere_targets()
        return {"ids on the plane": SqlTarget((self.url,), PLANE_QUERY), **self.sphere_targets()}

    def cpu_s(self) -> list[float]:
        return self.servers.cpu_s()

    def memory_mb(self) -> list[float]:
        # The proportional size counts the shared buffers once.
        return [sum(memory_mb(pid, "Pss:") for pid in pids) for pids in self.servers.pids_by_node()]


class MongoTarget(NamedTuple):
    """`$near` with a limit, on the primary."""

    url: str
    read_concern: str

    def connect(self) -> Search:
        client = connect_mongodb(self.url, readConcernLevel=self.read_concern)
        anchors = client.get_database().anchors

        def search(latitude: float, longitude: float, _height: float) -> Any:
            near = {"$near": {"$geometry": geojson_point(latitude, longitude)}}
            return list(anchors.find({"place": near}, limit=K))

        return search


class MongoDb:
    """Three copies. A search returns whole documents by their distance on the sphere."""

    name = "MongoDB"
    number_key = "number"

    def __init__(self, started: contextlib.ExitStack, rows: Path) -> None:
        self.servers = MongoReplicaSet(started)
        # Converted before the load is timed, as the rows of the other stores are.
        with rows.open() as source:
            self.documents = [
                {
                    "number": int(number),
                    "place": geojson_point(float(latitude), float(longitude)),
                    "height": float(height),
                    "surveyor": surveyor,
                }
                for number, latitude, longitude, height, surveyor in read_rows(source)
            ]

    def load(self) -> None:
        for start in range(0, len(self.documents), MONGODB_BATCH):
            batch = self.documents[start : start + MONGODB_BATCH]
            self.servers.anchors.insert_many(batch, ordered=False)
        self.documents.clear()
        self.servers.index_places()

    def prepare_searches(self) -> str:
        return self.servers.version

    def sphere_targets(self) -> dict[str, Target]:
        return {level: MongoTarget(self.servers.url, level) for level in MONGODB_READ_CONCERNS}

    def targets(self) -> dict[str, Target]:
        return self.sphere_targets()

    def cpu_s(self) -> list[float]:
        return self.servers.cpu_s()

    def memory_mb(self) -> list[float]:
        return [memory_mb(pid) for pid in self.servers.pids]


class RedisTarget(NamedTuple):
    """GEOSEARCH needs a radius, so it can find fewer than K."""

    port: int

    def connect(self) -> Search:
        client = redis.Redis("127.0.0.1", self.port)
        terms = ["BYRADIUS", REDIS_RADIUS_M, "m", "ASC", "COUNT", K, "WITHDIST"]

        def search(latitude: float, longitude: float, _height: float) -> Any:
            latitude = max(-REDIS_LATITUDE_DEG_MAX, min(REDIS_LATITUDE_DEG_MAX, latitude))
            place = ["FROMLONLAT", longitude, latitude]
            return client.execute_command("GEOSEARCH", "anchors", *place, *terms)

        return search


class Redis:
    """One copy of ids and places on the sphere, in memory only, and without the poles."""

    name = "Redis"

    def __init__(self, started: contextlib.ExitStack, rows: Path) -> None:
        self.port, self.rows = free_port(), rows
        command = ["redis-server", "--bind", "127.0.0.1", "--port", str(self.port), "--save", ""]
        self.server = subprocess.Popen(command, cwd=rows.parent, stdout=subprocess.DEVNULL)
        started.enter_context(self.server)
        started.callback(self.server.terminate)
        self.client = redis.Redis("127.0.0.1", self.port)
        self.version = once_started(self.client.info, redis.ConnectionError)["redis_version"]

    def load(self) -> None:
        with self.rows.open() as source:
            members = (
                (longitude, latitude, number)
                for number, latitude, longitude, *_ in read_rows(source)
                if abs(float(latitude)) < REDIS_LATITUDE_DEG_MAX
            )
            while batch := list(itertools.islice(members, REDIS_BATCH)):
                self.client.execute_command("GEOADD", "anchors", *itertools.chain(*batch))

    def prepare_searches(self) -> str:
        return str(self.version)

    def targets(self) -> dict[str, Target]:
        return {f"ids within {REDIS_RADIUS_M} m": RedisTarget(self.port)}

    def cpu_s(self) -> list[float]:
        return [cpu_s([self.server.pid])]

    def memory_mb(self) -> list[float]:
        return [memory_mb(self.server.pid)]
