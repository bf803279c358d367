#!/usr/bin/env python3
# The type check also runs where the peers are not installed.
# mypy: disable-error-code="import-not-found, import-untyped"
"""The CPU time of a backend's everyday questions, beside PostGIS. Every answer is checked."""

import argparse
import contextlib
import csv
import json
import statistics
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import cv2
import grpc
from common import add_binary_option
from demo import Demo, demo
from locate_stores import PostGis, generate_stubs, once_started, postgis_programs
from query_tasks import NEWEST, SITE_NOTES, Api, Note, Task, make_notes, make_tasks
from shape_tasks import compare_borders, shape_tasks

SAMPLE_S = 0.4
SETTLE_S_MAX = 60
IDLE_SHARE_MAX = 0.1
SCANNERS = 20
RESOLVES = 20
POSTGIS_INDEXES = [
    "using gist (place)",
    "using gist ((place::geography))",
    "using gin (properties jsonb_path_ops)",
    "using gin (tags)",
    "(asset)",
    "(creator)",
    "(created)",
    "(updated)",
]


class Meter:
    """The CPU time of some processes, without what they use when idle."""

    def __init__(self, pids: Callable[[], list[int]]) -> None:
        self.pids = pids
        second = partial(self.sample, partial(time.sleep, 1), 0)
        # Work in the background follows an import.
        for _ in range(SETTLE_S_MAX):
            if second() < IDLE_SHARE_MAX:
                break
        self.idle_share = min(second() for _ in range(3))

    def used_s(self) -> dict[int, float]:
        used = {}
        for pid in self.pids():
            with contextlib.suppress(OSError):
                # Linux's clock of a process, which is finer than the ticks in /proc.
                used[pid] = time.clock_gettime(~pid << 3 | 2)
        return used

    def sample(self, work: Callable[[], object], idle_share: float) -> float:
        before, start = self.used_s(), time.monotonic()
        work()
        used_s = sum(now - before.get(pid, 0) for pid, now in self.used_s().items())
        return used_s - idle_share * (time.monotonic() - start)

    def ms(self, work: Callable[[], object], at_least_s: float = 0) -> float:
        """The mean of one run or more."""
        end, samples = time.monotonic() + at_least_s, list[float]()
        while not samples or time.monotonic() < end:
            samples.append(self.sample(work, self.idle_share))
        return 1000 * statistics.mean(samples)


def load(cluster: Demo, api: Api, notes: list[Note]) -> None:
    """Imports all but the newest notes, which are created one by one."""
    path = cluster.directory / "notes.csv"
    with path.open("w") as file:
        writer = csv.writer(file)
        writer.writerow(["lat", "lon", "height_m", "creator", "tags", *notes[0].properties])
        for it in notes[:-NEWEST]:
            fields = [it.lat, it.lon, it.height_m, it.creator, ";".join(it.tags)]
            writer.writerow([*fields, *it.properties.values()])
    cluster.run("import", str(path), key=api.key)
    for it in notes[-NEWEST:]:
        pose = {"geo": {"latitude_deg": it.lat, "longitude_deg": it.lon, "height_m": it.height_m}}
        anchor = {"pose": pose, "creator": it.creator, "tags": it.tags, "properties": it.properties}
        api.call("CreateAnchor", anchor={**anchor, "alias": str(it.asset)})
        time.sleep(0.002)


def load_postgis(sql: Any, notes: list[Note]) -> None:
    # The CPU time of parallel workers would not be counted.
    sql.execute("set max_parallel_workers_per_gather = 0")
    sql.execute(
        "create table notes (asset int, place geometry(Point, 4326), height float8, creator text, "
        "tags text[], properties jsonb, created bigserial, updated timestamptz default 'epoch')"
    )
    columns = "asset, place, height, creator, tags, properties"
    with sql.cursor().copy(f"copy notes ({columns}) from stdin") as copy:
        for it in notes:
            place, properties = f"SRID=4326;POINT({it.lon} {it.lat})", json.dumps(it.properties)
            copy.write_row([it.asset, place, it.height_m, it.creator, it.tags, properties])
    for index in POSTGIS_INDEXES:
        sql.execute(f"create index on notes {index}")
    sql.execute("vacuum analyze notes")
    sql.execute("checkpoint")


def check(name: str, expected: object, ask: Callable[[], object]) -> None:
    if ask() != expected:
        sys.exit(f"{name}: the answer differs from the rows")


