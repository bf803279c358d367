# The type check also runs where the peers are not installed.
# mypy: disable-error-code="import-not-found, import-untyped"
"""The stores that write_peers.py loads by their Python drivers, and that load.

Each write creates a record with a new id, a place that is indexed, and a text. Each store
acknowledges it after an fsync on two of three nodes.
"""

import contextlib
import importlib
import itertools
import math
import random
import threading
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Protocol, TypeAlias

import grpc
import psycopg
from common import cpu_s, cpu_us_per_operation
from demo import Demo
from peer_servers import MongoReplicaSet, PostGisServers, connect_mongodb, geojson_point

# Stores a latitude, a longitude and a text.
Write: TypeAlias = Callable[[float, float, str], object]

WARM_UP_S = 1
SHARDS = 12
# PostgreSQL's connections beside those of the clients.
SPARE_CONNECTIONS = 20


class Store(Protocol):
    name: str

    def connect(self, opened: contextlib.ExitStack, clients: int) -> list[Write]:
        """Returns a way to write for each client."""

    def count(self) -> int: ...

    def cpu_s(self) -> list[float]: ...


class StockGrpc:
    """Unary calls that go to each node in turn, whichever leads the shard."""

    def __init__(self, name: str, cluster: Demo) -> None:
        self.name, self.cluster = f"{name}, {SHARDS} shards, Python", cluster
        self.key = cluster.run("account", "create", "python", f"--shards={SHARDS}")["api_key"]
        self.endpoints = [node["client_address"] for node in cluster.run("node", "list")]

    def connect(self, opened: contextlib.ExitStack, clients: int) -> list[Write]:
        messages = importlib.import_module("anchorhold.v1.anchor_service_pb2")
        stub = importlib.import_module("anchorhold.v1.anchor_service_pb2_grpc").AnchorServiceStub
        channels = [opened.enter_context(grpc.insecure_channel(it)) for it in self.endpoints]
        nodes = itertools.cycle([stub(channel) for channel in channels])
        metadata = [("authorization", f"Bearer {self.key}")]

        def write(latitude: float, longitude: float, text: str) -> object:
            geo = {"latitude_deg": latitude, "longitude_deg": longitude}
            anchor = {"pose": {"geo": geo}, "properties": {"text": text}}
            request = messages.CreateAnchorRequest(anchor=anchor, request_id=str(uuid.uuid4()))
            return next(nodes).CreateAnchor(request, metadata=metadata, timeout=60)

        return [write] * clients

    def count(self) -> int:
        return int(self.cluster.run("anchor", "count", key=self.key)["anchors"])

    def cpu_s(self) -> list[float]:
        return [cpu_s([pid]) for pid in self.cluster.pids()]


class PostGis:
    """A prepared statement, and a connection for each client."""

    name = "PostGIS with standbys, Python"

    def __init__(self, started: contextlib.ExitStack, programs: Path, clients_max: int) -> None:
        self.servers = PostGisServers(started, programs, True, clients_max + SPARE_CONNECTIONS)
        self.servers.sql.execute(
            "create table anchors (id uuid primary key, place geometry(Point, 4326), text text)"
        )
        self.servers.sql.execute("create index on anchors using gist (place)")

    def connect(self, opened: contextlib.ExitStack, clients: int) -> list[Write]:
        insert = "insert into anchors values (%s, st_point(%s, %s, 4326), %s)"

        def writer() -> Write:
            sql = opened.enter_context(psycopg.connect(self.servers.urls[0], autocommit=True))
            cursor = sql.cursor()
            return lambda latitude, longitude, text: cursor.execute(
                insert, (uuid.uuid4(), longitude, latitude, text), prepare=True
            )

        return [writer() for _ in range(clients)]

    def count(self) -> int:
        """Counts on a standby, which also shows that the rows were replicated."""
        self.servers.wait_for_standbys()
        return int(self.servers.standbys[0].execute("select count(*) from anchors").fetchone()[0])

    def cpu_s(self) -> list[float]:
        return self.servers.cpu_s()


class MongoDb:
    """The driver's pool, with a connection for each client."""

    name = "MongoDB, Python"

    def __init__(self, started: contextlib.ExitStack) -> None:
        self.servers = MongoReplicaSet(started)
        self.servers.index_places()

    def connect(self, opened: contextlib.ExitStack, clients: int) -> list[Write]:
        pool = {"minPoolSize": clients, "maxPoolSize": clients, "maxConnecting": clients}
        client = opened.enter_context(connect_mongodb(self.servers.url, **pool))
        anchors = client.get_database().anchors

        def write(latitude: float, longitude: float, text: str) -> object:
            return anchors.insert_one({"place": geojson_point(latitude, longitude), "text": text})

        return [write] * clients

    def count(self) -> int:
        return int(self.servers.anchors.count_documents({}))

    def cpu_s(self) -> list[float]:
        return self.servers.cpu_s()


class Load:
    """Closed-loop writes to one store by threads, at places all over the Earth."""

    def __init__(self, store: Store, text_bytes: int) -> None:
        self.store, self.text_bytes, self.acknowledged = store, text_bytes, 0

    def write_until(self, stop: threading.Event, write: Write) -> list[tuple[float, float]]:
        """Returns the start and the end of each write."""
        spans = []
        while not stop.is_set():
            latitude = math.degrees(math.asin(random.uniform(-1, 1)))
            text = random.randbytes(self.text_bytes // 2).hex()
            start = time.monotonic()
            write(latitude, random.uniform(-180, 180), text)
            spans.append((start, time.monotonic()))
        return spans

    def measure(self, clients: int, seconds: int) -> dict[str, float]:
        stop = threading.Event()
        with contextlib.ExitStack() as opened:
            writes = self.store.connect(opened, clients)
            threads = opened.enter_context(ThreadPoolExecutor(clients))
            opened.callback(stop.set)
            running = [threads.submit(self.write_until, stop, write) for write in writes]
            time.sleep(WARM_UP_S)
            before_s, start = self.store.cpu_s(), time.monotonic()
            time.sleep(seconds)
            after_s, end = self.store.cpu_s(), time.monotonic()
        spans = [span for client in running for span in client.result()]
        self.acknowledged += len(spans)
        latencies_s = sorted(ended - begun for begun, ended in spans if start <= ended < end)
        if not (calls := len(latencies_s)):
            raise TimeoutError(f"{self.store.name}: no write was acknowledged in {seconds} s")
        cpu_us, busiest_us = cpu_us_per_operation(before_s, after_s, calls)
        return {
            "rate": calls / (end - start),
            "p50_ms": 1e3 * latencies_s[calls // 2],
            "p99_ms": 1e3 * latencies_s[int(calls * 0.99)],
            "cpu_us": cpu_us,
            "busiest_node_cpu_us": busiest_us,
        }

    def check(self) -> bool:
        """Whether the store holds as many records as it has acknowledged."""
        stored = self.store.count()
        print(f"{self.store.name}: {stored:,} stored, {self.acknowledged:,} acknowledged")
        return stored == self.acknowledged
