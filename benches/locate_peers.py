#!/usr/bin/env python3
# The type check also runs where the peers are not installed.
# mypy: disable-error-code="import-not-found, import-untyped"
"""The 10 nearest anchors of a random place, beside other stores, and against brute force.

    python3 -m venv venv && venv/bin/pip install -r benches/requirements.txt
    cargo xtask optimize
    venv/bin/python benches/locate_peers.py

Imports the same points into three Anchorhold nodes and into the peers that are installed: PostGIS,
alone and with two standbys, a MongoDB replica set, and Redis. The same Python processes then ask
each store in turn, one call at a time, and no place is asked twice. At the end answers are compared
with brute force: the peers' on the sphere, and Anchorhold's after some anchors are moved.
Everything listens on loopback, lives in temporary directories and is ended here. Linux only.

The clients take much of a small machine, so compare the servers' CPU time per query, not the rate.
locate_stores.py says what each store computes.
"""

import argparse
import contextlib
import multiprocessing
import resource
import shutil
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path
from typing import TypeAlias

import numpy
from common import (
    Case,
    add_binary_option,
    add_previous_binary_option,
    binaries,
    compare,
    cpu_us_per_operation,
)
from demo import demo
from locate_stores import (
    Anchorhold,
    Array,
    K,
    MongoDb,
    PostGis,
    Redis,
    Search,
    Store,
    Target,
    generate_stubs,
)
from numpy.random import Generator
from peer_servers import has_mongodb, postgis_programs, say_missing

# From a place to the numbers of the nearest anchors, and their distances if the store tells them.
Answer: TypeAlias = Callable[[list[float]], tuple[list[int], list[float] | None]]
# From latitudes, longitudes and heights to the Cartesian frame in which a store measures.
Frame: TypeAlias = Callable[[Array], Array]

# The least and the greatest latitude, longitude and height of the layout `country`.
COUNTRY = (45.8, 5.9, 200), (47.8, 10.5, 3000)
# Before each turn, to wake the shards that were quiesced during the other stores' turns.
WARM_UP_S = 0.2
# More than one Python client can ask.
QUERIES_PER_S_MAX = 30_000
# After an import, servers count as idle below this load.
IDLE_CORES, SETTLE_S_MAX = 0.2, 15
DRIFT_M_MAX = 60
ERROR_M_MAX = 1e-6
SPHERE_RADIUS_M = 6_371_000


def country_points(count: int, rng: Generator) -> Array:
    """[n x 3] latitude and longitude in degrees, height in meters: evenly over 220 x 350 km."""
    return numpy.round(rng.uniform(*COUNTRY, (count, 3)), 7)


