"""Prepares a made-up recording of 20 frames, whose anchor is at the origin."""

import json
import math
import tempfile
import unittest
from pathlib import Path

from PIL import Image
from prepare_walk import Hosting, prepare

HOSTINGS = [Hosting(0, 0, 1)]
# Degrees around the anchor, meters in front of it, and the measured depth in millimeters.
FRONT = 0, 2, 2000
VIEWS = {10: (20, 2, 2000), 12: (70, 2, 0), 14: (0, 2, 1000), 16: (0, 7, 7000), 18: (0, -2, 2000)}


class PrepareWalk(unittest.TestCase):
    def setUp(self) -> None:
        self.source = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.scene = self.source / "scene"
        for folder in ("images", "depth"):
            (self.source / folder).mkdir()
        (self.source / "K.txt").write_text("50 0 31.5\n0 50 23.5\n0 0 1\n")
        with (self.source / "poses.txt").open("w") as poses:
            for number in range(20):
                degrees, meters, depth_mm = VIEWS.get(number, FRONT)
                sin, cos = math.sin(math.radians(degrees)), math.cos(math.radians(degrees))
                x, z = -meters * sin, -meters * cos
                poses.write(f"{cos} 0 {sin} {x} 0 1 0 0 {-sin} 0 {cos} {z} 0 0 0 1\n")
                name = f"{number + 3:05}.png"
                Image.new("RGB", (64, 48), "red").save(self.source / "images" / name)
                Image.new("I;16", (64, 48), depth_mm).save(self.source / "depth" / name)

    def test_queries_are_grouped_by_angle_and_hidden_or_far_ones_are_left_out(self) -> None:
        prepare(self.source, self.scene, HOSTINGS)
        visits = json.loads((self.scene / "visits.json").read_text())
        (anchor,) = visits["anchors"]
        self.assertEqual((anchor["position"], anchor["host"]), ([0, 0, 0], ["000.jpg", "001.jpg"]))
        expected = {"15-30 deg": ["010.jpg"], "60+ deg": ["012.jpg"], "away": ["018.jpg"]}
        self.assertEqual(anchor["queries"], expected)
        frame = visits["frames"]["010.jpg"]
        self.assertEqual(frame["camera"]["params"], [50, 50, 32, 24])
        self.assertEqual(frame["world_from_camera"][0], [0.9396926, 0, 0.3420201, -0.6840403])
        self.assertEqual(set(visits["frames"]), {"001.jpg", *visits["walk"]["frames"]})
        for name in visits["frames"]:
            with Image.open(self.scene / name) as image:
                self.assertEqual(image.getextrema(), (76, 76))

    def test_an_incomplete_recording_is_refused_before_anything_is_written(self) -> None:
        with self.assertRaisesRegex(ValueError, "only 20 frames"):
            prepare(self.source, self.scene, [Hosting(0, 0, 20)])
        (self.source / "depth/00007.png").unlink()
        with self.assertRaisesRegex(ValueError, "for each pose"):
            prepare(self.source, self.scene, HOSTINGS)
        self.assertFalse(self.scene.exists())
