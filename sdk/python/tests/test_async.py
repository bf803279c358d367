"""The asyncio client against scripted nodes. `sdk/tests` runs it on a real cluster."""

import asyncio
import inspect
import threading
import unittest
from unittest import mock

from fake_node import HANG, FakeNode
from test_faults import CREATED, EXPIRED, NO_LEADER, POSE, events

import anchorhold as ah
from anchorhold import _watch
from anchorhold.v1 import anchor_service_pb2 as pb
from anchorhold.v1.localization_service_pb2 import HostAnchorResponse


async def until(condition):
    for _ in range(6000):
        if condition():
            return
        await asyncio.sleep(0.01)
    raise AssertionError("it did not happen")


def threads(name):
    return {thread for thread in threading.enumerate() if thread.name.startswith(name)}


class Async(unittest.IsolatedAsyncioTestCase):
    def client(self, *script, **options):
        self.node = FakeNode(*script)
        self.addCleanup(self.node.stop)
        self.enterContext(mock.patch("anchorhold._transport._ATTEMPT_S", 250))
        client = ah.AsyncClient(self.node.address, **{"token": "t", "timeout": 600} | options)
        self.addAsyncCleanup(client.close)
        return client

    async def cancel(self, task):
        task.cancel()
        with self.assertRaises(asyncio.CancelledError):
            await task

    def test_it_has_every_method_of_the_client(self):
        for name, method in inspect.getmembers(ah.Client, inspect.isfunction):
            if not name.startswith("_"):
                ours = inspect.signature(getattr(ah.AsyncClient, name))
                self.assertEqual(ours.parameters, inspect.signature(method).parameters, name)

    async def test_a_coroutine_refreshes_the_token_of_calls_and_watches(self):
        fetch = mock.AsyncMock(side_effect=["1", "2", "3"])
        script = EXPIRED, CREATED, [events("0"), EXPIRED], EXPIRED, [events("1", "a"), HANG]
        client = self.client(*script, token=fetch)
        await client.session().create_anchor(POSE)
        async with await client.watch() as watch:
            self.assertEqual((await anext(watch)).anchor.id, "a")
        self.assertEqual([it[-1] for it in self.node.credentials], list("12223"))

    async def test_a_canceled_call_is_not_retried(self):
        client = self.client(NO_LEADER, calls_max=1)
        task = asyncio.create_task(client.create_anchor(POSE))
        await until(lambda: self.node.requests)
        await self.cancel(task)
        # It gets the only thread once the canceled call has ended.
        with self.assertRaises(TypeError):
            await asyncio.wait_for(client.get_anchor(1), 60)

    async def test_a_canceled_read_of_a_watch_loses_no_event(self):
        watch = await self.client([events("0"), events("1", "a", "b"), HANG]).watch()
        reading = asyncio.create_task(anext(watch))
        await asyncio.sleep(0)
        await self.cancel(reading)
        self.assertEqual(watch.resume_token, "0")
        seen = [((await anext(watch)).anchor.id, watch.resume_token) for _ in range(2)]
        self.assertEqual(seen, [("a", "0"), ("b", "1")])
        watch.close()
        self.assertEqual([event async for event in watch], [])

    async def test_a_watch_that_is_closed_dropped_or_canceled_ends_its_stream(self):
        client, before = self.client([events("0"), HANG]), threads("anchorhold-watch")
        async with await client.watch() as closed:
            await closed.poll(0)
        await (await client.watch()).poll(0)
        opened, may_return, kept = threading.Event(), threading.Event(), []

        def accept(watch, response):
            kept.append(watch)
            opened.set()
            may_return.wait()

        with mock.patch.object(_watch.Watch, "_accept", accept):
            opening = asyncio.create_task(client.watch())
            await until(opened.is_set)
            await self.cancel(opening)
            may_return.set()
        await until(lambda: threads("anchorhold-watch") <= before)

    async def test_a_canceled_host_leaves_no_anchor(self):
        arrived, may_answer = threading.Event(), threading.Event()

        def hanging(_):
            arrived.set()
            may_answer.wait()
            return HostAnchorResponse(anchor={"id": "a"})

        client = self.client(hanging, pb.DeleteAnchorResponse())
        self.addCleanup(may_answer.set)
        at = ah.Transform((0, 0, 0), (0, 0, 0, 1))
        hosting = asyncio.create_task(client.host([], at, POSE, floor=None))
        await until(arrived.is_set)
        await self.cancel(hosting)
        may_answer.set()
        await until(lambda: len(self.node.requests) > 1)
        self.assertIsInstance(self.node.requests[1], pb.DeleteAnchorRequest)
        self.assertEqual(self.node.requests[1].id, "a")
