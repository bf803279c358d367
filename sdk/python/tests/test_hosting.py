"""Hosting and resolving with the demo's rendered frames."""

import json
import unittest
from dataclasses import replace
from unittest import mock

import cv2
import numpy as np

import anchorhold as ah
import cluster

TO_OPENGL = np.diag([1, -1, -1, 1])
Y_UP = np.array([[1, 0, 0, 0], [0, 0, 1, 0], [0, -1, 0, 0], [0, 0, 0, 1]])
PLACE = ah.LocalPose(31, 0, 0)


def session(name):
    """The anchor's pose, and the frames with ARKit's axes."""
    scene = cluster.shared().data_dir / "scene"
    listed = json.loads((scene / "frames.json").read_text())[name]
    frames = [
        ah.Frame(
            ah.Camera(**frame["camera"]),
            Y_UP @ ah.Transform(**frame["tracking_from_camera"]).matrix() @ TO_OPENGL,
            (scene / frame["file"]).read_bytes(),
        )
        for frame in listed["frames"]
    ]
    return Y_UP @ ah.Transform(**listed["tracking_from_anchor"]).matrix(), frames


def with_keypoints(frame):
    image = np.frombuffer(frame.pixels, np.uint8).reshape(frame.camera.height, -1)
    keypoints, descriptors = cv2.SIFT_create(500).detectAndCompute(image, None)
    gravity = frame.tracking_from_camera[:3, :3].T @ [0, -1, 0]
    return replace(
        frame, pixels=None, keypoints=keypoints, descriptors=descriptors, gravity=gravity
    )


class Hosting(unittest.TestCase):
    def setUp(self):
        self.client = self.enterContext(cluster.shared().client())
        self.origin, frames = session("host")
        self.frames = frames[:4]

    def test_an_anchor_is_hosted_resolved_by_radio_and_extended(self):
        tags = ["radio:wifi:1", "radio:ble:2"]
        hosted = self.client.host(
            self.frames, self.origin, PLACE, floor=None, axes="opengl", tags=tags
        )
        self.assertIsNone(hosted.anchor.expire_time)
        # Frames without gravity are taken for a session with y up.
        np.testing.assert_allclose(hosted.summary.gravity, [0, 0, -1], atol=1e-6)
        (match,) = self.client.find_by_radio([*tags, "radio:wifi:3"])
        self.assertEqual((match.anchor.id, match.ids_shared), (hosted.anchor.id, 2))

        truth, frames = session("resolve")
        resolver = ah.Resolver(self.client, radio=tags[:1], axes="opengl")
        with mock.patch("anchorhold._resolver.time") as clock:
            clock.monotonic.return_value = 0
            found, first = resolver.add(frames[0]), resolver.last_result
            np.testing.assert_allclose(found.tracking_from_anchor.matrix(), truth, atol=0.03)
            resolver.add(frames[0])
            self.assertIs(resolver.last_result, first, "a frame from the same pose is not sent")
        blank = replace(frames[1], pixels=np.zeros((300, 400), np.uint8))
        resolver.refresh()
        self.assertIs(resolver.add(blank), found)
        self.assertTrue(resolver.last_result.misses)

        later = [with_keypoints(frame) for frame in frames]
        pose = found.tracking_from_anchor
        grown = self.client.extend_map(later, pose, hosted.anchor, axes="opengl").summary
        self.assertEqual(grown.landmarks - grown.landmarks_added, hosted.summary.landmarks)
        np.testing.assert_allclose(grown.gravity, [0, 0, -1], atol=0.02)

    def test_only_an_orientation_that_is_left_out_is_set_upright(self):
        frames, y_up = [with_keypoints(it) for it in self.frames], self.origin @ Y_UP.T
        hosted = self.client.host(frames, y_up, PLACE, floor=None, axes="opengl")
        np.testing.assert_allclose(
            hosted.anchor.pose.orientation, [0.7071, 0, 0, 0.7071], atol=1e-4
        )
        self.assertEqual(hosted.summary.warnings, [])
        chosen = replace(PLACE, orientation=ah.Quaternion())
        hosted = self.client.host(frames, y_up, chosen, floor=None, axes="opengl")
        self.assertEqual(hosted.anchor.pose, chosen)
        self.assertIn("orientation (0.7071, 0.0, 0.0, 0.7071)", hosted.summary.warnings[-1])

    def test_a_host_that_fails_leaves_no_anchor_and_a_contributor_may_host(self):
        frames, mine = [with_keypoints(it) for it in self.frames], ah.Filter(tags_all=["failed"])
        with self.assertRaises(ah.InvalidArgument) as raised:
            self.client.host(frames, self.origin, PLACE, floor=None, axes="opencv", tags=["failed"])
        self.assertEqual(raised.exception.reason, "POSES_INCONSISTENT")
        self.assertEqual(list(self.client.list_anchors(filter=mine)), [])
        token = self.client.create_token("phone", role="contributor").secret
        device = self.enterContext(cluster.shared().client(token=token))
        hosted = device.host(frames, self.origin, PLACE, floor=None, axes="opengl")
        self.assertEqual((hosted.anchor.expire_time, hosted.summary.warnings), (None, []))

    def test_bad_frames_are_named_before_anything_is_sent(self):
        frame, pose = self.frames[0], self.frames[0].tracking_from_camera
        for change, words in [
            ({"tracking_from_camera": pose.T}, "transposed"),
            ({"tracking_from_camera": pose @ np.diag([2, 2, 2, 1])}, "not rigid"),
            ({"tracking_from_camera": pose @ np.diag([1, 1, -1, 1])}, "not rigid"),
            ({"tracking_from_camera": pose * np.nan}, "finite"),
            ({"pixels": np.zeros((400, 300), np.uint8)}, "camera's shape"),
            ({"pixels": np.zeros((300, 400))}, "8-bit gray"),
            ({"pixels": np.zeros((300, 400, 4), np.uint8)}, "color image to gray"),
            ({"pixels": None}, "either pixels"),
            ({"jpeg": b"\xff\xd8"}, "either pixels"),
            ({"pixels": None, "jpeg": b"\x89PNG"}, "bytes of a JPEG file"),
            ({"screen_orientation": "upright"}, "one of 'portrait'"),
        ]:
            with self.subTest(words), self.assertRaisesRegex(ValueError, words):
                self.client.host([frame, replace(frame, **change)], self.origin, PLACE, floor=None)
