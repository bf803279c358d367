"""Runs the commands of the shared tests with `Client`, or given `asyncio` with `AsyncClient`."""

import asyncio
import inspect
import json
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from types import SimpleNamespace

from capture import frames, later_frame, placed, pose_of

import anchorhold as ah
from anchorhold import _jpeg

OPTIONAL = dict.fromkeys(["id", "ids", "other", "requestId", "linkedTo", "refresh", "timeS"]) | {
    "direct": True,
    "everyFrame": False,
    "floor": None,
    "surroundings": True,
}
IS_ASYNC = sys.argv[1:] == ["asyncio"]
client = watch = resolver = mirror = device = capture = store = None
calls, widths, clock_s = [], [], [0.0]


def next_token(tokens: list[str]) -> str:
    if tokens[0] == "refused":
        raise ah.PermissionDenied("refused", reason="PERMISSION_DENIED")
    return tokens.pop(0) if tokens[1:] else tokens[0]


def counting(seen, prepare=_jpeg.prepare):
    widths.append(seen.camera.width)
    prepare(seen)


_jpeg.prepare = counting


async def done(result):
    return await result if inspect.isawaitable(result) else result


def make_resolver(**query):
    make = client.resolver if IS_ASYNC else partial(ah.Resolver, client)
    return make(axes="opengl", **query)


def numbers_of(pose):
    return [*pose.position, *pose.orientation]


def frame_of(it):
    width, height, fx, fy, cx, cy = it["camera"]
    matrix = [[fx, 0, cx - 0.5], [0, fy, cy - 0.5], [0, 0, 1]]
    camera = ah.Camera.from_opencv(matrix, it.get("distortion"), width=width, height=height)
    image = {"jpeg" if it.get("jpeg") else "pixels": Path(it["path"]).read_bytes()}
    frame = ah.Frame(camera, pose_of(it["pose"]), **image, screen_orientation=it.get("screen"))
    return frame.shrunk(it["shrinkTo"]) if "shrinkTo" in it else frame


def by_id(found):
    return {id: numbers_of(one.tracking_from_anchor) for id, one in found.items()}


def links_of(it):
    return [ah.link(it.other, pose_of(it.otherPose), pose_of(it.placed))] if it.other else []


def query_of(it):
    return {"anchors": it.ids} if it.ids else {"near": ah.LocalXY(it.space, 0, 0)}


async def resolve_frames(it):
    resolver = make_resolver(**query_of(it), clock=lambda: 0)
    for frame in it.frames:
        if it.alone:
            resolver.reset()
        await done(resolver.add(frame_of(frame)))
        yield by_id(resolver.anchors)


async def resolve(id):
    add = make_resolver(anchors=[id]).add
    found = await (add(later_frame) if IS_ASYNC else asyncio.to_thread(add, later_frame))
    return found and found.tracking_from_anchor


