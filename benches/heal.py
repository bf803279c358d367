#!/usr/bin/env python3
"""How a cluster that holds feature maps heals.

Runs a chaos scenario on six nodes in three zones: it stores maps of 500 kB, and five more a second
while a zone dies, its replicas are rebuilt on the other nodes, and it returns. Small writes and
resolves go on all the time. The run's invariants are checked as usual.

    cargo xtask optimize
    python3 benches/heal.py --maps 2000
"""

import argparse
import contextlib
import json
import os
import pathlib
import re
import subprocess
import sys
import tempfile
import time
from typing import Any

from common import add_binary_option

MAP_BYTES = 500_000
MAPS_PER_S = 5
# How long the cluster waits for a dead zone before it rebuilds.
DOWN_S = 5
BEFORE_S = 10
COPY_CHUNK_BYTES = 1 << 20

# The first workload stores the maps, the second resolves, and the third makes the small writes.
SCENARIO = """
name = "heal-maps"
about = "A zone dies and returns while an app stores maps."
topology = "six-nodes"
node_settings = [
    "placement.interval_ms=250", "placement.suspect_ms=2500", "placement.down_ms={down_s}000",
    "placement.zone_down_ms={down_s}000", "placement.steady_ms=2000", "placement.settle_ms=2000",
]
invariants = ["nothing_lost", "replicas_complete", "replicas_equal", "maps_whole", "resolves_right"]

[[workload]]
kind = "app"
rate = {maps_per_s}
shards = 16
map_share = 0.99
maps_at_start = {maps}
maps_max = 100000
map_bytes_min = {map_bytes}
map_bytes_max = {map_bytes}
hosts = 0
deadline_ms = 60000

[[workload]]
kind = "app"
clients = 1
rate = 1
shards = 1
map_share = 0.0
deadline_ms = 60000

[[workload]]
kind = "set"
rate = 50
shards = 8
deadline_ms = 60000

[[phase]]
name = "before"
for_s = {before_s}

[[phase]]
name = "away"
for_s = {down_s}
fault = [{{ kind = "kill", target = "zone=turn" }}]
command = [{{ kind = "wait", until = "rebuilt", after_s = 4 }}]
wait = ["healthy", "writes"]
wait_max_s = 900

[[phase]]
name = "back"
for_s = 20
wait = ["healthy", "writes"]
wait_max_s = 900
"""


def plain_copy_s(directory: pathlib.Path, size_bytes: int) -> float:
    """Seconds to copy a file of that size with one fsync at the end."""
    source, target = directory / "source", directory / "target"
    chunk = os.urandom(COPY_CHUNK_BYTES)
    with source.open("wb") as file:
        for _ in range(size_bytes // COPY_CHUNK_BYTES):
            file.write(chunk)
        file.flush()
        os.fsync(file.fileno())
    begun = time.monotonic()
    with source.open("rb") as reader, target.open("wb") as writer:
        while chunk := reader.read(COPY_CHUNK_BYTES):
            writer.write(chunk)
        writer.flush()
        os.fsync(writer.fileno())
    seconds = time.monotonic() - begun
    source.unlink()
    target.unlink()
    return seconds


def note_peak_memory(run: pathlib.Path, peak_mib: dict[str, int]) -> None:
    """Raises each node's entry to the most resident memory that its process has had."""
    node_command = re.compile(rf"\0start\0--data-dir\0{re.escape(str(run))}/[^\0]*/([^/\0]+)\0")
    for process in pathlib.Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            node = node_command.search((process / "cmdline").read_text())
            peak = node and re.search(r"VmHWM:\s*(\d+)", (process / "status").read_text())
            if node and peak:
                peak_mib[node[1]] = max(peak_mib.get(node[1], 0), int(peak[1]) // 1024)


def run_scenario(binary: str, maps: int, run: pathlib.Path) -> tuple[Any, dict[str, int]]:
    """Returns the run's report, and each node's peak memory in MiB."""
    scenario = run.with_suffix(".toml")
    scenario.write_text(
        SCENARIO.format(
            maps=maps, map_bytes=MAP_BYTES, maps_per_s=MAPS_PER_S, down_s=DOWN_S, before_s=BEFORE_S
        )
    )
    peak_mib: dict[str, int] = {}
    with subprocess.Popen([binary, "chaos", "run", scenario, "--out", run], stdout=2) as harness:
        while harness.poll() is None:
            note_peak_memory(run, peak_mib)
            time.sleep(0.5)
    if harness.returncode != 0:
        sys.exit(f"the run did not pass: exit code {harness.returncode}")
    return json.loads((run / "report.json").read_text()), peak_mib


def main() -> None:
    """Runs the scenario and the plain copy, and prints the figures."""
    options = argparse.ArgumentParser(description="How a cluster that holds feature maps heals.")
    add_binary_option(options)
    options.add_argument("--maps", type=int, default=2000, help="maps stored before the zone dies")
    options.add_argument("--out", type=pathlib.Path, help="a new directory to keep the run in")
    arguments = options.parse_args()
    # The dead zone held one replica of every map.
    lost_bytes = (arguments.maps + BEFORE_S * MAPS_PER_S) * MAP_BYTES
    with tempfile.TemporaryDirectory() as temporary:
        directory = pathlib.Path(temporary)
        run = (arguments.out or directory / "run").resolve()
        report, peak_mib = run_scenario(arguments.binary, arguments.maps, run)
        plain_mb_s = lost_bytes / 1e6 / plain_copy_s(directory, lost_bytes)
    rebuilt_s = dict(report["faults"][0]["measures"])["rebuilt_ms"] / 1000
    rebuild_mb_s = lost_bytes / 1e6 / (rebuilt_s - DOWN_S)
    maps, resolves, small = report["workloads"]
    print(f"replicas rebuilt after {rebuilt_s:.1f} s, of which {DOWN_S} s wait for the zone")
    print(
        f"{lost_bytes / 1e6:.0f} MB at {rebuild_mb_s:.0f} MB/s; a plain copy with fsync: "
        f"{plain_mb_s:.0f} MB/s; ratio {rebuild_mb_s / plain_mb_s:.2f}"
    )
    for name, times_ms in [
        ("small write", small["writes"]),
        ("write of a map", maps["writes"]),
        ("resolve", resolves["reads"]),
    ]:
        print(f"{name}: p99 {times_ms['p99']:.0f} ms, slowest {times_ms['max']:.0f} ms")
    print("peak memory:", ", ".join(f"{node} {mib} MiB" for node, mib in sorted(peak_mib.items())))


if __name__ == "__main__":
    main()
