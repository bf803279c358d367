"""What is sent over a phone's network, and when. `sdk/tests` uses a real cluster."""

import json
import queue
import sys
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, replace
from unittest import mock

import cv2
import numpy as np
from fake_node import HANG, Fail, FakeNode
from test_faults import EXPIRED, POSE
from test_resolver import NEAR, found, frame_at

import anchorhold as ah
from anchorhold import _jpeg
from anchorhold.admin.v1.cluster_service_pb2 import GetServerInfoResponse
from anchorhold.v1 import localization_service_pb2 as pb
from anchorhold.v1.anchor_service_pb2 import BatchGetAnchorsResponse
from anchorhold.v1.watch_service_pb2 import WatchRequest, WatchResponse

FOUND = pb.LocalizeResponse(anchors=[found("a", focal_length_px=320)])
BLOCKED = Fail("PERMISSION_DENIED", "SUBJECT_BLOCKED")


def missed(reason):
    return pb.LocalizeResponse(misses=[{"reason": f"MISS_REASON_{reason}"}])


def listed(id, is_pending):
    events = [{"type": "WATCH_EVENT_TYPE_EXISTING", "anchor": {"id": id}}]
    return WatchResponse(events=events, resume_token=id, existing_pending=is_pending)


def info(format: int) -> GetServerInfoResponse:
    return GetServerInfoResponse(features=[f"format-{format}"])


def page(unchanged: str) -> WatchResponse:
    ids = {"start": "b", "end": "d", "unchanged": [unchanged]}
    return WatchResponse(events=listed("x", False).events, listed=ids, resume_token="x")


BEFORE_A_GAP = [
    *(listed(id, id < "d") for id in "abcd"),
    Fail("OUT_OF_RANGE", "RESUME_TOKEN_EXPIRED"),
]


