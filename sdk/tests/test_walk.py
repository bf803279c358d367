"""A walk through one resolver of each SDK, on a simulated clock, judged by what an app would draw.

The drivers' commands, beside those of test_phone.py: `spacePose(space)`; `createAt(space, placed)`,
which creates an anchor with the resolver's pose for that place; and `extendMap(id, frames,
placed)`, which returns the landmarks that were added. `hostFrames` takes a `floor`, and
`setFloor(floor)` returns the resolver's floor and the ids that it draws.
"""

import functools
import json
import unittest
from pathlib import Path

import arkit_floor
import harness
import numpy as np
from harness import ANCHOR, RESOLVING, Driver, rigid
from PIL import Image
from proxy import Proxy
from test_frames import Shot, enlarged, frame, numbers, wall_shot
from test_phone import NOTE, SPACES, Phone, pose_of

import anchorhold as ah
from cluster import IS_LONG, WALK

TICKS_A_SECOND = 10
# The second wall is another part of the texture, and stands behind the user.
OTHER_PART, BEHIND = rigid((7, 3, 0)), rigid((0, 0, 3), ("y", 180))
JUMP = rigid((0.3, 0, 0))


@functools.cache
def first_wall(degrees):
    """Its pose is in the room's frame, which is that of the first wall."""
    return enlarged(wall_shot(np.eye(4), degrees), 2)


@functools.cache
def second_wall(degrees):
    shot = wall_shot(np.eye(4), degrees)
    return enlarged(Shot(harness.film(OTHER_PART @ shot.pose), shot.camera, BEHIND @ shot.pose), 2)


