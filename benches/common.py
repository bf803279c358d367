"""What the benchmark scripts share."""

import argparse
import contextlib
import os
import pathlib
from collections.abc import Iterable

ROOT = pathlib.Path(__file__).resolve().parent.parent
TICKS = os.sysconf("SC_CLK_TCK")


def add_binary_option(options: argparse.ArgumentParser) -> None:
    """Adds --binary, which is the build that is shipped unless another is named."""

    def existing(path: str) -> str:
        if not pathlib.Path(path).is_file():
            build = "cargo build --profile dist -p anchorhold"
            raise argparse.ArgumentTypeError(f"{path} does not exist; run `{build}`")
        return path

    options.add_argument(
        "--binary",
        type=existing,
        default=str(ROOT / "target/dist/anchorhold"),
        help="the anchorhold to measure (default: %(default)s)",
    )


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
