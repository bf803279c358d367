#!/usr/bin/env python3
"""Record what a release stored and offered, for the compatibility tests.

usage: record.py BINARY PROTO_DIR OUT_DIR

BINARY and PROTO_DIR are the release's; `buf` and `zstd` must be on the PATH, and
ANCHORHOLD_ALIKED_WEIGHTS must name the weights. The release's Python SDK and Pillow must be
installed, and ANCHORHOLD_DEVICE_LIBRARY must name its device library. Writes into OUT_DIR:

  data.tar.zst      data directories of two paired regions, the account's keys, its export, a
                    continuous backup, a rendered photo that its landmark maps localize, a
                    device's store and a recorded session
  descriptor.binpb  the protos, for `buf breaking`
  commands.txt      every command with its flags
  config.toml       every setting with its default
"""

import base64
import json
import random
import re
import signal
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

# The recorded release's SDK, which is not installed where this file's types are checked.
import anchorhold  # type: ignore[import-not-found, unused-ignore]

# a0 is decommissioned, so that its replicas move to a1.
SOUTH = ["d1", "e1", "f1"]
NODES = ["a0", "b1", "c1", "a1", *SOUTH]
KEPT = ["a1", "b1", "c1", *SOUTH]
OTHER_FILES = ["api.key", "reader.key", "anchors.ndjson", "maps", "backups", "query.png"]
DEVICE_FILES = ["device", "session.json"]
ADMIN_KEY = "aha_" + "0" * 64
RADIO_TAG = "radio:wifi:a4:2b:b0:11:22:33"
WAIT_SECONDS_MAX = 120


def free_address() -> str:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{listener.getsockname()[1]}"


