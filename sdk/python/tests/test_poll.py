"""The poll of the manual's recipes, with the page's own code."""

import json
import random
import threading
import unittest
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, wait
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

from test_queries import blocks

import anchorhold as ah
import cluster

WRITES = 3_000


def recipe():
    (code,) = (block for block in blocks("python") if "def poll(" in block)
    names = {}
    exec(code, names)
    return names


class Scripted(unittest.TestCase):
    """The test is the poll's clock and its client."""

    def setUp(self):
        self.time = datetime(2030, 1, 1, tzinfo=UTC)
        self.stored, self.handled, self.state = {}, [], ()
        self.after_each = lambda: None
        self.names = recipe()
        self.names["datetime"] = SimpleNamespace(now=lambda _: self.time)

    def list_anchors(self, filter):
        since = datetime.fromisoformat(filter.expression.split('"')[1])
        for id in sorted(self.stored):
            if self.stored[id].update_time >= since:
                yield self.stored[id]
                self.after_each()

    def commit(self, id, etag="1", late_s=0):
        time = self.time - timedelta(seconds=late_s)
        self.stored[id] = SimpleNamespace(id=id, etag=etag, update_time=time)

    def poll(self, after_s=0):
        self.time += timedelta(seconds=after_s)
        self.handled.clear()
        self.state = self.names["poll"](self, self.handled.append, *self.state)
        return [it.id + it.etag for it in self.handled]

    def test_a_write_that_commits_late_comes_once(self):
        self.commit("a")
        self.assertEqual(self.poll(), ["a1"])
        self.commit("b", late_s=10)
        self.assertEqual([self.poll(1), self.poll(1)], [["b1"], []])

    def test_a_second_change_with_the_same_time_is_no_repeat(self):
        self.commit("a")
        self.poll()
        self.commit("a", etag="2")
        self.assertEqual(self.poll(), ["a2"])

    def test_a_slow_poll_loses_no_write_behind_its_place(self):
        def write_for_a_minute():
            self.after_each = lambda: None
            self.commit("a", etag="2")
            self.time += timedelta(minutes=1)
            self.commit("z", etag="2")

        self.commit("a")
        self.commit("z")
        self.after_each = write_for_a_minute
        self.assertEqual([self.poll(), self.poll(), self.poll()], [["a1", "z2"], ["a2"], []])

    def test_a_poll_that_fails_halfway_is_made_up_for(self):
        def fail():
            raise ah.Unavailable("no leader")

        self.poll()
        self.commit("a")
        self.commit("b")
        self.after_each = fail
        self.assertRaises(ah.Unavailable, self.poll, 60)
        self.after_each = lambda: None
        self.assertEqual(self.poll(60), ["a1", "b1"])

    def test_only_the_overlap_is_remembered(self):
        for second in range(100):
            self.commit(f"{second}-")
            self.assertEqual(self.poll(1), [f"{second}-1"])
        self.assertEqual(len(self.state[1]), 10)


class ZoneKill(unittest.TestCase):
    def busiest_zone(self, demo):
        nodes = json.loads(demo.command("node", "list", "-o", "json"))
        shards = json.loads(demo.command("shard", "list", "--account", "polled", "-o", "json"))
        self.assertEqual(len(shards), 4)
        leaders = Counter(shard["leader_node_id"] for shard in shards)
        return max(nodes, key=lambda node: leaders[node["node_id"]])["zone"]

    def test_the_poll_misses_no_write_to_four_shards_while_a_zone_is_killed(self):
        demo, poll = cluster.shared(), recipe()["poll"]
        created = demo.command("account", "create", "polled", "--shards", "4", "-o", "json")
        key = json.loads(created)["api_key"]
        writer, reader = (self.enterContext(demo.client(api_key=key, timeout=120)) for _ in "ab")
        handled, state, killed = [], (), threading.Event()

        def write(number):
            # Under any load, a third of the writes comes after the kill.
            if number == WRITES // 3:
                try:
                    zone = self.busiest_zone(demo)
                    demo.command("zone", "kill", zone)
                    self.addCleanup(demo.command, "zone", "start", zone)
                finally:
                    killed.set()
            if number >= WRITES * 2 // 3:
                killed.wait()
            place = random.Random(number).uniform
            return writer.create_anchor(ah.GeoPose(place(-70, 70), place(-170, 170)))

        with ThreadPoolExecutor(6) as pool:
            writes = [pool.submit(write, number) for number in range(WRITES)]
            while wait(writes, timeout=0.05).not_done:
                state = poll(reader, handled.append, *state)
        poll(reader, handled.append, *state)
        self.assertEqual(Counter(it.id for it in handled), Counter(it.result().id for it in writes))
