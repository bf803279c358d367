"""What frames and resolvers send, to a scripted node. `sdk/tests` uses a real cluster."""

import asyncio
import threading
import unittest
from dataclasses import replace
from unittest import mock

import cv2
import numpy as np
from fake_node import FakeNode

import anchorhold as ah
from anchorhold.admin.v1.cluster_service_pb2 import GetServerInfoResponse
from anchorhold.v1 import localization_service_pb2 as pb
from anchorhold.v1.anchor_service_pb2 import BatchGetAnchorsResponse

IDS = [f"id{index}" for index in range(64)]
NEAR = ah.LatLon(1, 2)


def frame_at(x, side=2):
    camera = ah.Camera("PINHOLE", side, side, (side, side, side / 2, side / 2))
    return ah.Frame(camera, ah.Transform((x, 0, 0), ah.Quaternion()), bytes(side * side))


def found(id, **fields):
    return pb.LocalizedAnchor(anchor={"id": id, "alias": id}, trusted=True, **fields)


def crowd(request):
    """A node that sees all of `IDS`, and answers for the first 32."""
    if not isinstance(request, pb.LocalizeRequest):
        return BatchGetAnchorsResponse(
            results=[{"id": id, "anchor": {"id": id}} for id in request.ids]
        )
    named = [id.removeprefix("alias:").lower() for id in request.anchors.ids]
    asked = [id for id in named or IDS if id not in request.skip_ids]
    anchors = [found(id, inliers=2) for id in asked[:32]]
    return pb.LocalizeResponse(anchors=anchors, truncated=len(asked) > 32)


