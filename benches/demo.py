"""A demo cluster in a temporary directory, for the benchmarks."""

import contextlib
import http.client
import json
import os
import pathlib
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from typing import Any

from common import cpu_s


class Demo:
    """Three nodes, and the binary whose commands talk to them."""

    def __init__(self, binary: str, directory: pathlib.Path) -> None:
        self.binary, self.directory = binary, directory
        self.data = directory / "cluster"
        self.connection: http.client.HTTPConnection | None = None

    def run(self, *arguments: str, key: str | None = None) -> Any:
        """Runs a command, with an account's key if one is given, and returns its JSON."""
        environment = {**os.environ, **({"ANCHORHOLD_API_KEY": key} if key else {})}
        command = [self.binary, *arguments, "--demo", str(self.data), "-o", "json"]
        ran = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        if ran.returncode != 0:
            sys.exit(f"{' '.join(arguments)}: {ran.stderr}")
        return json.loads(ran.stdout)

    def call(self, method: str, request: object, key: str) -> Any:
        """Calls the first node by JSON, on one connection, and waits out a token's rate limit."""
        if self.connection is None:
            node = self.run("node", "list")[0]
            self.connection = http.client.HTTPConnection(node["client_address"])
        headers = {"authorization": f"Bearer {key}", "content-type": "application/json"}
        path = f"/anchorhold.v1.{method}"
        while True:
            self.connection.request("POST", path, json.dumps(request), headers)
            response = self.connection.getresponse()
            body = json.load(response)
            if response.status == http.client.OK:
                return body
            if body.get("reason") != "RATE_LIMITED":
                sys.exit(f"{method}: {body}")
            time.sleep(1)

    def account(self, name: str) -> str:
        """Creates an account, and returns its key."""
        return str(self.run("account", "create", name)["api_key"])

    def pids(self) -> list[int]:
        """The process id of each node."""
        nodes = json.loads((self.data / "cluster.json").read_text())["nodes"]
        return [node["process"]["pid"] for node in nodes]

    def cpu_s(self) -> float:
        """The CPU time that all nodes have used."""
        return cpu_s(self.pids())


@contextlib.contextmanager
def demo(
    binary: str, *flags: str, nodes_binary: str | None = None, directory: pathlib.Path | None = None
) -> Iterator[Demo]:
    """Runs a demo with one anchor, on `nodes_binary` if that is given.

    With a `directory`, the data stays there, and the next demo resumes it.
    """
    with tempfile.TemporaryDirectory(prefix="anchorhold-bench-") as name:
        cluster = Demo(binary, directory or pathlib.Path(name))
        anchors, log = cluster.directory / "one.csv", cluster.directory / "demo.log"
        anchors.write_text("latitude,longitude\n47.0,8.0\n")
        command = [nodes_binary or binary, "demo", *flags]
        command += ["--data-dir", str(cluster.data), "--anchors", str(anchors)]
        with log.open("w") as output:
            process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=output, stderr=output
            )
        try:
            while "Ctrl-C ends" not in log.read_text():
                if process.poll() is not None:
                    sys.exit(log.read_text())
                time.sleep(0.2)
            yield cluster
        finally:
            process.terminate()
            process.wait()
