"""Prints what a phone costs in bytes and in the nodes' CPU time: `.ci/check-clients phone_cost`."""

import json
import os
import time
import unittest
from dataclasses import replace
from pathlib import Path

import arkit_floor
import numpy as np
from harness import ANCHOR, demo, rigid
from PIL import Image
from proxy import Proxy
from test_walk import first_wall

import anchorhold as ah
from cluster import WALK

IDLE_S, ROUNDS, MAPS, WALKING_M_A_SECOND = 10, 4, 256, 1.2
# A photo of the lounge is named by its time, in tenths of a second.
SURROUNDINGS_TICKS = 80


def nodes_cpu_s():
    ticks = 0
    for process in Path("/proc").glob("[0-9]*"):
        try:
            if f"start\0--data-dir\0{demo().data_dir}" in (process / "cmdline").read_text():
                ticks += sum(map(int, (process / "stat").read_text().rsplit(")")[1].split()[11:13]))
        except OSError:
            continue
    return ticks / os.sysconf("SC_CLK_TCK")


def frames(shots):
    return [
        ah.Frame(ah.Camera("PINHOLE", 640, 480, shot.camera[2:]), shot.pose, shot.image)
        for shot in shots
    ]


def lounge_scans(folder):
    """Yields the frames and the pose of each anchor, captured with 8 s of its surroundings."""
    visits = json.loads((folder / "visits.json").read_text())
    for anchor in visits["anchors"]:
        tap, last = (int(pick(anchor["host"])[:3]) for pick in (min, max))
        start = tap - SURROUNDINGS_TICKS
        capture, at = ah.Capture(), rigid(anchor["position"])
        for name, it in sorted(visits["frames"].items()):
            if int(name[:3]) == tap:
                capture.place(at)
            if start <= int(name[:3]) <= last + max(-start, 0):
                camera, pose = ah.Camera(**it["camera"]), np.array(it["world_from_camera"])
                with Image.open(folder / name) as photo:
                    capture.add(ah.Frame(camera, pose, np.asarray(photo), gravity=-pose[1, :3]))
        yield capture.frames, at


def walk(client, frames, query):
    """Walks for a minute at each step, and yields whether nothing was found."""
    tick = 0
    resolver = ah.Resolver(client, **query, axes="opengl", clock=lambda: tick / 10)
    while tick := tick + 1:
        frame = frames[tick % len(frames)]
        pose = rigid((WALKING_M_A_SECOND * tick / 10, 0, 0)) @ frame.tracking_from_camera
        resolver.add(replace(frame, tracking_from_camera=pose))
        if tick % 600 == 0:
            yield not resolver.anchors


@arkit_floor.required
class PhoneCost(unittest.TestCase):
    def test_hosting_and_resolving(self):
        hosting, later = (frames(arkit_floor.shots(name)) for name in ("host", "resolve"))
        later, place = later * ROUNDS, ah.LocalPose(4, 0, 0)
        with Proxy() as proxy:
            client = ah.Client(proxy.url, api_key=demo().api_key, direct=False)
            before_s = nodes_cpu_s()
            time.sleep(IDLE_S)
            idle = (nodes_cpu_s() - before_s) / IDLE_S

            def measure(name, work, items):
                proxy.bytes_up = proxy.bytes_down = 0
                before_s, begun = nodes_cpu_s(), time.monotonic()
                results = [work(item) for item in items]
                cpu_s = nodes_cpu_s() - before_s - idle * (time.monotonic() - begun)
                kb = (proxy.bytes_up + proxy.bytes_down) / 1e3
                print(f"{name}: {kb / len(items):.0f} kB, {1e3 * cpu_s / len(items):.0f} ms of CPU")
                self.assertTrue(all(results))
                return results[0]

            def host(frames):
                return client.host(
                    frames, arkit_floor.placed(), place, floor=None, axes="opengl"
                ).anchor

            def resolve(frame):
                return ah.Resolver(client, anchors=[anchor], axes="opengl").add(frame)

            def localize(frame):
                options = {"anchors": [anchor], "axes": "opengl", "omit_inliers": True}
                return client.localize_frame(frame, **options).anchors

            anchor = measure(f"host {len(hosting)} frames", host, [hosting] * ROUNDS)
            if WALK:
                scans = list(lounge_scans(Path(WALK, "lounge")))
                counts = sorted(len(frames) for frames, _ in scans)
                name = f"host {counts[0]} to {counts[-1]} frames, with surroundings"
                measure(name, lambda scan: client.host(*scan, place, floor=None), scans)
            resolve(later[0])
            measure("resolve, 320 pixels", resolve, later)
            measure("resolve, 640 pixels", localize, later)

            wall = frames(first_wall(degrees) for degrees in (-15, 0, 15))
            other = client.host(
                wall, ANCHOR, ah.LocalPose(5, 0, 0), floor=None, axes="opengl"
            ).anchor
            copies = [ah.NewAnchor(other.pose)] * (MAPS - 1)
            stored = client.get_feature_map(other)
            for copy in client.create_anchors(copies):
                client.set_feature_map(copy, stored)
            print(f"{MAPS} maps of {other.feature_map.landmarks} landmarks")
            time.sleep(IDLE_S)
            for by, query in (
                ("id", {"anchors": [other]}),
                ("position", {"near": ah.LocalXY(5, 0, 0)}),
            ):
                minutes = walk(client, later, query)
                measure(f"the first minute of a walk, by {by}", next, [minutes])
                measure(f"each further minute, by {by}", next, [minutes] * 2)