def wait_for(what: str, is_true: Callable[[], bool]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while time.monotonic() < deadline:
        try:
            if is_true():
                return
        except subprocess.CalledProcessError:
            pass
        time.sleep(0.2)
    raise TimeoutError(what)


class Cluster:
    """Nodes that advertise `NAME.invalid`, so that no real address stays in their data."""

    def __init__(self, binary: str, root: Path) -> None:
        self.binary = binary
        self.root = root
        self.api_key = ""
        self.clients = {name: free_address() for name in NODES}
        self.peers = {name: free_address() for name in NODES}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        (root / "admin.key").write_text(ADMIN_KEY)
        hosts = {**self.peers, "f0": self.peers["f1"]}
        dial = "".join(f'"{name}.invalid:6481" = "{at}"\n' for name, at in hosts.items())
        (root / "node.toml").write_text(
            f"[peer_dial]\n{dial}[consensus]\nsnapshot_entries = 25\nsnapshot_entries_kept = 5\n"
        )

    def start(self, name: str, host: str | None = None) -> None:
        """Starts a node that advertises `HOST.invalid`, by default with its own name."""
        seed = next(iter(self.processes), None)
        first = f"--join={seed}.invalid:6481" if seed else "--bootstrap=release"
        command = [
            *(self.binary, "start", first, "--exit-with-stdin", "--log-filter=error"),
            *("--config=node.toml", "--admin-key-file=admin.key"),
            *(f"--data-dir={name}", f"--zone={name[0]}", f"--http-address={free_address()}"),
            *(f"--client-address={self.clients[name]}", f"--peer-address={self.peers[name]}"),
            f"--region={'south' if name in SOUTH else 'local'}",
            f"--peer-advertised={host or name}.invalid:6481",
            f"--client-advertised={self.clients[name]}",
        ]
        self.processes[name] = subprocess.Popen(command, cwd=self.root, stdin=subprocess.PIPE)
        count = len(self.processes)
        wait_for(f"{name} is up", lambda: self.run("node", "list").count('"up"') == count)

    def stop(self, name: str, how: signal.Signals) -> None:
        process = self.processes.pop(name)
        process.send_signal(how)
        process.wait()

    def environment(self) -> dict[str, str]:
        environment = {
            "ANCHORHOLD_ENDPOINTS": ",".join(self.clients[name] for name in self.processes),
            "ANCHORHOLD_ADMIN_KEY": ADMIN_KEY,
        }
        if self.api_key:
            environment["ANCHORHOLD_API_KEY"] = self.api_key
        return environment

    def run(self, *arguments: str) -> str:
        command = [self.binary, *arguments, "-o", "json"]
        return subprocess.check_output(command, cwd=self.root, env=self.environment(), text=True)

    def json(self, *arguments: str) -> Any:
        return json.loads(self.run(*arguments))

    def call(self, method: str, request: dict[str, Any]) -> Any:
        """Calls the JSON API, for what the commands do not offer."""
        url = f"http://{self.clients['b1']}/anchorhold.v1.{method}"
        headers = {"authorization": f"Bearer {self.api_key}", "content-type": "application/json"}
        post = urllib.request.Request(url, json.dumps(request).encode(), headers)
        with urllib.request.urlopen(post, timeout=WAIT_SECONDS_MAX) as response:
            return json.load(response)


def write_anchors(cluster: Cluster, rng: random.Random, count: int) -> None:
    """Creates anchors one by one; updates some, deletes some and gives some a feature map."""
    for number in range(count):
        if number % 5 == 4:
            pose = ["--space=7", *(f"--{axis}={rng.uniform(-50, 50)}" for axis in "xyz")]
        else:
            pose = [f"--lat={rng.uniform(-80, 80)}", f"--lon={rng.uniform(-180, 180)}"]
            pose.append(f"--height={rng.uniform(0, 900)}")
        fields = [f"--property=name=Tür {number}", f"--tag=t{number % 3}", "--creator=phone"]
        if number % 4 == 0:
            fields.append(f"--alias=door/{rng.getrandbits(32):08x}")
        if number % 6 == 0:
            fields.append(f"--tag={RADIO_TAG}")
        if number % 2:
            fields += ["--quality=0.75", "--horizontal-accuracy=1.5", "--vertical-accuracy=3"]
            fields += ["--orientation=[0,0.6,0,0.8]", "--expire-time=2120-01-01T00:00:00Z"]
        anchor = cluster.json("anchor", "put", *pose, *fields)["id"]
        if number % 7 == 1:
            cluster.run("anchor", "put", f"--id={anchor}", "--property=state=updated")
        if number % 11 == 2:
            cluster.run("anchor", "rm", anchor)
        elif number % 9 == 3:
            # Short maps stay in their row, long ones get a file.
            content = rng.randbytes(100) * rng.choice([1, 1_000])
            (cluster.root / "map.bin").write_bytes(content)
            cluster.run("anchor", "map", "put", anchor, "map.bin", "--format=test/1")


def write_landmark_map(cluster: Cluster) -> None:
    """Gives the anchor `alias:room` a map of the scene that the demo has rendered."""
    anchor = cluster.json("anchor", "put", "--lat=47", "--lon=8", "--alias=room")["id"]
    scene = ["--model=demo/scene/sparse", "--images=demo/scene/images"]
    cluster.run("anchor", "map", "build", anchor, *scene, "--landmarks=300", "--no-floor")
    (cluster.root / "demo/scene/queries/query-1.png").rename(cluster.root / "query.png")


def transform(described: dict[str, list[float]]) -> dict[str, dict[str, float]]:
    return {key: dict(zip("xyzw", values, strict=False)) for key, values in described.items()}


def write_private_anchors(cluster: Cluster) -> None:
    """Hosts `alias:hall` with a map of two parts, links two notes to it, and blocks a subject."""
    scene = cluster.root / "demo/scene"
    session = json.loads((scene / "frames.json").read_text())["host"]
    frames = [
        {
            "camera": frame["camera"],
            "trackingFromCamera": transform(frame["tracking_from_camera"]),
            "pixels": base64.b64encode((scene / frame["file"]).read_bytes()).decode(),
        }
        # Two frames keep the map, and so the recording, small.
        for frame in session["frames"][2:5:2]
    ]
    pose = {"geo": {"latitudeDeg": 46, "longitudeDeg": 7}}
    request = {
        "anchor": {"alias": "hall", "pose": pose},
        "frames": frames,
        "trackingFromAnchor": transform(session["tracking_from_anchor"]),
    }
    hosted = cluster.call("LocalizationService/HostAnchor", request)
    if len(hosted["summary"]["descriptorKinds"]) != 2:
        sys.exit("the map has no second part: set ANCHORHOLD_ALIKED_WEIGHTS")
    links = [{"anchorId": hosted["anchor"]["id"], "xM": 1.5}]
    for alias, audience in [("diary", ["creator"]), ("menu", ["creator", "group:family"])]:
        note = {"alias": alias, "pose": pose, "creator": "ann", "audience": audience}
        cluster.call("AnchorService/CreateAnchor", {"anchor": {**note, "links": links}})
    cluster.run("subject", "block", "mallory", "--for=365d")


def write_device_files(cluster: Cluster) -> None:
    """Downloads `alias:hall` and its notes into a device's store, and records a session there."""
    store = anchorhold.FolderStore(cluster.root / "device")
    with (
        anchorhold.Client(cluster.clients["b1"], api_key=cluster.api_key) as client,
        anchorhold.Device(client, mode="local", store=store) as device,
    ):
        device.download(anchors=["alias:hall"])

    def pose(described: Any) -> anchorhold.Transform:
        orientation = anchorhold.Quaternion(*described["orientation"])
        return anchorhold.Transform(position=tuple(described["position"]), orientation=orientation)

    scene = cluster.root / "demo/scene"
    session = json.loads((scene / "frames.json").read_text())["host"]
    capture = anchorhold.Capture(pose(session["tracking_from_anchor"]))
    for frame in session["frames"]:
        camera, pixels = anchorhold.Camera(**frame["camera"]), (scene / frame["file"]).read_bytes()
        capture.add(anchorhold.Frame(camera, pose(frame["tracking_from_camera"]), pixels))
    (cluster.root / "session.json").write_text(capture.record())
    cluster.run("localize", "--session=session.json")


def follow_until_increment(cluster: Cluster) -> None:
    """Adds what was written since the full backup to it."""
    command = [cluster.binary, "backup", "follow", "backups", "--interval=1s"]
    with subprocess.Popen(command, cwd=cluster.root, env=cluster.environment()) as follow:
        try:
            wait_for(
                "an increment",
                lambda: cluster.json("backup", "verify", "backups")["increments"] > 0,
            )
        finally:
            follow.terminate()


def record_data(cluster: Cluster) -> None:
    rng = random.Random(1)
    demo = [cluster.binary, "demo", "--once", "--data-dir=demo"]
    subprocess.run(demo, cwd=cluster.root, check=True, capture_output=True)
    for name in NODES[:3]:
        cluster.start(name)
    cluster.api_key = cluster.json("account", "create", "app", "--shards=2")["api_key"]
    (cluster.root / "api.key").write_text(cluster.api_key)
    write_anchors(cluster, rng, 120)
    largest = max(cluster.json("shard", "list", "--account=1"), key=lambda one: one["anchors"])
    cluster.run("shard", "split", str(largest["shard_id"]))
    cluster.start("a1")
    cluster.run("node", "decommission", "n1", "--wait")
    cluster.stop("a0", signal.SIGTERM)
    # f1 moves, so that its directory remembers two addresses.
    cluster.start("f1", host="f0")
    cluster.stop("f1", signal.SIGTERM)
    for name in reversed(SOUTH):
        cluster.start(name)
    cluster.run("region", "pair", "local", "south", "--wait")
    reader = cluster.json("account", "key", "create", "app", "--name=kiosk", "--role=reader")
    (cluster.root / "reader.key").write_text(reader["api_key"])
    cluster.run("account", "quota", "set", "app", "--anchors=5000")
    write_landmark_map(cluster)
    write_private_anchors(cluster)
    write_anchors(cluster, rng, 150)
    write_device_files(cluster)
    # The full backup has the anchor, and only its increment has the erasure.
    cluster.run("anchor", "put", "--lat=45", "--lon=6", "--alias=erased", "--creator=erin")
    cluster.run("backup", "create", "backups")
    cluster.run("subject", "erase", "erin", "--yes")
    # A second erasure keeps the record of the first.
    cluster.run("anchor", "put", "--lat=45", "--lon=6", "--creator=erin")
    cluster.run("subject", "erase", "erin", "--yes")
    cluster.stop("c1", signal.SIGKILL)
    write_anchors(cluster, rng, 15)
    cluster.run("export", "anchors.ndjson", "--feature-maps=maps")
    follow_until_increment(cluster)
    for name in list(cluster.processes):
        cluster.stop(name, signal.SIGTERM)


def commands(binary: str, path: list[str]) -> list[str]:
    """One line per command: its words, then its long flags."""
    text = subprocess.check_output([binary, *path, "-h"], text=True)
    flags = re.findall(r"^ {2,6}(?:-\w, )?(--[a-z0-9-]+)\s", text, re.MULTILINE)
    lines = [" ".join([*path, *sorted(set(flags))])]
    listed = "\n".join(re.findall(r"(?ms)^(?:\w+ c|C)ommands:\n(.*?)\n\n", text))
    for name in re.findall(r"^  ([a-z][a-z-]*)", listed, re.MULTILINE):
        if name != "help":
            lines += commands(binary, [*path, name])
    return lines


def packed(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Leaves out the owner, and the ballast: 128 MiB of zeros that a node writes again."""
    if member.name.endswith("/ballast"):
        return None
    member.uid = member.gid = 0
    member.uname = member.gname = ""
    return member


def main() -> None:
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    binary, protos, out = (Path(argument).resolve() for argument in sys.argv[1:])
    out.mkdir(parents=True, exist_ok=True)
    descriptor = out / "descriptor.binpb"
    subprocess.check_call(["buf", "build", "--exclude-source-info", "-o", descriptor], cwd=protos)
    (out / "commands.txt").write_text("\n".join(commands(str(binary), [])) + "\n")
    settings = subprocess.check_output([binary, "start", "--print-config"], env={})
    (out / "config.toml").write_bytes(settings)
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(str(binary), Path(directory))
        try:
            record_data(cluster)
        finally:
            for name in list(cluster.processes):
                cluster.stop(name, signal.SIGKILL)
        tar = cluster.root / "data.tar"
        with tarfile.open(tar, "w") as archive:
            for name in [*KEPT, *OTHER_FILES, *DEVICE_FILES]:
                archive.add(cluster.root / name, name, filter=packed)
        # A window of 64 MiB spans several nodes, so what their replicas share is stored once.
        subprocess.check_call(["zstd", "-qf", "-19", "--long=26", tar, "-o", out / "data.tar.zst"])


if __name__ == "__main__":
    main()
