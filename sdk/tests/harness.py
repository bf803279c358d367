"""What the tests of all SDKs share: a TLS cluster, a filmed wall, and a driver for each SDK.

`.ci/check-clients` installs each package in a project below $SDK_PROJECTS, with a driver. A driver
reads one command a line as JSON, calls its SDK, and answers with a line.
"""

import functools
import json
import os
import subprocess
import sys
import zlib
from pathlib import Path

import numpy as np

import cluster

ROOT = Path(__file__).resolve().parents[2]
PROJECTS = Path(os.environ["SDK_PROJECTS"])
DRIVERS = {
    "python": [sys.executable, "python/driver.py"],
    "asyncio": [sys.executable, "python/driver.py", "asyncio"],
    "typescript": ["node", "node/driver.mjs"],
    "csharp": ["dotnet", "dotnet/out/Driver.dll"],
}
HAS_MONO = (PROJECTS / "old-handler").exists()
# Mono with the HTTP handler that Unity has on Windows and with IL2CPP: see dotnet/OldHandler.cs.
MONO_OLD_HANDLER = ["env", "MONO_PATH=old-handler", "mono"]
if HAS_MONO:
    DRIVERS["csharp-mono"] = ["mono", "dotnet/mono/Driver.dll"]
    DRIVERS["csharp-mono-old"] = [*MONO_OLD_HANDLER, "dotnet/mono/Driver.dll", "old-handler"]
if (PROJECTS / "node/oldest-node").exists():
    DRIVERS["typescript-oldest"] = ["node/oldest-node", "node/driver.mjs"]
# In the short tier, Mono with its usual handler runs only the cases of the runtime and the device.
RUNTIMES = [name for name in DRIVERS if cluster.IS_LONG or name != "csharp-mono"]
WIDTH, HEIGHT, FOCAL_PX, CENTER_PX = 320, 240, (280.0, 284.0), (157.0, 123.0)


@functools.cache
def demo():
    # So that a few frames at once overload a node.
    return cluster.Cluster("--set", "limits.localize_queue_max=1")


def in_tier(test_id: str, repetitions: list) -> list:
    """All repetitions of a costly test in the long tier, and else one, which differs by test."""
    if cluster.IS_LONG:
        return repetitions
    return [repetitions[zlib.crc32(test_id.encode()) % len(repetitions)]]


def urls():
    return [f"https://{address}" for address in demo().endpoints.values()]


def environment():
    """As after the demo's `export` lines."""
    added = {"ANCHORHOLD_ENDPOINTS": ",".join(urls()), "NODE_EXTRA_CA_CERTS": demo().ca_file}
    if library := cluster.DEVICE_LIBRARY:
        added |= {"ANCHORHOLD_DEVICE_LIBRARY": library, "LD_LIBRARY_PATH": os.path.dirname(library)}
    return demo().environment() | added


class Refused(Exception):
    """The SDK has raised its error, with this reason."""


