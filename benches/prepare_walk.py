#!/usr/bin/env python3
"""Makes the scene `lounge` of the revisit tests from a public HoloLens recording. Needs Pillow.

    git clone https://github.com/ardaduz/deep-video-mvs
    git -C deep-video-mvs checkout fa14288
    benches/prepare_walk.py deep-video-mvs/sample-data/hololens-dataset/000 walk
    export ANCHORHOLD_WALK=$PWD/walk

The recording is from DeepVideoMVS (A. Düzçeker and others, CVPR 2021), under the MIT license.
Frames are numbered from 0 in the order of their file names. This writes them as gray JPEG files,
and a `visits.json` with their poses, ten anchors, and the frames that show each anchor.
"""

import argparse
import json
import math
import statistics
from pathlib import Path
from typing import Any, NamedTuple, TypeAlias

from PIL import Image, ImageMath

Vector: TypeAlias = list[float]


class Hosting(NamedTuple):
    """The anchor lies where frame `at` looks, and is hosted from the frames `first` to `last`."""

    at: int
    first: int
    last: int


LOUNGE = [
    Hosting(16, 0, 20),
    Hosting(58, 46, 73),
    Hosting(82, 49, 84),
    Hosting(94, 81, 101),
    Hosting(154, 149, 159),
    Hosting(220, 207, 226),
    Hosting(226, 220, 233),
    Hosting(268, 263, 281),
    Hosting(298, 283, 306),
    Hosting(364, 354, 372),
]
HOSTING_FRAMES_MAX = 12
# The walk plays every second frame. Queries are those at least GAP frames from the hosting.
STEP, GAP = 2, 8
# Of the frames that look away from an anchor, one in this many is a query.
AWAY_STEP = 24
DISTANCE_M_MAX = 6
# An anchor is hidden if the depth at its pixel is less than this share of its own.
HIDDEN_BELOW = 0.85
# Half the sides of the squares whose median depth places an anchor, and tells if it is hidden.
PLACING_PX, HIDING_PX = 20, 4
GROUPS = {15: "0-15 deg", 30: "15-30 deg", 60: "30-60 deg", math.inf: "60+ deg"}
JPEG_QUALITY = 95


def dot(a: Vector, b: Vector) -> float:
    return sum(x * y for x, y in zip(a, b, strict=True))


def orthonormal(axes: list[Vector]) -> list[Vector]:
    """One Newton step to the nearest rotation, which is enough for one rounded to six digits."""
    return [
        [1.5 * axis[i] - 0.5 * sum(dot(axis, other) * other[i] for other in axes) for i in range(3)]
        for axis in axes
    ]


def read_numbers(path: Path, columns: int) -> list[Vector]:
    rows = [list(map(float, line.split())) for line in path.read_text().strip().splitlines()]
    if any(len(row) != columns for row in rows):
        raise ValueError(f"each line of {path} must have {columns} numbers")
    return rows


