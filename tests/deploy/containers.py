"""Stands in for a container engine, to run the commands of deploy/ where there is none.

A container is a network namespace with an address and a hosts file, and a chroot into an overlay
of this machine's root with the volumes mounted. The caller must be root in mount, network and PID
namespaces of its own, as `.ci/check-ship` and `.ci/check-platforms` arrange: nothing here reaches
or outlives them.
"""

import json
import os
import shlex
import subprocess
import time
import unittest
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
WAIT_SECONDS_MAX = 480


def run(*command: str | Path, seconds_max: int = WAIT_SECONDS_MAX) -> str:
    """The standard output of a command that must succeed."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=seconds_max)
    assert done.returncode == 0, f"{command}: {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout


def wait_for(what: str, holds: Callable[[], object]) -> None:
    """Polls until `holds` returns something true; an assertion that fails in it counts as false."""
    end, last = time.monotonic() + WAIT_SECONDS_MAX, None
    while time.monotonic() < end:
        try:
            if holds():
                return
        except (AssertionError, OSError) as error:
            last = error
        time.sleep(0.5)
    raise AssertionError(f"timed out waiting for {what}: {last}")


@dataclass
class Image:
    """What the last stage of a Dockerfile says, with the binary under test as the build's."""

    user: str = "0:0"
    workdir: str = "/"
    files: dict[str, Path] = field(default_factory=dict)

    @property
    def binary(self) -> Path:
        return self.files["/usr/local/bin/anchorhold"]

    @staticmethod
    def read() -> "Image":
        text = (ROOT / "deploy/docker/Dockerfile").read_text().replace("\\\n", " ")
        image = Image()
        for line in text.rpartition("\nFROM ")[2].splitlines()[1:]:
            match shlex.split(line, comments=True):
                case ["COPY", "--from=build", "/source/target/optimized/anchorhold", target]:
                    image.files[target] = Path(os.environ["ANCHORHOLD_BINARY"])
                case ["COPY", "--from=build", *_, "/usr/share/doc/anchorhold/"]:
                    pass
                case ["COPY", source, target]:
                    image.files[target] = ROOT / source
                case ["USER", user]:
                    image.user = user
                case ["WORKDIR", directory]:
                    image.workdir = directory
                # The tests replace the entry point, as Compose and Kubernetes do.
                case [] | ["RUN" | "EXPOSE" | "ENTRYPOINT" | "CMD", *_]:
                    pass
                case _:
                    raise AssertionError(f"the tests do not understand: {line}")
        return image


class Engine:
    """A bridge, the names on it, and the volumes. All its files are in memory."""

    def __init__(self) -> None:
        if "ANCHORHOLD_TEST_NAMESPACES" not in os.environ:
            raise unittest.SkipTest("needs the namespaces that .ci/check-ship makes as root")
        run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/run")
        self.directory = Path("/run/engine")
        self.directory.mkdir()
        self.hosts = self.directory / "hosts"
        self.hosts.touch()
        self.addresses = {"localhost": "127.0.0.1"}
        self.containers: list[Container] = []
        self.servers: dict[Path, subprocess.Popen[bytes]] = {}
        self.bridge = f"bridge{time.monotonic_ns() % 10**8}"
        run("ip", "link", "add", self.bridge, "up", "type", "bridge")
        run("ip", "address", "add", "192.0.2.1/24", "dev", self.bridge)

    def volume(self, name: str, owner: str) -> Path:
        path = self.directory / "volumes" / name
        if not path.exists():
            path.mkdir(parents=True)
            run("chown", owner, path)
        return path

    def connect(self, host: str) -> str:
        """Makes a network namespace and points `host` to its address, which no other has had."""
        number = len(self.containers) + 2
        name = f"{self.bridge[-8:]}-{number}"
        run("ip", "netns", "add", name)
        run("ip", "link", "add", name, "type", "veth", "peer", "name", "eth0", "netns", name)
        run("ip", "link", "set", name, "master", self.bridge, "up")
        run("ip", "-n", name, "address", "add", f"192.0.2.{number}/24", "dev", "eth0")
        for device in ("eth0", "lo"):
            run("ip", "-n", name, "link", "set", device, "up")
        self.publish(host, f"192.0.2.{number}")
        return name

    def publish(self, host: str, address: str) -> None:
        self.publish_only({**self.addresses, host: address})

    def publish_only(self, addresses: Mapping[str, str]) -> None:
        self.addresses = dict(addresses)
        # One padded write: a lookup would fail between a truncation and the write.
        with self.hosts.open("r+") as file:
            file.write("".join(f"{ip} {it}\n" for it, ip in addresses.items()).ljust(4000, "\n"))

    def spawn(self, *command: str) -> None:
        """Starts a server outside the containers."""
        path = self.directory / f"{command[0]}.log"
        with path.open("wb") as log:
            self.servers[path] = subprocess.Popen(command, stdout=log, stderr=log)

    def close(self) -> None:
        for process in (*(it.process for it in self.containers), *self.servers.values()):
            if process:
                process.kill()
                process.wait()
        run("ip", "link", "delete", self.bridge)

    def logs(self) -> str:
        logs = [(path.stem, path) for path in self.servers]
        logs += [(it.host, it.log) for it in self.containers if it.process]
        return "".join(f"\n--- {name}\n{path.read_text()[-3000:]}" for name, path in logs)


