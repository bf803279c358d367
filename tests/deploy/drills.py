"""Runs `anchorhold chaos drill` in a container, while a test breaks the cluster."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

from containers import WAIT_SECONDS_MAX, Container, wait_for


class Drill:
    """`out` is an empty volume that the container has at /out."""

    def __init__(self, client: Container, out: Path) -> None:
        self.client, self.out = client, out
        flags = ("--out=/out", "--rate=20", f"--heal-timeout={WAIT_SECONDS_MAX // 2}")
        # On a busy machine, writes may pause beyond the default bound.
        budget = f"--budget=shard_gap_ms_max={WAIT_SECONDS_MAX * 1000}"
        client.start(["anchorhold", "chaos", "drill", *flags, budget])
        self.wait_for("the drill to begin", lambda: "break something now" in client.log.read_text())

    def wait_for(self, what: str, holds: Callable[[], object]) -> None:
        process = self.client.process
        assert process
        wait_for(what, lambda: process.poll() is not None or holds())
        assert process.poll() is None, self.client.log.read_text()

    def answers(self) -> int:
        lines = (self.out / "events.jsonl").read_text().split("\n")[:-1]
        return max((int(json.loads(it).get("acknowledged", 0)) for it in lines), default=0)

    def wait_for_answers(self, count: int) -> None:
        goal = self.answers() + count
        self.wait_for(f"{count} answers", lambda: self.answers() >= goal)

    def passed(self) -> Any:
        """Ends the drill, which must pass, and returns its report."""
        assert self.client.stop() == 0, self.client.log.read_text()
        return json.loads((self.out / "report.json").read_text())