def compare(tasks: list[Task], sql: Any, meters: tuple[Meter, Meter], rounds: int) -> None:
    """Prints the medians of the rounds. The first task is the unit."""
    samples: list[list[list[float]]] = [[] for _ in tasks]
    for _ in range(rounds):
        for task, taken in zip(tasks, samples, strict=True):
            asks = task.ask, partial(task.ask_postgis, sql)
            runs = (partial(check, task.name, task.expected, ask) for ask in asks)
            taken.append([it.ms(run, SAMPLE_S) for it, run in zip(meters, runs, strict=True)])
    medians = [[statistics.median(it) for it in zip(*taken, strict=True)] for taken in samples]
    for task, (ours, theirs) in zip(tasks, medians, strict=True):
        print(f"{task.name:<32}{ours:>12.1f}{theirs:>12.1f}{ours / medians[0][0]:>8.1f}")


def resolve_beside_scans(cluster: Demo, api: Api) -> None:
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

    def scan(user: Api) -> None:
        while not done.wait(0.1):
            with contextlib.suppress(grpc.RpcError):
                user.nearest(47, 8, expression=r'properties.priority > "\u0039"')

    seconds = []
    with ThreadPoolExecutor(SCANNERS) as pool, contextlib.ExitStack() as ending:
        ending.callback(done.set)
        scans = pool.map(scan, others)
        time.sleep(1)
        for _ in range(RESOLVES):
            start = time.monotonic()
            check("a resolve", room, lambda: phone.call("Localize", **request).anchors[0].anchor.id)
            seconds.append(time.monotonic() - start)
    list(scans)
    print(f"{RESOLVES} resolves beside {SCANNERS} scans: all served, within {max(seconds):.1f} s")


def measure(cluster: Demo, postgis: PostGis, anchors: int, rounds: int) -> Api:
    api = Api(cluster.run("node", "list")[0]["client_address"], cluster.account("app"))
    notes, sql = make_notes(anchors), postgis.sql
    load(cluster, api, notes)
    load_postgis(sql, notes)
    # The first horizontal search builds an index, and may time out meanwhile.
    once_started(partial(api.nearest, 0, 0, creator="nobody"), grpc.RpcError)
    ours, theirs = Meter(cluster.pids), Meter(postgis.pids)
    print(
        f"{f'{anchors} anchors, ms of CPU time':<32}{'Anchorhold':>12}{'PostGIS':>12}{'units':>8}"
    )
    times = []

    def update() -> None:
        for it in api.anchors(filter={"properties": {"site": "S9"}}):
            changed = api.call("UpdateAnchor", anchor={"id": it.id, "quality": 1})
            times.append(changed.anchor.update_time.ToJsonString())

    def remove() -> object:
        flags = "--yes", "--where=properties.site='S9'"
        return cluster.run("anchor", "rm", *flags, key=api.key)["anchors_removed"]

    def write(name: str, work: Callable[[], None], statement: str) -> None:
        of_site = partial(sql.execute, statement + """ where properties @> '{"site": "S9"}'""")
        print(f"{name:<32}{ours.ms(work):>12.1f}{theirs.ms(of_site):>12.1f}", flush=True)

    write("updating one site", update, "update notes set updated = now()")
    tasks = [*make_tasks(api, notes, times[0]), *shape_tasks(api, sql, notes)]
    compare(tasks, sql, (ours, theirs), rounds)
    write("removing one site", partial(check, "rm", SITE_NOTES, remove), "delete from notes")
    return api


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add_binary_option(parser)
    parser.add_argument("--anchors", type=int, nargs="+", default=[100_000, 1_000_000])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument(
        "--borders", type=Path, help="GeoJSON of countries, to compare with PostGIS"
    )
    options = parser.parse_args()
    if min(options.anchors) < 3_000 or options.rounds < 1:
        parser.error("give at least 3000 anchors and one round")
    programs = postgis_programs() or sys.exit("PostGIS is missing (Debian: postgresql-postgis)")
    with tempfile.TemporaryDirectory() as directory:
        generate_stubs(Path(directory))
        no_rows = Path(directory, "empty.csv")
        no_rows.touch()
        for anchors in options.anchors:
            with demo(options.binary) as cluster, contextlib.ExitStack() as started:
                postgis = PostGis(started, programs, no_rows)
                api = measure(cluster, postgis, anchors, options.rounds)
                if anchors == max(options.anchors):
                    if options.borders:
                        compare_borders(cluster, api.address, postgis.sql, options.borders)
                    resolve_beside_scans(cluster, api)


if __name__ == "__main__":
    main()
