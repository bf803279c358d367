#!/usr/bin/env python3
# The type check also runs where the peers are not installed.
# mypy: disable-error-code="import-not-found, import-untyped"
"""CPU time from a JPEG frame to a pose, beside OpenCV with poselib, each on one thread.

    python3 -m venv venv && venv/bin/pip install -r benches/requirements.txt
    cargo build --profile dist -p anchorhold-mapping -F benchmarks --example resolve_frames
    venv/bin/python benches/resolve_peers.py "$ANCHORHOLD_ARKIT_FLOOR"

The anchor is hosted from 11 frames of one ARKit capture, and resolved from each frame of the other,
at 640 and 320 pixels. The contenders take turns frame by frame, and use the same maps, which are in
memory. Of 256 maps, 255 are the hosted one with its descriptors' cells and its positions shuffled.

Anchorhold runs the node's code without the network, with all tests of the pose and its trust.
Among many maps it ranks by signatures that were computed before, as with a warm cache. The
peer runs with Anchorhold's contrast threshold, and with OpenCV's default, which finds fewer
keypoints. It matches by one matrix product, which is faster than OpenCV's matchers. Among many
maps it ranks by VLAD vectors that were computed before, and stops at the first pose. Linux only.
"""

import os

# Read when NumPy and OpenCV are loaded.
os.environ["OPENBLAS_NUM_THREADS"] = "1"

import argparse
import contextlib
import ctypes
import json
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple, TypeAlias

import cv2
import numpy as np
import poselib
from common import ROOT
from numpy.typing import NDArray

Array: TypeAlias = NDArray[Any]

WIDTHS_PX = (640, 320)
JPEG_QUALITY = 80
MAPS = 256
ERROR_MM_MAX, ERROR_DEG_MAX = 25, 2
LANDMARK = np.dtype([("position", "<f4", 3), ("descriptor", "u1", (16, 8)), ("view", "i1", 3)])

# The peer's limits are Anchorhold's.
KEYPOINTS_MAX = 4000
RATIO_MAX = 0.8
RESIDUAL_PX_MAX = 4.0
INLIERS_MIN = 12
TRIED_MAPS_MAX = 8
VLAD_WORDS = 32
# Rows of the matrix product that are reduced while they are in the cache.
MATCH_BATCH = 256


class Frame(NamedTuple):
    """Poses are 4 x 4, of a camera with x right and y down. `params` are fx, fy, cx, cy."""

    path: Path
    size: tuple[int, int]
    params: list[float]
    pose: Array

    def line(self) -> str:
        """The frame as `resolve_frames` reads it."""
        camera = " ".join(map(str, ["PINHOLE", *self.size, *self.params]))
        return f"{self.path}\t{camera}\t{' '.join(map(str, self.pose[:3].flat))}\n"


class Result(NamedTuple):
    """`cpu_ms` is of decoding, SIFT and the rest. `found` is a map's index and the pose in it."""

    keypoints: int
    cpu_ms: list[float]
    found: tuple[int, Array] | None


Resolver: TypeAlias = Callable[[Frame], Result]


def write_frames(capture: Path, width: int, origin: Array, scratch: Path) -> list[Frame]:
    """A capture's frames as the SDKs send them, with their positions relative to `origin`."""
    frames = []
    for at, listed in enumerate(json.loads((capture / "transforms.json").read_text())["frames"]):
        scale = width / listed["w"]
        size = width, round(listed["h"] * scale)
        image = cv2.resize(
            decode((capture / listed["file_path"]).read_bytes()), size, interpolation=cv2.INTER_AREA
        )
        path = scratch / f"{capture.name}-{width}-{at}.jpg"
        cv2.imwrite(str(path), image, [cv2.IMWRITE_JPEG_QUALITY, JPEG_QUALITY])
        pose = np.array(listed["transform_matrix"]) @ np.diag([1, -1, -1, 1])
        pose[:3, 3] -= origin
        params = [listed[key] * scale for key in ("fl_x", "fl_y", "cx", "cy")]
        frames.append(Frame(path, size, params, pose))
    return frames


def decode(jpeg: bytes) -> Array:
    image = cv2.imdecode(np.frombuffer(jpeg, np.uint8), cv2.IMREAD_GRAYSCALE)
    if image is None:
        raise ValueError("a frame is no image")
    return image


def write_maps(example: Path, frames: list[Frame], scratch: Path) -> list[Path]:
    """The shuffled maps, then the hosted one."""
    paths = [scratch / f"{at}.map" for at in range(MAPS)]
    lines = "".join(frame.line() for frame in frames)
    subprocess.run([example, "host", paths[-1]], input=lines, text=True, check=True)
    hosted, random = np.fromfile(paths[-1], LANDMARK), np.random.default_rng(0)
    for path in paths[:-1]:
        other = hosted.copy()
        other["descriptor"] = hosted["descriptor"][:, random.permutation(16)]
        other["position"] = random.permutation(hosted["position"])
        other.tofile(path)
    print(f"{len(hosted):,} landmarks in each map")
    return paths


