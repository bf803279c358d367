"""What an app on a phone's network needs, through each SDK and a real cluster.

The drivers' commands, beside those of test_frames.py:

- `resolver(ids or space)` makes a resolver. `add(frame, refresh, timeS)` gives it a frame, and
  returns whether it `wanted` it, is `resting`, the `widths` of the images that it sent, and the
  poses of its `anchors` and `linked` by id. It adds `progress` and `hint`. Its clock is `timeS`.
- `note(space, other, otherPose, placed, id)` creates an anchor with a link, or moves the one `id`.
  `poseOf(id)` reads an anchor and lets the resolver place it.
- `mirror(space)` starts a mirror, and `mirrored` returns its `ids`, `live`, and `calls` back.
- `capture(placed, frames, surroundings)` returns the `steps` (wanted, kept, progress, hint) and
  the kept `poses`.
"""

import itertools
import time
import uuid
from datetime import UTC, datetime

import arkit_floor
import harness
import numpy as np
from harness import ANCHOR, HOSTING, PROJECTS, RESOLVING, RUNTIMES, Driver, Refused, demo, rigid
from PIL import Image
from proxy import Proxy
from test_frames import FILES, Shot, WithDrivers, display_frame, frame, numbers, wall_shot

import anchorhold as ah

SPACES = itertools.count(900)
# Beside the anchor, and behind the camera.
NOTE, NEXT_DOOR = rigid((-0.1, 0.1, 0.3), ("y", -20), ("z", 30)), rigid((1, 0, 3), ("y", 80))
# The long paths of these cases do not depend on the runtime.
ONE_OF_EACH = ["python", "asyncio", "typescript", "csharp"]


def jpeg_frame(driver, shot, mode="L", **options):
    path = PROJECTS / f"frame-{next(FILES)}.jpg"
    Image.fromarray(shot.image).convert(mode).save(path, quality=70, **options)
    return frame(driver, shot) | {"path": str(path), "jpeg": True}


def pose_of(driver, found):
    return harness.in_axes(driver.name, harness.from_numbers(found))


def until(condition):
    for _ in range(2400):
        if condition():
            return
        time.sleep(0.05)
    raise AssertionError("it did not happen")


class Phone(WithDrivers):
    names = ONE_OF_EACH
    # Whether the short tier runs each test with only one of them.
    is_costly = False

    @classmethod
    def setUpClass(cls):
        harness.write_captures()
        cls.client = cls.enterClassContext(demo().client(timeout=120))
        cls.drivers = [cls.start(name) for name in cls.names]
        cls.shots = [wall_shot(HOSTING, degrees) for degrees in (-15, 0, 15)]
        cls.later = wall_shot(RESOLVING, 8)

    def each(self, case):
        for driver in harness.in_tier(self.id(), self.drivers) if self.is_costly else self.drivers:
            with self.subTest(driver.name):
                case(driver)

    def host_wall(self, driver, space, **options):
        options.setdefault("frames", [frame(driver, shot) for shot in self.shots])
        options.setdefault("placed", numbers(driver, HOSTING @ ANCHOR))
        return driver("hostFrames", space=space, **options)

    def check(self, driver, found, expected, tolerance=0.03):
        np.testing.assert_allclose(pose_of(driver, found), RESOLVING @ expected, atol=tolerance)


