"""Localization from OpenCV's arrays in the demo's rendered scene, and the manual's examples."""

import json
import re
import subprocess
import sys
import unittest
from pathlib import Path

import cv2
import numpy as np

import anchorhold as ah
import cluster

ROOT = Path(__file__).resolve().parents[3]
MATRIX = np.array([[346, 0, 199.5], [0, 346, 149.5], [0, 0, 1]])
CAMERA = ah.Camera.from_opencv(MATRIX, width=400, height=300)


def camera_from_scene(folder, name):
    """The true pose of a rendered photo, from COLMAP's images.txt."""
    lines = (folder / "images.txt").read_text().splitlines()
    (line,) = (line for line in lines if line.endswith(name))
    w, x, y, z, *position = map(float, line.split()[1:8])
    axis = np.array([x, y, z]) / np.linalg.norm([x, y, z])
    pose = np.eye(4)
    pose[:3, :3], pose[:3, 3] = cv2.Rodrigues(axis * 2 * np.arccos(w))[0], position
    return pose


class Photos(unittest.TestCase):
    def setUp(self):
        self.cluster = cluster.shared()
        self.client = self.enterContext(self.cluster.client())
        self.scene = self.cluster.data_dir / "scene"

    def features(self, detector, path):
        return detector.detectAndCompute(cv2.imread(str(self.scene / path), 0), None)

    def triangulate(self, detector, norm):
        names = "view-3.png", "view-5.png"
        (left, descriptors), (right, others) = (
            self.features(detector, f"images/{name}") for name in names
        )
        matches = cv2.BFMatcher(norm, crossCheck=True).match(descriptors, others)
        pixels = np.array([[left[it.queryIdx].pt, right[it.trainIdx].pt] for it in matches])
        views = [MATRIX @ camera_from_scene(self.scene / "sparse", name)[:3] for name in names]
        points = cv2.triangulatePoints(*views, pixels[:, 0].T, pixels[:, 1].T)
        seen = views[0] @ points
        fits = np.linalg.norm((seen[:2] / seen[2]).T - pixels[:, 0], axis=1) < 0.5
        rows = np.array([it.queryIdx for it in matches])
        return (points[:3] / points[3]).T[fits], descriptors[rows[fits]]

    def test_a_photo_is_found_in_a_map_built_from_arrays(self):
        truth = np.linalg.inv(camera_from_scene(self.scene / "queries", "query-1.png"))
        anchor = self.client.create_anchor(ah.LocalPose(20, 100, 0))
        for detector, norm, error_m in [
            (cv2.SIFT_create(), cv2.NORM_L2, 0.03),
            (cv2.ORB_create(3000), cv2.NORM_HAMMING, 0.1),
        ]:
            self.client.set_feature_map(anchor, ah.landmark_map(*self.triangulate(detector, norm)))
            keypoints, descriptors = self.features(detector, "queries/query-1.png")
            for given, prior in [
                (keypoints, {"anchors": [anchor]}),
                (cv2.KeyPoint_convert(keypoints), {"near": ah.LocalXY(20, 90, 0)}),
            ]:
                result = self.client.localize(given, descriptors, CAMERA, **prior)
                self.assertTrue(result, result.misses)
                found = result.anchors[0]
                np.testing.assert_allclose(found.anchor_from_camera.matrix(), truth, atol=error_m)
                self.assertAlmostEqual(found.camera_pose.x_m, 100 + truth[0, 3], delta=error_m)
                self.assertEqual(np.shape(found.covariance), (6, 6))

    def test_a_blank_image_is_not_found_and_is_no_error(self):
        anchor = self.client.create_anchor(ah.LocalPose(21, 0, 0))
        self.client.set_feature_map(anchor, ah.landmark_map(np.eye(3), np.ones((3, 128))))
        nothing = cv2.SIFT_create().detectAndCompute(np.zeros((300, 400), np.uint8), None)
        result = self.client.localize(*nothing, CAMERA, anchors=[anchor])
        self.assertFalse(result)
        self.assertEqual([miss.reason for miss in result.misses], ["TOO_FEW_MATCHES"])

    def run_examples(self, page, *arguments):
        blocks = re.findall(r"```python\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)
        done = subprocess.run(
            [sys.executable, "-c", "\n".join(blocks), *arguments],
            env=self.cluster.environment(),
            cwd=self.scene,
            capture_output=True,
            text=True,
            timeout=120,
        )
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def test_the_examples_of_the_manual_run(self):
        anchor = self.client.create_anchor(ah.GeoPose(47.3769, 8.5417))
        folders = "--model", str(self.scene / "sparse"), "--images", str(self.scene / "images")
        self.cluster.command("anchor", "map", "build", anchor.id, *folders, "--no-floor")

        printed = self.run_examples(
            "docs/apps/photos.md", "queries/query-1.png", "47.377", "8.5417"
        )
        position = json.loads(f"[{re.search(f'{anchor.id}: (.*) m,', printed)[1]}]")
        np.testing.assert_allclose(position, [0.6, -2.9, 1.6], atol=0.03)
        printed = self.run_examples("docs/apps/python.md")
        self.assertIn("door-7", printed)
        self.assertIn("[[", printed, "no pose was printed")