@functools.cache
def elsewhere():
    """A view with a little texture, and no anchor."""
    shot = first_wall(0)
    return shot._replace(image=np.tile(shot.image[:40, :40], (12, 16)) // 8 + 100)


@functools.cache
def glimpses() -> list[Shot]:
    """Views that each show another small patch of the first wall, too little for a pose."""
    shot, shots = wall_shot(np.eye(4), 8), []
    rows, columns = np.indices(shot.image.shape)
    for row, column in (60, 80), (180, 240), (60, 240), (180, 80):
        mask = np.clip((32 - np.hypot(rows - row, columns - column)) / 10, 0, 1)
        shots.append(shot._replace(image=(128 + mask * (shot.image - 128.0)).astype(np.uint8)))
    return shots


def check_evidence(test: unittest.TestCase, driver: Driver, id: str) -> None:
    """Only a resolver that hands evidence back gains from the glimpses before the last."""
    walker = Walker(driver, ticks_a_second=0.1, ids=[id])
    walker.see(elsewhere())
    test.assertEqual(walker.state["hint"], "look_around")
    for shot in glimpses():
        test.assertTrue(walker.see(shot))
    together = walker.state
    walker.see(glimpses()[-1], refresh=True)
    test.assertLess(1.5 * walker.state["progress"], together["progress"])
    test.assertIn(together["hint"], ["move_closer", "move_sideways"])
    walker.see(first_wall(8))
    test.assertEqual((walker.state["hint"], walker.state["progress"]), ("done", 1))


def check_floors(test: Phone, driver: Driver, has_device: bool = False) -> None:
    """One wall on two floors. The user answers on the lower one, and climbs to the upper one."""
    space = next(SPACES)
    below = test.host_wall(driver, space, floor=" B1")
    test.assertEqual(list(test.client.get_anchor(below).tags), ["floor:b1"])
    above = test.client.create_anchor(ah.LocalPose(space, 0, 0), tags=["Floor:4"]).id
    test.client.set_feature_map(above, test.client.get_feature_map(below))
    placed = {"otherPose": numbers(driver, ANCHOR), "placed": numbers(driver, NOTE)}
    note = driver("note", space=space, other=below, **placed)
    if has_device:
        driver("download", space=space)
    walker, shot = Walker(driver, ticks_a_second=1, space=space), wall_shot(np.eye(4), 8)

    def see() -> list[object]:
        walker.see(shot)
        return [walker.state["hint"], *walker.state["anchors"], *walker.state["linked"]]

    test.assertEqual(see(), ["choose_floor"])
    test.assertEqual(driver("setFloor", floor="B1"), ["b1", [below, note]])
    test.assertEqual(see(), ["done", below, note])
    walker.tracking = rigid((0, 3, 0)) @ walker.tracking
    test.assertEqual(see(), ["choose_floor"])
    test.assertEqual(driver("setFloor", floor="4"), ["4", [above]])
    test.assertEqual(see(), ["done", above])
    test.assertLess(walker.error_m(above, ANCHOR), 0.03)
    test.assertEqual(driver("setFloor", floor="9"), ["9", []])
    test.assertEqual(see(), ["look_around"])


class Walker:
    """One resolver and its clock. `tracking` is the room in the tracking frame."""

    def __init__(self, driver, tracking=RESOLVING, ticks_a_second=TICKS_A_SECOND, **query):
        self.driver, self.tracking, self.ticks_a_second = driver, tracking, ticks_a_second
        self.ticks, self.files, self.widths, self.state = 0, {}, [], {"anchors": {}}
        driver("resolver", **query)

    @property
    def time_s(self):
        return self.ticks / self.ticks_a_second

    def see(self, shot, pose=None, **options):
        """One tick. Returns whether the frame was sent."""
        if id(shot.image) not in self.files:
            self.files[id(shot.image)] = frame(self.driver, shot)
        tracked = numbers(self.driver, self.tracking @ (shot.pose if pose is None else pose))
        given = self.files[id(shot.image)] | {"pose": tracked}
        self.state = self.driver("add", frame=given, timeS=self.time_s, **options)
        self.ticks += 1
        self.widths += self.state["widths"]
        return self.state["wanted"]

    def drawn(self, anchor):
        """In the room's frame."""
        found = self.state["anchors"].get(anchor)
        return np.linalg.inv(self.tracking) @ pose_of(self.driver, found) if found else None

    def error_m(self, anchor, expected):
        drawn = self.drawn(anchor)
        return np.inf if drawn is None else np.linalg.norm(drawn[:3, 3] - expected[:3, 3])

    def until_drawn(self, shot, anchor, expected):
        """The seconds and the frames that are sent until the anchor is drawn at its place."""
        begun_s, sent = self.time_s, 0
        while self.error_m(anchor, expected) > 0.05 and self.time_s < begun_s + 60:
            sent += self.see(shot)
        return self.time_s - begun_s, sent

    def turn_round(self, shot):
        for step in range(1, TICKS_A_SECOND):
            self.see(
                elsewhere(), rigid((0, 0, 1.5), ("y", 18 * step)) @ rigid((0, 0, -1.5)) @ shot.pose
            )


class Walks(Phone):
    is_costly = True

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        python = cls.drivers[0]

        def hosted_map(wall, placed):
            frames = [frame(python, wall(degrees)) for degrees in (-15, 0, 15)]
            return cls.client.get_feature_map(cls.host(python, frames, placed))

        cls.first = hosted_map(first_wall, ANCHOR)
        cls.moved = hosted_map(first_wall, ANCHOR @ rigid((0.15, 0, 0)))
        cls.second = hosted_map(second_wall, BEHIND @ ANCHOR)

    def anchors(self, space, *maps):
        made = self.client.create_anchors([ah.NewAnchor(ah.LocalPose(space, 0, 0))] * len(maps))
        return [self.client.set_feature_map(*it).id for it in zip(made, maps, strict=True)]

    def walk(self, driver, is_by_ids):
        space = next(SPACES)
        first, second, deleted = ids = self.anchors(space, self.first, self.second, self.first)
        self.client.delete_anchor(deleted)
        walker = Walker(driver, **{"ids": ids} if is_by_ids else {"space": space})
        for tick in range(60 * TICKS_A_SECOND):
            # Tracking drifts by 1.5 mm a second, and one frame has a wrong pose.
            walker.tracking, shot = (
                rigid((0, 1.5e-4, 0)) @ walker.tracking,
                first_wall(tick // 200 * 4),
            )
            walker.see(shot, JUMP @ shot.pose if tick == 250 else None, refresh=tick == 250)
            self.assertLess(walker.error_m(first, ANCHOR), 0.07, f"tick {tick}")
        walker.turn_round(first_wall(8))
        self.assertLessEqual(walker.until_drawn(second_wall(8), second, BEHIND @ ANCHOR)[0], 2)
        for _ in range(15 * TICKS_A_SECOND):
            walker.see(first_wall(8))
        self.assertTrue(walker.state["resting"])

        walker.tracking = JUMP @ walker.tracking
        seconds, sent = walker.until_drawn(first_wall(8), first, ANCHOR)
        # By position, one of the frames may look for new anchors.
        self.assertIn(sent, [2] if is_by_ids else [2, 3])
        self.assertLessEqual(seconds, 12.2)
        self.assertLessEqual(walker.until_drawn(second_wall(8), second, BEHIND @ ANCHOR)[0], 2)

        self.client.set_feature_map(first, self.moved)
        walker.see(first_wall(8), refresh=True)
        self.assertLess(walker.error_m(first, ANCHOR @ rigid((0.15, 0, 0))), 0.03)

    def test_content_stays_in_place_by_ids(self):
        self.each(lambda driver: self.walk(driver, is_by_ids=True))

    def test_content_stays_in_place_by_position(self):
        self.each(lambda driver: self.walk(driver, is_by_ids=False))

    def second_minute(self, walker, shot, speed):
        """The small and the large frames that are sent in it."""
        for tick in range(120 * TICKS_A_SECOND):
            if tick == 60 * TICKS_A_SECOND:
                walker.widths.clear()
            walker.see(shot, rigid((speed * walker.time_s, 0, 0)) @ shot.pose)
        return walker.widths.count(320), walker.widths.count(640)

    def test_a_phone_that_finds_nothing_backs_off(self):
        ids = self.anchors(next(SPACES), self.second, self.first)

        def case(driver):
            small, large = self.second_minute(Walker(driver, ids=ids[:1]), elsewhere(), 1.2)
            self.assertTrue(59 <= small <= 60 and 6 <= large <= 10, (small, large))
            # At rest, with one id in the next room.
            walker = Walker(driver, ids=ids)
            small, large = self.second_minute(walker, first_wall(8), 0)
            self.assertTrue(6 <= small <= 9 and large <= 1, (small, large))
            self.assertEqual(list(walker.state["anchors"]), ids[1:])

        self.each(case)

    def test_evidence_adds_up_over_frames_and_gives_a_hint(self) -> None:
        (id,) = self.anchors(next(SPACES), self.first)
        self.each(lambda driver: check_evidence(self, driver, id))

    def test_only_the_floor_that_the_user_names_is_drawn(self) -> None:
        self.each(lambda driver: check_floors(self, driver))

    def test_a_loop_over_a_recording_finds_an_anchor_that_two_frames_show(self) -> None:
        ids = self.anchors(next(SPACES), self.first)
        seen = first_wall(8)
        blank = seen._replace(image=seen.image * 0)

        def case(driver: Driver) -> None:
            # Reading a frame takes 1 ms, and a request 300 ms.
            walker = Walker(driver, ticks_a_second=1000, ids=ids)
            for step in range(-12, 2):
                pose = rigid((0.11 * step, 0, 0)) @ seen.pose
                shot = blank._replace(pose=pose) if step < 0 else first_wall(8 + 5 * step)
                if walker.see(shot):
                    walker.ticks += 300
            self.assertLess(walker.error_m(ids[0], ANCHOR), 0.05)

        self.each(case)

    def test_an_anchor_just_out_of_view_ends_the_backoff_once(self):
        ids = self.anchors(next(SPACES), self.first)
        seen = first_wall(8)
        pose = seen.pose @ rigid((0, 0, 0), ("y", 32))
        aside = enlarged(Shot(harness.film(pose), wall_shot(np.eye(4), 8).camera, pose), 2)

        def case(driver):
            for is_found in True, False:
                walker = Walker(driver, ids=ids)
                while walker.time_s < 12:
                    walker.see(elsewhere())
                while not walker.see(aside):
                    pass
                self.assertIsNone(walker.drawn(ids[0]))
                if is_found:
                    self.assertLess(walker.until_drawn(seen, ids[0], ANCHOR)[0], 0.2)
                else:
                    self.assertLessEqual(sum(self.second_minute(walker, aside, 0)), 9)

        self.each(case)

    def test_one_anchor_places_its_whole_space_and_all_that_link_to_it(self):
        in_space = rigid((4, -2, 1), ("z", 30), ("x", 90))
        x, y, z, *turn = arkit_floor.to_numbers(in_space)
        note = rigid((3, 0.5, 2), ("y", 70))

        def case(driver):
            space = next(SPACES)
            (place,) = self.anchors(space, self.first)
            pose = ah.LocalPose(space, x, y, z, ah.Quaternion(*turn))
            self.client.update_anchor(place, pose=pose)
            self.client.create_anchors(
                [ah.NewAnchor(pose, links=[ah.Link(place, (0, 0, 0))])] * 132
            )
            walker = Walker(driver, ids=[place])
            self.assertIsNone(driver("spacePose", space=space))
            walker.see(first_wall(8))
            self.assertEqual(len(walker.state["linked"]), 132)
            self.check(
                driver, driver("spacePose", space=space), ANCHOR @ np.linalg.inv(in_space), 0.1
            )
            self.assertIsNone(driver("spacePose", space=space + 1))
            new = driver("createAt", space=space, placed=numbers(driver, RESOLVING @ note))
            self.check(driver, driver("poseOf", id=new), note, 1e-3)
            stored = self.client.get_anchor(new).pose
            expected = in_space @ np.linalg.inv(ANCHOR) @ note
            found = harness.from_numbers([stored.x_m, stored.y_m, stored.z_m, *stored.orientation])
            np.testing.assert_allclose(found, expected, atol=0.1)

        self.each(case)

    def test_a_map_is_extended_by_another_side(self):
        shots = [second_wall(degrees) for degrees in (-15, 0, 15)]
        shots = [it._replace(pose=RESOLVING @ it.pose) for it in shots]

        def case(driver):
            (place,) = self.anchors(next(SPACES), self.first)
            walker = Walker(driver, ids=[place])
            walker.see(second_wall(8))
            self.assertIsNone(walker.drawn(place))
            walker.see(first_wall(8))
            frames, placed = [frame(driver, it) for it in shots], walker.state["anchors"][place]
            self.assertGreater(driver("extendMap", id=place, frames=frames, placed=placed), 100)
            stored = self.client.get_anchor(place).feature_map
            self.assertTrue(stored.landmarks > 100 and stored.view_arc_deg > 0, stored)
            for wall in first_wall, second_wall:
                walker = Walker(driver, ids=[place])
                walker.see(wall(8))
                self.assertLess(walker.error_m(place, ANCHOR), 0.1)

        self.each(case)


class RealWalks(Phone):
    is_costly = True

    @classmethod
    def start(cls, name):
        cls.proxy = cls.__dict__.get("proxy") or cls.enterClassContext(Proxy())
        driver = Driver(name, ANCHORHOLD_CA_FILE="")
        cls.addClassCleanup(driver.close)
        driver.connect(endpoints=[cls.proxy.url], direct=False)
        return driver

    def bytes_of(self, work):
        before = self.proxy.bytes_up + self.proxy.bytes_down
        work()
        return self.proxy.bytes_up + self.proxy.bytes_down - before

    @arkit_floor.required
    def test_the_floor_is_drawn_within_25_mm_before_and_after_a_jump(self):
        frames = [frame(self.drivers[0], it) for it in arkit_floor.shots("host")]
        place = self.host(self.drivers[0], frames, arkit_floor.placed())
        shots = arkit_floor.shots("resolve")

        def walk(walker):
            for walker.tracking in np.eye(4), JUMP:
                sent = 0
                for shot in shots + shots[::-1]:
                    sent += walker.see(shot)
                    is_right = arkit_floor.error(walker.drawn(place))[0] < 0.025
                    self.assertEqual(is_right, walker.tracking is not JUMP or sent >= 2)
                self.assertGreaterEqual(sent, 2)

        def case(driver):
            walker = Walker(driver, np.eye(4), 2, ids=[place])
            sent = self.bytes_of(lambda: walk(walker))
            # The boards at the left and the right look alike, so some small frames are doubted.
            large = walker.widths.count(640)
            self.assertEqual(walker.widths.count(320), 7)
            self.assertLessEqual(large, 2)
            self.assertLess(sent, 130_000 + 55_000 * large)

        self.each(case)

    @unittest.skipUnless(IS_LONG, "in the long tier")
    @unittest.skipUnless(WALK, "no real walk: ANCHORHOLD_WALK is not set")
    def test_no_anchor_of_the_lounge_is_drawn_in_a_wrong_place(self):
        visits = json.loads(Path(WALK, "lounge/visits.json").read_text())

        def shot(name):
            camera, pose = (visits["frames"][name][it] for it in ("camera", "world_from_camera"))
            with Image.open(Path(WALK, "lounge", name)) as photo:
                size = [camera["width"], camera["height"]]
                return Shot(
                    np.asarray(photo), size + camera["params"], pose @ rigid((0, 0, 0), ("x", 180))
                )

        shots, places = {name: shot(name) for name in sorted(visits["frames"])}, {}
        for anchor in visits["anchors"][::3]:
            frames = [frame(self.drivers[0], shots[name]) for name in anchor["host"]]
            placed = rigid(anchor["position"])
            places[self.host(self.drivers[0], frames, placed)] = placed

        def walk(driver):
            walker = Walker(driver, ids=list(places))
            for name, it in shots.items():
                walker.ticks = int(name[:3])
                walker.see(it)
                for place in walker.state["anchors"]:
                    self.assertLess(walker.error_m(place, places[place]), 0.3, name)
            self.assertGreaterEqual(len(walker.state["anchors"]), 3)

        self.each(lambda driver: self.assertLess(self.bytes_of(lambda: walk(driver)), 3_500_000))