class Driver:
    def __init__(self, name, program=None, **variables):
        self.name = name
        self.process = subprocess.Popen(
            program or DRIVERS[name],
            cwd=PROJECTS,
            env=environment() | variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def __call__(self, command, **arguments):
        print(json.dumps({"command": command, **arguments}), file=self.process.stdin, flush=True)
        line = self.process.stdout.readline()
        assert line, f"the driver of {self.name} has ended"
        answer = json.loads(line)
        if "error" in answer:
            raise Refused(answer["error"])
        return answer["result"]

    def connect(self, tokens=None, endpoints=None, timeout_s=120, **options):
        """The client's token function returns `tokens` in turn, and then the last one."""
        tokens, endpoints = tokens or [demo().api_key], ",".join(endpoints or urls())
        self("connect", tokens=tokens, endpoints=endpoints, timeoutS=timeout_s, **options)

    def close(self):
        self.process.kill()
        self.process.communicate()


def rigid(position, *turns):
    """A 4 x 4 pose, turned by (axis, degrees) about its own axes, one after the other."""
    pose = np.eye(4)
    pose[:3, 3] = position
    for axis, degrees in turns:
        turn, a, b = np.eye(4), ("xyz".index(axis) + 1) % 3, ("xyz".index(axis) + 2) % 3
        turn[a, a] = turn[b, b] = np.cos(np.radians(degrees))
        turn[b, a] = np.sin(np.radians(degrees))
        turn[a, b] = -turn[b, a]
        pose = pose @ turn
    return pose


# Poses here have WebXR's axes. The wall is the plane z = 0.
ANCHOR = rigid((0.3, -0.2, 0.45), ("y", 35), ("x", 20), ("z", -10))
# The tracking frames of two AR sessions, from the wall's frame.
HOSTING = rigid((1.0, 0.2, -2.0), ("y", 50))
RESOLVING = rigid((-3.0, -0.4, 0.7), ("y", -110))


def in_axes(name, pose):
    """A pose in the axes of an SDK, or back: Unity's z points the other way."""
    mirror = np.diag([1, 1, -1 if name.startswith("csharp") else 1, 1])
    return mirror @ pose @ mirror


def to_numbers(pose):
    """x, y, z, and a quaternion as x, y, z, w. Not for half turns."""
    w = np.sqrt(np.trace(pose)) / 2
    axis = (pose - pose.T)[[2, 0, 1], [1, 2, 0]] / (4 * w)
    return [float(it) for it in (*pose[:3, 3], *axis, w)]


def from_numbers(numbers):
    pose, (x, y, z, w) = rigid(numbers[:3]), numbers[3:]
    cross = np.array([[0, -z, y], [z, 0, -x], [-y, x, 0]])
    pose[:3, :3] += 2 * w * cross + 2 * cross @ cross
    return pose


def film(wall_from_camera):
    """The gray image of a wall with random blobs of three sizes."""
    u, v = np.meshgrid(np.arange(WIDTH) + 0.5, np.arange(HEIGHT) + 0.5)
    right, down = (u - CENTER_PX[0]) / FOCAL_PX[0], (v - CENTER_PX[1]) / FOCAL_PX[1]
    rays = np.stack([right, -down, -np.ones_like(u)], axis=-1) @ wall_from_camera[:3, :3].T
    eye = wall_from_camera[:3, 3]
    points = (eye - rays * eye[2] / rays[..., 2:])[..., :2]
    image, random = np.zeros_like(u), np.random.default_rng(1)
    for cell_m in (0.035, 0.08, 0.2):
        grid = random.uniform(-1, 1, (512, 512))
        cell, part = np.divmod(points / cell_m, 1)
        part = part * part * (3 - 2 * part)
        for corner in ([0, 0], [0, 1], [1, 0], [1, 1]):
            x, y = np.moveaxis((cell.astype(int) + corner) % 512, -1, 0)
            image += grid[x, y] * np.where(corner, part, 1 - part).prod(axis=-1)
    return np.clip(128 + 70 * image, 0, 255).astype(np.uint8)


@functools.cache
def write_captures():
    """Writes capture.json into each project: two sessions at the wall, in its SDK's axes."""

    def frame(name, session, degrees):
        turns = ("y", degrees), ("x", -5 - degrees / 5)
        camera = rigid((0, 0, 0), *turns) @ rigid((0, 0, 1.5), ("z", 4))
        path = PROJECTS / f"{degrees}.gray"
        path.write_bytes(film(camera).tobytes())
        return {"path": str(path), "pose": to_numbers(in_axes(name, session @ camera))}

    for name, project in [("python", "python"), ("typescript", "node"), ("csharp", "dotnet")]:
        capture = {
            "camera": [WIDTH, HEIGHT, *FOCAL_PX, *CENTER_PX],
            "frames": [frame(name, HOSTING, degrees) for degrees in (-15, -5, 5, 15)],
            "placed": to_numbers(in_axes(name, HOSTING @ ANCHOR)),
            "later": frame(name, RESOLVING, 8),
        }
        (PROJECTS / project / "capture.json").write_text(json.dumps(capture))
