# The type check also runs where the peers are not installed.
# mypy: disable-error-code="import-not-found, import-untyped"
"""Starts PostGIS and MongoDB on loopback, in temporary directories, for every comparison."""

import contextlib
import importlib
import importlib.util
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psycopg
from common import cpu_s, free_port

START_S_MAX = 60
# The copies of a replicated peer, as many as Anchorhold has.
NODES = 3
POSTGRES_SETTINGS = [
    "--listen_addresses=127.0.0.1",
    "--unix_socket_directories=",
    "--shared_buffers=512MB",
    "--jit=off",
    "--plan_cache_mode=force_generic_plan",
]
# A commit waits for the fsync of the primary and of either standby, which is a majority.
QUORUM_COMMIT = "--synchronous_standby_names=ANY 1 (*)"
MONGODB_SETTINGS = [
    "--bind_ip=127.0.0.1",
    "--nounixsocket",
    "--replSet=peers",
    "--wiredTigerCacheSizeGB=1",
    "--setParameter=diagnosticDataCollectionEnabled=false",
]


def once_started(attempt: Callable[[], Any], refusal: type[Exception]) -> Any:
    """Repeats a call until a server that is starting accepts it."""
    deadline = time.monotonic() + START_S_MAX
    while time.monotonic() < deadline:
        with contextlib.suppress(refusal):
            return attempt()
        time.sleep(0.1)
    return attempt()


def say_missing(name: str) -> None:
    print(f"{name} is not installed, and is left out", file=sys.stderr)


def postgis_programs() -> Path | None:
    """The programs of a PostgreSQL that has PostGIS: the one on PATH, or one of Debian's."""
    debian = sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres"), reverse=True)
    for server in [Path(it) for it in [shutil.which("postgres")] if it] + debian:
        programs = server.resolve().parent
        shared = subprocess.check_output([programs / "pg_config", "--sharedir"], text=True)
        if Path(shared.strip(), "extension/postgis.control").exists():
            return programs
    return None


class PostGisServers:
    """A primary, alone or with two standbys. The primary comes first in every list."""

    def __init__(
        self,
        started: contextlib.ExitStack,
        programs: Path,
        is_replicated: bool,
        connections_max: int = 100,
    ) -> None:
        self.started, self.programs = started, programs
        self.settings = [*POSTGRES_SETTINGS, f"--max_connections={connections_max}"]
        self.settings += [QUORUM_COMMIT] if is_replicated else []
        self.urls: list[str] = []
        self.parents: list[int] = []
        flags = ["--username=postgres", "--auth=trust", "--encoding=UTF8", "--no-locale"]
        self.sql = self.start("initdb", *flags)
        self.standbys = []
        for number in range(1, NODES if is_replicated else 1):
            flags = [f"--dbname={self.urls[0]}", "--checkpoint=fast", "--write-recovery-conf"]
            flags += ["--create-slot", f"--slot=standby_{number}"]
            self.standbys.append(self.start("pg_basebackup", *flags))
        self.sql.execute("create extension postgis")
        self.wait_for_standbys()

    def start(self, creator: str, *flags: str) -> Any:
        """Has a program fill a data directory, starts a server on it, and returns a connection."""
        started = self.started
        data = started.enter_context(tempfile.TemporaryDirectory(prefix="anchorhold-postgis-"))
        how: dict[str, Any] = {"cwd": data, "stdout": subprocess.DEVNULL}
        # PostgreSQL refuses to run as root.
        if os.getuid() == 0:
            shutil.chown(data, "nobody")
            how["user"] = "nobody"
        create = [f"{self.programs}/{creator}", "-D", data, "--no-sync", *flags]
        subprocess.run(create, check=True, **how)
        port = free_port()
        command = [f"{self.programs}/postgres", "-D", data, f"--port={port}", *self.settings]
        server = started.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL, **how))
        started.callback(server.send_signal, signal.SIGQUIT)
        url = f"postgresql://postgres@127.0.0.1:{port}/postgres"
        sql = once_started(lambda: psycopg.connect(url, autocommit=True), psycopg.OperationalError)
        started.callback(sql.close)
        self.urls.append(url)
        self.parents.append(server.pid)
        return sql

    def wait_for_standbys(self) -> None:
        """Waits until every standby counts for commits, and shows all that was committed."""
        (end,) = self.sql.execute("select pg_current_wal_flush_lsn()::text").fetchone()
        query = (
            "select count(*) from pg_stat_replication "
            "where sync_state = 'quorum' and %s::pg_lsn <= replay_lsn"
        )

        def check() -> None:
            if self.sql.execute(query, (end,)).fetchone() != (len(self.standbys),):
                raise TimeoutError("a standby of PostGIS has not caught up")

        once_started(check, TimeoutError)

    def pids_by_node(self) -> list[list[int]]:
        def family(pid: int) -> list[int]:
            return [pid, *map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())]

        return [family(pid) for pid in self.parents]

    def cpu_s(self) -> list[float]:
        return [cpu_s(pids) for pids in self.pids_by_node()]


def has_mongodb() -> bool:
    return bool(shutil.which("mongod") and importlib.util.find_spec("pymongo"))


def connect_mongodb(url: str, **options: object) -> Any:
    return importlib.import_module("pymongo").MongoClient(url, **options)


class MongoReplicaSet:
    """Three members. A write through `url` waits for the journals of a majority."""

    def __init__(self, started: contextlib.ExitStack) -> None:
        hosts, self.pids = [], []
        for _ in range(NODES):
            data = started.enter_context(tempfile.TemporaryDirectory(prefix="anchorhold-mongodb-"))
            port = free_port()
            command = ["mongod", f"--dbpath={data}", f"--port={port}", *MONGODB_SETTINGS]
            server = started.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL))
            started.callback(server.kill)
            hosts.append(f"127.0.0.1:{port}")
            self.pids.append(server.pid)
        patience = {"serverSelectionTimeoutMS": 1000 * START_S_MAX}
        for host in hosts:
            with connect_mongodb(host, directConnection=True, **patience) as member:
                self.version = str(member.server_info()["version"])
                # All members must be up when the set is initiated.
                if host == hosts[-1]:
                    members = [{"_id": number, "host": it} for number, it in enumerate(hosts)]
                    member.admin.command("replSetInitiate", {"_id": "peers", "members": members})
        self.url = f"mongodb://{','.join(hosts)}/bench?replicaSet=peers&w=majority&journal=true"
        database = started.enter_context(connect_mongodb(self.url, **patience)).get_database()
        # This waits until all members have joined.
        everywhere = {"w": NODES, "wtimeout": 1000 * START_S_MAX}
        database.command("create", "anchors", writeConcern=everywhere)
        self.anchors = database.anchors

    def index_places(self) -> None:
        self.anchors.create_index([("place", "2dsphere")])

    def cpu_s(self) -> list[float]:
        return [cpu_s([pid]) for pid in self.pids]


def geojson_point(latitude: float, longitude: float) -> dict[str, object]:
    return {"type": "Point", "coordinates": [longitude, latitude]}