class Container:
    """`mounts` maps a path in the container to its source, and to whether it is read-only."""

    def __init__(
        self,
        engine: Engine,
        host: str,
        image: Image,
        environment: Mapping[str, str],
        mounts: Mapping[str, tuple[Path, bool]],
        read_only: bool,
    ) -> None:
        self.host, self.image, self.environment = host, image, dict(environment)
        self.network = engine.connect(host)
        self.address = engine.addresses[host]
        self.process: subprocess.Popen[bytes] | None = None
        engine.containers.append(self)
        top = engine.directory / self.network
        self.root, self.log = top / "root", top / "log"
        for name in ("root", "upper", "work"):
            (top / name).mkdir(parents=True)
        layers = f"lowerdir=/,upperdir={top}/upper,workdir={top}/work"
        run("mount", "-t", "overlay", "-o", layers, "overlay", self.root)
        (self.root / "etc/nsswitch.conf").write_text("passwd: files\ngroup: files\nhosts: files\n")
        run("mount", "-t", "proc", "proc", self.root / "proc")
        run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", self.root / "run")
        files = {**image.files, "/etc/hosts": engine.hosts}
        devices = {path: (Path(path), False) for path in ("/dev/null", "/dev/urandom")}
        binds = {**{path: (source, True) for path, source in files.items()}, **devices, **mounts}
        for path, (source, is_read_only) in binds.items():
            target = self.root / path.lstrip("/")
            (target if source.is_dir() else target.parent).mkdir(parents=True, exist_ok=True)
            if not target.exists():
                target.touch()
            run("mount", "-o", "bind,ro" if is_read_only else "bind", source, target)
        (self.root / image.workdir.lstrip("/")).mkdir(parents=True, exist_ok=True)
        if read_only:
            run("mount", "-o", "remount,bind,ro", self.root)

    def enter(self, command: Sequence[str]) -> list[str]:
        variables = [f"{name}={value}" for name, value in self.environment.items()]
        return [
            *("nsenter", f"--net=/run/netns/{self.network}"),
            *("chroot", f"--userspec={self.image.user}", "--groups=", str(self.root)),
            *("/usr/bin/env", "-i", "-C", self.image.workdir, f"PATH={PATH}", *variables, *command),
        ]

    def start(self, command: Sequence[str]) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(self.enter(command), stdout=log, stderr=log)

    def stop(self) -> int:
        """Sends SIGTERM, and returns the exit code."""
        assert self.process
        self.process.terminate()
        return self.process.wait(WAIT_SECONDS_MAX)

    def run(self, *command: str) -> str:
        return run(*self.enter(command))

    def ask(self, *arguments: str) -> Any:
        """The result of an `anchorhold` command in the container."""
        return json.loads(self.run("anchorhold", *arguments, "--output", "json"))


class EngineTest(unittest.TestCase):
    """Gives a test an engine, and prints the containers' logs if it fails."""

    def setUp(self) -> None:
        self.engine = Engine()
        self.addCleanup(self.engine.close)

    def run(self, result: unittest.TestResult | None = None) -> unittest.TestResult | None:
        before = len(result.failures + result.errors) if result else 0
        outcome = super().run(result)
        if result and before < len(result.failures + result.errors) and hasattr(self, "engine"):
            print(self.engine.logs())
        return outcome