def mixed_points(count: int, rng: Generator) -> Array:
    """[n x 3] latitude and longitude in degrees, height in meters: half of them 200 to a building
    of a city, with floors; the others all over the Earth; and the places where others go wrong."""
    inside = count // 2
    buildings = max(1, inside // 200)
    building = rng.integers(0, buildings, inside)
    at = rng.uniform((52.35, 13.2), (52.65, 13.6), (buildings, 2))[building]
    at += rng.normal(0, 15 / 111_000, (inside, 2))
    floors = 34.0 + 3.0 * rng.integers(0, 20, inside)
    # One stack of desks: equal on the map, apart in height; and identical points.
    stack = inside // 100
    at[:stack], floors[:stack] = (52.52, 13.405), 34.0 + 3.0 * (numpy.arange(stack) % 40)
    city = numpy.c_[at, floors]
    rest = count - inside
    earth = numpy.c_[
        numpy.degrees(numpy.arcsin(rng.uniform(-1, 1, rest))),
        rng.uniform(-180, 180, rest),
        rng.uniform(-100, 3000, rest),
    ]
    poles = rest // 50
    earth[:poles, 0] = rng.choice([-1, 1], poles) * rng.uniform(89.9, 90, poles)
    antimeridian = rng.choice([-1, 1], poles) * (180 - rng.uniform(0, 0.01, poles))
    earth[poles : 2 * poles, 1] = antimeridian
    whole = numpy.r_[city, earth]
    return numpy.round(whole, 7)


def ecef(geodetic: Array) -> Array:
    """WGS84 to earth-centred meters, [n x 3]."""
    a, e2 = 6_378_137.0, 6.69437999014131699614e-3
    latitude, longitude = numpy.radians(geodetic[:, 0]), numpy.radians(geodetic[:, 1])
    n = a / numpy.sqrt(1 - e2 * numpy.sin(latitude) ** 2)
    h = geodetic[:, 2]
    return numpy.c_[
        (n + h) * numpy.cos(latitude) * numpy.cos(longitude),
        (n + h) * numpy.cos(latitude) * numpy.sin(longitude),
        (n * (1 - e2) + h) * numpy.sin(latitude),
    ]


def on_sphere(geodetic: Array) -> Array:
    """Without heights, [n x 3] in meters. Chords sort as the distances along the sphere do."""
    latitude, longitude = numpy.radians(geodetic[:, 0]), numpy.radians(geodetic[:, 1])
    ring = numpy.cos(latitude)
    unit = numpy.c_[ring * numpy.cos(longitude), ring * numpy.sin(longitude), numpy.sin(latitude)]
    return SPHERE_RADIUS_M * unit


def places(layout: str, stored: Array, count: int, rng: Generator) -> Array:
    """Where to search: anywhere in the country, or some meters from the mixed points."""
    if layout == "country":
        return country_points(count, rng)
    near = stored[rng.integers(0, len(stored), count)].copy()
    near[:, 0] = numpy.clip(near[:, 0] + rng.normal(0, 5 / 111_000, count), -90, 90)
    near[:, 1] = (near[:, 1] + rng.normal(0, 5 / 90_000, count) + 180) % 360 - 180
    near[:, 2] += rng.normal(0, 2, count)
    return near


def run_client(pipe: Connection) -> None:
    """A client process. It keeps its connections, and asks whichever store it is told to."""
    searches: dict[Target, Search] = {}
    while True:
        target, asked, seconds = pipe.recv()
        if target not in searches:
            searches[target] = target.connect()
        search, latencies_s, found = searches[target], [], 0
        end = time.monotonic() + seconds
        for place in asked:
            start = time.monotonic()
            found += len(search(*place.tolist()))
            latencies_s.append(time.monotonic() - start)
            if end <= time.monotonic():
                break
        pipe.send((latencies_s, found))


def start_client(started: contextlib.ExitStack) -> Connection:
    # gRPC does not survive a fork.
    context = multiprocessing.get_context("spawn")
    here, there = context.Pipe()
    started.enter_context(here)
    process = context.Process(target=run_client, args=(there,))
    process.start()
    there.close()
    started.callback(process.join)
    started.callback(process.terminate)
    return here


def compare_searches(
    options: argparse.Namespace,
    stores: list[Store],
    pipes: list[Connection],
    stored: Array,
    rng: Generator,
) -> None:
    def measure(store: Store, target: Target, clients: int, seconds: float) -> dict[str, float]:
        count = 1 + int(seconds * QUERIES_PER_S_MAX)
        asked = [places(options.layout, stored, count, rng) for _ in range(clients)]
        before_s, start = store.cpu_s(), time.monotonic()
        for pipe, share in zip(pipes[:clients], asked, strict=True):
            pipe.send((target, share, seconds))
        answers = [pipe.recv() for pipe in pipes[:clients]]
        after_s, took_s = store.cpu_s(), time.monotonic() - start
        latencies_s = sorted(latency for latencies, _ in answers for latency in latencies)
        calls = len(latencies_s)
        cpu_us, busiest_us = cpu_us_per_operation(before_s, after_s, calls)
        return {
            "rate": calls / took_s,
            "p50_ms": 1e3 * latencies_s[calls // 2],
            "p99_ms": 1e3 * latencies_s[int(calls * 0.99)],
            "cpu_us": cpu_us,
            "busiest_node_cpu_us": busiest_us,
            "found": sum(found for _, found in answers) / calls,
        }

    def turn(store: Store, target: Target, clients: int) -> dict[str, float]:
        measure(store, target, clients, WARM_UP_S)
        return measure(store, target, clients, options.seconds)

    cases = [
        Case(f"{store.name}, {row}", clients, partial(turn, store, target, clients))
        for clients in options.clients
        for store in stores
        for row, target in store.targets().items()
    ]
    compare(cases, options.rounds)


def memory(store: Store) -> str:
    return " + ".join(f"{megabytes:.0f}" for megabytes in store.memory_mb()) + " MB"


def settle(store: Store) -> None:
    """Waits for an import's background work, so that its CPU time counts."""
    for _ in range(SETTLE_S_MAX):
        before_s = sum(store.cpu_s())
        time.sleep(1)
        if sum(store.cpu_s()) - before_s < IDLE_CORES:
            return


def load(store: Store) -> None:
    def loader_cpu_s() -> float:
        usage = resource.getrusage(resource.RUSAGE_CHILDREN)
        return usage.ru_utime + usage.ru_stime + time.process_time()

    start, servers_s, loader_s = time.monotonic(), sum(store.cpu_s()), loader_cpu_s()
    store.load()
    took_s = time.monotonic() - start
    settle(store)
    print(
        f"{store.name}: import in {took_s:.1f} s; "
        f"CPU {sum(store.cpu_s()) - servers_s:.1f} s of the servers "
        f"and {loader_cpu_s() - loader_s:.1f} s of the client; memory {memory(store)}",
        flush=True,
    )
    print(f"{store.name}: {store.prepare_searches()}", flush=True)


def drift(store: Anchorhold, stored: Array, asked: Array, rng: Generator) -> None:
    """Moves the anchor nearest to each place north or south, here and in `stored`."""
    search, moved = store.targets()["linearizable"].connect(), set()
    for place in asked.tolist():
        anchor = search(*place)[0].anchor
        number = int(anchor.properties["number"])
        # Two moves could take an anchor further from its home than a node allows.
        if number not in moved and abs(stored[number, 0]) <= 89:
            stored[number, 0] += rng.uniform(-DRIFT_M_MAX, DRIFT_M_MAX) / 111_500
            store.move(anchor.id, *stored[number].tolist())
            moved.add(number)
    print(f"drifted: {len(moved)} poses refined by up to {DRIFT_M_MAX} m", flush=True)


def is_exact(axes: Array, place: Array, numbers: list[int], told_m: list[float]) -> bool:
    """Whether an answer has the K nearest of `axes`, [3 x n]. Ties may come in either order."""
    if len(numbers) != K or len(set(numbers)) != K:
        return False
    true_m = numpy.linalg.norm(axes[:, numbers].T - place, axis=1)
    # A point that is further on one axis than K known points cannot be among the nearest.
    reach_m = true_m.max() + ERROR_M_MAX
    rivals = numpy.flatnonzero((place[0] - reach_m <= axes[0]) & (axes[0] <= place[0] + reach_m))
    least_m = numpy.sort(numpy.linalg.norm(axes[:, rivals].T - place, axis=1))[:K]
    return all(numpy.allclose(told_m, it, atol=ERROR_M_MAX, rtol=0) for it in (true_m, least_m))


def check_answers(name: str, answer: Answer, stored: Array, asked: Array, frame: Frame) -> bool:
    """Compares whole answers with a scan of all points."""
    axes, right = frame(stored).T.copy(), 0
    for point, place in zip(asked.tolist(), frame(asked), strict=True):
        numbers, told_m = answer(point)
        if told_m is None:
            told_m = numpy.linalg.norm(axes[:, numbers].T - place, axis=1).tolist()
        if is_exact(axes, place, numbers, told_m):
            right += 1
        else:
            print(f"{name}: WRONG at {point}: anchors {numbers} at {told_m} m")
    print(f"{name}: {right} of {len(asked)} answers equal brute force over {len(stored):,} anchors")
    return right == len(asked)


def check(store: Anchorhold, stored: Array, asked: Array) -> bool:
    search = store.targets()["linearizable"].connect()

    def answer(point: list[float]) -> tuple[list[int], list[float]]:
        found = search(*point)
        numbers = [int(it.anchor.properties["number"]) for it in found]
        return numbers, [it.distance_m for it in found]

    return check_answers(store.name, answer, stored, asked, ecef)


def check_peer(store: PostGis | MongoDb, stored: Array, asked: Array) -> bool:
    """Checks the anchors and their order, but no distances: MongoDB returns none."""

    def answer(search: Search, point: list[float]) -> tuple[list[int], None]:
        return [row[store.number_key] for row in search(*point)], None

    are_exact = [
        check_answers(
            f"{store.name}, {row}", partial(answer, it.connect()), stored, asked, on_sphere
        )
        for row, it in store.sphere_targets().items()
    ]
    return all(are_exact)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add_binary_option(parser)
    add_previous_binary_option(parser)
    parser.add_argument("--anchors", type=int, default=1_000_000)
    parser.add_argument(
        "--layout",
        choices=["country", "mixed"],
        default="country",
        help="evenly over one country (the default), or in buildings and all over Earth, "
        "with equal points, the poles and the antimeridian",
    )
    parser.add_argument("--queries", type=int, default=1_000, help="answers to check")
    parser.add_argument("--drifted", type=int, default=1_000, help="anchors moved before the check")
    parser.add_argument("--shards", type=int, default=10)
    parser.add_argument("--clients", type=int, nargs="*", default=[4])
    parser.add_argument("--seconds", type=float, default=2, help="of each row in each round")
    parser.add_argument("--rounds", type=int, default=5, help="0 only checks Anchorhold's answers")
    parser.add_argument("--wait", action="store_true", help="wait for Enter before the rounds")
    options = parser.parse_args()
    if options.anchors < K or min(options.seconds, options.shards, *options.clients) <= 0:
        parser.error(f"--anchors must be at least {K}; --seconds, --shards and --clients above 0")
    if min(options.rounds, options.queries, options.drifted) < 0:
        parser.error("--rounds, --queries and --drifted must not be negative")
    return options


def start_peers(started: contextlib.ExitStack, rows: Path) -> list[Store]:
    peers: list[Store] = []
    if programs := postgis_programs():
        peers += [PostGis(started, programs, rows, replicated) for replicated in (False, True)]
    else:
        say_missing("PostGIS")
    if has_mongodb():
        peers.append(MongoDb(started, rows))
    else:
        say_missing("MongoDB or pymongo")
    if shutil.which("redis-server"):
        peers.append(Redis(started, rows))
    else:
        say_missing("Redis")
    return peers


def write_rows(path: Path, stored: Array) -> None:
    with path.open("w") as out:
        out.write("number,latitude,longitude,height,surveyor\n")
        for number, (latitude, longitude, height) in enumerate(stored.tolist()):
            out.write(
                f"{number},{latitude:.7f},{longitude:.7f},{height:.7f},team-{number % 97:02}\n"
            )


def main() -> None:
    options, rng = parse_options(), numpy.random.default_rng(20261123)
    stored = (country_points if options.layout == "country" else mixed_points)(options.anchors, rng)
    with (
        tempfile.TemporaryDirectory(prefix="anchorhold-locate-") as folder,
        contextlib.ExitStack() as started,
    ):
        generate_stubs(Path(folder))
        clients = max(options.clients, default=0) if options.rounds else 0
        pipes = [start_client(started) for _ in range(clients)]
        rows = Path(folder, "rows.csv")
        write_rows(rows, stored)
        releases = [
            Anchorhold(name, started.enter_context(demo(binary)), rows, options.shards)
            for name, binary in binaries(options).items()
        ]
        stores: list[Store] = [*releases, *(start_peers(started, rows) if options.rounds else [])]
        for store in stores:
            load(store)
        if options.wait:
            input("ready; Enter starts the rounds\n")
        if pipes:
            compare_searches(options, stores, pipes, stored, rng)
            for store in stores:
                print(f"{store.name}: memory {memory(store)} after the searches", flush=True)
        # The check asks where anchors were moved.
        asked = places(options.layout, stored, max(options.drifted, options.queries), rng)
        # The peers' rows do not move, so they are checked first.
        peers = [store for store in stores if isinstance(store, PostGis | MongoDb)]
        are_exact = [check_peer(peer, stored, asked[: options.queries]) for peer in peers]
        drift(releases[0], stored, asked[: options.drifted], rng)
        if not check(releases[0], stored, asked[: options.queries]) or not all(are_exact):
            sys.exit(1)


if __name__ == "__main__":
    main()
