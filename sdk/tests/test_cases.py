"""One list of cases for every SDK, on a real cluster over TLS."""

import itertools
import re
import ssl
import tempfile
import threading
import time
import unittest
import urllib.request
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import harness
import numpy as np
from harness import RUNTIMES, Driver, Refused, demo

import anchorhold as ah

SPACES = itertools.count(100)


def overloaded_calls(zone):
    url = f"https://{demo().http_addresses[zone]}/metrics"
    opener = urllib.request.build_opener(
        urllib.request.ProxyHandler({}),
        urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=demo().ca_file)),
    )
    with opener.open(url) as page:
        text = page.read().decode()
    pattern = r'^anchorhold_account_calls_total\{.*result="overloaded".* (\d+)$'
    return sum(map(int, re.findall(pattern, text, re.MULTILINE)))


class Cases(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        harness.write_captures()
        cls.client = cls.enterClassContext(demo().client(timeout=120))
        cls.drivers = [Driver(name) for name in RUNTIMES]
        cls.hosted = {}
        for driver in cls.drivers:
            cls.addClassCleanup(driver.close)

    def each(self, case):
        for driver in self.drivers:
            with self.subTest(driver.name):
                driver.connect()
                case(driver)

    def hosted_by(self, driver):
        if driver.name not in self.hosted:
            # A device's token, which may not delete.
            driver.connect([self.client.create_token("host", role="contributor").secret])
            self.hosted[driver.name] = driver("host", space=next(SPACES))
        return self.hosted[driver.name]

    def test_an_anchor_is_changed_and_found_and_errors_have_reasons(self):
        def case(driver):
            space = next(SPACES)
            ids = [driver("create", space=space, x=x) for x in (0, 5, 9)]
            text = '2030-01-02T03:04:05Z "ü\U0001f5fa"'
            driver("update", id=ids[1], key="my_Key", value=text)
            self.assertEqual(driver("get", id=ids[1]), {"my_Key": text})
            self.assertEqual(driver("nearest", space=space, x=6), [ids[1], ids[2], ids[0]])
            driver("delete", id=ids[1])
            self.assertRaisesRegex(Refused, "^ANCHOR_NOT_FOUND", driver, "get", id=ids[1])

        self.each(case)

    def test_a_listing_has_every_page(self):
        space = next(SPACES)
        created = self.client.create_anchors(
            ah.NewAnchor(ah.LocalPose(space, x, 0)) for x in range(10)
        )
        ids = sorted(anchor.id for anchor in created)
        self.each(lambda driver: self.assertEqual(driver("list", space=space, pageSize=3), ids))

    def pages(self, driver, command, **arguments):
        """Each page comes from a new client, as in a backend that keeps no state."""
        pages, token = [], ""
        while token or not pages:
            driver.connect()
            page, token = driver(command, pageToken=token, **arguments)
            pages.append(page)
        return pages

    def test_a_new_client_goes_on_from_the_token_of_a_listing(self):
        space = next(SPACES)
        created = [self.client.create_anchor(ah.LocalPose(space, x, 0)) for x in range(7)]
        created.sort(key=lambda it: (-it.create_time.timestamp(), it.id))
        ids = [it.id for it in created]

        def case(driver):
            pages = self.pages(driver, "listPage", space=space, pageSize=3)
            self.assertEqual(pages, [ids[:3], ids[3:6], ids[6:]])
            with self.assertRaisesRegex(Refused, "^PAGE_TOKEN_INVALID"):
                driver("listPage", space=space, pageSize=3, pageToken="no token")

        self.each(case)

    def test_a_new_client_goes_on_from_the_token_of_a_count(self):
        # A page ends at 1 MiB of keys.
        space, values = next(SPACES), [f"{n:01000}" for n in range(1_100)]
        self.client.create_anchors(
            ah.NewAnchor(ah.LocalPose(space, x, 0), properties={"n": n})
            for x, n in enumerate(values)
        )

        def case(driver):
            counts, groups = zip(*self.pages(driver, "countPage", space=space), strict=True)
            self.assertGreater(len(counts), 1)
            self.assertEqual(sum(counts), len(values))
            self.assertEqual(sum(map(Counter, groups), Counter()), Counter(values))

        self.each(case)

    def test_an_expression_is_listed_in_order_and_counted(self):
        space = next(SPACES)
        _, *above = (
            self.client.create_anchor(ah.LocalPose(space, 0, 0), properties={"n": n})
            for n in ("8", "9", "10", "9")
        )
        above.sort(key=lambda it: (-it.create_time.timestamp(), it.id))
        expected = {"ids": [it.id for it in above], "count": 3, "groups": {"10": 1, "9": 2}}
        self.each(lambda driver: self.assertEqual(driver("query", space=space), expected))

    def test_an_expired_token_is_replaced(self):
        short = self.client.create_token("phone", role="contributor", lifetime=1, search=True)
        expired = short.secret
        with demo().client(token=expired) as device, self.assertRaises(ah.Unauthenticated):
            for _ in range(600):
                device.nearest(ah.LatLon(0, 0))
                time.sleep(0.1)

        def case(driver):
            space = next(SPACES)
            driver.connect([expired])
            with self.assertRaisesRegex(Refused, "^CREDENTIAL_EXPIRED"):
                driver("create", space=space, x=0)
            fresh = self.client.create_token("phone", role="contributor", search=True)
            driver.connect([expired, fresh.secret])
            id = driver("create", space=space, x=0)
            self.assertEqual(driver("list", space=space, pageSize=9), [id])

        self.each(case)

    def test_a_node_of_another_ca_is_refused(self):
        other = self.enterContext(tempfile.TemporaryDirectory()) + "/other"
        demo().command("cert", "init", "--dir", other)
        trusting = dict.fromkeys(["ANCHORHOLD_CA_FILE", "NODE_EXTRA_CA_CERTS"], f"{other}/ca.crt")
        for name in RUNTIMES:
            with self.subTest(name):
                driver, space = Driver(name, **trusting), next(SPACES)
                self.addCleanup(driver.close)
                driver.connect(timeout_s=2)
                self.assertRaises(Refused, driver, "create", space=space, x=0)
                self.assertEqual(list(self.client.list_anchors(space=space)), [])

    def test_an_overloaded_node_causes_no_error(self):
        id, zone = self.hosted_by(self.drivers[0]), next(iter(demo().endpoints))

        def case(driver):
            driver.connect(endpoints=harness.urls()[:1])
            before = overloaded_calls(zone)
            for _ in range(5):
                self.assertEqual(len(driver("resolve", id=id, count=6)), 6)
                if overloaded_calls(zone) > before:
                    return
            self.fail("the node refused nothing")

        self.each(case)

    def test_an_anchor_of_each_sdk_is_resolved_at_its_place_by_each_other(self):
        ids = {driver.name: self.hosted_by(driver) for driver in self.drivers}
        self.assertEqual({it.expire_time for it in self.client.get_anchors(ids.values())}, {None})
        for anchor in self.client.get_anchors([ids["typescript"], ids["csharp"]]):
            # These SDKs choose an orientation that turns the session's up into the space's.
            turn = harness.from_numbers([0, 0, 0, *anchor.pose.orientation])
            np.testing.assert_allclose(turn[2, :3], harness.ANCHOR[1, :3], atol=0.01)

        def case(driver):
            expected = harness.in_axes(driver.name, harness.RESOLVING @ harness.ANCHOR)
            for host, id in ids.items():
                (pose,) = driver("resolve", id=id, count=1)
                found = harness.from_numbers(pose)
                np.testing.assert_allclose(found, expected, atol=0.03, err_msg=f"from {host}")

        self.each(case)

    def test_writes_and_a_watch_go_on_through_the_loss_of_each_zone(self):
        """Whichever node a client calls, and whichever leads, it is killed in one of the rounds."""
        stop, spaces = threading.Event(), {driver: next(SPACES) for driver in self.drivers}
        written = {driver: [] for driver in self.drivers}

        def write(driver):
            driver.connect()
            driver("watch", space=spaces[driver])
            while not stop.wait(0.02):
                id = driver("create", space=spaces[driver], x=len(written[driver]))
                self.assertEqual(driver("next"), ["created", id], driver.name)
                written[driver].append(id)

        def await_writes():
            goals = {driver: len(ids) + 3 for driver, ids in written.items()}
            while any(len(written[driver]) < goal for driver, goal in goals.items()):
                for writer in writers:
                    if writer.done():
                        writer.result()
                time.sleep(0.02)

        with ThreadPoolExecutor(len(self.drivers)) as pool:
            writers = [pool.submit(write, driver) for driver in self.drivers]
            try:
                for zone in demo().endpoints:
                    await_writes()
                    demo().command("zone", "kill", zone)
                    try:
                        await_writes()
                    finally:
                        demo().command("zone", "start", zone)
            finally:
                stop.set()
        for driver, writer in zip(self.drivers, writers, strict=True):
            writer.result()
            stored = [anchor.id for anchor in self.client.list_anchors(space=spaces[driver])]
            self.assertEqual(stored, sorted(written[driver]), driver.name)
