# The type check also runs where the peers are not installed.
# mypy: disable-error-code="import-not-found, import-untyped"
"""The stores of queries.py: how each is started and loaded, and its clients."""

import contextlib
import json
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import grpc
from demo import Demo, demo
from peer_servers import PostGisServers, once_started, postgis_programs
from query_clients import Ask, Client, Grpc, Json, Python, asset, in_process, typescript
from query_commands import Commands, write_csv
from query_tasks import (
    CHANGED_SITE,
    NEWEST,
    Answer,
    Call,
    Draft,
    Note,
    near,
    sample,
    sizes,
    square,
)
from write_tasks import DRAFT_TAG, INSERT, MAP_FORMAT, anchor, columns

POSTGIS_INDEXES = [
    "using gist (place)",
    "using gist ((place::geography))",
    "using gin (properties jsonb_path_ops)",
    "using gin (tags)",
    "(creator)",
    "(created)",
    "(updated)",
]
IS_DRAFT = f"tags @> '{{{DRAFT_TAG}}}'"


def addresses(cluster: Demo) -> list[str]:
    return [it["client_address"] for it in cluster.run("node", "list")]


def load(cluster: Demo, notes: list[Note], shards: int) -> dict[str, Any]:
    """Imports all but the newest notes, creates those one by one, and updates a site."""
    api = Grpc(addresses(cluster)[0], cluster.account("app"))
    write_csv(path := cluster.directory / "notes.csv", list(map(anchor, notes[:-NEWEST])))
    cluster.run("import", str(path), f"--shards={shards}", key=api.key)
    path.unlink()
    for it in notes[-NEWEST:]:
        api.call("CreateAnchor", anchor=anchor(it, alias=str(it.asset)))
        time.sleep(0.002)
    since = datetime.now(UTC).isoformat(timespec="milliseconds")
    regions = (square(notes, it).region for it in sizes(notes))
    tokens = [list(api.watch(region=it))[-1].resume_token for it in regions]
    for it in api.anchors(filter={"properties": {"site": CHANGED_SITE}}):
        api.call("UpdateAnchor", anchor={"id": it.id, "quality": 1})
    ids = {asset(it): it.id for it in api.anchors()}
    sampled = [(it.asset, ids[it.asset]) for it in sample(notes)]
    return {"key": api.key, "since": since, "tokens": tokens, "ids": sampled}


class Cluster:
    """Three nodes that were started again after the load.

    So they are in the same state whether or not `directory` was kept from an earlier run, and a
    watch from before the update has a gap.
    """

    def __init__(
        self,
        started: contextlib.ExitStack,
        name: str,
        binary: str,
        directory: Path,
        notes: list[Note],
        shards: int,
    ) -> None:
        self.name, self.clients = name, dict[str, Client]()
        version = subprocess.check_output([binary, "--version"], text=True)
        self.release = tuple(map(int, re.findall(r"\d+", version)[:2]))
        directory = directory.resolve()
        if not (saved := directory / "loaded.json").exists():
            shutil.rmtree(directory / "cluster", ignore_errors=True)
            directory.mkdir(parents=True, exist_ok=True)
            with demo(binary, directory=directory) as loading:
                saved.write_text(json.dumps(load(loading, notes, shards)))
        loaded = json.loads(saved.read_text())
        self.ids: dict[int, str] = dict(loaded["ids"])
        self.changed_since: str = loaded["since"]
        self.resume_tokens: list[str] = loaded["tokens"]
        self.demo = started.enter_context(demo(binary, directory=directory))
        self.nodes = [Grpc(it, loaded["key"]) for it in addresses(self.demo)]
        self.api, self.node_pids = self.nodes[0], self.demo.pids()
        for it in self.nodes:
            # The first horizontal search builds an index, and may time out meanwhile.
            search = partial(it.call, "Locate", **near(0, 0, 1, creator="nobody"))
            once_started(search, grpc.RpcError)
        # An interrupted run leaves some.
        self.take_drafts()

    def connect(self, started: contextlib.ExitStack, interfaces: list[str], sdk: Path) -> None:
        nodes, key = [it.address for it in self.nodes], self.api.key
        scratch = Path(started.enter_context(tempfile.TemporaryDirectory()))
        makers: dict[str, Callable[[], Client]] = {
            "grpc": lambda: in_process(*self.nodes),
            "json": lambda: in_process(*(Json(it, key) for it in nodes)),
            "python": lambda: in_process(*(Python(started, it, key) for it in nodes)),
            "typescript": lambda: typescript(started, sdk, nodes, key),
            "command": lambda: Commands(self.demo.binary, nodes, key, scratch),
        }
        self.clients = {name: make() for name, make in makers.items() if name in interfaces}

    def pids(self) -> list[int]:
        return self.node_pids

    def batch(self, method: str, **request: Any) -> list[Any]:
        results = [it for part in self.api.responses(method, request) for it in part.results]
        if failed := [it.error for it in results if it.HasField("error")]:
            sys.exit(f"{method}: {failed[0]}")
        return results

    def add_drafts(self, drafts: list[Note], feature_map: bytes) -> None:
        anchors = [anchor(it, alias=str(it.asset)) for it in drafts]
        for it in self.batch("BatchCreateAnchors", anchors=anchors):
            self.ids[asset(it.anchor)] = it.anchor.id
            if feature_map:
                given = {"format": MAP_FORMAT, "content": feature_map}
                self.api.call("SetFeatureMap", id=it.anchor.id, feature_map=given)

    def take_drafts(self) -> dict[int, Draft]:
        drafts = self.api.anchors(filter={"tags_all": [DRAFT_TAG]})
        self.batch("BatchDeleteAnchors", items=[{"id": it.id} for it in drafts])
        return {asset(it): Draft(it.quality, it.feature_map.size_bytes) for it in drafts}


