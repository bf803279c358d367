#!/usr/bin/env python3
# The type check also runs where the peers are not installed.
# mypy: disable-error-code="import-not-found, import-untyped"
"""The CPU time of every call on anchors through every interface, beside PostGIS.

Every answer is checked. A row is a task through one interface, such as "newest 20, json".
"""

import argparse
import contextlib
import re
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import cv2
import grpc
from common import ROOT, add_binary_option, add_previous_binary_option, binaries
from demo import Demo
from peer_servers import postgis_programs
from query_clients import Grpc, install_sdk
from query_rounds import Row, measure, print_memory, print_table
from query_stores import Cluster, Database
from query_tasks import INTERFACES, Task, make_notes, near, read_tasks
from shape_tasks import compare_borders, polygon_tasks, route_tasks
from write_tasks import write_tasks

SCANNERS = 20
RESOLVES = 20
SCANNING_FILTER = r'properties.priority > "\u0039"'
BRIEF = [
    r"^list \d{3,} by rectangle, (grpc|json)",
    r"^(search within text|count with a filter|newest 20|nearest 10|create|update), grpc",
    r"^export",
]


def resolve_beside_scans(cluster: Demo, api: Grpc) -> None:
    """One user resolves by position, without retries, while others ask what reads every row."""
    scene, at = cluster.data / "scene", {"latitude_deg": 47.0, "longitude_deg": 8.0}
    room = api.call("CreateAnchor", anchor={"pose": {"geo": at}}).anchor.id
    folders = f"--model={scene}/sparse", f"--images={scene}/images"
    cluster.run("anchor", "map", "build", room, *folders, "--no-floor", key=api.key)
    pixels = cv2.imread(str(scene / "queries/query-1.png"), cv2.IMREAD_GRAYSCALE).tobytes()
    camera = {"model": "SIMPLE_PINHOLE", "width": 400, "height": 300, "params": [346, 200, 150]}
    request = {"observation": {"camera": camera, "pixels": pixels}, "position": {"geo": at}}
    phone, *others = (api.user(f"phone {it}") for it in range(SCANNERS + 1))
    done = threading.Event()

    def scan(user: Grpc) -> None:
        while not done.wait(0.1):
            with contextlib.suppress(grpc.RpcError):
                user.call("Locate", **near(47, 8, 10, expression=SCANNING_FILTER))

    seconds = []
    with ThreadPoolExecutor(SCANNERS) as pool, contextlib.ExitStack() as ending:
        ending.callback(api.call, "DeleteAnchor", id=room)
        ending.callback(done.set)
        scans = pool.map(scan, others)
        time.sleep(1)
        for _ in range(RESOLVES):
            start = time.monotonic()
            if phone.call("Localize", **request).anchors[0].anchor.id != room:
                sys.exit("a resolve found another anchor")
            seconds.append(time.monotonic() - start)
    list(scans)
    print(f"{RESOLVES} resolves beside {SCANNERS} scans: all served, within {max(seconds):.1f} s")


def select(
    tasks: list[Task], clusters: list[Cluster], database: Database | None, only: list[str]
) -> list[Row]:
    """The chosen rows of each task, and then its row in SQL."""
    rows = []
    for task in tasks:
        able = [it for it in clusters if task.release_min <= it.release]
        chosen = [
            Row(task, interface, able)
            for interface in task.interfaces
            if able and interface in able[0].clients
            if any(re.search(it, f"{task.name}, {interface}") for it in only)
        ]
        rows += chosen
        if chosen and database and task.has_sql:
            rows.append(Row(task, "sql", [database]))
    return rows


def run(options: argparse.Namespace, anchors: int, scratch: Path) -> None:
    notes, only = make_notes(anchors), options.only or [""]
    with contextlib.ExitStack() as started:
        clusters = []
        for name, binary in binaries(options).items():
            directory = (options.keep or scratch) / f"{name}-{anchors}-{options.shards}"
            cluster = Cluster(started, name, binary, directory, notes, options.shards)
            cluster.connect(started, options.interfaces, options.typescript)
            print(f"{name} runs as processes {cluster.pids()}", file=sys.stderr, flush=True)
            clusters.append(cluster)
        reads, database = [*read_tasks(notes), *polygon_tasks(notes)], None
        if "sql" in options.interfaces:
            database = Database(started, notes)
            reads += route_tasks(notes, database.sql)
        print(f"{anchors} anchors in {options.shards} shards")
        # The writes come last, because what they delete may slow down reads.
        for kind, tasks in ("reads", reads), ("writes", write_tasks(notes)):
            if rows := select(tasks, clusters, database, only):
                measure(rows, options.rounds, options.seconds)
                print_table(rows)
                print_memory(clusters, f"after the {kind}")
        first = clusters[0]
        if anchors == max(options.anchors):
            if options.borders and database:
                compare_borders(first.demo, first.api.address, database.sql, options.borders)
            if not options.only:
                resolve_beside_scans(first.demo, first.api)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add, interfaces = parser.add_argument, [*INTERFACES, "sql"]
    add_binary_option(parser)
    add_previous_binary_option(parser)
    add("--anchors", type=int, nargs="+", default=[200_000])
    add("--shards", type=int, default=12)
    add("--rounds", type=int, default=5)
    add("--seconds", type=float, default=0.3, help="how long a sample repeats a short call")
    add("--only", nargs="+", metavar="REGEX", help="the rows to measure (default: all)")
    add("--brief", dest="only", action="store_const", const=BRIEF, help="measure a dozen rows")
    add("--interfaces", nargs="+", choices=interfaces, default=interfaces, help="sql is PostGIS")
    add("--keep", type=Path, metavar="DIR", help="keep the clusters' data here, and reuse it")
    add("--typescript", type=Path, default=ROOT / "sdk/typescript", help="the built SDK's folder")
    add("--borders", type=Path, help="GeoJSON of countries, to compare with PostGIS")
    options = parser.parse_args()
    if min(options.anchors) < 3_000 or options.rounds < 1:
        parser.error("give at least 3000 anchors and one round")
    missing = {
        "sql": not postgis_programs() and "PostGIS is missing (Debian: postgresql-postgis)",
        "typescript": not (options.typescript / "dist/index.js").exists()
        and f"run `npm install` in {options.typescript}",
    }
    for interface, problem in missing.items():
        if problem and interface in options.interfaces:
            print(f"skipping {interface}: {problem}", file=sys.stderr)
            options.interfaces = [it for it in options.interfaces if it != interface]
    if options.borders and (options.keep or "sql" not in options.interfaces):
        parser.error("--borders needs PostGIS, and adds anchors that --keep would keep")
    return options


def main() -> None:
    options = parse_options()
    with tempfile.TemporaryDirectory(prefix="anchorhold-bench-") as directory:
        install_sdk(Path(directory))
        for anchors in options.anchors:
            with tempfile.TemporaryDirectory(dir=directory) as scratch:
                run(options, anchors, Path(scratch))


if __name__ == "__main__":
    main()
