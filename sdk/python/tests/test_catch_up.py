"""Watches that catch up, and the recipes' SQLite table, with the page's own code."""

import asyncio
import json
import random
import sqlite3
import unittest
from contextlib import closing
from typing import Any
from unittest import mock

from fake_node import HANG, FakeNode
from test_queries import blocks

import anchorhold as ah
import cluster
from anchorhold.admin.v1.cluster_service_pb2 import GetServerInfoResponse
from anchorhold.v1.watch_service_pb2 import WatchResponse

PAGE = WatchResponse(
    listed={"start": "a", "end": "c", "unchanged": ["b"]}, resume_token="2", existing_pending=True
)


class Scripted(unittest.TestCase):
    def node(self, format: int) -> FakeNode:
        first = WatchResponse(resume_token="1", existing_pending=True)
        stream = [first, PAGE, WatchResponse(resume_token="3"), HANG]
        node = FakeNode(GetServerInfoResponse(features=[f"format-{format}"]), stream)
        self.addCleanup(node.stop)
        return node

    def test_a_page_without_events_ends_a_poll_and_cannot_be_iterated_over(self) -> None:
        client = self.enterContext(ah.Client(self.node(10).address, api_key="key"))
        with client.watch(catch_up=True) as watch:
            self.assertRaisesRegex(RuntimeError, "poll", next, watch)
            polled = [(watch.poll(), watch.listed, watch.resume_token) for _ in range(2)]
        self.assertEqual(polled, [([], ah.ListedRange("a", "c", ("b",)), "2"), ([], None, "3")])

    def test_the_same_holds_with_asyncio(self) -> None:
        async def poll_twice(address: str) -> list[object]:
            async with (
                ah.AsyncClient(address, api_key="key") as client,
                await client.watch(catch_up=True) as watch,
            ):
                with self.assertRaisesRegex(RuntimeError, "poll"):
                    await anext(watch)
                return [(await watch.poll(), watch.listed, watch.resume_token) for _ in range(2)]

        polled = asyncio.run(poll_twice(self.node(10).address))
        self.assertEqual(polled, [([], ah.ListedRange("a", "c", ("b",)), "2"), ([], None, "3")])

    def test_a_node_that_would_ignore_the_request_does_not_get_it(self) -> None:
        node = self.node(9)
        client = self.enterContext(ah.Client(node.address, api_key="key"))
        with self.assertRaisesRegex(ah.FailedPrecondition, "^NOT_FINALIZED"):
            client.watch(catch_up=True)
        self.assertEqual(len(node.requests), 1)


class Recipe(unittest.TestCase):
    def setUp(self) -> None:
        (code,) = (block for block in blocks("python") if "def sync(" in block)
        self.names: dict[str, Any] = {}
        exec(code, self.names)
        # A batch is larger than this history.
        self.demo = cluster.Cluster("--set=limits.watch_history_bytes_max=4096")
        self.addCleanup(self.demo.stop)
        self.db = self.enterContext(closing(sqlite3.connect(":memory:")))

    def account(self, name: str) -> ah.Client:
        created = self.demo.command("account", "create", name, "--shards", "4", "-o", "json")
        key = json.loads(created)["api_key"]
        return self.enterContext(self.demo.client(api_key=key, timeout=120))

    def create(self, client: ah.Client, count: int) -> list[ah.Anchor]:
        place = random.Random(count).uniform
        poses = (ah.GeoPose(place(-70, 70), place(-170, 170)) for _ in range(count))
        return client.create_anchors([ah.NewAnchor(pose) for pose in poses])

    def check_sync(self, client: ah.Client) -> None:
        self.names["sync"](client, self.db)
        rows = self.db.execute("SELECT id, etag, properties FROM anchors ORDER BY id")
        listed = client.list_anchors(page_size=1000)
        self.assertEqual(
            [(id, etag, json.loads(properties)) for id, etag, properties in rows],
            [(it.id, it.etag, it.properties) for it in listed],
        )

    def test_the_table_equals_the_account_after_gaps_a_kill_and_a_refused_token(self) -> None:
        client = self.account("synced")
        anchors = self.create(client, 1000) + self.create(client, 300)
        self.check_sync(client)
        client.delete_anchor(anchors.pop())
        client.update_anchor(anchors[0], properties={"status": "open"})
        self.check_sync(client)
        self.check_sync(client)

        client.update_anchor(anchors[1], properties={"status": "closed"})
        client.delete_anchors(anchors[-200:])
        self.create(client, 201)
        zone = next(iter(self.demo.endpoints))
        self.demo.command("zone", "kill", zone)
        self.demo.command("zone", "start", zone)

        def dumps(value: object) -> str:
            """Ends the job in the middle of its second page."""
            pages.append(isinstance(value, tuple))
            if sum(pages) >= 2 and not pages[-1]:
                raise KeyboardInterrupt
            return json.dumps(value)

        pages: list[bool] = []
        with mock.patch.dict(self.names, json=mock.Mock(dumps=dumps)):
            self.assertRaises(KeyboardInterrupt, self.names["sync"], client, self.db)
        self.check_sync(client)

        other = self.account("other")
        self.create(other, 3)
        # Its token is refused here. No page of this account covers the ids of the first.
        self.db.execute("DELETE FROM anchors")
        self.check_sync(other)