@contextlib.contextmanager
def anchorhold(example: Path, maps: list[Path]) -> Iterator[Resolver]:
    command, pipe = [str(example), "resolve", *map(str, maps)], subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, bufsize=1) as process:

        def resolve(frame: Frame) -> Result:
            assert process.stdin and process.stdout
            process.stdin.write(frame.line())
            numbers = [float(word) for word in process.stdout.readline().split()]
            if not numbers:
                raise RuntimeError(f"{example} ended at {frame.path}")
            found = (int(numbers[4]), np.reshape(numbers[5:], (3, 4))) if numbers[4:] else None
            return Result(int(numbers[0]), numbers[1:4], found)

        yield resolve


def unit_rows(rows: Array) -> Array:
    scaled: Array = rows / np.maximum(np.linalg.norm(rows, axis=-1, keepdims=True), 1e-9)
    return scaled


class PeerMaps:
    """The maps as the peer searches them."""

    def __init__(self, paths: list[Path]) -> None:
        maps = [np.fromfile(path, LANDMARK) for path in paths]
        self.positions = [it["position"].astype(np.float64) for it in maps]
        self.descriptors = [
            unit_rows(it["descriptor"].reshape(-1, 128).astype(np.float32)) for it in maps
        ]
        sample = np.concatenate([rows[:64] for rows in self.descriptors])
        self.words = sample[np.random.default_rng(0).choice(len(sample), VLAD_WORDS, replace=False)]
        for _ in range(10):
            self.words = unit_rows(self.assign(sample) @ sample)
        self.vlads = np.array([self.vlad(rows) for rows in self.descriptors])

    def assign(self, descriptors: Array) -> Array:
        """[words x descriptors]: 1 for each descriptor's nearest word, and 0 for the others."""
        nearest: Array = np.eye(VLAD_WORDS, dtype=np.float32)[
            :, (descriptors @ self.words.T).argmax(1)
        ]
        return nearest

    def vlad(self, descriptors: Array) -> Array:
        nearest = self.assign(descriptors)
        residuals = nearest @ descriptors - nearest.sum(1, keepdims=True) * self.words
        return unit_rows(unit_rows(residuals).ravel())

    def likeliest(self, descriptors: Array) -> list[int]:
        if len(self.vlads) == 1:
            return [0]
        return [int(at) for at in np.argsort(-self.vlads @ self.vlad(descriptors))[:TRIED_MAPS_MAX]]


def match(descriptors: Array, landmarks: Array) -> tuple[Array, Array]:
    """The indexes of the keypoints that pass the ratio test, and those of their landmarks."""
    nearest, passes = [], []
    for start in range(0, len(descriptors), MATCH_BATCH):
        cosines = descriptors[start : start + MATCH_BATCH] @ landmarks.T
        rows, columns = np.arange(len(cosines)), cosines.argmax(1)
        best = cosines[rows, columns]
        cosines[rows, columns] = -1
        nearest.append(columns)
        passes.append(1 - best < RATIO_MAX**2 * (1 - cosines.max(1)))
    kept = np.flatnonzero(np.concatenate(passes))
    return kept, np.concatenate(nearest)[kept]


def peer_pose(frame: Frame, pixels: Array, sift: Array, maps: PeerMaps) -> tuple[int, Array] | None:
    descriptors, (width, height) = np.sqrt(sift / sift.sum(1, keepdims=True)), frame.size
    camera = {"model": "PINHOLE", "width": width, "height": height, "params": frame.params}
    # By default poselib runs 1,000 rounds even if it is sure after 20.
    options = {"max_reproj_error": RESIDUAL_PX_MAX, "min_iterations": 24, "max_iterations": 10_000}
    for at in maps.likeliest(descriptors):
        keypoints, landmarks = match(descriptors, maps.descriptors[at])
        pose, report = poselib.estimate_absolute_pose(
            pixels[keypoints], maps.positions[at][landmarks], camera, options, {}
        )
        if report["num_inliers"] >= INLIERS_MIN:
            return at, np.c_[pose.R.T, pose.center()]
    return None


def peer(maps: PeerMaps, contrast: float) -> Resolver:
    sift = cv2.SIFT.create(KEYPOINTS_MAX, contrastThreshold=contrast, enable_precise_upscale=True)

    def resolve(frame: Frame) -> Result:
        jpeg = frame.path.read_bytes()
        times_s = [time.process_time()]
        image = decode(jpeg)
        times_s.append(time.process_time())
        keypoints, descriptors = sift.detectAndCompute(image, None)
        times_s.append(time.process_time())
        pixels = np.asarray(cv2.KeyPoint.convert(keypoints), np.float64) + 0.5
        found = peer_pose(frame, pixels, np.asarray(descriptors), maps)
        times_s.append(time.process_time())
        return Result(len(keypoints), list(1e3 * np.diff(times_s)), found)

    return resolve


