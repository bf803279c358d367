"""Every call against a real cluster. Each test has a local space or a place of its own."""

import hashlib
import importlib.metadata
import subprocess
import sys
import tempfile
import time
import unittest
import uuid
from datetime import datetime, timedelta, timezone
from pathlib import Path
from unittest import mock

import anchorhold as ah
import cluster


class Calls(unittest.TestCase):
    def setUp(self):
        self.cluster = cluster.shared()
        self.client = self.enterContext(self.cluster.client())

    def test_an_anchor_is_created_updated_and_deleted(self):
        client = self.client
        fields = {
            "pose": ah.GeoPose(10.5, 20.5, 30.0, ah.Quaternion(z=1.0, w=0.0)),
            "alias": "tür 1",
            "tags": ("a", "b"),
            "properties": {"keep": "1", "drop": "2"},
            "accuracy": ah.Accuracy(horizontal_m=0.0),
            "quality": 0.5,
            "expire_time": datetime(2100, 1, 1, tzinfo=timezone(timedelta(hours=2))),
            "creator": "me",
        }
        request_id = uuid.uuid4()
        first = client.create_anchor(**fields, request_id=request_id)
        self.assertEqual({name: getattr(first, name) for name in fields}, fields)
        self.assertEqual(client.create_anchor(**fields, request_id=request_id), first)
        self.assertEqual(client.get_anchor(ah.by_alias("tür 1")), first)
        with self.assertRaises(ah.AliasExists) as taken:
            client.create_anchor(**fields)
        self.assertEqual(taken.exception.metadata["anchor_id"], first.id)

        merge = {"drop": None, "a.`b`": "3"}
        new = client.update_anchor(first, merge_properties=merge, quality=None, etag=first.etag)
        self.assertEqual(new.properties, {"keep": "1", "a.`b`": "3"})
        self.assertEqual((new.quality, new.tags, new.accuracy), (None, first.tags, first.accuracy))
        new = client.update_anchor(new, tags=[], properties={}, accuracy=None, expire_time=None)
        self.assertFalse(new.tags or new.properties or new.accuracy or new.expire_time)
        self.assertRaises(ah.FailedPrecondition, client.update_anchor, new, pose=ah.GeoPose(0, 0))
        self.assertRaises(ah.EtagMismatch, client.delete_anchor, new, etag=first.etag)
        client.delete_anchor(new, etag=new.etag)
        self.assertRaises(ah.AnchorNotFound, client.get_anchor, new)
        with self.assertRaises(ah.InvalidArgument) as invalid:
            client.create_anchor(ah.GeoPose(91, 0))
        self.assertEqual(list(invalid.exception.violations), ["anchor.pose.geo.latitude_deg"])

    def test_an_anchor_with_a_map_is_moved_with_its_orientation(self):
        turned = ah.Quaternion(0.6, 0, 0, 0.8)
        anchor = self.client.create_anchor(ah.GeoPose(-33, 18, orientation=turned))
        anchor = self.client.set_feature_map(anchor, ah.FeatureMap("test/1", b"map"))
        moved = self.client.update_anchor(anchor, position=ah.GeoPose(-33.0001, 18, 5)).pose
        self.assertEqual((moved.latitude_deg, moved.height_m), (-33.0001, 5))
        self.assertEqual(moved.orientation, anchor.pose.orientation)
        self.assertEqual(
            self.client.update_anchor(anchor, pose=ah.GeoPose(-33, 18)).pose, anchor.pose
        )
        upright = ah.GeoPose(-33, 18, orientation=ah.Quaternion())
        self.assertEqual(self.client.update_anchor(anchor, pose=upright).pose, upright)

    def test_a_feature_map_of_the_largest_size_is_stored(self):
        anchor = self.client.create_anchor(ah.LocalPose(1, 0, 0))
        stored = ah.FeatureMap("mine/1", bytes(range(256)) * 4096)
        summary = self.client.set_feature_map(anchor, stored).feature_map
        self.assertEqual(summary.sha256, hashlib.sha256(stored.content).digest())
        self.assertEqual(self.client.get_feature_map(anchor), stored)
        self.assertIsNone(self.client.delete_feature_map(anchor).feature_map)
        self.assertRaises(ah.FeatureMapNotFound, self.client.get_feature_map, anchor)

    def test_a_long_batch_is_split_and_can_be_repeated(self):
        client, request_id = self.client, uuid.uuid4()
        new = [ah.NewAnchor(ah.LocalPose(2, x % 1000, 0)) for x in range(1010)]
        created = client.create_anchors(new, request_id=request_id)
        self.assertEqual([anchor.pose for anchor in created], [anchor.pose for anchor in new])
        self.assertEqual(client.create_anchors(new, request_id=request_id), created)
        listed = list(client.list_anchors(space=2, page_size=300))
        self.assertEqual((len(listed), set(listed)), (1010, set(created)))
        self.assertEqual(client.get_anchors([*created, ah.by_alias("none")]), [*created, None])

        client.update_anchor(created[1], tags=["changed"])
        with self.assertRaises(ah.BatchError) as partly:
            client.delete_anchors((anchor, anchor.etag) for anchor in created[:2])
        self.assertIs(partly.exception.results[0], True)
        self.assertIsInstance(partly.exception.errors[1], ah.EtagMismatch)
        self.assertEqual(client.delete_anchors(created), [False] + [True] * 1009)
        self.assertEqual((list(client.list_anchors(space=2)), client.create_anchors([])), ([], []))

    def test_searches_and_regions(self):
        client, origin, flat = self.client, ah.LocalPose(3, 0, 0), ah.LocalXY(3, 0, 0)
        high = client.create_anchor(ah.LocalPose(3, 1, 0, 50), tags=["high"])
        low = client.create_anchor(ah.LocalPose(3, 2, 0, 0))
        east = client.create_anchor(ah.GeoPose(-40, 179.5, 10))
        self.assertEqual(client.nearest(flat), [(high, 1), (low, 2)])
        for near, options, expected in [
            (origin, {"k": 1}, low),
            (origin, {"filter": ah.Filter(tags_any=["high"])}, high),
            (flat, {"heights": (None, 10)}, low),
            (flat, {"radius_m": 0.5, "accuracy_m": 1}, high),
            (low, {}, high),
            (ah.LatLon(-40, 179.5), {"radius_m": 1}, east),
        ]:
            self.assertEqual([it.anchor for it in client.nearest(near, **options)], [expected])
        room = {"type": "Polygon", "coordinates": [[(-9, -9), (9, -9), (0, 9)]]}
        for region, expected in [
            (ah.Circle(flat, 1.5), high),
            (ah.Circle(flat, 5, heights=(-1, 1)), low),
            (ah.Sphere(origin, 5), low),
            (ah.Box(3, (0, -1, 40), (5, 1, 60)), high),
            (ah.Rectangle(south_deg=-41, west_deg=179, north_deg=-39, east_deg=-179), east),
            (ah.Rectangle(south_deg=-41, west_deg=179, north_deg=-39, east_deg=181), east),
            ({"type": "Polygon", "coordinates": [[(179, -41), (181, -41), (179, -38)]]}, east),
            (ah.Inside(room, heights=(-1, 1), space=3), low),
            (ah.Along({"type": "LineString", "coordinates": [(179, -40), (-179, -40)]}, 500), east),
        ]:
            self.assertEqual(list(client.list_anchors(region=region)), [expected])

    @mock.patch("anchorhold._session._UNMERGED_BYTES_MAX", 200)
    def test_a_session_merges_its_tokens_and_continues_at_every_node(self):
        session = self.client.session()
        created = {session.create_anchor(ah.LocalPose(4, x, 0)) for x in range(30)}
        self.assertLess(len(session.token), 500)
        for endpoint in self.cluster.endpoints.values():
            key, ca_file = self.cluster.api_key, self.cluster.ca_file
            with ah.Client(endpoint, api_key=key, ca_file=ca_file) as other:
                continued = other.session("bounded", max_staleness=60, token=session.token)
                self.assertEqual(set(continued.list_anchors(space=4)), created)
        with self.assertRaises(ah.InvalidArgument):
            self.client.session(token=b"damaged").get_anchor(created.pop())

    def test_a_token_is_confined_and_refreshed_when_it_expires(self):
        short = self.client.create_token("phone", lifetime=1, search=True)
        fresh = self.client.create_token("phone", role="contributor", scope=5)
        expiring = self.enterContext(self.cluster.client(token=short))
        with self.assertRaises(ah.Unauthenticated) as expired:
            for _ in range(600):
                expiring.nearest(ah.LocalXY(5, 0, 0))
                time.sleep(0.1)
        self.assertEqual(expired.exception.reason, "CREDENTIAL_EXPIRED")
        device = self.enterContext(self.cluster.client(token=mock.Mock(side_effect=[short, fresh])))
        anchor = device.create_anchor(ah.LocalPose(5, 0, 0))
        self.assertRaises(ah.PermissionDenied, device.delete_anchor, anchor)
        self.assertRaises(ah.PermissionDenied, device.create_anchor, ah.LocalPose(6, 0, 0))

    def test_an_own_token_changes_only_the_anchors_that_it_created(self) -> None:
        token = self.client.create_token("tablet", own=True, search=True)
        device = self.enterContext(self.cluster.client(token=token))
        other = self.client.create_anchor(ah.LocalPose(12, 0, 0))
        mine = device.create_anchor(ah.LocalPose(12, 1, 0), creator="somebody else")
        self.assertEqual(mine.creator, "tablet")
        self.assertRaises(ah.PermissionDenied, device.delete_anchor, other)
        device.delete_anchor(mine)
        self.assertEqual([anchor.id for anchor in device.list_anchors(space=12)], [other.id])

    def test_a_token_searches_and_downloads_maps_only_on_request(self) -> None:
        anchor = self.client.create_anchor(ah.LocalPose(5_701, 0, 0))
        self.client.set_feature_map(anchor, ah.FeatureMap("other", b"map"))
        for options, searches, downloads in [
            ({}, False, False),
            ({"maps": True}, False, True),
            ({"search": True}, True, False),
            ({"search": True, "maps": True}, True, True),
            ({"scope": 5_701}, True, False),
            ({"scope": 5_701, "maps": True}, True, True),
        ]:
            token = self.client.create_token("bob", **options)
            with self.subTest(options), self.cluster.client(token=token) as bob:
                self.assertEqual(bob.get_anchor(anchor).id, anchor.id)
                for is_allowed, flag, call, argument in [
                    (searches, "--search", bob.nearest, ah.LocalXY(5_701, 0, 0)),
                    (downloads, "--maps", bob.get_feature_map, anchor),
                ]:
                    if is_allowed:
                        self.assertTrue(call(argument))
                    else:
                        self.assertRaisesRegex(ah.PermissionDenied, flag, call, argument)
        self.assertRaises(ValueError, self.client.create_token, "bob", known_ids=True, search=True)

    def test_a_restricted_anchor_is_seen_by_its_audience_only(self) -> None:
        def device(subject: str, **options) -> ah.Client:
            token = self.client.create_token(subject, own=True, **options)
            return self.enterContext(self.cluster.client(token=token))

        ann, bob = device("ann", known_ids=True), device("bob")
        note = ann.create_anchor(ah.LocalPose(56, 0, 0), audience=["creator"])
        self.assertEqual(note.audience, ("creator",))
        self.assertRaises(ah.PermissionDenied, ann.nearest, ah.LocalXY(56, 0, 0))
        self.assertRaises(ah.AnchorNotFound, bob.get_anchor, note)
        note = ann.update_anchor(note, audience=["creator", "group:family"])
        self.assertEqual(device("cat", groups=["family"]).get_anchor(note), note)
        self.assertEqual(list(self.client.list_anchors(filter=ah.Filter(creator="ann"))), [note])
        self.client.block_subject("dan")
        with self.assertRaises(ah.PermissionDenied) as blocked:
            device("dan")
        self.assertEqual(blocked.exception.reason, "SUBJECT_BLOCKED")
        self.client.block_subject("dan", allow_unconfirmed=True)
        self.assertEqual(self.client.erase_subject("dan", allow_unconfirmed=True), 0)
        self.client.unblock_subject("dan")
        eve = device("eve").create_anchor(ah.LocalPose(56, 1, 0))
        self.assertEqual(self.client.erase_subject("eve"), 1)
        self.assertRaises(ah.AnchorNotFound, self.client.get_anchor, eve)

    def test_a_watch_has_the_existing_anchors_and_continues_from_its_token(self):
        anchor = self.client.create_anchor(ah.LocalPose(8, 0, 0))
        with self.client.watch(space=8, include_existing=True) as watch:
            events = []
            while watch.existing_pending:
                events += watch.poll()
        self.assertEqual([(event.type, event.anchor) for event in events], [("existing", anchor)])
        self.client.update_anchor(anchor, tags=["x"])
        self.client.delete_anchor(anchor)
        with self.client.watch(space=8, resume_token=watch.resume_token) as watch:
            self.assertEqual([next(watch).type, next(watch).type], ["updated", "deleted"])

    def test_a_uuid_names_an_anchor(self):
        first, second = (self.client.create_anchor(ah.LocalPose(13, x, 0)) for x in (0, 1))
        id = uuid.UUID(first.id)
        self.assertEqual(self.client.get_anchors([id]), [first])
        self.assertEqual(self.client.nearest(id, k=1)[0].anchor, second)

    def test_the_version_is_that_of_the_package(self):
        self.assertEqual(ah.__version__, importlib.metadata.version("anchorhold"))

    def test_a_watch_works_under_gevent(self):
        self.client.create_anchor(ah.LocalPose(14, 0, 0))
        program = """if True:
            from gevent import monkey
            monkey.patch_all()
            import anchorhold as ah
            with ah.Client() as client, client.watch(space=14, include_existing=True) as watch:
                client.delete_anchor(next(watch).anchor)
                print(next(watch).type, watch.poll(0.1))
        """
        printed = subprocess.check_output(
            [sys.executable, "-c", program], env=self.cluster.environment(), text=True, timeout=120
        )
        self.assertEqual(printed, "deleted []\n")

    def test_nodes_of_an_unknown_ca_are_refused_without_waiting_for_the_timeout(self):
        other = Path(self.enterContext(tempfile.TemporaryDirectory())) / "other"
        self.cluster.command("cert", "init", "--dir", str(other))
        client = self.enterContext(self.cluster.client(ca_file=other / "ca.crt"))
        with (
            mock.patch("anchorhold._retry.backoff_s", return_value=0) as pause,
            self.assertRaisesRegex(ah.Unavailable, "(?i)certificate"),
        ):
            client.create_anchor(ah.LocalPose(9, 0, 0))
        self.assertLess(pause.call_count, 10)
        # The same client, after the CA was rotated.
        (other / "ca.crt").write_bytes(Path(self.cluster.ca_file).read_bytes())
        self.assertEqual(list(client.list_anchors(space=987_654)), [])
