#!/usr/bin/env python3
"""Writes beside etcd, MongoDB and PostGIS on three nodes each, interleaved in one run.

Starts a three-node Anchorhold and, if etcd is installed, a three-node etcd on this machine, both
with an fsync before each acknowledgement; lets closed-loop clients of the same kind (Rust, tonic,
one connection to a node) create 256-byte values in each in turn, five rounds; prints medians.
Anchorhold's client lets its calls share a stream; the rows "unary" make a gRPC call of each, as
etcd's does. CPU per write is that of all nodes together, and that of the busiest node, which
decides on separate machines. With --previous-binary, each release is loaded by its own client.

The rows "Python" compare Anchorhold with a MongoDB replica set and with PostGIS and two standbys,
where those are installed. Threads of this process load each by its stock driver. They limit the
rate, so compare CPU time. At the end each must hold as many records as it has acknowledged.
Everything listens on loopback, lives in a temporary directory and is ended here.

    cargo xtask optimize
    cargo build --release --manifest-path benches/etcd-writes/Cargo.toml   # needs protoc
    python3 -m venv venv && venv/bin/pip install -r benches/requirements.txt
    venv/bin/python benches/write_peers.py
"""

import argparse
import contextlib
import itertools
import json
import pathlib
import shutil
import subprocess
import sys
import tempfile
from functools import partial

from common import (
    ROOT,
    Case,
    add_binary_option,
    add_previous_binary_option,
    binaries,
    compare,
    cpu_s,
    cpu_us_per_operation,
    free_port,
)
from demo import Demo, demo
from locate_stores import generate_stubs
from peer_servers import NODES, has_mongodb, postgis_programs, say_missing
from write_stores import Load, MongoDb, PostGis, StockGrpc, Store

BYTES = 256
SHARDS = (1, 12)


class Anchorhold:
    def __init__(self, name: str, cluster: Demo) -> None:
        self.cluster = cluster
        self.keys = {}
        for shards in SHARDS:
            created = cluster.run("account", "create", f"writes-{shards}", "--shards", str(shards))
            self.keys[shards] = created["api_key"]
        self.stock_grpc = StockGrpc(name, cluster)
        # Or the one shard is split as it grows, and its later rounds measure several.
        cluster.run("scheduler", "pause")

    def measure(self, shards: int, clients: int, seconds: int, is_unary: bool) -> dict[str, float]:
        line = f"bench write --bytes {BYTES} --clients {clients} --duration {seconds} --warm-up 1"
        flags = ["--unary"] if is_unary else []
        ran = self.cluster.run(*line.split(), *flags, key=self.keys[shards])
        if ran["errors"]:
            sys.exit(f"writes failed: {ran['errors']}")
        row = {
            "rate": ran["requests_per_second"],
            "p50_ms": ran["latency_us"]["p50"] / 1e3,
            "p99_ms": ran["latency_us"]["p99"] / 1e3,
            "cpu_us": ran["nodes"]["cpu_us_per_request"],
            "busiest_node_cpu_us": ran["nodes"].get("busiest_cpu_us_per_request"),
            "entries_per_fsync": ran["nodes"].get("entries_per_fsync"),
            "anchors_per_fsync": ran["nodes"].get("anchors_per_fsync"),
        }
        return {name: value for name, value in row.items() if value is not None}


