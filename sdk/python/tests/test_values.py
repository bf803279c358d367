"""The anchors that the SDK reads from messages. Nothing is sent."""

import pickle
import unittest
from dataclasses import FrozenInstanceError, replace
from datetime import UTC, datetime

import anchorhold as ah
from anchorhold import _wire
from anchorhold.v1 import anchor_pb2 as pb

BARE = {
    "id": "a",
    "pose": {"geo": {"latitude_deg": 1, "longitude_deg": 2}},
    "create_time": {"seconds": 1_800_000_000, "nanos": 999_999_999},
    "update_time": {"seconds": 1_800_000_001},
    "etag": "e",
    "revision": 2,
}
BARE_READ = ah.Anchor(
    id="a",
    pose=ah.GeoPose(1.0, 2.0),
    alias=None,
    tags=(),
    properties={},
    accuracy=None,
    quality=None,
    expire_time=None,
    creator=None,
    feature_map=None,
    create_time=datetime(2027, 1, 15, 8, 0, 0, 999_999, UTC),
    update_time=datetime(2027, 1, 15, 8, 0, 1, 0, UTC),
    etag="e",
    revision=2,
)


class ReadAnchor(unittest.TestCase):
    def check(self, fields, expected):
        read = _wire.read_anchor(pb.Anchor(**BARE | fields))
        self.assertEqual((read, hash(read), repr(read)), (expected, hash(expected), repr(expected)))
        # A field that is left out would read as its class's default.
        self.assertEqual(vars(read), vars(expected))
        self.assertEqual(pickle.loads(pickle.dumps(read)), expected)
        self.assertRaises(FrozenInstanceError, setattr, read, "id", "b")

    def test_absent_parts_are_none_or_empty(self):
        self.check({}, BARE_READ)
        self.check({"accuracy": {}}, BARE_READ)

    def test_every_part_is_read_and_zero_is_a_value(self):
        fields = {
            "pose": {"local": {"space": 3, "x_m": 1, "orientation": {"z": 1}}},
            "alias": "door",
            "tags": ["x", "y"],
            "properties": {"c": "3", "a": "", "b": "2"},
            "accuracy": {"vertical_m": 0},
            "quality": 0,
            "expire_time": {"seconds": 253_402_300_799},
            "creator": "me",
            "audience": ["creator"],
            "links": [{"anchor_id": "b", "y_m": 2}],
            "feature_map": {"format": "f", "size_bytes": 4, "sha256": b"s", "landmarks": 5},
        }
        expected = replace(
            BARE_READ,
            pose=ah.LocalPose(3, 1.0, 0.0, 0.0, ah.Quaternion(0.0, 0.0, 1.0, 0.0)),
            alias="door",
            tags=("x", "y"),
            properties={"a": "", "b": "2", "c": "3"},
            accuracy=ah.Accuracy(vertical_m=0.0),
            quality=0.0,
            expire_time=datetime(9999, 12, 31, 23, 59, 59, 0, UTC),
            creator="me",
            audience=("creator",),
            links=(ah.Link("b", (0.0, 2.0, 0.0)),),
            feature_map=ah.FeatureMapSummary("f", 4, b"s", 5),
        )
        self.check(fields, expected)