def keep_freed_memory() -> None:
    """Spares the peer the page faults of a new pyramid for each frame, as mimalloc does a node."""
    trim_threshold, mmap_max = -1, -4
    libc = ctypes.CDLL(None)
    libc.mallopt(trim_threshold, 1 << 30)
    libc.mallopt(mmap_max, 0)


def error_mm(result: Result, hosted: int, truth: Array) -> float:
    """How far from its place the anchor is drawn. Infinite for another map or a turned pose."""
    if result.found is None or result.found[0] != hosted:
        return float("inf")
    offset = np.r_[result.found[1], [[0, 0, 0, 1]]] @ np.linalg.inv(truth)
    if np.trace(offset[:3, :3]) < 1 + 2 * np.cos(np.radians(ERROR_DEG_MAX)):
        return float("inf")
    return 1e3 * float(np.linalg.norm(offset[:3, 3]))


def compare(
    contenders: dict[str, Resolver], frames: list[Frame], truths: Array, maps: int, rounds: int
) -> None:
    """Prints a row for each contender: the means over the frames of the median round."""
    runs: dict[str, list[list[Result]]] = {name: [[] for _ in range(rounds)] for name in contenders}
    for resolve in contenders.values():
        resolve(frames[0])
    for number in range(rounds):
        for frame in frames:
            for name, resolve in contenders.items():
                runs[name][number].append(resolve(frame))
    for name, all_rounds in runs.items():
        results = sorted(all_rounds, key=lambda it: sum(sum(one.cpu_ms) for one in it))[rounds // 2]
        cpu_ms = np.mean([result.cpu_ms for result in results], axis=0)
        errors = [error_mm(it, maps - 1, truth) for it, truth in zip(results, truths, strict=True)]
        print(
            f"| {frames[0].size[0]} | {maps} | {name} | {cpu_ms.sum():.1f} "
            f"| {' + '.join(f'{part:.1f}' for part in cpu_ms)} "
            f"| {statistics.mean(result.keypoints for result in results):,.0f} "
            f"| {sum(error <= ERROR_MM_MAX for error in errors)} of {len(errors)} "
            f"| {statistics.median(errors):.1f} |",
            flush=True,
        )


def parse_arguments() -> argparse.Namespace:
    options = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    options.add_argument(
        "captures",
        type=Path,
        nargs="?",
        default=os.environ.get("ANCHORHOLD_ARKIT_FLOOR", "."),
        help="has host/, resolve/ and truth.json (default: $ANCHORHOLD_ARKIT_FLOOR)",
    )
    options.add_argument(
        "--example",
        type=Path,
        default=ROOT / "target/dist/examples/resolve_frames",
        help="the build to measure (default: %(default)s)",
    )
    options.add_argument("--baseline", type=Path, help="another build of it, to compare with")
    options.add_argument("--rounds", type=int, default=5, help="default: %(default)s")
    arguments = options.parse_args()
    for path in (arguments.captures / "truth.json", arguments.example, arguments.baseline):
        if path and not path.is_file():
            options.error(f"{path} does not exist; see --help")
    if arguments.rounds < 1:
        options.error("--rounds must be at least 1")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    cv2.setNumThreads(1)
    keep_freed_memory()
    truth = json.loads((arguments.captures / "truth.json").read_text())
    anchor = np.array(truth["board_center_in_host"])
    truths = np.array([frame["host_from_camera"] for frame in truth["frames"]])
    truths[:, :3, 3] -= anchor
    builds = {"Anchorhold": arguments.example, "baseline": arguments.baseline}
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as processes:
        scratch = Path(directory)
        hosting = write_frames(arguments.captures / "host", WIDTHS_PX[0], anchor, scratch)[::3]
        all_maps = write_maps(arguments.baseline or arguments.example, hosting, scratch)
        print("| px | maps | by | CPU ms | decode + SIFT + rest | keypoints | right | median mm |")
        print("|---" * 8 + "|")
        for maps in (all_maps[-1:], all_maps):
            contenders = {
                name: processes.enter_context(anchorhold(build, maps))
                for name, build in builds.items()
                if build
            }
            peer_maps = PeerMaps(maps)
            contenders["OpenCV, poselib"] = peer(peer_maps, 0.02)
            contenders["the same, default contrast"] = peer(peer_maps, 0.04)
            for width in WIDTHS_PX:
                frames = write_frames(arguments.captures / "resolve", width, np.zeros(3), scratch)
                compare(contenders, frames, truths, len(maps), arguments.rounds)


if __name__ == "__main__":
    main()
