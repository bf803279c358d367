"""Hosting and resolving on the device: TypeScript runs the module, and the others the library.

The drivers' commands, beside those of test_walk.py: `device(mode, folder)` opens one, which
`hostFrames`, `extendMap` and later resolvers use until `connect`; `download(ids or space)`,
`check`, `dropMap`; `held`, which says for each anchor whether the device has its map; and
`record(key)`, the file of the last `capture` or `resolver`.

`device` also takes `mapBytesMax`, and `failing`: the range of the store's calls that fail, which
`storeCalls` counts. `report` is a download that returns its report. `buildMap(frames, placed)`
returns the text for `hostMap(value, space)`, and `deviceError` that of the device's error.
`hostTwice` hosts that text at two positions. `mapState(id)` also returns whether the map is held.
`tryHostMap(value, space, x, key)` hosts with a tag, and returns the id or reason and the new text.
For the token `refused`, the token function fails with PERMISSION_DENIED.
"""

import contextlib
import itertools
import json
import os
import shutil
import sys
import tempfile
import threading
import time
import unittest
import uuid
from collections.abc import Iterator
from functools import cache, partial
from pathlib import Path
from unittest import mock

import harness
import numpy as np
from harness import ANCHOR, HOSTING, PROJECTS, ROOT, Driver, Refused, demo, rigid
from PIL import Image
from proxy import Proxy
from test_frames import Shot, frame, numbers, wall_shot
from test_phone import NOTE, SPACES, Phone, jpeg_frame, until
from test_walk import JUMP, Walker, check_evidence, check_floors, elsewhere, first_wall, second_wall

import anchorhold as ah
import cluster
from anchorhold import _library

NAMES = ["python", "csharp-mono" if harness.HAS_MONO else "csharp"] * bool(cluster.DEVICE_LIBRARY)
NAMES += ["typescript"] * bool(cluster.DEVICE_MODULE)
# More than a request without a frame, and less than any frame.
SMALL_BYTES = 4000


@cache
def wall_ahead() -> Shot:
    """A small frame, which is localized only once."""
    return wall_shot(np.eye(4), 8)


@unittest.skipUnless(NAMES, "no device library and no module")
class WithDevices(Phone):
    names = NAMES

    @classmethod
    def start(cls, name):
        driver = Driver(name, ANCHORHOLD_CA_FILE="")
        cls.addClassCleanup(driver.close)
        driver.proxy = cls.enterClassContext(Proxy())
        return driver

    def open(
        self, driver, mode, folder=None, *, secret=None, failing=(0, 0), budget=32 << 20, **token
    ):
        """Returns the folder of the store."""
        token = token or {"search": True, "maps": True}
        tokens = [secret or self.client.create_token("ann", own=True, **token).secret]
        driver.connect(tokens, [driver.proxy.url], direct=False)
        folder = folder or self.enterContext(tempfile.TemporaryDirectory())
        driver("device", mode=mode, folder=folder, failing=failing, mapBytesMax=budget)
        return folder

    def maps_in(self, folder):
        return {it for it in os.listdir(folder) if it.startswith("anchorhold-map-")}


