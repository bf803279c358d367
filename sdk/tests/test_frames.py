"""Frames as devices give them, through each SDK and a real cluster.

The drivers' commands, with poses as seven numbers in the SDK's axes:

- `hostFrames(space, frames, placed)` returns the anchor's id. It may have a `requestId`, and a link
  to the anchor `other` at `otherPose`.
- `resolveFrames(frames, ids or space, alone)` gives the frames to one resolver, and returns its
  poses by anchor id after each. With `alone` it resets the resolver before each frame.

A frame has the `path` of its gray pixels, `camera` and `pose`. It may have `screen`, `distortion`,
`shrinkTo` (the longer side), and in TypeScript `projection`, which makes it a view of WebXR.
With `jpeg`, the file is one. Drivers have a JPEG encoder, unless they connect with `pixels`.
"""

import itertools
import re
import unittest

import arkit_floor
import harness
import numpy as np
from arkit_floor import SCREENS, Shot
from harness import DRIVERS, PROJECTS, ROOT, Driver, demo, rigid

import anchorhold as ah
from cluster import IS_LONG

SPACES, FILES = itertools.count(500), itertools.count()
# OpenCV's k1, k2, p1, p2 and k3. They move the image's corners by 30 pixels.
DISTORTION = [0.4, 0.1, 0.01, -0.02, 0.05]


def numbers(driver, pose):
    return arkit_floor.to_numbers(harness.in_axes(driver.name, pose))


def frame(driver, shot, **options):
    path = PROJECTS / f"frame-{next(FILES)}.gray"
    path.write_bytes(shot.image.tobytes())
    return {"path": str(path), "camera": shot.camera, "pose": numbers(driver, shot.pose), **options}


def display_frame(driver, shot, screen, **options):
    """The sensor's image with the pose that turns with the screen."""
    pose = arkit_floor.display_pose(shot.pose, screen)
    return frame(driver, shot._replace(pose=pose), screen=screen, **options)


def webxr_frame(driver, shot, screen):
    """As Chromium gives a 960 x 720 image: turned with the screen, and cropped to 886 x 1920."""
    image, (width, height, fx, fy, cx, cy) = shot.image, shot.camera
    top = (height - 443) // 2
    image, height, cy = image[top : top + 443], 443, cy - top
    # Each step turns the phone, and so the image on its screen, a quarter clockwise.
    for _ in range(list(SCREENS).index(screen)):
        image = np.rot90(image, -1)
        width, height, fx, fy, cx, cy = height, width, fy, fx, height - cy, cx
    projection = np.zeros(16)
    projection[[0, 5, 11]] = 2 * fx / width, 2 * fy / height, -1
    projection[[8, 9]] = 1 - 2 * cx / width, 2 * cy / height - 1
    pose = arkit_floor.display_pose(shot.pose, screen)
    shot = Shot(image.repeat(2, 0).repeat(2, 1), [2 * width, 2 * height], pose)
    return frame(driver, shot, projection=projection.tolist())


def wall_shot(session, degrees):
    camera = rigid((0, 0, 0), ("y", degrees), ("x", -8)) @ rigid((0, 0, 1.5), ("z", 4))
    intrinsics = [harness.WIDTH, harness.HEIGHT, *harness.FOCAL_PX, *harness.CENTER_PX]
    return Shot(harness.film(camera), intrinsics, session @ camera)


def enlarged(shot, factor):
    image = shot.image.repeat(factor, 0).repeat(factor, 1)
    return Shot(image, [factor * length for length in shot.camera], shot.pose)