class Recording:
    """Cameras have x right, y down and z forward. Lengths are in meters."""

    def __init__(self, folder: Path) -> None:
        (self.fx, _, self.cx), (_, self.fy, self.cy), _ = read_numbers(folder / "K.txt", 3)
        poses = read_numbers(folder / "poses.txt", 16)
        self.axes = [orthonormal([pose[column:12:4] for column in range(3)]) for pose in poses]
        self.centers = [pose[3:12:4] for pose in poses]
        self.images = sorted(folder.glob("images/*.png"))
        self.depths = sorted(folder.glob("depth/*.png"))
        if not 0 < len(poses) == len(self.images) == len(self.depths):
            raise ValueError(f"{folder} must have a PNG file in images/ and depth/ for each pose")
        with Image.open(self.images[0]) as image:
            self.width, self.height = image.size

    def depth_m(self, number: int, x: int, y: int, reach_px: int) -> float:
        """The median around a pixel. Infinite if nothing was measured there."""
        with Image.open(self.depths[number]) as image:
            square = image.crop((x - reach_px, y - reach_px, x + reach_px, y + reach_px))
        measured_mm = [it for it in memoryview(square.convert("I").tobytes()).cast("i") if it]
        return statistics.median(measured_mm) / 1e3 if measured_mm else math.inf

    def looked_at(self, number: int) -> Vector:
        depth_m = self.depth_m(number, self.width // 2, self.height // 2, PLACING_PX)
        if math.isinf(depth_m):
            raise ValueError(f"{self.depths[number]} has no depth in its middle")
        return [self.centers[number][i] + depth_m * self.axes[number][2][i] for i in range(3)]

    def ray(self, number: int, point: Vector) -> Vector:
        return [point[i] - self.centers[number][i] for i in range(3)]

    def group(self, number: int, point: Vector, hosts: list[int]) -> str | None:
        """The group of a query, or None if the anchor is hidden or too far."""
        ray = self.ray(number, point)
        right, down, ahead = (dot(axis, ray) for axis in self.axes[number])
        if ahead <= 0:
            return "away"
        x, y = self.fx * right / ahead + self.cx, self.fy * down / ahead + self.cy
        if not (0 <= x < self.width - 0.5 and 0 <= y < self.height - 0.5):
            return "away"
        depth_m = self.depth_m(number, int(x), int(y), HIDING_PX)
        if DISTANCE_M_MAX < ahead or depth_m < HIDDEN_BELOW * ahead:
            return None
        others = (self.ray(host, point) for host in hosts)
        cosine = max(dot(ray, it) / math.hypot(*ray) / math.hypot(*it) for it in others)
        angle_deg = math.degrees(math.acos(max(-1, min(1, cosine))))
        return next(name for limit_deg, name in GROUPS.items() if angle_deg < limit_deg)

    def frame(self, number: int) -> dict[str, Any]:
        # The API puts the first pixel's center at 0.5, and the recording at 0.
        params = [round(it, 3) for it in (self.fx, self.fy, self.cx + 0.5, self.cy + 0.5)]
        camera = {"model": "PINHOLE", "width": self.width, "height": self.height, "params": params}
        columns = [*self.axes[number], self.centers[number]]
        rows = [[round(column[i], 7) for column in columns] for i in range(3)]
        return {"camera": camera, "world_from_camera": [*rows, [0.0, 0.0, 0.0, 1.0]]}


def file_name(number: int) -> str:
    return f"{number:03}.jpg"


def anchor(recording: Recording, hosting: Hosting) -> dict[str, Any]:
    point = recording.looked_at(hosting.at)
    step = (hosting.last - hosting.first) / (HOSTING_FRAMES_MAX - 1)
    hosts = sorted({round(hosting.first + i * step) for i in range(HOSTING_FRAMES_MAX)})
    queries: dict[str, list[str]] = {"away": []}
    for number in range(0, len(recording.images), STEP):
        is_apart = not hosting.first - GAP < number < hosting.last + GAP
        if is_apart and (group := recording.group(number, point, hosts)):
            queries.setdefault(group, []).append(file_name(number))
    queries["away"] = queries["away"][hosting.at % AWAY_STEP :: AWAY_STEP]
    return {
        "name": f"at {hosting.at}",
        "position": [round(it, 4) for it in point],
        "host": [file_name(number) for number in hosts],
        "queries": queries,
    }


def write_gray(source: Path, target: Path) -> None:
    with Image.open(source) as image:
        red, green, blue = image.convert("RGB").split()
    # BT.601 as OpenCV rounds it when it reads a PNG file: the published figures use those pixels.
    gray = ImageMath.lambda_eval(
        lambda it: (it["r"] * 9797 + it["g"] * 19234 + it["b"] * 3737) >> 15, r=red, g=green, b=blue
    )
    gray.convert("L").save(target, quality=JPEG_QUALITY)


def prepare(source: Path, scene: Path, hostings: list[Hosting]) -> None:
    """Writes the folder `scene`, which must not exist."""
    recording = Recording(source)
    count = len(recording.images)
    if any(count <= hosting.last for hosting in hostings):
        raise ValueError(f"{source} has only {count} frames")
    anchors = [anchor(recording, hosting) for hosting in hostings]
    played = [file_name(number) for number in range(0, count, STEP)]
    used, frames = set(played).union(*(it["host"] for it in anchors)), {}
    scene.mkdir(parents=True)
    for number, image in enumerate(recording.images):
        if (name := file_name(number)) in used:
            write_gray(image, scene / name)
            frames[name] = recording.frame(number)
    visits = {"walk": {"frames": played}, "frames": frames, "anchors": anchors}
    (scene / "visits.json").write_text(json.dumps(visits))


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("recording", type=Path, help="has K.txt, poses.txt, images/ and depth/")
    parser.add_argument("out", type=Path, help="where to create the folder `lounge`")
    options = parser.parse_args()
    try:
        prepare(options.recording, options.out / "lounge", LOUNGE)
    except (OSError, ValueError) as error:
        parser.error(str(error))


if __name__ == "__main__":
    main()