class Session(Phone):
    def test_jpeg_frames_in_gray_or_color_host_and_resolve(self):
        def case(driver):
            frames = [jpeg_frame(driver, shot, "RGB") for shot in self.shots]
            id = self.host_wall(driver, next(SPACES), frames=frames)
            driver("resolver", ids=[id])
            with self.assertRaisesRegex(Refused, "^FIELD_INVALID.*progressive"):
                driver("add", frame=jpeg_frame(driver, self.later, progressive=True))
            state = driver("add", frame=jpeg_frame(driver, self.later))
            self.check(driver, state["anchors"][id], ANCHOR)

        self.each(case)

    def test_hosting_is_one_write_and_can_be_repeated(self):
        def case(driver):
            space, request_id = next(SPACES), str(uuid.uuid4())
            with self.client.watch(space=space) as watch:
                ids = {self.host_wall(driver, space, requestId=request_id) for _ in range(2)}
                self.client.create_anchor(ah.LocalPose(space, 0, 0))
                hosted, after = next(watch), next(watch)
            self.assertEqual(({hosted.anchor.id}, hosted.type), (ids, "created"))
            self.assertGreater(hosted.anchor.feature_map.landmarks, 0)
            self.assertEqual((after.type, after.anchor.feature_map), ("created", None))

        self.each(case)

    def test_a_resolver_rests_and_drops_an_anchor_that_is_deleted(self):
        def case(driver):
            space = next(SPACES)
            id = self.host_wall(driver, space)

            def add(shot, **options):
                state = driver("add", frame=frame(driver, shot), **options)
                return state["wanted"], state["resting"], list(state["anchors"])

            aside = wall_shot(RESOLVING, -8)
            far = aside._replace(pose=rigid((3, 0, 0)) @ aside.pose, image=aside.image * 0)
            driver("resolver", ids=[id])
            self.assertEqual(add(self.later), (True, True, [id]))
            self.assertEqual(add(aside), (False, True, [id]))
            self.assertEqual(add(far), (True, True, [id]))
            driver("resolver", space=space)
            self.assertEqual(add(self.later), (True, False, [id]))
            self.assertEqual(add(aside), (True, True, [id]))
            self.client.delete_anchor(id)
            self.assertEqual(add(self.later), (False, True, [id]))
            self.assertEqual(add(self.later, refresh=True), (True, False, []))

        self.each(case)

    def test_linked_anchors_are_placed_in_both_directions_and_kept_up_to_date(self):
        blank = self.later._replace(image=self.later.image * 0)
        for writer, reader in zip(self.drivers, self.drivers[1:] + self.drivers[:1], strict=True):
            with self.subTest(f"from {writer.name} to {reader.name}"):
                self.check_links(writer, reader, blank)

    def check_links(self, writer, reader, blank):
        space = next(SPACES)
        door = writer("create", space=space, x=3)
        id = self.host_wall(
            writer, space, other=door, otherPose=numbers(writer, HOSTING @ NEXT_DOOR)
        )

        def note(pose, **options):
            poses = {"otherPose": HOSTING @ ANCHOR, "placed": HOSTING @ pose}
            given = {key: numbers(writer, it) for key, it in poses.items()}
            return writer("note", space=space, other=id, **given, **options)

        def linked(shot):
            return reader("add", frame=frame(reader, shot), refresh=True)["linked"]

        first = note(NOTE)
        self.assertEqual(reader("list", space=space, pageSize=9, linkedTo=id), [first])
        reader("resolver", ids=[id])
        found = linked(self.later)
        self.assertEqual(set(found), {first, door})
        self.check(reader, found[first], NOTE)
        self.check(reader, found[door], NEXT_DOOR, 0.1)
        second = note(NOTE)
        self.check(reader, reader("poseOf", id=second), NOTE)
        # Also while the anchor is out of view.
        note(ANCHOR, id=first)
        self.client.delete_anchor(door)
        found = linked(blank)
        self.assertEqual(set(found), {first})
        self.check(reader, found[first], ANCHOR)
        self.client.update_anchor(first, links=[])
        self.assertEqual(set(linked(self.later)), {second})
        self.client.delete_anchor(id)
        self.assertEqual(linked(self.later), {})

    def test_a_capture_keeps_16_frames_of_a_widening_arc(self):
        def shot(degrees, away_deg=0):
            camera = rigid((0, 0, 0), ("y", degrees)) @ rigid((0, 0, 1.5), ("y", away_deg))
            return Shot(np.zeros((6, 8), np.uint8), [8, 6, 8, 8, 4, 3], HOSTING @ camera)

        arc = [shot(4 * step) for step in range(16)]
        shots = [shot(0, 180), arc[0], shot(2), *arc[1:], shot(30.01, 24), shot(64), shot(-8)]

        def case(driver):
            frames = [frame(driver, it) for it in shots]
            # Upright, the image's shorter side is horizontal, and sees 20.6° to each side.
            turned = shot(90, 24)._replace(pose=shot(90, 24).pose @ rigid((0, 0, 0), ("z", 90)))
            frames.append(display_frame(driver, turned, "portrait"))
            result = driver(
                "capture", placed=numbers(driver, HOSTING), frames=frames, surroundings=False
            )
            wanted, kept, progress, hints = zip(*result["steps"], strict=True)
            self.assertEqual(kept, (False, True, False, *[True] * 15, False, True, True, False))
            self.assertEqual(wanted[:-1], kept[:-1])
            np.testing.assert_allclose(progress[3:11], [*np.arange(1, 8) * 4 / 30, 1], atol=1e-4)
            self.assertEqual(hints[:11], ("look_at_anchor", *["move_sideways"] * 9, "done"))
            self.assertEqual(len(result["poses"]), 16)
            for found, expected in zip(result["poses"][-2:], shots[-2:], strict=True):
                np.testing.assert_allclose(pose_of(driver, found), expected.pose, atol=1e-4)

        self.each(case)


