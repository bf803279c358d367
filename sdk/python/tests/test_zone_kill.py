"""Writes and a watch go on through the loss of a zone."""

import itertools
import json
import threading
import time
import unittest
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import anchorhold as ah
import cluster

SPACE = 30
# Rounds that each writer makes before the kill, and again after it.
ROUNDS = 10


def write(client, y_m, warm, killed):
    """Creates, updates and deletes until well after the kill. Returns the acknowledged changes."""
    changes, rounds_after = [], 0
    try:
        for x_m in itertools.count():
            pose = ah.LocalPose(SPACE, x_m, y_m)
            created = [client.create_anchor(pose), *client.create_anchors([ah.NewAnchor(pose)] * 2)]
            client.update_anchor(created[0], tags=["updated"], etag=created[0].etag)
            client.delete_anchor(created[1])
            changes += [("created", anchor.id) for anchor in created]
            changes += [("updated", created[0].id), ("deleted", created[1].id)]
            if x_m == ROUNDS:
                warm.set()
            rounds_after += killed.is_set()
            if rounds_after == ROUNDS:
                return changes
    finally:
        warm.set()


def follow(watch, last_id):
    """The changes up to that of the anchor `last_id`."""
    events = itertools.takewhile(lambda event: event.anchor.id != last_id, watch)
    return [(event.type, event.anchor.id) for event in events]


class ZoneKill(unittest.TestCase):
    def leader_zone(self, demo, anchor):
        key = anchor.id.replace("-", "")
        nodes = json.loads(demo.command("node", "list", "-o", "json"))
        zones = {node["node_id"]: node["zone"] for node in nodes}
        # No leader is listed during an election.
        for _ in range(120):
            shards = json.loads(demo.command("shard", "list", "--account", "demo", "-o", "json"))
            if leader := [it for it in shards if it["start"] <= key][-1]["leader_node_id"]:
                return zones[leader]
            time.sleep(0.5)
        self.fail("the shard has no leader")

    def test_nothing_fails_and_nothing_is_lost_or_doubled(self):
        demo = cluster.shared()
        with demo.client() as client:
            last = client.create_anchor(ah.LocalPose(SPACE, 0, 0))
        # The victim leads the shard, and has the connection of the writers and the watch.
        zone = self.leader_zone(demo, last)
        index = list(demo.endpoints).index(zone)
        with mock.patch("random.SystemRandom.choice", lambda _, nodes: nodes[index]):
            client = self.enterContext(demo.client())
        killed, warm = threading.Event(), [threading.Event() for _ in range(4)]

        with ThreadPoolExecutor(5) as pool, client.watch(space=SPACE) as watch:
            watched = pool.submit(follow, watch, last.id)
            writers = [pool.submit(write, client, y, it, killed) for y, it in enumerate(warm)]
            try:
                for event in warm:
                    event.wait()
                demo.command("zone", "kill", zone)
                self.addCleanup(demo.command, "zone", "start", zone)
            finally:
                killed.set()
            written = [change for writer in writers for change in writer.result()]
            client.delete_anchor(last)
            seen = watched.result(timeout=120)

        with ah.Client(
            demo.endpoints[zone], api_key=demo.api_key, ca_file=demo.ca_file, timeout=0.2
        ) as dead:
            self.assertRaises(ah.Unavailable, dead.get_anchor, last)
        self.assertEqual(Counter(seen), Counter(written))
        ids = {kind: {id for it, id in written if it == kind} for kind in ("created", "deleted")}
        stored = [anchor.id for anchor in client.list_anchors(space=SPACE)]
        self.assertEqual(stored, sorted(ids["created"] - ids["deleted"]))
