"""Runs the backends with concurrent callers while zones fail. `.ci/check-backends` builds them."""

import contextlib
import json
import os
import random
import re
import select
import signal
import socket
import socketserver
import subprocess
import sys
import tempfile
import textwrap
import threading
import time
import unittest
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
BINARY = os.environ["ANCHORHOLD_BINARY"]
LANGUAGES = os.environ["LANGUAGES"].split()
IS_LONG = bool(os.environ.get("ANCHORHOLD_LONG"))
COMMANDS = {
    "python": [sys.executable, "backend.py"],
    "node": ["node", "dist/backend.js"],
    "go": ["./backend"],
}
# No test may reach a cluster or a proxy that the caller's environment names.
ENVIRONMENT = {
    name: value
    for name, value in os.environ.items()
    if not re.search("^ANCHORHOLD_|^AUTHORITY$|_PROXY$", name.upper())
}
CALLERS = 4
ROUNDS_PER_FAULT = 4
TIMEOUT_S = 90


def wait_until(what: str, is_done: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not is_done():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.2)


@contextlib.contextmanager
def running(command: list[str], **options: Any) -> Iterator[subprocess.Popen[str]]:
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, **options) as process:
        try:
            yield process
        finally:
            process.terminate()
            process.wait()


class Demo:
    def __init__(self, stack: contextlib.ExitStack) -> None:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.data_dir = root / "demo"
        (root / "anchors.csv").write_text("lat,lon\n0,0.000001\n")
        options = ["--tls", f"--data-dir={self.data_dir}", f"--anchors={root}/anchors.csv"]
        command = [BINARY, "demo", *options, "-o", "json"]
        with (root / "demo.log").open("w") as log:
            demo = stack.enter_context(running(command, env=ENVIRONMENT, stderr=log))
        text = ""
        while not text.endswith("\n}\n"):
            line = demo.stdout.readline()
            assert line, (root / "demo.log").read_text()
            text += line
        summary = json.loads(text)
        self.addresses = {node["zone"]: node["client_address"] for node in summary["nodes"]}
        self.credentials = {
            "ANCHORHOLD_CA_FILE": summary["ca_file"],
            "ANCHORHOLD_API_KEY": Path(summary["api_key_file"]).read_text().strip(),
        }

    def run(self, arguments: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        command = [BINARY, *arguments.split(), f"--demo={self.data_dir}"]
        done = subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True)
        assert not check or done.returncode == 0, done.stderr
        return done

    def pid(self, zone: str) -> int | None:
        nodes = json.loads((self.data_dir / "cluster.json").read_text())["nodes"]
        process = next(node.get("process") for node in nodes if node["zone"] == zone)
        return process and process["pid"]

    def is_healthy(self) -> bool:
        return self.run("cluster status --check", check=False).returncode == 0


class Balancer(socketserver.ThreadingTCPServer):
    """Hands connections to the nodes in turn, and never checks them."""

    daemon_threads = True

    def __init__(self, addresses: list[str]) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.addresses, self.turn = addresses, 0
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def finish_request(self, client: socket.socket, _: object) -> None:
        host, port = self.addresses[self.turn % len(self.addresses)].split(":")
        self.turn += 1
        with contextlib.suppress(OSError), socket.create_connection((host, int(port))) as node:
            while True:
                for source in select.select([client, node], [], [])[0]:
                    if not (received := source.recv(1 << 16)):
                        return
                    (node if source is client else client).sendall(received)


class Backend:
    def __init__(self, stack: contextlib.ExitStack, language: str, demo: Demo, to: str) -> None:
        self.name = f"{language}, {'all addresses' if ',' in to else 'balancer'}"
        # Debian 12's grpc-go ignores a retry policy without GRPC_GO_RETRY.
        added = {"ANCHORHOLD_ENDPOINTS": to, "PORT": "0", "GRPC_GO_RETRY": "on"}
        self.process = stack.enter_context(
            running(
                COMMANDS[language],
                cwd=Path(os.environ["BACKENDS"], language),
                env=ENVIRONMENT | demo.credentials | added,
            )
        )
        self.address = next(self.process.stdout).split()[-1]
        self.events: list[tuple[str, float]] = []
        self.call_times_s: list[float] = []
        threading.Thread(target=self.read_events, daemon=True).start()

    def read_events(self) -> None:
        for line in self.process.stdout:
            self.events.append((line.strip(), time.monotonic()))

    def wait_for(self, lines: set[str]) -> None:
        def has_lines() -> bool:
            assert self.process.poll() is None, f"{self.name} has exited"
            return lines <= dict(self.events).keys()

        wait_until(f"{self.name} has its events", has_lines)

    def post(self, path: str, status: int = 200) -> Any:
        start = time.monotonic()
        with contextlib.closing(HTTPConnection(self.address, timeout=TIMEOUT_S)) as connection:
            connection.request("POST", path)
            response = connection.getresponse()
            body = response.read()
        self.call_times_s.append(time.monotonic() - start)
        assert response.status == status, f"{self.name}: {path}: {response.status} {body!r}"
        return json.loads(body) if status == 200 else None


