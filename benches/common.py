"""What the benchmark scripts share."""

import argparse
import contextlib
import os
import pathlib
import socket
import statistics
import sys
from collections.abc import Callable, Iterable
from typing import NamedTuple

ROOT = pathlib.Path(__file__).resolve().parent.parent
TICKS = os.sysconf("SC_CLK_TCK")


def add_binary_option(options: argparse.ArgumentParser) -> None:
    """Adds --binary, which is the build that is shipped unless another is named."""

    def existing(path: str) -> str:
        if not pathlib.Path(path).is_file():
            raise argparse.ArgumentTypeError(f"{path} does not exist; run `cargo xtask optimize`")
        return path

    options.add_argument(
        "--binary",
        type=existing,
        default=str(ROOT / "target/optimized/anchorhold"),
        help="the anchorhold to measure (default: %(default)s)",
    )


def add_previous_binary_option(options: argparse.ArgumentParser) -> None:
    """Adds --previous-binary, whose rows are named "previous"."""

    def existing(path: str) -> str:
        if not pathlib.Path(path).is_file():
            raise argparse.ArgumentTypeError(f"{path} does not exist")
        return path

    options.add_argument(
        "--previous-binary", type=existing, help="another release, to measure in the same rounds"
    )


def binaries(options: argparse.Namespace) -> dict[str, str]:
    """The binaries to compare, by the name of their rows."""
    previous = {"previous": options.previous_binary} if options.previous_binary else {}
    return {"Anchorhold": options.binary, **previous}


def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


def cpu_s(pids: Iterable[int]) -> float:
    """Processor time that these processes and their ended children have used, in seconds."""
    used = 0
    for pid in pids:
        with contextlib.suppress(OSError):
            fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
            used += sum(int(field) for field in fields[11:15])
    return used / TICKS


def cpu_us_per_operation(
    before_s: Iterable[float], after_s: Iterable[float], operations: int
) -> tuple[float, float]:
    """Of all nodes together and of the busiest one, from two readings of each node."""
    used_s = [after - before for before, after in zip(before_s, after_s, strict=True)]
    return sum(used_s) / operations * 1e6, max(used_s) / operations * 1e6


class Case(NamedTuple):
    """A row of a comparison. `measure` runs one round, and returns a value for each column."""

    name: str
    clients: int
    measure: Callable[[], dict[str, float]]


def compare(cases: list[Case], rounds: int) -> None:
    """Runs the cases in turns. Prints each column's median, and the range of the CPU time."""
    measured: list[list[dict[str, float]]] = [[] for _ in cases]
    for number in range(rounds):
        for case, rows in zip(cases, measured, strict=True):
            rows.append(case.measure())
        print(f"round {number + 1} of {rounds} done", file=sys.stderr, flush=True)
    columns = {name: max(10, len(name)) for rows in measured for row in rows for name in row}
    headings = (name.rjust(width) for name, width in columns.items())
    print(f"{'store':<30}clients", *headings, "cpu_us_range", sep="  ")
    for case, rows in zip(cases, measured, strict=True):
        cells = [f"{case.name:<30}{case.clients:>7}"]
        for name, width in columns.items():
            values = [row[name] for row in rows if name in row]
            cells.append((f"{statistics.median(values):.2f}" if values else "-").rjust(width))
        cpu_us = [row["cpu_us"] for row in rows]
        print(*cells, f"{min(cpu_us):.0f} to {max(cpu_us):.0f}", sep="  ", flush=True)