class Etcd:
    def __init__(self, directory: pathlib.Path, load: str) -> None:
        self.load = load
        ports = [(free_port(), free_port()) for _ in range(NODES)]
        members = ",".join(
            f"n{number}=http://127.0.0.1:{peer}" for number, (_, peer) in enumerate(ports)
        )
        self.endpoints = ",".join(f"127.0.0.1:{client}" for client, _ in ports)
        self.processes = []
        for number, (client, peer) in enumerate(ports):
            command = [
                "etcd",
                f"--name=n{number}",
                f"--data-dir={directory}/etcd-{number}",
                f"--listen-client-urls=http://127.0.0.1:{client}",
                f"--advertise-client-urls=http://127.0.0.1:{client}",
                f"--listen-peer-urls=http://127.0.0.1:{peer}",
                f"--initial-advertise-peer-urls=http://127.0.0.1:{peer}",
                f"--initial-cluster={members}",
                f"--quota-backend-bytes={8 << 30}",
            ]
            with (directory / f"etcd-{number}.log").open("w") as log:
                self.processes.append(subprocess.Popen(command, stdout=log, stderr=log))

    def cpu_s(self) -> list[float]:
        return [cpu_s([process.pid]) for process in self.processes]

    def measure(self, clients: int, seconds: int) -> dict[str, float]:
        before = self.cpu_s()
        ran = subprocess.run(
            [self.load, self.endpoints, str(clients), str(seconds), str(BYTES)],
            capture_output=True,
            text=True,
        )
        if ran.returncode != 0:
            sys.exit(ran.stderr)
        row: dict[str, float] = json.loads(ran.stdout)
        # Both the time and the count include the warm-up.
        row["cpu_us"], row["busiest_node_cpu_us"] = cpu_us_per_operation(
            before, self.cpu_s(), int(row.pop("writes"))
        )
        return row

    def stop(self) -> None:
        for process in self.processes:
            process.kill()
            process.wait()


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    add_binary_option(parser)
    add_previous_binary_option(parser)
    parser.add_argument(
        "--etcd-writes",
        default=str(ROOT / "benches/etcd-writes/target/release/etcd-writes"),
        help="the load program of benches/etcd-writes",
    )
    parser.add_argument("--seconds", type=int, default=5)
    parser.add_argument("--clients", type=int, nargs="+", default=[1, 64, 256])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--wait", action="store_true", help="wait for Enter before the first round")
    options = parser.parse_args()
    if min(options.seconds, options.rounds, *options.clients) < 1:
        parser.error("--seconds, --rounds and --clients must be at least 1")
    return options


def start_python_peers(started: contextlib.ExitStack, clients_max: int) -> list[Store]:
    peers: list[Store] = []
    if has_mongodb():
        peers.append(MongoDb(started))
    else:
        say_missing("MongoDB or pymongo")
    if programs := postgis_programs():
        peers.append(PostGis(started, programs, clients_max))
    else:
        say_missing("PostGIS")
    return peers


def main() -> None:
    options = parse_options()
    with contextlib.ExitStack() as started:
        folder = started.enter_context(tempfile.TemporaryDirectory(prefix="anchorhold-writes-"))
        generate_stubs(pathlib.Path(folder))
        # etcd starts first and is measured late, which gives it time to elect a leader.
        etcd = None
        if shutil.which("etcd") and pathlib.Path(options.etcd_writes).exists():
            etcd = Etcd(pathlib.Path(folder), options.etcd_writes)
            started.callback(etcd.stop)
        else:
            say_missing("etcd or benches/etcd-writes")
        peers = start_python_peers(started, max(options.clients))
        releases = {
            name: Anchorhold(name, started.enter_context(demo(binary)))
            for name, binary in binaries(options).items()
        }
        ours = [release.stock_grpc for release in releases.values()]
        loads = [Load(store, BYTES) for store in [*ours, *peers]]
        cases, seconds = [], options.seconds
        for clients in options.clients:
            for is_unary, shards, name in itertools.product((False, True), SHARDS, releases):
                row = f"{name}, {shards} shard{'s' if 1 < shards else ''}"
                measure = partial(releases[name].measure, shards, clients, seconds, is_unary)
                cases.append(Case(f"{row}, unary" if is_unary else row, clients, measure))
            if etcd:
                cases.append(Case("etcd", clients, partial(etcd.measure, clients, seconds)))
            for load in loads:
                cases.append(
                    Case(load.store.name, clients, partial(load.measure, clients, seconds))
                )
        if options.wait:
            input("ready; Enter starts the rounds\n")
        compare(cases, options.rounds)
        are_whole = [load.check() for load in loads]
        if not all(are_whole):
            sys.exit("a store does not hold exactly the writes that it has acknowledged")


if __name__ == "__main__":
    main()
