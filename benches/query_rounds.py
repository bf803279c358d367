"""How queries.py measures its rows in turns, and prints them."""

import contextlib
import gc
import re
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple, TypeAlias

from query_stores import Cluster, Database
from query_tasks import Task

NODES = 3
REPEATS_MAX = 300
SETTLE_S_MAX = 60
IDLE_SHARE_MAX = 0.1
IDLE_S = 1
# Followers apply a write after its caller has the answer.
APPLY_S = 0.03
# A first call may be slow because it connects or fills a cache, but not slower than this.
COLD_S_MAX = 1
MEMORY_FIELDS = {"VmRSS": "resident", "RssAnon": "of it anonymous", "VmHWM": "peak"}

Server: TypeAlias = Cluster | Database


def clocks_s(server: Server) -> dict[int, float]:
    """The CPU time of each process."""
    used = {}
    for pid in server.pids():
        with contextlib.suppress(OSError):
            # Linux's clock of a process, which is finer than the ticks in /proc.
            used[pid] = time.clock_gettime(~pid << 3 | 2)
    return used


def used_s(server: Server, before_s: dict[int, float]) -> float:
    return sum(now - before_s.get(pid, 0) for pid, now in clocks_s(server).items())


def idle_shares(servers: set[Server]) -> dict[Server, float]:
    """The share of a core that each takes without calls: the lower of two readings."""
    readings = []
    for _ in range(2):
        before_s, start = {it: clocks_s(it) for it in servers}, time.monotonic()
        time.sleep(IDLE_S)
        elapsed_s = time.monotonic() - start
        readings.append({it: used_s(it, before_s[it]) / elapsed_s for it in servers})
    return {it: min(reading[it] for reading in readings) for it in servers}


def settle(servers: set[Server]) -> None:
    """Waits for the work in the background that follows a load or a start."""
    end = time.monotonic() + SETTLE_S_MAX
    while time.monotonic() < end and max(idle_shares(servers).values()) > IDLE_SHARE_MAX:
        pass


class Sample(NamedTuple):
    """The times of one call."""

    servers_ms: float
    client_ms: float
    elapsed_s: float


class Row:
    """A task through one interface. All its servers get the same number of calls."""

    def __init__(self, task: Task, interface: str, servers: Sequence[Server]) -> None:
        self.task, self.interface, self.servers, self.repeats = task, interface, servers, 1
        self.samples: dict[str, list[Sample]] = defaultdict(list)

    def sample(self, server: Server, idle_share: float) -> Sample:
        calls, drafts = self.task.prepare(server, self.repeats)
        run, apply_s = server.clients[self.interface](calls), 0 if drafts is None else APPLY_S
        time.sleep(apply_s)
        before_s, start = clocks_s(server), time.monotonic()
        answers, client_s = run()
        elapsed_s = time.monotonic() - start
        time.sleep(apply_s)
        servers_s = used_s(server, before_s) - idle_share * (time.monotonic() - start)
        is_right = all(call.accepts(it) for call, it in zip(calls, answers, strict=True))
        if not is_right or (drafts is not None and server.take_drafts() != drafts):
            sys.exit(f"{self.task.name}, {self.interface}: {server.name} differs from the notes")
        count = len(calls)
        return Sample(1000 * servers_s / count, 1000 * client_s / count, elapsed_s / count)

    def warm_up(self, seconds: float) -> None:
        """Finds how many calls take that long: one, or equally many for each node."""
        for _ in range(2):
            elapsed_s = max(self.sample(it, 0).elapsed_s for it in self.servers)
            self.repeats = min(int(seconds / elapsed_s), REPEATS_MAX) // NODES * NODES or 1
            if elapsed_s > COLD_S_MAX:
                break

    def times_ms(self, name: str, field: str) -> list[float]:
        return [getattr(it, field) for it in self.samples[name]]


def measure(rows: list[Row], rounds: int, seconds: float) -> None:
    # Otherwise a client's time would include the collector's walks over all notes.
    gc.freeze()
    for row in rows:
        row.warm_up(seconds)
    settle(servers := {server for row in rows for server in row.servers})
    for number in range(rounds):
        idle = idle_shares(servers)
        shares = ", ".join(sorted(f"{it.name} {share:.1%}" for it, share in idle.items()))
        print(f"round {number + 1} of {rounds}; idle: {shares}", file=sys.stderr, flush=True)
        for row in rows:
            for server in row.servers[:: -1 if number % 2 else 1]:
                row.samples[server.name].append(row.sample(server, idle[server]))


def median(values: list[float]) -> str:
    return f"{statistics.median(values):.2f}" if values else "-"


def ratios(ours: list[float], theirs: list[float]) -> list[float]:
    """One for each round, or none if the other was not measured."""
    return [one / other for one, other in zip(ours, theirs, strict=False) if other > 0]


def print_table(rows: list[Row]) -> None:
    """Prints medians of the rounds, of the ratios too."""
    in_sql = {it.task.name: it.times_ms("PostGIS", "servers_ms") for it in rows}
    headings = ["servers", "client", "to PostGIS"]
    if any(len(it.servers) > 1 for it in rows):
        headings += ["previous", "its client", "servers to", "range", "client to"]

    def line(name: str, cells: list[str]) -> None:
        print(f"{name:<40}", *(it.rjust(10) for it in cells[: len(headings)]), flush=True)

    print()
    line("ms of CPU time for a call", headings)
    for row in rows:
        servers, client, previous, its_client = (
            row.times_ms(name, field)
            for name in (row.servers[0].name, "previous")
            for field in ("servers_ms", "client_ms")
        )
        to_sql, to_previous = ratios(servers, in_sql[row.task.name]), ratios(servers, previous)
        spread = f"{min(to_previous):.2f}-{max(to_previous):.2f}" if to_previous else "-"
        cells = map(median, (servers, client, to_sql, previous, its_client, to_previous))
        line(
            f"{row.task.name}, {row.interface}",
            [*cells, spread, median(ratios(client, its_client))],
        )
    print_exports(rows)


def print_exports(rows: list[Row]) -> None:
    exports = {
        it.task.name.split()[-1]: it
        for it in rows
        if it.task.name.startswith("export") and it.interface == "command"
    }
    if ndjson := exports.pop("ndjson", None):
        for form, row in exports.items():
            for name in (it.name for it in row.servers):
                share = ratios(row.times_ms(name, "client_ms"), ndjson.times_ms(name, "client_ms"))
                print(f"{name}: the command's export as {form} takes {median(share)} of ndjson's")


def print_memory(clusters: list[Cluster], when: str) -> None:
    for cluster in clusters:
        statuses = "".join(Path(f"/proc/{it}/status").read_text() for it in cluster.pids())
        parts = []
        for field, name in MEMORY_FIELDS.items():
            kib = statistics.mean(map(int, re.findall(rf"{field}:\s*(\d+)", statuses)))
            parts.append(f"{kib * 1024 / 1e6:.0f} {name}")
        print(f"{cluster.name}: MB of a node {when}: {', '.join(parts)}", flush=True)
