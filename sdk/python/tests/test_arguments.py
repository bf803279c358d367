"""Bad arguments, secrets, array conversions and the package itself. Nothing is sent."""

import importlib.metadata
import subprocess
import sys
import traceback
import unittest
from copy import deepcopy
from dataclasses import replace
from datetime import datetime
from functools import partial

import numpy as np
from fake_node import Fail, FakeNode

import anchorhold as ah
from anchorhold import _wire
from anchorhold.v1 import anchor_pb2
from anchorhold.v1 import localization_service_pb2 as pb

SECRET = "ahk_" + "s3cret"
POSE, HERE = ah.GeoPose(1, 2), ah.LatLon(1, 2)
CAMERA = ah.Camera.guess(width=4, height=3)
MATRIX = [[10, 0, 2], [0, 11, 1], [0, 0, 1]]


class Arguments(unittest.TestCase):
    def setUp(self):
        self.node = FakeNode(Fail("UNAUTHENTICATED", "CREDENTIAL_INVALID"))
        self.addCleanup(self.node.stop)
        self.client = self.enterContext(ah.Client(self.node.address, api_key=SECRET))

    def check(self, cases):
        for words, call in cases:
            with self.subTest(words), self.assertRaisesRegex((TypeError, ValueError), words) as it:
                call()
            self.assertNotIn(SECRET, "".join(traceback.format_exception(it.exception)))
        self.assertEqual(self.node.requests, [])

    def test_a_bad_connection_is_explained_without_its_secret(self):
        at = self.node.address
        cases = [
            ("no endpoints", lambda: ah.Client([], api_key=SECRET)),
            ("endpoint 1 must be", lambda: ah.Client(SECRET, api_key=at)),
            ("endpoint 2 must be", lambda: ah.Client([at, f"u:{SECRET}@{at}"], api_key="k")),
            ("api_key must be one word", lambda: ah.Client(at, api_key=f"Bearer {SECRET}")),
            ("api_key must be of type str", lambda: ah.Client(at, api_key=SECRET.encode())),
            ("not both", lambda: ah.Client(at, api_key=SECRET, token=SECRET)),
            ("only some", lambda: ah.Client([at, f"https://{at}"], api_key=SECRET)),
            ("no PEM certificate", lambda: ah.Client(at, api_key=SECRET, ca_file=__file__)),
            ("not use TLS", lambda: ah.Client(f"http://{at}", api_key=SECRET, ca_file=__file__)),
            ("at most 600", lambda: ah.Client(at, api_key=SECRET, timeout=601)),
        ]
        self.check(cases)

    def test_a_token_that_is_too_long_is_not_sent(self):
        long = "ey" + "J" * 100_000
        for token in (long, lambda: long):
            with ah.Client(self.node.address, token=token) as client:
                with self.assertRaisesRegex(ah.Unauthenticated, "longer than 12 KiB"):
                    client.create_anchor(POSE)
        self.assertEqual(self.node.requests, [])

    def test_a_bad_argument_is_named(self):
        client, create = self.client, self.client.create_anchor
        cases = [
            ("pose must be a GeoPose", lambda: create((1, 2))),
            ("latitude_deg must be a number", lambda: create(ah.GeoPose("1", 2))),
            ("x_m must be finite", lambda: create(ah.LocalPose(1, float("nan"), 0))),
            ("space must be at least 0", lambda: create(ah.LocalPose(-1, 0, 0))),
            ("tags must be a list", lambda: create(POSE, tags="door")),
            ("property 'floor' must be", lambda: create(POSE, properties={"floor": 2})),
            ("needs a time zone", lambda: create(POSE, expire_time=datetime(2100, 1, 1))),
            ("request_id must be a UUID", lambda: create(POSE, request_id="1")),
            ("NewAnchor", lambda: client.create_anchors([ah.NewAnchor(POSE)] * 1000 + [POSE])),
            ("anchors must be a list", lambda: client.delete_anchors("an-id")),
            ("etag is empty", lambda: client.delete_anchor("a", etag="")),
            ("nothing to update", lambda: client.update_anchor("a", merge_properties={})),
            ("region must be", lambda: client.list_anchors(region=HERE)),
            ("k must be at least 1", lambda: client.nearest(HERE, k=0)),
            ("need a LatLon", lambda: client.nearest(POSE, heights=(0, 1))),
            ("needs max_staleness", lambda: client.session("bounded")),
            ("role must be one of", lambda: client.create_token("s", role="admin")),
            ("no heights", lambda: client.create_token("s", scope=ah.Circle(HERE, 1, (0, 1)))),
        ]
        self.check(cases)

    def test_a_condition_that_is_given_never_vanishes(self):
        client, texts = self.client, ["creator", "linked_to", "expression"]
        names = ["properties", "tags_all", "tags_any", *texts]
        refused = [(name, None, "None") for name in names]
        refused += [(name, "", "empty") for name in texts]
        refused += [("tags_any", it, "empty") for it in ([], (), set(), np.array([]))]
        calls = [
            client.list_anchors,
            client.count_anchors,
            client.watch,
            client.mirror,
            partial(client.nearest, HERE),
        ]
        for name, value, what in refused:
            words, given = f"{name} must not be {what}.*Leave out", ah.Filter(**{name: value})
            self.check((words, partial(call, filter=given)) for call in calls)
        owner = ah.Filter(properties={"owner": None})
        self.check([("property 'owner' must be", partial(client.list_anchors, filter=owner))])

    def test_a_filter_sends_only_the_conditions_that_are_given(self):
        given = ah.Filter(properties={"note": ""}, tags_any=["a"])
        for it, expected in [
            (ah.Filter(), {}),
            (ah.Filter(properties={}, tags_all=[]), {}),
            (replace(given, creator="ann"), vars(given) | {"creator": "ann"}),
        ]:
            sent = {name: value for name, value in expected.items() if value}
            self.assertEqual(_wire.anchor_filter(deepcopy(it)), anchor_pb2.Filter(**sent))

    def test_bad_arrays_are_explained(self):
        def localize(keypoints, descriptors):
            return lambda: self.client.localize(keypoints, descriptors, CAMERA, near=HERE)

        two, sift = np.zeros((2, 2)), np.ones((2, 128), np.float32)
        cases = [
            ("either near or anchors", lambda: self.client.localize(two, sift, CAMERA)),
            (r"shape \(n, 2\)", localize(np.zeros((2, 3)), sift)),
            ("2 points, but 0 descriptors", localize(two, None)),
            ("finite", localize(two + np.nan, sift)),
            ("128 columns", localize(two, np.ones((2, 64)))),
            ("must be uint8", localize(two, np.ones((2, 32)))),
            ("SIFT or RootSIFT", localize(two, sift / 128**0.5)),
            ("SIFT or RootSIFT", localize(two, sift.astype(np.uint8))),
            ("keep the best", lambda: ah.landmark_map(np.ones((9000, 3)), np.ones((9000, 128)))),
            ("camera_matrix", lambda: ah.Camera.from_opencv(np.ones((3, 3)), width=4, height=3)),
            ("thin-prism", lambda: ah.Camera.from_opencv(MATRIX, [1] * 12, width=4, height=3)),
        ]
        self.check(cases)

    def test_secrets_are_in_no_repr_and_no_error(self):
        with self.assertRaises(ah.Unauthenticated) as caught:
            self.client.get_anchor("a")
        token = ah.Token(SECRET, datetime.now())
        shown = [self.client, vars(self.client), vars(self.client.session()), token]
        self.assertNotIn(SECRET, repr([*shown, vars(caught.exception)]))
        self.assertEqual(self.node.credentials, [f"Bearer {SECRET}"])