def distorted(shot):
    """The shot through a lens with `DISTORTION`."""
    (width, height, fx, fy, cx, cy), (k1, k2, p1, p2, k3) = shot.camera, DISTORTION
    u, v = np.meshgrid((np.arange(width) + 0.5 - cx) / fx, (np.arange(height) + 0.5 - cy) / fy)
    x, y = u, v
    for _ in range(20):
        r2 = x * x + y * y
        radial = 1 + r2 * (k1 + r2 * (k2 + r2 * k3))
        dx, dy = 2 * p1 * x * y + p2 * (r2 + 2 * x * x), p1 * (r2 + 2 * y * y) + 2 * p2 * x * y
        x, y = (u - dx) / radial, (v - dy) / radial
    left, right_share = np.divmod(np.clip(x * fx + cx - 0.5, 0, width - 1.001), 1)
    top, bottom_share = np.divmod(np.clip(y * fy + cy - 0.5, 0, height - 1.001), 1)
    image = sum(
        shot.image[top.astype(int) + down, left.astype(int) + right]
        * (right_share if right else 1 - right_share)
        * (bottom_share if down else 1 - bottom_share)
        for down, right in itertools.product((0, 1), repeat=2)
    )
    return shot._replace(image=image.round().astype(np.uint8))


class WithDrivers(unittest.TestCase):
    @classmethod
    def start(cls, name):
        driver = Driver(name)
        cls.addClassCleanup(driver.close)
        driver.connect()
        return driver

    @staticmethod
    def host(driver, frames, placed):
        space, placed = next(SPACES), numbers(driver, placed)
        return driver("hostFrames", space=space, frames=frames, placed=placed)

    @staticmethod
    def resolve_each(driver, id, frames):
        """The anchor's pose from each frame alone, or None."""
        return [
            harness.in_axes(driver.name, harness.from_numbers(found[id])) if found else None
            for found in driver("resolveFrames", frames=frames, ids=[id], alone=True)
        ]


class Wall(WithDrivers):
    @classmethod
    def setUpClass(cls):
        harness.write_captures()
        cls.client = cls.enterClassContext(demo().client(timeout=120))
        names = DRIVERS if IS_LONG else ["python", "typescript", "csharp"]
        cls.drivers = [cls.start(name) for name in names]
        cls.shots = [wall_shot(harness.HOSTING, degrees) for degrees in (-15, 0, 15)]
        cls.later = wall_shot(harness.RESOLVING, 8)
        frames = [frame(cls.drivers[0], shot) for shot in cls.shots]
        cls.id = cls.host(cls.drivers[0], frames, harness.HOSTING @ harness.ANCHOR)

    def each(self, case):
        for driver in self.drivers:
            with self.subTest(driver.name):
                case(driver)

    def is_right(self, pose):
        expected = harness.RESOLVING @ harness.ANCHOR
        return pose is not None and np.allclose(pose, expected, rtol=0, atol=0.02)

    def test_a_display_pose_is_right_with_its_screen_orientation(self):
        def case(driver):
            frames = [display_frame(driver, self.later, screen) for screen in SCREENS]
            for pose in self.resolve_each(driver, self.id, frames):
                self.assertTrue(self.is_right(pose), pose)

        self.each(case)

    def test_a_distorted_frame_is_right_only_with_its_distortion(self):
        shot = distorted(self.later)

        def case(driver):
            frames = [frame(driver, shot, distortion=DISTORTION[:count]) for count in (5, 4)]
            poses = self.resolve_each(driver, self.id, [*frames, frame(driver, shot)])
            self.assertEqual([self.is_right(pose) for pose in poses], [True, True, False], poses)

        self.each(case)

    def test_a_shrunk_frame_keeps_its_distortion_and_screen_orientation(self):
        shot = enlarged(distorted(self.later), 3)

        def case(driver):
            given = display_frame(driver, shot, "portrait", distortion=DISTORTION, shrinkTo=350)
            (pose,) = self.resolve_each(driver, self.id, [given])
            self.assertTrue(self.is_right(pose), pose)

        self.each(case)

    def test_frames_above_a_megapixel_host_an_upright_anchor_and_resolve_it(self):
        def case(driver):
            frames = [frame(driver, enlarged(shot, 4)) for shot in self.shots]
            id = self.host(driver, frames, harness.HOSTING @ harness.ANCHOR)
            turn = harness.from_numbers([0, 0, 0, *self.client.get_anchor(id).pose.orientation])
            np.testing.assert_allclose(turn[2, :3], harness.ANCHOR[1, :3], atol=0.01)
            (pose,) = self.resolve_each(driver, id, [frame(driver, enlarged(self.later, 4))])
            self.assertTrue(self.is_right(pose), pose)

        self.each(case)

    def test_a_still_camera_finds_64_anchors_in_view_within_five_frames(self):
        space, feature_map = next(SPACES), self.client.get_feature_map(self.id)
        copies = self.client.create_anchors([ah.NewAnchor(ah.LocalPose(space, 0, 0))] * 64)
        ids = [self.client.set_feature_map(anchor, feature_map).id for anchor in copies]

        def case(driver):
            frames = [frame(driver, self.later)] * 5
            for query in {"ids": ids[:32]}, {"ids": ids}, {"space": space}:
                found = driver("resolveFrames", frames=frames, alone=False, **query)[-1]
                self.assertEqual(sorted(found), sorted(query.get("ids", ids)))
                for pose in found.values():
                    pose = harness.in_axes(driver.name, harness.from_numbers(pose))
                    self.assertTrue(self.is_right(pose), pose)

        self.each(case)