class Scripted(unittest.IsolatedAsyncioTestCase):
    def setUp(self):
        self.enterContext(mock.patch("anchorhold._resolver.time")).monotonic.return_value = 0

    def connect(self, *script):
        self.node = FakeNode(*script)
        self.addCleanup(self.node.stop)
        return self.enterContext(ah.Client(self.node.address, api_key="key"))

    def test_hosting_needs_a_floor_or_none_and_stores_a_floor_as_a_tag(self):
        client = self.connect(pb.HostAnchorResponse(anchor={"id": "a"}))
        given = [frame_at(0)], np.eye(4), ah.GeoPose(1, 2)
        with self.assertRaisesRegex(TypeError, 'floor="3" in a building .* floor=None outdoors'):
            client.host(*given)
        for floor in " ", "floor:3", "ü" * 30:
            self.assertRaisesRegex(ValueError, 'such as "3"', client.host, *given, floor=floor)
        self.assertRaises(TypeError, client.host, *given, floor=3)
        self.assertRaises(ValueError, client.host, *given, floor=None, tags=["floor:3"])
        client.host(*given, floor=None)
        client.host(*given, floor=" B1", tags=["door"])
        client.host(*given, floor="b1", tags=["Floor:B1"])
        client.host(*given, tags=["floor:3"])
        sent = [list(it.anchor.tags) for it in self.node.requests]
        self.assertEqual(sent, [[], ["door", "floor:b1"], ["Floor:B1"], ["floor:3"]])

    def test_a_resolver_checks_the_floor_itself_and_sends_it_once_the_cluster_is_finalized(self):
        anchors = [{"anchor": {"id": it, "tags": [f"floor:{it}"]}, "trusted": True} for it in "34"]
        both = pb.LocalizeResponse(anchors=anchors)
        nine, ten = (GetServerInfoResponse(features=[f"format-{it}"]) for it in (9, 10))
        client = self.connect(nine, nine, both, ten, both)
        with self.assertRaisesRegex(ah.FailedPrecondition, "NOT_FINALIZED"):
            client.localize_frame(frame_at(0), near=NEAR, floor="3")
        resolver = ah.Resolver(client, near=NEAR, floor="3")
        for _ in range(2):
            resolver.refresh()
            resolver.add(frame_at(0))
            self.assertEqual(list(resolver.anchors), ["3"])
        sent = [it.floor for it in self.node.requests if isinstance(it, pb.LocalizeRequest)]
        self.assertEqual(sent, ["", "3"])

    def test_a_resolver_asks_for_the_rest_at_once_and_then_refreshes_in_turns(self):
        named = [f"alias:{id}" if index % 2 else id.upper() for index, id in enumerate(IDS)]
        for query, (every, rest, *search) in [
            ({"anchors": iter(named)}, [(named, []), (named[32:], [])]),
            ({"near": NEAR}, [([], []), ([], IDS[:32]), ([], IDS)]),
        ]:
            resolver, counts = ah.Resolver(self.connect(crowd), **query), []
            for x in 0, 0, 0, 2, 2, 4:
                resolver.add(frame_at(x))
                counts.append(len(resolver.anchors))
            self.assertEqual(counts, [32, 64, 64, 64, 64, 64])
            frames = [it for it in self.node.requests if isinstance(it, pb.LocalizeRequest)]
            asked = [(list(it.anchors.ids), list(it.skip_ids)) for it in frames]
            self.assertEqual(asked, [every, rest, rest, *search, every])
            self.assertFalse(any(it.omit_inliers for it in frames))

    def test_an_anchor_out_of_view_does_not_keep_the_others_from_being_refreshed(self):
        misses = [{"anchor_id": "b"}]
        one = pb.LocalizeResponse(anchors=[found("a")], misses=misses)
        client = self.connect(one, pb.LocalizeResponse(misses=misses), one)
        resolver = ah.Resolver(client, anchors=["a", "b"])
        for x in 0, 0, 1, 1, 2:
            resolver.add(frame_at(x))
        asked = [list(it.anchors.ids) for it in self.node.requests]
        self.assertEqual(asked, [["a", "b"], ["b"], ["a", "b"]])

    def test_a_reset_forgets_the_results_and_drops_the_frame_in_flight(self):
        def resetting(request):
            resolver.reset()
            return crowd(request)

        resolver = ah.Resolver(self.connect(crowd, resetting, crowd), anchors=IDS)
        self.assertIsNotNone(resolver.add(frame_at(0)))
        self.assertEqual((resolver.add(frame_at(0)), resolver.last_result), (None, None))
        resolver.add(frame_at(0))
        self.assertEqual(list(resolver.anchors), IDS[:32])

    async def test_an_async_resolver_takes_a_frame_while_a_dropped_one_is_in_flight(self):
        arrived, may_answer = threading.Event(), threading.Event()

        def hanging(_):
            arrived.set()
            may_answer.wait()
            return pb.LocalizeResponse(anchors=[found("stale")])

        self.connect(hanging, pb.LocalizeResponse(anchors=[found("fresh")]))
        self.addCleanup(may_answer.set)
        async with ah.AsyncClient(self.node.address, api_key="key") as client:
            resolver = client.resolver(near=NEAR)
            dropped = asyncio.create_task(resolver.add(frame_at(0)))
            await asyncio.to_thread(arrived.wait)
            resolver.reset()
            await resolver.add(frame_at(0))
            may_answer.set()
            await dropped
        self.assertEqual(list(resolver.anchors), ["fresh"])

    def test_the_fields_for_many_anchors_are_sent_and_read(self):
        misses = [{"reason": it} for it in (pb.MISS_REASON_NOT_TRIED, 11, 99)]
        reply = pb.LocalizeResponse(anchors=[found("a", inliers=7, warning="look")], misses=misses)
        seen = np.zeros((1, 2)), np.zeros((1, 32), np.uint8), frame_at(0).camera
        result = self.connect(reply).localize(*seen, near=NEAR, skip_ids=["b"], omit_inliers=True)
        (request,) = self.node.requests
        self.assertEqual((request.skip_ids, request.omit_inliers), (["b"], True))
        self.assertEqual((result.anchors[0].inliers, result.anchors[0].warning), (7, "look"))
        reasons = [miss.reason for miss in result.misses]
        self.assertEqual(reasons, ["NOT_TRIED", "INVALID_FRAME", "UNSPECIFIED"])

    def test_gravity_is_sent_along_the_sensors_axes(self):
        client = self.connect(pb.LocalizeResponse())
        # The sensor's x points to the phone's bottom.
        for axes, change, expected in [
            ("opencv", {}, (0, 0, 0)),
            ("opengl", {}, (0, 1, 0)),
            ("opengl", {"gravity": (0, 0, -1)}, (0, 0, 1)),
            ("opengl", {"screen_orientation": "portrait"}, (1, 0, 0)),
            ("opencv", {"screen_orientation": "portrait", "gravity": (0, 1, 0)}, (1, 0, 0)),
        ]:
            client.localize_frame(replace(frame_at(0), **change), axes=axes, near=NEAR)
            sent = self.node.requests[-1].observation.gravity
            np.testing.assert_allclose((sent.x, sent.y, sent.z), expected, atol=1e-9)


class Shrinking(unittest.TestCase):
    def test_pixels_are_averaged_and_intrinsics_scaled(self):
        image = np.random.default_rng(1).integers(0, 256, (71, 100), np.uint8)
        image[:10] = 255
        for model, params, expected in [
            ("SIMPLE_RADIAL", (80, 50, 35, 0.1), (32, 20, 14, 0.1)),
            ("OPENCV", (80, 90, 50, 35, 1, 2, 3, 4), (32, 36, 20, 14, 1, 2, 3, 4)),
        ]:
            frame = ah.Frame(ah.Camera(model, 100, 71, params), np.eye(4), image)
            small = frame.shrunk(40)
            self.assertEqual(small.camera, ah.Camera(model, 40, 28, expected))
            pixels = np.frombuffer(small.pixels, np.uint8).reshape(28, 40).astype(int)
            averaged = cv2.resize(image[:70], (40, 28), interpolation=cv2.INTER_AREA)
            np.testing.assert_allclose(pixels, averaged, atol=1)
        self.assertIs(frame.shrunk(), frame)
        self.assertRaisesRegex(ValueError, "no pixel", frame.shrunk, 1)
