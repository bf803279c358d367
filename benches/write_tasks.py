"""The writes of queries.py. They change drafts, which are checked and removed after each sample."""

import itertools
import json
import random
import time
from collections.abc import Callable
from typing import Any

from query_tasks import INTERFACES, Batch, Call, Draft, Note, Store, Task, sizes

DRAFT_TAG = "draft"
QUALITY = 0.5
FEATURE_MAP = random.Random(4).randbytes(100_000)
MAP_FORMAT = "bench"
INSERT = (
    "insert into notes (asset, place, height, creator, properties, alias, quality, tags) "
    "select asset, st_point(lon, lat, 4326), height, creator, properties, alias, quality, "
    f"'{{{DRAFT_TAG}}}' from unnest(%s::bigint[], %s::float8[], %s::float8[], %s::float8[], "
    "%s::text[], %s::jsonb[], %s::text[], %s::float8[]) "
    "as given (asset, lat, lon, height, creator, properties, alias, quality)"
)
REPLACE = (
    "on conflict (alias) do update set place = excluded.place, height = excluded.height, "
    "properties = excluded.properties, tags = excluded.tags, quality = excluded.quality, "
    "updated = now()"
)
OF_DRAFTS = "where asset = any(%s::bigint[])"
# No number comes again, even in a later run on kept data, where an import would skip its rows.
NUMBERS = itertools.count(time.time_ns() // 1000)

Write = Callable[[Store, list[Note]], Call]


def anchor(note: Note, **fields: Any) -> dict[str, Any]:
    geo = {"latitude_deg": note.lat, "longitude_deg": note.lon, "height_m": note.height_m}
    given = {"creator": note.creator, "tags": note.tags, "properties": note.properties}
    return {"pose": {"geo": geo}, **given, **fields}


def columns(drafts: list[Note], has_alias: bool, quality: float | None = None) -> list[object]:
    """The parameters of `INSERT`."""
    rows = (
        (*it[:5], json.dumps(it.properties), str(it.asset) if has_alias else None, quality)
        for it in drafts
    )
    return list(map(list, zip(*rows, strict=True)))


def assets(drafts: list[Note]) -> list[object]:
    return [[it.asset for it in drafts]]


def create(_: Store, drafts: list[Note]) -> Call:
    anchors, sql = list(map(anchor, drafts)), (f"{INSERT} returning *", columns(drafts, False))
    if len(drafts) == 1:
        return Call("CreateAnchor", {"anchor": anchors[0]}, None, *sql)
    return Call("BatchCreateAnchors", {"anchors": anchors}, None, *sql)


def updates(requests: list[dict[str, Any]], sql: str, parameters: list[object]) -> Call:
    if len(requests) == 1:
        return Call("UpdateAnchor", requests[0], None, sql, parameters)
    return Call("BatchUpdateAnchors", {"requests": requests}, None, sql, parameters)


def update(store: Store, drafts: list[Note]) -> Call:
    requests = [{"anchor": {"id": store.ids[it.asset], "quality": QUALITY}} for it in drafts]
    sql = f"update notes set quality = {QUALITY}, updated = now() {OF_DRAFTS} returning *"
    return updates(requests, sql, assets(drafts))


def upsert(_: Store, drafts: list[Note]) -> Call:
    anchors = (anchor(it, alias=str(it.asset), quality=QUALITY) for it in drafts)
    requests = [{"anchor": it, "allow_missing": True} for it in anchors]
    return updates(requests, f"{INSERT} {REPLACE} returning *", columns(drafts, True, QUALITY))


def delete(store: Store, drafts: list[Note]) -> Call:
    items = [{"id": store.ids[it.asset]} for it in drafts]
    sql = f"delete from notes {OF_DRAFTS}", assets(drafts)
    if len(drafts) == 1:
        return Call("DeleteAnchor", items[0], None, *sql)
    return Call("BatchDeleteAnchors", {"items": items}, None, *sql)


def remove(_: Store, drafts: list[Note]) -> Call:
    site = {"site": drafts[0].properties["site"]}
    sql = "delete from notes where properties @> %s::jsonb"
    return Call("Remove", {"filter": {"properties": site}}, None, sql, [json.dumps(site)])


def set_map(store: Store, drafts: list[Note]) -> Call:
    feature_map = {"format": MAP_FORMAT, "content": FEATURE_MAP}
    request = {"id": store.ids[drafts[0].asset], "feature_map": feature_map}
    sql = f"update notes set map = %s {OF_DRAFTS} returning asset"
    return Call("SetFeatureMap", request, None, sql, [FEATURE_MAP, *assets(drafts)])


def get_map(store: Store, drafts: list[Note]) -> Call:
    request, sql = {"id": store.ids[drafts[0].asset]}, f"select map from notes {OF_DRAFTS}"
    return Call("GetFeatureMap", request, len(FEATURE_MAP), sql, assets(drafts))


def delete_map(store: Store, drafts: list[Note]) -> Call:
    sql = f"update notes set map = null {OF_DRAFTS} returning *"
    return Call("DeleteFeatureMap", {"id": store.ids[drafts[0].asset]}, None, sql, assets(drafts))


def make_drafts(notes: list[Note], size: int, count: int) -> list[list[Note]]:
    """Copies of notes, the same for each store. Those of one call have a site of their own."""
    draw, groups = random.Random(5), []
    for _ in range(count):
        site, group = f"D{next(NUMBERS)}", []
        for it, number in zip(draw.choices(notes, k=size), NUMBERS, strict=False):
            properties = {**it.properties, "asset": str(number), "site": site}
            group.append(it._replace(asset=number, tags=[DRAFT_TAG], properties=properties))
        groups.append(group)
    return groups


def write_tasks(notes: list[Note]) -> list[Task]:
    def task(
        name: str, write: Write, size: int, before: Draft | None, after: Draft | None, **more: Any
    ) -> Task:
        def prepare(store: Store, count: int) -> Batch:
            groups = make_drafts(notes, size, count)
            drafts = [it for group in groups for it in group]
            if before is not None:
                # An upsert creates every other draft.
                existing = drafts[::2] if write is upsert else drafts
                store.add_drafts(existing, FEATURE_MAP[: before.map_bytes])
            left = {} if after is None else {it.asset: after for it in drafts}
            return Batch([write(store, it) for it in groups], left)

        return Task(name if size == 1 else f"{name} {size}", prepare, **more)

    plain, updated, mapped = Draft(), Draft(QUALITY), Draft(map_bytes=len(FEATURE_MAP))
    tasks = []
    for size in 1, *sizes(notes):
        # No command updates many anchors by id.
        batched = {"interfaces": INTERFACES[:-1], "release_min": (0, 9)} if size > 1 else {}
        tasks += [
            task("create", create, size, None, plain),
            task("update", update, size, plain, updated, **batched),
            task("upsert", upsert, size, plain, updated, release_min=(0, 9)),
            task("delete", delete, size, plain, None),
        ]
        if size > 1:
            tasks.append(
                task("delete by filter", remove, size, plain, None, interfaces=["command"])
            )
    return [
        *tasks,
        task("set a map", set_map, 1, plain, mapped),
        task("get a map", get_map, 1, mapped, mapped),
        task("delete a map", delete_map, 1, mapped, plain),
    ]