@arkit_floor.required
class Floor(WithDrivers):
    @classmethod
    def setUpClass(cls):
        harness.write_captures()
        page = (ROOT / "docs/apps/devices.md").read_text()
        (example,) = re.findall(r"```js\n(.*?)```", page, re.S)
        (PROJECTS / "node/read-frame.js").write_text(example)
        cls.python, cls.typescript = cls.start("python"), cls.start("typescript")
        cls.ids = {}
        for screen, driver in zip(SCREENS, [cls.python, cls.typescript] * 2, strict=True):
            frames = [display_frame(driver, shot, screen) for shot in arkit_floor.shots("host")]
            cls.ids[screen] = cls.host(driver, frames, arkit_floor.placed())

    def check_each_screen(self, driver, shots, make_frame, hosted_turns):
        """Resolves in each orientation the anchor that was hosted `hosted_turns` quarters on."""
        screens = list(SCREENS)
        for index, screen in enumerate(screens):
            with self.subTest(screen):
                id = self.ids[screens[(index + hosted_turns) % 4]]
                frames = [make_frame(driver, shot, screen) for shot in shots]
                arkit_floor.check(self.resolve_each(driver, id, frames))

    def test_python_resolves_in_each_screen_orientation(self):
        self.check_each_screen(self.python, arkit_floor.shots("resolve"), display_frame, 1)

    @unittest.skipUnless(IS_LONG, "in the long tier")
    def test_typescript_resolves_in_each_screen_orientation(self):
        self.check_each_screen(self.typescript, arkit_floor.shots("resolve"), display_frame, 2)

    def test_pixels_host_and_resolve_as_well_as_jpeg(self):
        driver = self.start("typescript")
        driver.connect(pixels=True)
        frames = [frame(driver, shot) for shot in arkit_floor.shots("host")]
        id = self.host(driver, frames, arkit_floor.placed())
        frames = [frame(driver, shot) for shot in arkit_floor.shots("resolve")]
        arkit_floor.check(self.resolve_each(driver, id, frames))

    @unittest.skipUnless(IS_LONG, "in the long tier")
    def test_webxr_resolves_in_each_screen_orientation(self):
        self.check_each_screen(self.typescript, arkit_floor.shots("resolve", 960), webxr_frame, 3)

    def test_an_anchor_from_webxr_in_portrait_is_resolved_from_the_sensor(self):
        shots = arkit_floor.shots("host", 960)
        frames = [webxr_frame(self.typescript, shot, "portrait") for shot in shots]
        id = self.host(self.typescript, frames, arkit_floor.placed())
        frames = [frame(self.python, shot) for shot in arkit_floor.shots("resolve")]
        arkit_floor.check(self.resolve_each(self.python, id, frames))