class Database:
    """One copy in PostGIS, with nine indexes, prepared statements and results in binary."""

    name, changed_since = "PostGIS", ""

    def __init__(self, started: contextlib.ExitStack, notes: list[Note]) -> None:
        programs = postgis_programs() or sys.exit("PostGIS is missing")
        self.servers = PostGisServers(started, programs, is_replicated=False)
        self.sql, self.clients = self.servers.sql, {"sql": in_process(self.ask)}
        # No statement needs these.
        self.ids: dict[int, str] = defaultdict(str)
        self.resume_tokens = ["" for _ in sizes(notes)]
        # The CPU time of parallel workers would not be counted.
        self.sql.execute("set max_parallel_workers_per_gather = 0")
        self.sql.execute(
            "create table notes (asset bigint, place geometry(Point, 4326), height float8, "
            "creator text, tags text[], properties jsonb, updated timestamptz default 'epoch', "
            "alias text, created bigserial, quality float8, map bytea)"
        )
        names = "asset, place, height, creator, tags, properties, updated, alias"
        with self.sql.cursor().copy(f"copy notes ({names}) from stdin") as copy:
            for it in notes:
                place, properties = f"SRID=4326;POINT({it.lon} {it.lat})", json.dumps(it.properties)
                updated = "now" if it.properties["site"] == CHANGED_SITE else "epoch"
                alias = it.asset if it.asset >= len(notes) - NEWEST else None
                row = it.asset, place, it.height_m, it.creator, it.tags, properties, updated, alias
                copy.write_row(row)
        self.sql.execute("alter table notes add primary key (asset), add unique (alias)")
        for index in POSTGIS_INDEXES:
            self.sql.execute(f"create index on notes {index}")
        self.sql.execute("vacuum analyze notes")
        self.sql.execute("checkpoint")

    def pids(self) -> list[int]:
        return self.servers.pids_by_node()[0]

    def ask(self, call: Call) -> Ask:
        def ask() -> Answer | None:
            cursor = self.sql.execute(call.sql, call.parameters, prepare=True, binary=True)
            rows = cursor.fetchall() if cursor.description else []
            if isinstance(call.expected, dict):
                return dict(rows)
            return len(rows[0][0]) if isinstance(call.expected, int) else [it[0] for it in rows]

        return ask

    def add_drafts(self, drafts: list[Note], feature_map: bytes) -> None:
        self.sql.execute(INSERT, columns(drafts, True))
        if feature_map:
            self.sql.execute(f"update notes set map = %s where {IS_DRAFT}", [feature_map])

    def take_drafts(self) -> dict[int, Draft]:
        state = "asset, coalesce(quality, 0), coalesce(length(map), 0)"
        rows = self.sql.execute(f"delete from notes where {IS_DRAFT} returning {state}")
        return {number: Draft(*rest) for number, *rest in rows}