class Devices(WithDevices):
    is_costly = True

    def test_local_hosts_resolves_offline_and_drops_what_has_changed(self):
        def case(driver):
            space, proxy = next(SPACES), driver.proxy
            folder = self.open(driver, "local")
            id = self.host_wall(driver, space)
            self.assertEqual(driver("held"), {id: True})
            driver("dropMap")
            placed = {"otherPose": numbers(driver, ANCHOR), "placed": numbers(driver, NOTE)}
            note = driver("note", space=space, other=id, **placed)
            walker, before = Walker(driver, space=space), proxy.bytes_up
            walker.see(first_wall(8))
            self.assertIsNone(walker.drawn(id))
            driver("download", space=space)
            self.assertEqual(driver("held"), {id: True, note: False})
            self.assertEqual(walker.until_drawn(first_wall(8), id, ANCHOR)[1], 1)
            self.assertLess(proxy.bytes_up - before, SMALL_BYTES)

            proxy.cut()
            self.open(driver, "local", folder)
            walker = Walker(driver, ids=[id])
            while walker.time_s < 12:
                walker.see(first_wall(8))
            self.assertLess(walker.error_m(id, ANCHOR), 0.03)
            self.check(driver, walker.state["linked"][note], NOTE)
            driver("resolver", ids=[id])
            found = driver("add", frame=jpeg_frame(driver, self.later))["anchors"]
            self.check(driver, found[id], ANCHOR)

            (old,), proxy.is_cut = self.maps_in(folder), False
            frames = [frame(driver, wall_shot(HOSTING, degrees)) for degrees in (25, 35, 45)]
            placed = numbers(driver, HOSTING @ ANCHOR)
            self.assertGreater(driver("extendMap", id=id, frames=frames, placed=placed), 0)
            driver("check")
            (new,) = self.maps_in(folder)
            self.assertNotEqual(new, old)
            self.client.delete_anchor(id)
            # As after a start, nobody calls `check`.
            self.open(driver, "local", folder)
            until(lambda: not self.maps_in(folder) and not driver("held"))

        self.each(case)

    def test_local_draws_only_the_floor_that_the_user_names(self) -> None:
        def case(driver: Driver) -> None:
            self.open(driver, "local")
            check_floors(self, driver, has_device=True)

        self.each(case)

    def test_follow_sends_frames_only_until_found_and_corrects_a_jump_in_two_seconds(self):
        def case(driver):
            folder = self.open(driver, "follow", known_ids=True, maps=True)
            id = self.host_wall(driver, next(SPACES))
            until(lambda: driver("held") == {id: True})
            driver("dropMap")
            walker = Walker(driver, ids=[id])
            walker.until_drawn(first_wall(8), id, ANCHOR)
            until(lambda: driver("held") == {id: True})
            walker.widths.clear()
            for shot in first_wall(8), elsewhere():
                sent = sum(walker.see(shot) for _ in range(120))
                self.assertIn(sent, range(10, 15))
            walker.tracking = walker.tracking @ JUMP
            self.assertLessEqual(walker.until_drawn(first_wall(8), id, ANCHOR)[0], 2.1)
            self.assertEqual(walker.widths, [])
            self.client.delete_anchor(id)
            driver("check")
            walker.see(first_wall(8))
            self.assertEqual((walker.drawn(id), self.maps_in(folder)), (None, set()))

        self.each(case)

    def test_evidence_adds_up_in_every_mode(self) -> None:
        self.open(self.drivers[0], "follow")
        id = self.host_wall(self.drivers[0], next(SPACES))

        def case(driver: Driver) -> None:
            for mode in "local", "follow", "keypoints":
                self.open(driver, mode)
                if mode == "local":
                    driver("download", ids=[id])
                check_evidence(self, driver, id)

        self.each(case)

    def test_a_jump_is_corrected_while_a_moving_phone_searches_for_another_anchor(self) -> None:
        def case(driver: Driver) -> None:
            self.open(driver, "local")
            frames = [frame(driver, second_wall(degrees)) for degrees in (-15, 0, 15)]
            ids = [self.host_wall(driver, next(SPACES), **it) for it in ({}, {"frames": frames})]
            driver("download", ids=ids)
            walker = Walker(driver, ids=ids)
            for tick in range(50):
                if tick == 20:
                    walker.tracking = walker.tracking @ JUMP
                walker.see(first_wall(tick // 5 * 3 - 15))
            self.assertLess(walker.error_m(ids[0], ANCHOR), 0.05)

        self.each(case)

    def test_without_the_right_to_maps_a_node_resolves_from_jpeg_or_keypoints(self):
        def case(driver):
            for mode in "follow", "keypoints":
                folder = self.open(driver, mode, known_ids=True)
                id = self.host_wall(driver, next(SPACES))
                walker = Walker(driver, ids=[id])
                with mock.patch.object(driver.proxy, "count") as count:
                    self.assertEqual(walker.until_drawn(first_wall(8), id, ANCHOR)[1], 1)
                # Keypoints take more bytes than a JPEG file.
                sent = sum(len(it.args[0]) for it in count.mock_calls if it.kwargs["is_upload"])
                self.assertEqual(sent > 50_000, mode == "keypoints", sent)
                with self.assertRaisesRegex(Refused, "^PERMISSION_DENIED.*--maps"):
                    driver("download", ids=[id])
                self.assertEqual((driver("held"), self.maps_in(folder)), ({}, set()))
                driver("check")
                self.assertIn("--maps", driver("deviceError"))

        self.each(case)

    def test_a_damaged_store_is_filled_again_and_signing_out_empties_it(self):
        def case(driver):
            folder = Path(self.open(driver, "local"))
            id = self.host_wall(driver, next(SPACES))
            driver("download", ids=[id])
            (name,), mine = self.maps_in(folder), folder / "the app's"
            whole = (folder / name).read_bytes()
            for path in folder / name, folder / "anchorhold-map-orphan", mine:
                path.write_bytes(whole[:99])
            self.open(driver, "local", str(folder))
            driver("check")
            self.assertEqual((self.maps_in(folder), (folder / name).read_bytes()), ({name}, whole))
            self.assertIn(f"{name} was damaged", driver("deviceError"))
            if driver.name == "typescript":
                driver("endModule")
                with self.assertRaisesRegex(Refused, "module has ended"):
                    driver("check")
                walker = Walker(driver, ids=[id])
                self.assertEqual(walker.until_drawn(first_wall(8), id, ANCHOR)[1], 1)
            driver("dropMap")
            self.assertEqual((driver("held"), self.maps_in(folder)), ({}, set()))
            self.assertTrue(mine.exists())

        self.each(case)


class Faults(WithDevices):
    """Two places in one space. Only the first is in view, and it has a note."""

    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        driver, cls.space = cls.drivers[0], next(SPACES)
        driver.connect(endpoints=[driver.proxy.url], direct=False)
        cls.expired = cls.client.create_token("ann", lifetime=1, maps=True).secret
        given = {"space": cls.space, "placed": numbers(driver, HOSTING @ ANCHOR)}
        cls.place, cls.other = cls.ids = [
            driver("hostFrames", frames=[frame(driver, it) for it in shots], **given)
            for shots in (cls.shots, map(second_wall, (-15, 0, 15)))
        ]
        links = [ah.link(cls.place, ANCHOR, NOTE)]
        cls.note = cls.client.create_anchor(ah.LocalPose(cls.space, 0, 0), links=links).id

    @contextlib.contextmanager
    def network(self, driver: Driver, state: str) -> Iterator[None]:
        """One that `ends`, `hangs`, or `refuses` every request. Connect again after it."""
        proxy = driver.proxy
        if state != "hangs":
            proxy.cut()
        proxy.statuses = [401] * 1000 * (state == "refuses")
        proxy.is_cut, proxy.is_hung = state == "ends", state == "hangs"
        try:
            yield
        finally:
            proxy.cut()
            proxy.statuses, proxy.is_cut, proxy.is_hung = [], False, False

    def open_with_place(self, driver: Driver, mode: str, secret: str | None = None) -> str:
        folder = self.open(driver, mode, secret=secret)
        driver("download", ids=[self.place])
        return folder

    def check_jump(self, driver: Driver, **query: object) -> None:
        walker = Walker(driver, ticks_a_second=4, **query)
        while walker.time_s < 2.5:
            walker.see(wall_ahead())
        self.assertLess(walker.error_m(self.place, ANCHOR), 0.05)
        walker.tracking = walker.tracking @ JUMP
        self.assertLessEqual(walker.until_drawn(wall_ahead(), self.place, ANCHOR)[0], 3)

    def test_a_jump_is_corrected_in_three_seconds_whatever_the_network_does(self) -> None:
        def case(driver: Driver) -> None:
            by_ids, by_position = {"ids": self.ids}, {"space": self.space}
            for state, query in ("ends", by_ids), ("hangs", by_position), ("refuses", by_ids):
                self.open_with_place(driver, "follow")
                with self.subTest(state), self.network(driver, state):
                    self.check_jump(driver, **query)

        self.each(case)

    def test_with_an_expired_token_a_jump_is_corrected_and_searches_back_off(self) -> None:
        def is_refused(driver: Driver) -> bool:
            with contextlib.suppress(Refused):
                driver("check")
            return "CREDENTIAL_EXPIRED" in driver("deviceError")

        def case(driver: Driver) -> None:
            self.open(driver, "follow", self.open_with_place(driver, "follow"), secret=self.expired)
            until(partial(is_refused, driver))
            self.check_jump(driver, ids=self.ids)
            driver("dropMap")
            seen, failed = frame(driver, self.later), []
            for second in range(60):
                try:
                    driver("add", frame=seen, timeS=10 + second)
                except Refused:
                    failed.append(second)
            self.assertEqual(failed, [0, 1, 2, 5, 12, 27, 57])

        self.each(case)

    def test_what_was_downloaded_survives_a_failure_or_an_end_at_each_store_call(self) -> None:
        secret = self.client.create_token("ann", search=True, maps=True).secret

        def survives(driver: Driver, before: str, first: int, count: int) -> bool:
            """Returns whether the store has had as many calls as `first`."""
            folder = self.enterContext(tempfile.TemporaryDirectory())
            shutil.copytree(before, folder, dirs_exist_ok=True)
            self.open(driver, "local", folder, secret=secret, failing=(first, first + count))
            expected = {self.place: True, self.note: False}
            try:
                driver("download", ids=[self.other])
                expected[self.other] = True
            except Refused as error:
                self.assertIn("the store is broken", str(error))
            calls = driver("storeCalls")
            with self.network(driver, "ends"):
                self.open(driver, "local", folder, secret=secret)
                self.assertLessEqual(expected.items(), driver("held").items(), (first, count))
            return first <= calls

        def case(driver: Driver) -> None:
            before = self.open_with_place(driver, "local")
            for first in itertools.count(1):
                if not any([survives(driver, before, first, count) for count in (1, 1000)]):
                    break
            self.assertGreater(first, 8)

        self.each(case)

    def test_a_download_says_what_it_has_left_out(self) -> None:
        budget = max(self.client.get_anchor(id).feature_map.size_bytes for id in self.ids)

        def case(driver: Driver) -> None:
            self.open(driver, "local", budget=budget)
            missing = [self.note, *(f"alias:{number}" for number in range(64))]
            report = driver("report", ids=self.ids + missing)
            self.assertEqual(report, [[self.place], [self.other], missing, [], False])
            report = driver("report", ids=[self.other])
            self.assertEqual(report, [[self.other], [], [], [self.place], False])
            driver("download", ids=self.ids)
            self.assertIn("left anchors out", driver("deviceError"))

        self.each(case)

    def test_a_device_says_what_it_lacks_and_is_not_done_without_a_map(self) -> None:
        budget = max(self.client.get_anchor(id).feature_map.size_bytes for id in self.ids)
        door = self.client.create_anchor(ah.LocalPose(next(SPACES), 0, 0), alias="held-door")
        self.client.set_feature_map(door, self.client.get_feature_map(self.place))
        name, mistyped = "alias:held-door", "alias:held-dor"

        def check(driver: Driver, id: str, state: str, hint: str, words: str) -> None:
            walker = Walker(driver, ids=[id])
            walker.see(wall_ahead())
            self.assertEqual(driver("mapState", id=id), [state, state == "held"])
            self.assertEqual(walker.state["hint"], hint)
            self.assertRegex(driver("deviceError"), words)

        def case(driver: Driver) -> None:
            self.open(driver, "local", budget=budget)
            driver("download", ids=[name])
            check(driver, name, "held", "done", "^$")
            driver("dropMap", id=name)
            check(driver, name, "not_downloaded", "look_around", f"{name}: .* no map")
            for id in name, self.other:
                driver("download", ids=[id])
            check(driver, name, "evicted", "look_around", f"evicted .*{door.id}")
            driver("download", ids=[mistyped])
            check(driver, mistyped, "gone", "done", mistyped)
            folder = self.open_with_place(driver, "follow")
            with self.network(driver, "hangs"):
                self.open(driver, "follow", folder)
                check(driver, self.other, "not_downloaded", "look_around", self.other)

        self.each(case)

    def test_with_a_search_interval_of_0_a_frame_waits_for_a_slow_node(self) -> None:
        def case(driver: Driver) -> None:
            self.open_with_place(driver, "follow")
            walker = Walker(driver, ids=self.ids, everyFrame=True)
            walker.see(wall_ahead())
            # Both ways together take longer than a resolver with another interval waits.
            with mock.patch.object(driver.proxy, "count", lambda *_, **__: time.sleep(0.3)):
                walker.see(second_wall(8))
            self.assertEqual(set(walker.state["anchors"]), set(self.ids))

        self.each(case)

    def test_many_notes_hide_no_place_and_are_read_again_only_if_they_change(self) -> None:
        space, feature_map = next(SPACES), self.client.get_feature_map(self.place)
        place = self.client.create_anchor(ah.LocalPose(space, 10, 0))
        self.client.set_feature_map(place, feature_map)
        new = partial(ah.NewAnchor, ah.LocalPose(space, 0, 0))
        self.client.create_anchors([new()] * 510)
        notes = self.client.create_anchors([new(links=[ah.link(place, ANCHOR, NOTE)])] * 500)

        def case(driver: Driver) -> None:
            proxy = driver.proxy
            self.open(driver, "local")
            self.assertEqual(driver("report", space=space), [[place.id], [], [], [], False])
            walker, sizes = Walker(driver, space=space), []
            # A check in the background may add to one of them.
            for _ in range(3):
                walker.see(wall_ahead(), refresh=True)
                before = proxy.bytes_up + proxy.bytes_down
                driver("check")
                sizes.append(proxy.bytes_up + proxy.bytes_down - before)
            print(f"{driver.name}: a check of {len(notes)} notes takes {sorted(sizes)[1]} bytes")
            self.assertLess(sorted(sizes)[1], 4 * SMALL_BYTES)
            self.client.delete_anchor(notes.pop())
            driver("check")
            walker.see(wall_ahead(), refresh=True)
            driver("check")
            self.assertEqual(set(driver("held")), {it.id for it in (place, *notes)})

        self.each(case)

    def test_an_erasure_a_lost_right_to_maps_and_a_sign_out_empty_the_store(self) -> None:
        def is_emptied(driver: Driver, folder: str, words: str) -> bool:
            with contextlib.suppress(Refused):
                driver("check")
            return words in driver("deviceError") and not driver("held") and not os.listdir(folder)

        def case(driver: Driver) -> None:
            subject = f"erased-{driver.name}"
            secret = self.client.create_token(subject, search=True, maps=True).secret
            folder = self.open_with_place(driver, "follow", secret)
            walker = Walker(driver, ids=[self.place])
            walker.until_drawn(wall_ahead(), self.place, ANCHOR)
            self.client.erase_subject(subject)
            until(partial(is_emptied, driver, folder, "SUBJECT_BLOCKED"))
            for _ in range(3):
                with contextlib.suppress(Refused):
                    walker.see(wall_ahead())
            self.assertEqual((walker.state["anchors"], walker.state["linked"]), ({}, {}))

            folder = self.open_with_place(driver, "local")
            self.open(driver, "local", folder, known_ids=True)
            self.assertTrue(is_emptied(driver, folder, "--maps"))

            folder = self.open_with_place(driver, "local")
            with self.network(driver, "hangs"):
                before = driver.proxy.bytes_up
                self.open(driver, "local", folder)
                until(lambda: driver.proxy.bytes_up > before)
                driver("dropMap")
                # Without an error, the first check still hangs.
                self.assertEqual((os.listdir(folder), driver("deviceError")), ([], ""))

        self.each(case)

    def test_a_map_that_is_built_offline_is_kept_and_hosted_once(self) -> None:
        def case(driver: Driver) -> None:
            space, frames = next(SPACES), [frame(driver, shot) for shot in self.shots]
            with self.network(driver, "ends"):
                self.open(driver, "follow")
                kept = driver("buildMap", frames=frames, placed=numbers(driver, HOSTING @ ANCHOR))
            for _ in range(2):
                folder = self.open(driver, "follow", known_ids=True)
                id = driver("hostMap", value=kept, space=space)
            self.assertEqual(driver("hostTwice", value=kept, space=space), [id, id])
            driver("check")
            self.assertEqual([it.id for it in self.client.list_anchors(space=space)], [id])
            with self.network(driver, "ends"):
                self.open(driver, "follow", folder)
                walker = Walker(driver, ids=[id])
                self.assertEqual(walker.until_drawn(wall_ahead(), id, ANCHOR)[1], 1)

        self.each(case)

    def test_a_built_map_keeps_only_the_pose_that_its_request_id_may_have_created(self) -> None:
        def case(driver: Driver) -> None:
            frames = [frame(driver, shot) for shot in self.shots]
            host = partial(driver, "tryHostMap", space=next(SPACES))
            self.open(driver, "local", secret="refused")
            kept = driver("buildMap", frames=frames, placed=numbers(driver, HOSTING @ ANCHOR))
            _, kept = host(value=kept, x=1, key="public")
            self.open(driver, "local")
            id, kept = host(value=kept, x=2, key="private")
            reason, kept = host(value=kept, x=3, key="")
            self.assertEqual(reason, "FIELD_INVALID")
            reason, kept = host(value=kept, x=3, key="public")
            self.assertEqual(reason, "REQUEST_ID_REUSED")
            self.assertEqual(host(value=kept, x=4, key="private")[0], id)
            fresh = json.dumps(json.loads(kept) | {"requestId": str(uuid.uuid4())})
            anchors = map(self.client.get_anchor, [id, host(value=fresh, x=5, key="copy")[0]])
            got = [(it.pose.x_m, *it.tags) for it in anchors]
            self.assertEqual(got, [(2, "private"), (5, "copy")])

        self.each(case)

    def test_the_error_names_a_found_anchor_whose_map_is_evicted(self) -> None:
        budget = max(self.client.get_anchor(id).feature_map.size_bytes for id in self.ids)

        def case(driver: Driver) -> None:
            self.open(driver, "local", budget=budget)
            driver("download", ids=[self.place])
            walker = Walker(driver, ids=[self.place])
            walker.until_drawn(wall_ahead(), self.place, ANCHOR)
            driver("report", ids=[self.other])
            for _ in range(3):
                walker.see(wall_ahead())
            self.assertRegex(driver("deviceError"), f"{self.place}: .* evicted")
            self.assertEqual(walker.state["hint"], "look_around")

        self.each(case)


class Recordings(Phone):
    names = ["python", "typescript", "csharp"]

    def test_a_capture_and_a_resolver_record_a_session_that_passes(self):
        def case(driver):
            frames = [frame(driver, wall_shot(HOSTING, degrees)) for degrees in range(-15, 20, 6)]
            driver("capture", placed=numbers(driver, HOSTING), frames=frames)
            driver("resolver", space=next(SPACES))
            for it in frames:
                driver("add", frame=it, refresh=True)
            for key in "capture", "resolver":
                (PROJECTS / "session.json").write_text(driver("record", key=key))
                line = "localize", "--session", PROJECTS / "session.json", "-o", "json"
                checked = json.loads(demo().command(*line))
                self.assertEqual((checked["frames"], checked["trusted"]), (6, 3))

        self.each(case)


class Module(_library.Instance):
    """Lets the Python SDK, which takes any gravity, run the WebAssembly module."""

    def __init__(self, _):
        sys.path.append(str(ROOT / "benches"))
        import device

        self.node = device.start_node(cluster.DEVICE_MODULE)
        self.send, self.lock = device.webassembly(self.node), threading.Lock()

    def exchange(self, call, raw=b"", **fields):
        header = json.dumps({"call": call, "nowMs": 1, **fields}).encode()
        with self.lock:
            reply = self.send(len(header).to_bytes(4, "little") + header + raw)
        end = 4 + int.from_bytes(reply[:4], "little")
        return json.loads(reply[4:end]), reply[end:]

    def close(self):
        with self.lock:
            self.node.communicate()


@unittest.skipUnless(cluster.DEVICE_MODULE and cluster.REVISIT and cluster.WALK, "no real photos")
class RealPhotos(unittest.TestCase):
    """Each frame alone, through a resolver with the module and one with a node."""

    def setUp(self):
        self.client = self.enterContext(demo().client(timeout=120))
        # Both get the same pixels.
        self.enterContext(mock.patch("anchorhold._jpeg.encoder", lambda: None))
        self.enterContext(mock.patch("anchorhold._library.load"))
        self.enterContext(mock.patch("anchorhold._device.Instance", Module))
        self.device = self.enterContext(ah.Device(self.client, mode="local"))

    def frame(self, folder, down, listed, name):
        camera, pose = listed[name]["camera"], np.array(listed[name]["world_from_camera"])
        with Image.open(folder / name) as photo:
            pixels = np.asarray(photo)
        return ah.Frame(ah.Camera(**camera), pose, pixels, gravity=down and pose[:3, :3].T @ down)

    def is_right(self, anchor, truth, seen, is_elsewhere, device):
        found = ah.Resolver(self.client, anchors=[anchor], device=device).add(seen)
        if found is None:
            return False
        at = found.tracking_from_anchor
        distance_m = np.linalg.norm(seen.tracking_from_camera[:3, 3] - truth)
        share = np.linalg.norm(np.subtract(at.position, truth)) / distance_m
        degrees = np.degrees(2 * np.arccos(min(abs(at.orientation.w), 1)))
        self.assertTrue(share <= 0.2 and degrees <= 20 and not is_elsewhere, (share, degrees))
        return share <= 0.05 and degrees <= 5

    def compare(self, *scenes):
        shown, right = 0, np.zeros(2, int)
        for folder, down, short in scenes:
            visits = json.loads((folder / "visits.json").read_text())
            frame_of = partial(self.frame, folder, down, visits["frames"])
            for it in (it for it in visits["anchors"] if cluster.IS_LONG or it["name"] == short):
                frames, truth = map(frame_of, it["host"]), it["position"]
                anchor = self.client.host(
                    frames, rigid(truth), ah.LocalPose(8, 0, 0), floor=None
                ).anchor
                self.device.download(anchors=[anchor])
                for group, names in it["queries"].items():
                    is_elsewhere = group == "away" and folder.name == "roads"
                    for seen in map(frame_of, names[:: 1 if cluster.IS_LONG else 4]):
                        judge = partial(self.is_right, anchor, truth, seen, is_elsewhere)
                        shown += group != "away"
                        right += np.multiply([judge(self.device), judge(None)], group != "away")
        print(f"of {shown} frames, the module has {right[0]} right, and the node {right[1]}")
        self.assertTrue(right[1] > 0 and abs(right[0] - right[1]) <= 2)

    def test_revisit(self):
        folder = Path(cluster.REVISIT)
        self.compare(
            (folder / "roads", (0, 1, 0), "2701"),
            (folder / "office", (0, 0, -1), "from 8"),
            (folder / "buddha", None, ""),
        )

    @unittest.skipUnless(cluster.IS_LONG, "in the long tier")
    def test_walk(self):
        self.compare((Path(cluster.WALK, "lounge"), (0, -1, 0), "at 364"))
