"""Every SDK behind one address, whose connections may lead to a frozen node."""

import itertools
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import harness
from balancer import Balancer
from harness import ANCHOR, DRIVERS, HOSTING, Driver, demo
from test_frames import frame, numbers, wall_shot

from cluster import IS_LONG

SPACES = itertools.count(7000)


class Balanced(unittest.TestCase):
    def each(self, case: Callable[[Driver, Balancer], None], at_once: int = 1) -> None:
        """Hosting takes turns, because these nodes refuse concurrent builds."""
        harness.write_captures()
        nodes = demo().endpoints.values()

        def run(name: str) -> None:
            driver = Driver(name)
            self.addCleanup(driver.close)
            with Balancer(nodes) as balancer:
                driver.connect(endpoints=[balancer.url], direct=False, timeout_s=60)
                case(driver, balancer)

        with ThreadPoolExecutor(at_once) as pool:
            runs = {name: pool.submit(run, name) for name in DRIVERS}
        for name, done in runs.items():
            with self.subTest(name):
                done.result()

    def host(self, driver: Driver) -> None:
        frames = [frame(driver, wall_shot(HOSTING, degrees)) for degrees in (-15, 0, 15)]
        space, placed = next(SPACES), numbers(driver, HOSTING @ ANCHOR)
        id = driver("hostFrames", space=space, frames=frames, placed=placed)
        self.assertEqual(driver("list", space=space, pageSize=9), [id])

    def test_writes_and_a_watch_get_past_several_frozen_connections(self) -> None:
        def case(driver: Driver, balancer: Balancer) -> None:
            space, ids = next(SPACES), []
            driver("watch", space=space)
            for x in range(3):
                if x == 1:
                    balancer.freeze(new_connections=3)
                ids.append(driver("create", space=space, x=x))
                self.assertEqual(driver("next"), ["created", ids[-1]])
            self.assertEqual(driver("list", space=space, pageSize=9), sorted(ids))

        self.each(case, at_once=len(DRIVERS))

    @unittest.skipUnless(IS_LONG, "in the long tier")
    def test_hosting_gets_past_a_frozen_connection(self) -> None:
        def case(driver: Driver, balancer: Balancer) -> None:
            self.host(driver)
            balancer.freeze(new_connections=0)
            self.host(driver)

        self.each(case)

    @unittest.skipUnless(IS_LONG, "in the long tier")
    def test_hosting_works_at_256_kbit_per_s(self) -> None:
        def case(driver: Driver, balancer: Balancer) -> None:
            balancer.bytes_per_s = 32_000
            self.host(driver)

        self.each(case)