class Phone(unittest.TestCase):
    def setUp(self):
        self.clock = self.enterContext(mock.patch("anchorhold._resolver.time")).monotonic
        self.clock.return_value = 0

    def connect(self, *script, token="t"):
        self.node = FakeNode(*script)
        self.addCleanup(self.node.stop)
        return self.enterContext(ah.Client(self.node.address, token=token))

    def widths(self):
        localized = [it for it in self.node.requests if isinstance(it, pb.LocalizeRequest)]
        return [it.observation.camera.width for it in localized]

    def states(self, client):
        """What the callback sees until the mirror ends."""
        seen, states = queue.Queue(), []
        client.mirror(on_change=lambda it: seen.put(("".join(it.anchors), it.live, it.closed)))
        while not states or not states[-1][2]:
            states.append(seen.get(timeout=120))
        return [state[:2] for state in states]

    def test_frames_are_sent_as_jpeg(self):
        frame = replace(frame_at(0, 64), pixels=np.tile(np.arange(64, dtype=np.uint8), (64, 1)))
        self.connect(FOUND).localize_frame(frame, near=NEAR)
        jpeg = self.node.requests[0].observation.jpeg
        decoded = cv2.imdecode(np.frombuffer(jpeg, np.uint8), cv2.IMREAD_UNCHANGED)
        np.testing.assert_allclose(decoded.astype(int), frame.pixels, atol=3)

    def test_pixels_are_sent_without_an_encoder(self):
        _jpeg.encoder.cache_clear()
        self.addCleanup(_jpeg.encoder.cache_clear)
        with mock.patch.dict(sys.modules, {"cv2": None, "PIL.Image": None}):
            self.connect(FOUND).localize_frame(frame_at(0), near=NEAR)
        self.assertEqual(self.node.requests[0].observation.pixels, bytes(4))

    def test_hosting_is_one_call_and_it_and_other_calls_get_time_for_its_upload(self):
        arrived, may_answer, reports = threading.Event(), threading.Event(), []

        def hanging(_):
            arrived.set()
            may_answer.wait()
            return pb.HostAnchorResponse(anchor={"id": "a"})

        client = self.connect(hanging, FOUND)
        frames = [replace(frame_at(0), pixels=None, jpeg=b"\xff\xd8" * 32_000)] * 16
        with ThreadPoolExecutor(1) as pool:
            hosting = pool.submit(
                client.host, frames, np.eye(4), POSE, floor=None, on_progress=reports.append
            )
            arrived.wait(120)
            client.localize_frame(frame_at(0), near=NEAR)
            may_answer.set()
        self.assertEqual(hosting.result().anchor.id, "a")
        client.localize_frame(frame_at(0), near=NEAR)
        host_s, during_s, after_s = self.node.timeouts_s
        self.assertEqual((host_s > 60, during_s > 16, after_s > 16), (True, True, False))
        self.assertEqual((len(reports), reports[-1].stage, reports[-1].frames), (17, "sending", 16))

    def test_a_large_request_has_a_connection_of_its_own(self):
        """Behind it, a ping of the usual connection would time out on a slow link."""
        self.enterContext(mock.patch("anchorhold._jpeg.encoder", lambda: None))
        client = self.connect(FOUND)
        for side in 2, 500, 2:
            client.localize_frame(frame_at(0, side), near=NEAR)
        before, large, after = self.node.peers
        self.assertEqual((before == after, before == large), (True, False))

    def test_a_frame_is_sent_small_and_again_large_if_that_may_help(self):
        untrusted = pb.LocalizeResponse(anchors=[{"anchor": {"id": "a"}}])
        for answer, expected in [
            (missed("TOO_FEW_MATCHES"), [320, 640]),
            (untrusted, [320, 640]),
            (missed("NO_CANDIDATES"), [320]),
            (FOUND, [320]),
        ]:
            best = ah.Resolver(self.connect(answer, FOUND), near=NEAR).add(frame_at(0, 960))
            self.assertEqual(self.widths(), expected)
        self.assertEqual(best.focal_length_px, 960, "in the pixels of the frame that was given")

    def test_a_resting_resolver_sends_a_frame_every_10_s_or_2_m_or_when_it_is_asked_to(self):
        resolver, counts = ah.Resolver(self.connect(FOUND), anchors=["a"]), []
        for self.clock.return_value, x in (0, 0), (9.9, 1.9), (10, 0), (12, 2), (13, 2), (14, 2):
            if self.clock() == 13:
                resolver.refresh()
            resolver.add(frame_at(x))
            counts.append(len(self.node.requests))
        self.assertEqual(counts, [1, 1, 2, 3, 4, 4])

    def test_evidence_goes_back_until_a_refresh_a_jump_or_a_reset(self) -> None:
        def at(x: int) -> pb.LocalizeResponse:
            pose = {"position": {"x": x}, "orientation": {"w": 1}}
            return pb.LocalizeResponse(
                anchors=[found("a", tracking_from_anchor=pose)], evidence=b"b"
            )

        hint = pb.RESOLVE_HINT_MOVE_CLOSER
        miss = pb.LocalizeResponse(misses=[{}], evidence=b"a", hint=hint, progress=0.5)
        resolver = ah.Resolver(self.connect(miss, miss, at(0), at(1)), anchors=["a"])
        for self.clock.return_value in range(0, 70, 10):
            if self.clock() == 50:
                resolver.refresh()
            if self.clock() == 60:
                resolver.reset()
            resolver.add(frame_at(0, 640))
            expected = ("done", 1) if self.clock() else ("move_closer", 0.5)
            self.assertEqual((resolver.hint, resolver.progress), expected)
        sent = [f"{it.time_s:.0f}{it.evidence.decode()}" for it in self.node.requests]
        self.assertEqual(sent, ["0", "0a", "10a", "20b", "30b", "40", "50", "60"])

    def test_an_empty_result_can_be_logged_as_json(self) -> None:
        client = self.connect(pb.LocalizeResponse(evidence=b"a"))
        result = client.localize_frame(frame_at(0), near=NEAR)
        self.assertEqual(json.loads(json.dumps(asdict(result)))["anchors"], [])

    def test_a_full_capture_of_keypoints_fits_a_request(self) -> None:
        camera = ah.Camera("PINHOLE", 640, 480, (200, 200, 320, 240))
        keypoints = np.random.default_rng(1).uniform(0, 480, (5000, 2))
        features = {"keypoints": keypoints, "descriptors": np.ones((5000, 128), np.uint8)}
        capture = ah.Capture(ah.Transform((12, 0, 2), ah.Quaternion()))
        self.assertFalse(capture.add(ah.Frame(camera, np.eye(4), keypoints=())))
        for step in range(90):
            pose = frame_at(step / 5).tracking_from_camera
            capture.add(ah.Frame(camera, pose, **features, kind="root_sift"))
        self.assertEqual(len(capture.frames), 64)
        self.assertLessEqual(sum(len(it.keypoints) for it in capture.frames), 64_000)
        self.assertLess(len(capture.record()), 16 << 20)

    def test_at_rest_a_large_frame_follows_every_fourth_miss(self):
        read = BatchGetAnchorsResponse(results=[{"id": "a", "error": {"reason": "NO_LEADER"}}])
        miss = missed("TOO_FEW_MATCHES")
        client = self.connect(FOUND, *[miss, read] * 3, miss, miss, read)
        resolver = ah.Resolver(client, anchors=["a"], rest_interval_s=0)
        for _ in range(5):
            self.assertIsNotNone(resolver.add(frame_at(0, 640)))
        self.assertEqual(self.widths(), [320, 320, 320, 320, 320, 640])

    def test_an_anchor_outside_a_new_tokens_scope_is_dropped(self):
        read = BatchGetAnchorsResponse(results=[{"id": "a", "error": {"reason": "OUTSIDE_SCOPE"}}])
        resolver = ah.Resolver(self.connect(FOUND, missed("NO_CANDIDATES"), read), near=NEAR)
        self.assertEqual([bool(resolver.add(frame_at(x))) for x in (0, 2)], [True, False])

    def test_a_mirror_keeps_its_contents_until_a_new_listing_is_complete(self):
        lost = "RESUME_TOKEN_EXPIRED", "RESUME_TOKEN_LOST", "RESUME_TOKEN_INVALID"
        for reason in (*lost, "WATCH_FELL_BEHIND"):
            first = [listed("a", False), Fail("OUT_OF_RANGE", reason)]
            asked = [info(9)] if "EXPIRED" in reason or "BEHIND" in reason else []
            client = self.connect(first, *asked, [listed("b", True), listed("c", False), BLOCKED])
            expected = [("a", True), ("a", False), ("bc", True), ("bc", False)]
            self.assertEqual(self.states(client), expected)
            watches = self.node.requests[0], *self.node.requests[1 + len(asked) :]
            self.assertEqual(watches, (WatchRequest(include_existing=True),) * 2)

    def test_after_a_gap_a_mirror_catches_up_and_drops_what_a_page_leaves_out(self) -> None:
        pending = WatchResponse(existing_pending=True)
        client = self.connect(BEFORE_A_GAP, info(10), [pending, page("c"), pending, BLOCKED])
        self.assertEqual(self.states(client)[2:], [("acdx", True), *[("acdx", False)] * 2])
        expected = WatchRequest(include_existing=True, resume_token="d", catch_up=True)
        self.assertEqual(self.node.requests[2], expected)

    def test_a_mirror_lists_again_if_it_lacks_an_unchanged_id_or_cannot_ask(self) -> None:
        lacking = [WatchResponse(existing_pending=True), page("ba"), HANG]
        for steps in [info(10), lacking], [Fail("UNIMPLEMENTED")]:
            client = self.connect(BEFORE_A_GAP, *steps, [listed("e", False), BLOCKED])
            self.assertEqual([ids for ids, _ in self.states(client)], ["abcd", "abcd", "e", "e"])
            self.assertEqual(self.node.requests[-1], WatchRequest(include_existing=True))

    def test_a_mirror_outlasts_a_token_function_that_fails_but_not_an_expired_token(self):
        fetch = mock.Mock(side_effect=[OSError, "t"])
        client = self.connect([listed("a", False), BLOCKED], token=fetch)
        self.assertEqual(self.states(client), [("", False), ("a", True), ("a", False)])
        self.assertEqual(self.states(self.connect(EXPIRED)), [("", False)])

    def test_a_mirror_ends_with_its_client(self):
        client, live = self.connect([listed("a", False), HANG]), threading.Event()
        before = set(threading.enumerate())
        mirror = client.mirror(on_change=lambda _: live.set())
        self.assertTrue(live.wait(120))
        (thread,) = (it for it in set(threading.enumerate()) - before if "mirror" in it.name)
        client.close()
        thread.join(120)
        self.assertEqual((mirror.live, mirror.closed, mirror.error), (False, True, None))