class Backends(unittest.TestCase):
    def setUp(self) -> None:
        stack = self.enterContext(contextlib.ExitStack())
        self.demo = Demo(stack)
        self.backends: list[Backend] = []
        self.balancers: list[Balancer] = []
        # The line that each watch must print for a write, and when the write was acknowledged.
        self.created: dict[str, float] = {}
        addresses = list(self.demo.addresses.values())
        for language in LANGUAGES:
            balancer = stack.enter_context(Balancer(addresses))
            stack.callback(balancer.shutdown)
            self.balancers.append(balancer)
            for endpoints in ",".join(addresses), f"localhost:{balancer.server_address[1]}":
                self.backends.append(Backend(stack, language, self.demo, endpoints))
                self.backends[-1].wait_for({"RESET"})

    def call(self, backend: Backend, fault_done: threading.Event, seed: str) -> None:
        rounds, rng = 0, random.Random(seed)
        while rounds < ROUNDS_PER_FAULT:
            rounds += fault_done.is_set()
            at = f"lat={rng.uniform(-80, 80):f}&lon={rng.uniform(-170, 170):f}"
            anchor_id = backend.post(f"/create?{at}")
            self.created[f"WATCH_EVENT_TYPE_CREATED {anchor_id}"] = time.monotonic()
            self.assertEqual(backend.post(f"/search?{at}"), [anchor_id])
            self.assertEqual(backend.post("/token?user=ada").count("."), 2)
            time.sleep(rng.uniform(0, 0.3 * len(LANGUAGES)))

    @contextlib.contextmanager
    def under_load(self, fault: str) -> Iterator[None]:
        """Calls go on during the block and after it. They and their events must all arrive."""
        earlier, fault_done = set(self.created), threading.Event()
        with ThreadPoolExecutor(CALLERS * len(self.backends)) as pool:
            callers = [
                pool.submit(self.call, backend, fault_done, f"{fault} {number}")
                for number, backend in enumerate(self.backends * CALLERS)
            ]
            time.sleep(0.02)  # So that the fault hits writes in flight.
            try:
                yield
            finally:
                fault_done.set()
            for caller in callers:
                caller.result()
        for backend in self.backends:
            backend.wait_for(lines := self.created.keys() - earlier)
            call_s = max(backend.call_times_s)
            event_s = max(at - self.created[line] for line, at in backend.events if line in lines)
            print(f"{fault}: {backend.name}: slowest call {call_s:.1f} s, event {event_s:.1f} s")
            backend.call_times_s.clear()

    def freeze(self, zone: str) -> None:
        wait_until("the cluster is healthy", self.demo.is_healthy)
        pid = self.demo.pid(zone)
        for balancer in self.balancers:
            balancer.turn = balancer.addresses.index(self.demo.addresses[zone])
        try:
            with self.under_load(f"freeze {zone}"):
                os.kill(pid, signal.SIGSTOP)
        finally:
            os.kill(pid, signal.SIGCONT)

    def kill(self, zone: str) -> None:
        wait_until("the cluster is healthy", self.demo.is_healthy)
        with self.under_load(f"kill {zone}"):
            self.demo.run(f"zone kill {zone}")
        with self.under_load(f"start {zone}"):
            self.demo.run(f"zone start {zone}")

    def restart(self, zone: str) -> None:
        wait_until("the cluster is healthy", self.demo.is_healthy)
        pid = self.demo.pid(zone)
        with self.under_load(f"restart {zone}"):
            os.kill(pid, signal.SIGTERM)
            wait_until("the node has stopped", lambda: self.demo.pid(zone) != pid)
            self.demo.run(f"zone start {zone}")

    def test_no_call_is_lost_no_write_doubled_and_no_event_missed(self) -> None:
        for backend in self.backends:
            backend.post("/create?lat=91&lon=0", status=400)
            backend.post("/create?lat=1", status=400)
        # The connection through a balancer starts at zone a, and each fault moves it to the next.
        for fault, zones in (self.freeze, "a"), (self.kill, "b"), (self.restart, "c"):
            for zone in "abc" if IS_LONG else zones:
                fault(zone)
        stored = json.loads(self.demo.run("anchor list --tag note --limit 100000 -o json").stdout)
        self.assertEqual(len(stored), len(self.created))
        for backend in self.backends:
            lines = [line for line, _ in backend.events]
            self.assertCountEqual(lines, ["RESET", *self.created], backend.name)
        print(f"{len(self.created)} writes")


class Manual(unittest.TestCase):
    def test_the_page_quotes_the_examples(self) -> None:
        page = (HERE / "../../docs/apps/write-a-client.md").read_text()
        files = {"python": "python/backend.py", "ts": "node/backend.ts", "go": "go/backend.go"}
        for language, file in files.items():
            source = (HERE / file).read_text()
            blocks = re.findall(rf"```{language}\n(.*?)```", page, re.DOTALL)
            self.assertTrue(blocks, language)
            for block in blocks:
                forms = [textwrap.indent(block, indent) for indent in ("", "  ", "    ", "\t")]
                self.assertTrue(any(form in source for form in forms), block)
