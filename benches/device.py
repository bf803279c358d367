#!/usr/bin/env python3
"""Times the WebAssembly module beside the native device library, on the same calls and in turns.

Usage: benches/device.py LIBRARY MODULE, with $ANCHORHOLD_ARKIT_FLOOR. Needs Pillow and Node.js.
`sdk/device/build` makes both files.
"""

import base64
import ctypes
import gzip
import hashlib
import json
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from PIL import Image

Call = Callable[[bytes], bytes]
ANCHOR_ID = "00000001-02c9-80f0-9d2f-19ae3a70c76f"
ROUNDS = 3
# Reads messages after their lengths, and writes the replies alike.
NODE_SCRIPT = """
const fs = require("node:fs");
const module = new WebAssembly.Module(fs.readFileSync(process.argv[1]));
const abi = new WebAssembly.Instance(module).exports, handle = abi.ah_new();
const [size, view] = [new Uint32Array(1), (at, n) => new Uint8Array(abi.memory.buffer, at, n)];
while (fs.readSync(0, size)) {
  const input = view(abi.ah_input(handle, size[0]), size[0]);
  for (let at = 0; at < size[0]; ) at += fs.readSync(0, input.subarray(at));
  size[0] = abi.ah_call(handle);
  for (const part of [size, view(abi.ah_output(handle), size[0])]) fs.writeFileSync(1, part);
}
"""


def native(path: str) -> Call:
    library = ctypes.CDLL(os.path.abspath(path))
    library.ah_input.restype = library.ah_output.restype = ctypes.c_void_p
    handle = library.ah_new()

    def call(message: bytes) -> bytes:
        ctypes.memmove(library.ah_input(handle, len(message)), message, len(message))
        length = library.ah_call(handle)
        return ctypes.string_at(library.ah_output(handle), length)

    return call


def start_node(path: str) -> subprocess.Popen[bytes]:
    """It ends with its input."""
    pipe = subprocess.PIPE
    return subprocess.Popen(["node", "-e", NODE_SCRIPT, path], stdin=pipe, stdout=pipe)


def webassembly(node: subprocess.Popen[bytes]) -> Call:
    def call(message: bytes) -> bytes:
        assert node.stdin and node.stdout
        node.stdin.write(len(message).to_bytes(4, "little") + message)
        node.stdin.flush()
        reply: bytes = node.stdout.read(int.from_bytes(node.stdout.read(4), "little"))
        return reply

    return call


def ask(call: Call, name: str, raw: bytes = b"", **fields: object) -> Any:
    header = json.dumps({"call": name, "nowMs": 1, **fields}).encode()
    reply = call(len(header).to_bytes(4, "little") + header + raw)
    answer = json.loads(reply[4 : 4 + int.from_bytes(reply[:4], "little")])
    assert "error" not in answer, answer
    return answer


def frames(name: str, width: int) -> list[tuple[dict[str, Any], bytes]]:
    """Each observation without its image, and the pixels."""
    folder, result = Path(os.environ["ANCHORHOLD_ARKIT_FLOOR"], name), []
    for it in json.loads((folder / "transforms.json").read_text())["frames"]:
        scale, rows = width / it["w"], it["transform_matrix"]
        size = width, round(it["h"] * scale)
        image = Image.open(folder / it["file_path"]).convert("L").resize(size)
        params = [it[key] * scale for key in ("fl_x", "fl_y", "cx", "cy")]
        # ARKit's cameras have y up and z backward.
        turn = [[row[0], -row[1], -row[2]] for row in rows[:3]]
        pose = {"position": xyz([row[3] for row in rows]), "orientation": quaternion(turn)}
        camera = {"model": "PINHOLE", "width": size[0], "height": size[1], "params": params}
        seen = {"camera": camera, "trackingFromCamera": pose, "gravity": xyz([-a for a in turn[1]])}
        result.append((seen, image.tobytes()))
    return result


def xyz(values: list[float]) -> dict[str, float]:
    return dict(zip("xyz", values, strict=False))


def quaternion(m: list[list[float]]) -> dict[str, float]:
    """Of a rotation that is no half turn."""
    parts = [m[2][1] - m[1][2], m[0][2] - m[2][0], m[1][0] - m[0][1]]
    parts.append(1 + m[0][0] + m[1][1] + m[2][2])
    length = sum(part * part for part in parts) ** 0.5
    return {axis: part / length for axis, part in zip("xyzw", parts, strict=True)}


def host(call: Call) -> float:
    """Builds a map and puts it into the cache. Returns the seconds of the build."""
    seen = [it | {"pixels": base64.b64encode(gray).decode()} for it, gray in frames("host", 640)]
    begun = time.perf_counter()
    step = ask(call, "build_step", request={"frames": seen[::3]})
    while "response" not in step:
        step = ask(call, "build_step")
    seconds, built = time.perf_counter() - begun, step["response"]["featureMap"]
    content = base64.b64decode(built["content"])
    digest = base64.b64encode(hashlib.sha256(content).digest()).decode()
    summary = {"format": built["format"], "sizeBytes": len(content), "sha256": digest}
    anchor = {"id": ANCHOR_ID, "etag": "1-1", "pose": {"geo": {}}, "featureMap": summary}
    ask(call, "download", request={"anchors": {"ids": [ANCHOR_ID]}})
    ask(call, "resume", response={"results": [{"id": ANCHOR_ID, "anchor": anchor}]})
    ask(call, "add_map", content)
    return seconds


def main(library: str, module: str) -> None:
    size = len(gzip.compress(Path(module).read_bytes()))
    print(f"the module has {Path(module).stat().st_size / 1e3:.0f} kB, {size / 1e3:.0f} gzipped")
    with start_node(module) as node:
        compare([native(library), webassembly(node)])


def compare(calls: list[Call]) -> None:
    own_s, module_s = map(host, calls)
    print(f"a map: {own_s:.2f} s native, {module_s:.2f} s module, {module_s / own_s:.2f} times")
    for width in 320, 640:
        times: list[list[float]] = [[], []]
        trusted = [0, 0]
        for seen, pixels in frames("resolve", width) * ROUNDS:
            request = {"observation": seen, "anchors": {"ids": [ANCHOR_ID]}, "omitInliers": True}
            for at, call in enumerate(calls):
                begun = time.perf_counter()
                found = ask(call, "localize", pixels, request=request)["response"]["anchors"]
                times[at].append(1e3 * (time.perf_counter() - begun))
                trusted[at] += any(it["trusted"] for it in found)
        own_ms, module_ms = map(statistics.median, times)
        print(
            f"{width} pixels: {own_ms:.1f} ms native, {module_ms:.1f} ms module, "
            f"{module_ms / own_ms:.2f} times; trusted {trusted} of {len(times[0])}"
        )


if __name__ == "__main__":
    main(*sys.argv[1:])
