"""The calls of queries.py as commands. Their CPU time includes their start."""

import csv
import itertools
import json
import os
import resource
import subprocess
import sys
from pathlib import Path
from typing import Any

from query_clients import Run, polygon_geojson, split
from query_tasks import Answer, Call

LISTED_MAX = 1_000_000


def write_csv(path: Path, anchors: list[dict[str, Any]]) -> None:
    """Writes anchors that all have the same fields."""
    fields = [it for it in ("creator", "alias", "quality") if it in anchors[0]]
    with path.open("w") as file:
        writer = csv.writer(file)
        writer.writerow(["lat", "lon", "height_m", "tags", *fields, *anchors[0]["properties"]])
        for it in anchors:
            cells = [*it["pose"]["geo"].values(), ";".join(it["tags"]), *map(it.get, fields)]
            writer.writerow([*cells, *it["properties"].values()])


def anchor_flags(anchor: dict[str, Any]) -> list[str]:
    position = zip(("lat", "lon", "height"), anchor["pose"]["geo"].values(), strict=True)
    return [
        *(f"--{name}={value}" for name, value in position),
        *(f"--{it}={anchor[it]}" for it in ("creator", "alias", "quality") if it in anchor),
        *(f"--tag={it}" for it in anchor["tags"]),
        *(f"--property={key}={value}" for key, value in anchor["properties"].items()),
    ]


def parts(call: Call) -> list[Call]:
    """A command takes only as many ids as one request."""
    if call.method in ("BatchGetAnchors", "BatchDeleteAnchors"):
        return [call._replace(request=it) for it in split(call.method, call.request)]
    return [call]


def read_answer(call: Call, outputs: list[bytes]) -> Answer | None:
    def assets(anchors: Any) -> list[int]:
        return [int(it["properties"]["asset"]) for it in anchors]

    output = outputs[0]
    match call.method, call.request.get("format"):
        case "GetFeatureMap", _:
            return len(output)
        case "Export", "csv":
            rows = csv.DictReader(output.decode().splitlines())
            return [int(json.loads(it["properties"])["asset"]) for it in rows]
        case "Export", "geojson":
            return assets(json.loads(output)["features"])
        case "Export", _:
            return assets(map(json.loads, output.splitlines()))
        case "Watch", _:
            lines = map(json.loads, output.splitlines())
            return assets(it["anchor"] for it in lines if "anchor" in it)
        case "CountAnchors", _:
            counted = json.loads(output)
            groups = {it["key"]: it["anchors"] for it in counted.get("groups", [])}
            return groups or {"": counted["anchors"]}
        case "GetAnchor" | "BatchGetAnchors" | "ListAnchors" | "Locate", _:
            printed = map(json.loads, outputs)
            lists = (it if isinstance(it, list) else it.get("anchors", [it]) for it in printed)
            return assets(itertools.chain(*lists))
    return None