async def run(it):
    global client, watch, device
    match it.command:
        case "connect":
            if mirror:
                mirror.close()
            if device:
                device.close()
                client.close()
            device = None
            client = (ah.AsyncClient if IS_ASYNC else ah.Client)(
                it.endpoints,
                token=lambda: next_token(it.tokens),
                timeout=it.timeoutS,
                direct=it.direct,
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
            linked = ah.Filter(linked_to=it.linkedTo) if it.linkedTo else None
            listed = client.list_anchors(space=it.space, page_size=it.pageSize, filter=linked)
            return [one.id async for one in listed] if IS_ASYNC else [one.id for one in listed]
        case "query":
            above = {"space": it.space, "filter": ah.Filter(expression="properties.n > 8")}
            listed = client.list_anchors(**above, order_by="create_time desc", page_size=2)
            ids = [one.id async for one in listed] if IS_ASYNC else [one.id for one in listed]
            counts = await done(client.count_anchors(**above, group_by="properties.n"))
            return {"ids": ids, "count": counts.count, "groups": counts.groups}
        case "listPage":
            query = {"space": it.space, "order_by": "create_time desc", "page_size": it.pageSize}
            page = await done(client.list_anchors_page(**query, page_token=it.pageToken))
            return [[one.id for one in page.anchors], page.next_page_token]
        case "countPage":
            query = {"space": it.space, "group_by": "properties.n"}
            page = await done(client.count_anchors_page(**query, page_token=it.pageToken))
            return [[page.count, page.groups], page.next_page_token]
        case "watch":
            watch = await done(client.watch(space=it.space))
        case "next":
            event = await anext(watch) if IS_ASYNC else next(watch)
            return [event.type, event.anchor.id]
        case "host":
            given = frames, placed, ah.LocalPose(it.space, 0, 0)
            return (await done(client.host(*given, floor=None, axes="opengl"))).anchor.id
        case "resolve":
            poses = await asyncio.gather(*(resolve(it.id) for _ in range(it.count)))
            return [numbers_of(pose) for pose in poses if pose]
        case "hostFrames":
            given = map(frame_of, it.frames), pose_of(it.placed), ah.LocalPose(it.space, 0, 0)
            more = {"links": links_of(it), "request_id": it.requestId, "floor": it.floor}
            return (await done((device or client).host(*given, axes="opengl", **more))).anchor.id
        case "resolveFrames":
            return [poses async for poses in resolve_frames(it)]
        case _:
            return await run_phone(it)


async def run_phone(it):
    global resolver, mirror, capture
    match it.command:
        case "resolver":
            clock_s[0] = 0
            more = {"place_by_space": True, "device": device, "keep_frames": True}
            more |= {"search_interval_s": 0} if it.everyFrame else {}
            resolver = make_resolver(**query_of(it), clock=lambda: clock_s[0], **more)
        case "add":
            if it.refresh:
                resolver.refresh()
            clock_s[0], widths[:] = it.timeS or 0, []
            if wanted := resolver.wants(pose_of(it.frame["pose"])):
                await done(resolver.add(frame_of(it.frame)))
            found = {"anchors": by_id(resolver.anchors), "linked": by_id(resolver.linked)}
            found |= {"progress": resolver.progress, "hint": resolver.hint}
            return {"wanted": wanted, "resting": resolver.resting, "widths": widths, **found}
        case "setFloor":
            resolver.set_floor(it.floor)
            return [resolver.floor, [*resolver.anchors, *resolver.linked]]
        case "spacePose":
            return (pose := resolver.space_pose(it.space)) and numbers_of(pose)
        case "createAt":
            pose = resolver.pose_in(it.space, pose_of(it.placed))
            return (await done(client.create_anchor(pose))).id
        case "extendMap":
            given = map(frame_of, it.frames), pose_of(it.placed), it.id
            extended = await done((device or client).extend_map(*given, axes="opengl"))
            return extended.summary.landmarks_added
        case "note" if it.id:
            return (await done(client.update_anchor(it.id, links=links_of(it)))).id
        case "note":
            pose = ah.LocalPose(it.space, 0, 0)
            return (await done(client.create_anchor(pose, links=links_of(it)))).id
        case "poseOf":
            return numbers_of(resolver.pose_of(await done(client.get_anchor(it.id))))
        case "mirror":
            calls.clear()
            mirror = client.mirror(space=it.space, on_change=calls.append)
        case "mirrored":
            await asyncio.sleep(0)
            return {"live": mirror.live, "ids": list(mirror.anchors), "calls": len(calls)}
        case "capture":
            capture = ah.Capture(pose_of(it.placed), axes="opengl", surroundings=it.surroundings)
            steps = [
                [
                    capture.wants(one.tracking_from_camera),
                    capture.add(one),
                    capture.progress,
                    capture.hint,
                ]
                for one in map(frame_of, it.frames)
            ]
            poses = [numbers_of(one.tracking_from_camera) for one in capture.frames]
            return {"steps": steps, "poses": poses}
        case _:
            return run_device(it)


class StoreFault(OSError):
    pass


class FaultyStore(ah.FolderStore):
    """The calls with numbers in the range fail. The first of them tears the value it writes."""

    def __init__(self, folder: str, failing: range) -> None:
        super().__init__(folder)
        self.calls, self.failing = 0, failing

    def count(self) -> None:
        self.calls += 1
        if self.calls in self.failing:
            raise StoreFault("the store is broken")

    def __getitem__(self, key: str) -> bytes:
        self.count()
        return super().__getitem__(key)

    def __setitem__(self, key: str, value: bytes) -> None:
        if self.calls + 1 == self.failing.start:
            super().__setitem__(key, value[: len(value) // 2])
        self.count()
        super().__setitem__(key, value)

    def __delitem__(self, key: str) -> None:
        self.count()
        super().__delitem__(key)

    def __iter__(self) -> Iterator[str]:
        self.count()
        return super().__iter__()


def run_device(it):
    global device, store
    match it.command:
        case "device":
            if device:
                device.close()
            store = FaultyStore(it.folder, range(*it.failing))
            device = ah.Device(client, mode=it.mode, store=store, map_bytes_max=it.mapBytesMax)
        case "download":
            device.download(**query_of(it))
        case "report":
            got = device.download_with_report(**query_of(it))
            return [got.mapped, got.left_out, got.missing, got.evicted, got.truncated]
        case "buildMap":
            given = map(frame_of, it.frames), pose_of(it.placed)
            return device.build_map(*given, axes="opengl").to_json()
        case "hostMap":
            return device.host_map(
                ah.BuiltMap(it.value), ah.LocalPose(it.space, 0, 0), floor=None
            ).anchor.id
        case "hostTwice":
            built = ah.BuiltMap(it.value)
            first = device.host_map(built, ah.LocalPose(it.space, 0, 0), floor=None)
            second = device.host_map(
                ah.BuiltMap(built.to_json()), ah.LocalPose(it.space, 3, 0), floor=None
            )
            return [first.anchor.id, second.anchor.id]
        case "tryHostMap":
            built, pose = ah.BuiltMap(it.value), ah.LocalPose(it.space, it.x, 0)
            try:
                return [
                    device.host_map(built, pose, floor=None, tags=[it.key]).anchor.id,
                    built.to_json(),
                ]
            except ah.AnchorholdError as error:
                return [error.reason, built.to_json()]
        case "mapState":
            return [device.map_state(it.id), device.has_map(it.id)]
        case "deviceError":
            return str(device.error or "")
        case "storeCalls":
            return store.calls
        case "check":
            device.check()
        case "dropMap":
            device.drop_map(it.id)
        case "held":
            return {id: device.has_map(id) for id in device.anchors}
        case "record":
            return (capture if it.key == "capture" else resolver).record()


async def main():
    for line in sys.stdin:
        try:
            answer = {"result": await run(SimpleNamespace(**OPTIONAL | json.loads(line)))}
        except (ah.AnchorholdError, StoreFault) as error:
            answer = {"error": str(error)}
        print(json.dumps(answer), flush=True)


asyncio.run(main())