class Network(Phone):
    names = RUNTIMES

    @classmethod
    def start(cls, name):
        driver = Driver(name, ANCHORHOLD_CA_FILE="")
        cls.addClassCleanup(driver.close)
        return driver

    def connect(self, driver, *statuses, **options):
        proxy = self.enterContext(Proxy(*statuses))
        driver.connect(endpoints=[proxy.url], direct=False, **options)
        return proxy

    def test_a_proxys_502_503_and_504_are_retried_and_its_413_is_not(self):
        def case(driver):
            space = next(SPACES)
            proxy = self.connect(driver, 413, 502, 503, 504)
            self.assertRaisesRegex(Refused, "413", driver, "create", space=space, x=0)
            id = driver("create", space=space, x=0)
            self.assertEqual(proxy.statuses, [])
            self.assertEqual([it.id for it in self.client.list_anchors(space=space)], [id])

        self.each(case)

    def test_a_mirror_catches_up_after_a_time_offline_and_after_a_new_scope(self):
        """Offline for longer than the client's timeout, which ends a watch."""
        space, proxies = next(SPACES), []
        anchors = self.client.create_anchors([ah.NewAnchor(ah.LocalPose(space, 0, 0))] * 2)

        def all_show(is_live, *anchors):
            expected = is_live, sorted(it.id for it in anchors)

            def shows(driver):
                state = driver("mirrored")
                return (state["live"], sorted(state["ids"])) == expected

            self.each(lambda driver: until(lambda: shows(driver)))

        def offline(deleting, is_over):
            for proxy in proxies:
                proxy.cut()
            all_show(False, *self.client.list_anchors(space=space))
            self.client.delete_anchor(deleting)
            self.client.create_anchor(ah.LocalPose(space, 1, 0))
            time.sleep(2.5)
            until(is_over)
            for proxy in proxies:
                proxy.is_cut = False
            all_show(True, *self.client.list_anchors(space=space))

        # The second token cannot resume the watch of the first.
        first = self.client.create_token("phone", lifetime=8, search=True)
        second = self.client.create_token("phone", scope=space)
        for driver in self.drivers:
            proxies.append(self.connect(driver, tokens=[first.secret, second.secret], timeout_s=2))
            driver("mirror", space=space)
        all_show(True, *anchors)
        offline(anchors[0], lambda: True)
        offline(anchors[1], lambda: datetime.now(UTC) > first.expire_time)
        self.client.create_anchor(ah.LocalPose(space, 2, 0))
        all_show(True, *self.client.list_anchors(space=space))
        self.each(lambda driver: until(lambda: driver("mirrored")["calls"] >= 6))

    @arkit_floor.required
    def test_real_frames_take_few_bytes_and_a_linked_note_is_drawn_within_30_mm(self):
        shots, placed = arkit_floor.shots("host"), arkit_floor.placed()
        beside = rigid((0.3, 0, 0), ("y", 45))

        def case(driver):
            proxy, space = self.connect(driver), next(SPACES)
            frames = [frame(driver, shot) for shot in shots]
            id = self.host_wall(driver, space, frames=frames, placed=numbers(driver, placed))
            self.assertLess(proxy.bytes_up / len(frames) * 16, 1_000_000)
            poses = {"otherPose": placed, "placed": placed @ beside}
            given = {key: numbers(driver, it) for key, it in poses.items()}
            note = driver("note", space=space, other=id, **given)
            for shot in arkit_floor.shots("resolve")[::9]:
                driver("resolver", ids=[id])
                seen, before = frame(driver, shot), proxy.bytes_up + proxy.bytes_down
                drawn = pose_of(driver, driver("add", frame=seen, timeS=0)["linked"][note])
                self.assertLess(arkit_floor.error(drawn, placed @ beside)[0], 0.03)
                self.assertLess(proxy.bytes_up + proxy.bytes_down - before, 80_000)
                # A minute at rest. Where small frames are doubted, only some go again large.
                before = proxy.bytes_up + proxy.bytes_down
                minute = [driver("add", frame=seen, timeS=time_s) for time_s in range(1, 61)]
                self.assertEqual(sum(it["wanted"] for it in minute), 6)
                self.assertLess(proxy.bytes_up + proxy.bytes_down - before, 300_000)

        for driver in self.drivers:
            if driver.name in harness.in_tier(self.id(), ONE_OF_EACH):
                with self.subTest(driver.name):
                    case(driver)
