"""One demo cluster with TLS for all tests that need a real one."""

import atexit
import functools
import json
import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

import anchorhold as ah

BINARY = os.environ.get("ANCHORHOLD_BINARY", "anchorhold")
ARKIT_FLOOR = os.environ.get("ANCHORHOLD_ARKIT_FLOOR")
WALK = os.environ.get("ANCHORHOLD_WALK")
REVISIT = os.environ.get("ANCHORHOLD_REVISIT")
IS_LONG = bool(os.environ.get("ANCHORHOLD_LONG"))
DEVICE_LIBRARY = os.environ.get("ANCHORHOLD_DEVICE_LIBRARY")
DEVICE_MODULE = os.environ.get("ANCHORHOLD_DEVICE_MODULE")
# No test may reach a cluster that the caller's environment names.
for _name in [name for name in os.environ if name.startswith("ANCHORHOLD_")]:
    del os.environ[_name]


class Cluster:
    def __init__(self, *options: str) -> None:
        self._root = Path(tempfile.mkdtemp())
        self.data_dir = self._root / "demo"
        anchors, log = self._root / "anchors.csv", self._root / "demo.log"
        anchors.write_text("lat,lon\n0,0.000001\n")
        arguments = ["--tls", "--data-dir", str(self.data_dir), "--anchors", str(anchors)]
        with log.open("w") as errors:
            self._demo = subprocess.Popen(
                [BINARY, "demo", *arguments, *options, "-o", "json"],
                stdout=subprocess.PIPE,
                stderr=errors,
                text=True,
            )
        atexit.register(self.stop)
        text = ""
        for line in self._demo.stdout or ():
            text += line
            if line == "}\n":
                break
        else:
            raise RuntimeError(f"the demo did not start:\n{log.read_text()}")
        summary = json.loads(text)
        self.endpoints = {node["zone"]: node["client_address"] for node in summary["nodes"]}
        self.http_addresses = {node["zone"]: node["http_address"] for node in summary["nodes"]}
        self.ca_file = summary["ca_file"]
        self.api_key = Path(summary["api_key_file"]).read_text().strip()

    def stop(self) -> None:
        atexit.unregister(self.stop)
        self._demo.terminate()
        self._demo.communicate()
        shutil.rmtree(self._root)

    def command(self, *arguments: str) -> str:
        """Runs a command of the CLI against this cluster."""
        environment = os.environ | {"ANCHORHOLD_DEMO": str(self.data_dir)}
        done = subprocess.run(
            [BINARY, *arguments], env=environment, capture_output=True, text=True, timeout=120
        )
        if done.returncode:
            raise RuntimeError(f"{arguments} failed:\n{done.stderr}")
        return done.stdout

    def client(self, **options: Any) -> ah.Client:
        if "token" not in options:
            options.setdefault("api_key", self.api_key)
        options.setdefault("ca_file", self.ca_file)
        return ah.Client(self.endpoints.values(), **options)

    def environment(self) -> dict[str, str]:
        """For a program that calls `Client()`."""
        return os.environ | {
            "ANCHORHOLD_ENDPOINTS": ",".join(self.endpoints.values()),
            "ANCHORHOLD_API_KEY": self.api_key,
            "ANCHORHOLD_CA_FILE": self.ca_file,
        }


@functools.cache
def shared() -> Cluster:
    return Cluster()
