#!/usr/bin/env python3
"""Whether nodes under a memory limit take many anchors and serve them.

    sudo benches/memory_limit.py --cgroup /sys/fs/cgroup

Starts three nodes on loopback, each in a new cgroup with a limit and without swap. Imports the
anchors, searches them from all nodes, and prints each node's peak. Fails if a node has ended, a
search has failed or an anchor is missing. Linux only.
"""

import argparse
import contextlib
import os
import random
import shlex
import sys
import tempfile
from pathlib import Path

from common import add_binary_option
from demo import Demo, demo

NODES = 3


def create_cgroup(started: contextlib.ExitStack, path: Path, limit_bytes: int) -> Path:
    path.mkdir()
    started.callback(path.rmdir)
    is_v2 = (path / "memory.max").exists()
    (path / ("memory.max" if is_v2 else "memory.limit_in_bytes")).write_text(str(limit_bytes))
    (path / ("memory.swap.max" if is_v2 else "memory.swappiness")).write_text("0")
    return path


def write_anchors(path: Path, count: int) -> None:
    draw = random.Random(7)
    with path.open("w") as out:
        out.write("number,latitude,longitude,height,surveyor\n")
        for number in range(count):
            place = f"{draw.uniform(45.8, 47.8):.7f},{draw.uniform(5.9, 10.5):.7f}"
            out.write(f"{number},{place},{draw.uniform(200, 3000):.2f},team-{number % 97}\n")


def serve(cluster: Demo, anchors: int) -> None:
    key, rows = cluster.account("survey"), cluster.directory / "rows.csv"
    write_anchors(rows, anchors)
    print(f"importing {anchors:,} anchors", file=sys.stderr)
    cluster.run("import", str(rows), key=key)
    for flags in ([], ["--horizontal"]):
        ran = cluster.run("bench", "locate", "--duration=5", *flags, key=key)
        print(f"{ran['requests_per_second']:.0f} searches/s", *flags)
        if ran["errors"]:
            sys.exit(f"searches failed: {ran['errors']}")
    counted = cluster.call("AnchorService/CountAnchors", {}, key)
    if int(counted["count"]) != anchors:
        sys.exit(f"anchors are missing: {counted}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    add_binary_option(parser)
    parser.add_argument(
        "--cgroup", type=Path, required=True, help="a cgroup whose children can limit memory"
    )
    parser.add_argument("--anchors", type=int, default=500_000)
    parser.add_argument("--limit-mib", type=int, default=1_024)
    options = parser.parse_args()
    with contextlib.ExitStack() as started:
        paths = [options.cgroup / f"anchorhold-{os.getpid()}-{node}" for node in range(NODES)]
        cgroups = [create_cgroup(started, path, options.limit_mib << 20) for path in paths]
        # A node reads its limit when it starts, so all of them start in the first cgroup.
        wrapper = Path(started.enter_context(tempfile.TemporaryDirectory())) / "limited"
        processes, binary = shlex.quote(f"{cgroups[0]}/cgroup.procs"), shlex.quote(options.binary)
        wrapper.write_text(f'#!/bin/sh -e\necho $$ > {processes}\nexec {binary} "$@"\n')
        wrapper.chmod(0o755)
        cluster = started.enter_context(demo(options.binary, nodes_binary=str(wrapper)))
        pids = cluster.pids()
        for cgroup, pid in zip(cgroups, pids, strict=True):
            (cgroup / "cgroup.procs").write_text(str(pid))
        serve(cluster, options.anchors)
        for pid in pids:
            status = Path(f"/proc/{pid}/status")
            words = status.read_text().split() if status.exists() else []
            if "VmHWM:" not in words:
                sys.exit("a node has ended")
            print(f"peak of a node: {int(words[words.index('VmHWM:') + 1]) >> 10} MiB")


if __name__ == "__main__":
    main()