class Conversions(unittest.TestCase):
    def test_sift_becomes_root_sift_exactly_once(self):
        sift = np.zeros((2, 128), np.float32)
        sift[0, :10] = [16] * 5 + [4] * 5
        expected = bytes([205] * 5 + [102] * 5 + [0] * 246)
        for descriptors, kind in [
            (sift, None),
            (sift.astype(np.uint8), "sift"),
            (np.sqrt(sift / 100), "root_sift"),
            (np.asfortranarray(np.frombuffer(expected, np.uint8).reshape(2, 128)), "root_sift"),
        ]:
            directions = [[0, 0, -5], [0.5, 0, 0]]
            built = ah.landmark_map(
                np.eye(2, 3), descriptors, kind=kind, view_directions=directions
            )
            message = pb.LandmarkMap.FromString(built.content)
            self.assertEqual(message.descriptors, expected)
            self.assertEqual(message.view_directions, bytes([0, 0, 256 - 127, 64, 0, 0]))

    def test_an_opencv_camera_gets_the_model_of_its_distortion(self):
        for terms, fisheye, model, rest in [
            (np.zeros((1, 5)), False, "PINHOLE", ()),
            ([1, 2, 3, 4, 0], False, "OPENCV", (1, 2, 3, 4)),
            ([1, 2, 3, 4, 5], False, "FULL_OPENCV", (1, 2, 3, 4, 5, 0, 0, 0)),
            (None, True, "OPENCV_FISHEYE", (0, 0, 0, 0)),
        ]:
            camera = ah.Camera.from_opencv(MATRIX, terms, width=4, height=3, fisheye=fisheye)
            self.assertEqual(camera, ah.Camera(model, 4, 3, (10, 11, 2.5, 1.5, *rest)))


class Package(unittest.TestCase):
    def test_the_wheel_is_typed_and_has_its_license(self):
        names = {file.name for file in importlib.metadata.files("anchorhold")}
        self.assertLessEqual({"py.typed", "anchor_pb2.pyi", "LICENSE"}, names)

    def test_it_loads_beside_other_protos_and_asks_for_numpy_when_needed(self):
        program = """
import sys
sys.modules["numpy"] = None
import google.rpc.status_pb2, google.rpc.error_details_pb2
import anchorhold, anchorhold.admin.v1.account_service_pb2_grpc
anchorhold.landmark_map([], [])
"""
        done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
        self.assertIn("pip install 'anchorhold[numpy]'", done.stderr.splitlines()[-1])
        self.assertNotIn("Warning", done.stderr)