class Commands:
    def __init__(self, binary: str, addresses: list[str], key: str, scratch: Path) -> None:
        self.binary, self.scratch, self.numbers = binary, scratch, itertools.count()
        settings = {"ANCHORHOLD_ENDPOINTS": ",".join(addresses), "ANCHORHOLD_API_KEY": key}
        self.environment = {**os.environ, **settings}

    def file(self, suffix: str, content: bytes = b"") -> Path:
        (path := self.scratch / f"{next(self.numbers)}.{suffix}").write_bytes(content)
        return path

    def area(self, request: dict[str, Any]) -> list[str]:
        match request.get("region"):
            case {"geo_rectangle": edges}:
                return [f"--within={','.join(map(str, edges.values()))}"]
            case {"polygon": polygon}:
                text = json.dumps(polygon_geojson(polygon))
                return [f"--inside={self.file('geojson', text.encode())}"]
        return []

    def importing(self, anchors: list[dict[str, Any]]) -> list[str]:
        write_csv(path := self.file("csv"), anchors)
        return ["import", str(path)]

    def arguments(self, call: Call) -> list[str]:
        area = self.area(call.request)
        match call.method, call.request:
            case "GetAnchor", {"id": anchor_id}:
                return ["anchor", "get", anchor_id]
            case "BatchGetAnchors", {"ids": ids}:
                return ["anchor", "get", *ids]
            case "ListAnchors", {"order_by": order, "page_size": size}:
                return ["anchor", "list", f"--order-by={order}", f"--limit={size}"]
            case "ListAnchors", _:
                return ["anchor", "list", *area, f"--limit={LISTED_MAX}"]
            case "Locate", {"near_point": {"horizontal": {"geo": at}, "k": k}}:
                near = f"--near={at['latitude_deg']},{at['longitude_deg']}"
                return ["locate", near, f"--count={k}", "--require-complete"]
            case "Watch", {"resume_token": token}:
                return ["anchor", "watch", *area, f"--resume={token}", "--catch-up", "--once"]
            case "Watch", _ if isinstance(call.expected, list):
                return ["anchor", "watch", *area, "--existing", f"--limit={len(call.expected)}"]
            case "CountAnchors", request:
                flags = (f"--{key.replace('_', '-')}={value}" for key, value in request.items())
                return ["anchor", "count", *flags]
            case "Export", {"format": form}:
                return ["export", *area, f"--format={form}"]
            case "GetFeatureMap", {"id": anchor_id}:
                return ["anchor", "map", "get", anchor_id]
        return self.write_arguments(call)

    def write_arguments(self, call: Call) -> list[str]:
        match call.method, call.request:
            case "CreateAnchor", {"anchor": anchor}:
                return ["anchor", "create", *anchor_flags(anchor)]
            case "BatchCreateAnchors", {"anchors": anchors}:
                return self.importing(anchors)
            case "UpdateAnchor", {"anchor": anchor, "allow_missing": True}:
                return ["anchor", "put", "--upsert", *anchor_flags(anchor)]
            case "UpdateAnchor", {"anchor": anchor}:
                return ["anchor", "update", anchor["id"], f"--quality={anchor['quality']}"]
            case "BatchUpdateAnchors", {"requests": [{"allow_missing": True}, *_] as requests}:
                anchors = [it["anchor"] for it in requests]
                return [*self.importing(anchors), "--update", "--column=alias=alias"]
            case "DeleteAnchor", {"id": anchor_id}:
                return ["anchor", "rm", anchor_id]
            case "BatchDeleteAnchors", {"items": items}:
                return ["anchor", "rm", *(it["id"] for it in items)]
            case "Remove", {"filter": {"properties": {"site": site}}}:
                return ["anchor", "rm", f"--property=site={site}", "--yes"]
            case "SetFeatureMap", {"id": anchor_id, "feature_map": given}:
                path = str(self.file("map", given["content"]))
                return ["anchor", "map", "put", f"--format={given['format']}", anchor_id, path]
            case "DeleteFeatureMap", {"id": anchor_id}:
                return ["anchor", "map", "rm", anchor_id]
        raise ValueError(f"no command makes {call.method}")

    def output(self, arguments: list[str]) -> bytes:
        command = [self.binary, *arguments, "--timeout=60", "--output=json"]
        ran = subprocess.run(command, env=self.environment, capture_output=True, check=False)
        if ran.returncode != 0:
            sys.exit(f"{' '.join(arguments[:3])}: {ran.stderr.decode()}")
        return ran.stdout

    def __call__(self, calls: list[Call]) -> Run:
        commands = [list(map(self.arguments, parts(it))) for it in calls]

        def run() -> tuple[list[Answer | None], float]:
            before_s = children_cpu_s()
            outputs = [list(map(self.output, it)) for it in commands]
            used_s = children_cpu_s() - before_s
            return list(map(read_answer, calls, outputs)), used_s

        return run


def children_cpu_s() -> float:
    """The CPU time of the child processes that have ended."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
