"""Runs the commands of test_cases.py with `Client`, or given `asyncio` with `AsyncClient`."""

import asyncio
import inspect
import json
import sys
from functools import partial
from types import SimpleNamespace

from capture import frames, later_frame, placed

import anchorhold as ah

IS_ASYNC = sys.argv[1:] == ["asyncio"]
client = watch = None


async def done(result):
    return await result if inspect.isawaitable(result) else result


async def resolve(id):
    make = client.resolver if IS_ASYNC else partial(ah.Resolver, client)
    add = make(anchors=[id], axes="opengl").add
    found = await (add(later_frame) if IS_ASYNC else asyncio.to_thread(add, later_frame))
    return found and found.tracking_from_anchor


async def run(it):
    global client, watch
    match it.command:
        case "connect":
            client = (ah.AsyncClient if IS_ASYNC else ah.Client)(
                it.endpoints,
                token=lambda: it.tokens.pop(0) if it.tokens[1:] else it.tokens[0],
                timeout=it.timeoutS,
            )
        case "create":
            return (await done(client.create_anchor(ah.LocalPose(it.space, it.x, 0)))).id
        case "get":
            return (await done(client.get_anchor(it.id))).properties
        case "update":
            await done(client.update_anchor(it.id, merge_properties={it.key: it.value}))
        case "delete":
            await done(client.delete_anchor(it.id))
        case "nearest":
            found = await done(client.nearest(ah.LocalPose(it.space, it.x, 0)))
            return [one.anchor.id for one in found]
        case "list":
            listed = client.list_anchors(space=it.space, page_size=it.pageSize)
            return [one.id async for one in listed] if IS_ASYNC else [one.id for one in listed]
        case "watch":
            watch = await done(client.watch(space=it.space))
        case "next":
            event = await anext(watch) if IS_ASYNC else next(watch)
            return [event.type, event.anchor.id]
        case "host":
            pose = ah.LocalPose(it.space, 0, 0)
            return (await done(client.host(frames, placed, pose, axes="opengl"))).anchor.id
        case "resolve":
            poses = await asyncio.gather(*(resolve(it.id) for _ in range(it.count)))
            return [[*pose.position, *pose.orientation] for pose in poses if pose]


async def main():
    for line in sys.stdin:
        try:
            answer = {"result": await run(SimpleNamespace(**json.loads(line)))}
        except ah.AnchorholdError as error:
            answer = {"error": str(error)}
        print(json.dumps(answer), flush=True)


asyncio.run(main())
