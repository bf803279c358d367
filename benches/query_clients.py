# The type check also runs where the peers are not installed.
# mypy: disable-error-code="import-not-found, import-untyped"
"""The interfaces of queries.py. Each makes the same calls, and reads one field of each result.

All but the commands send their calls to the nodes in turns, so that it does not matter which node
leads a shard. Stock gRPC and JSON do not retry.
"""

import base64
import contextlib
import http.client
import importlib
import itertools
import json
import shutil
import struct
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, TypeAlias

import grpc
from common import ROOT
from google.protobuf.json_format import MessageToDict
from query_tasks import Answer, Call

TIMEOUT_S = 60
PAGE_SIZE = 1000
BATCH_ITEMS_MAX = 1000
BATCH_FIELDS = {
    "BatchGetAnchors": "ids",
    "BatchCreateAnchors": "anchors",
    "BatchUpdateAnchors": "requests",
    "BatchDeleteAnchors": "items",
}
SERVICES = {
    "Locate": "Locate",
    "Localize": "Localization",
    "CreateToken": "Token",
    "Watch": "Watch",
}

# Makes the calls, and returns their answers and the client's CPU time in seconds.
Run: TypeAlias = Callable[[], tuple[Sequence[Answer | None], float]]
# Does what is not timed.
Client: TypeAlias = Callable[[list[Call]], Run]
Ask: TypeAlias = Callable[[], Answer | None]


def install_sdk(out: Path) -> None:
    """Makes the checkout's Python SDK importable, with the modules of proto/."""
    shutil.copytree(ROOT / "sdk/python/src/anchorhold", out / "anchorhold")
    protos = [*ROOT.glob("proto/anchorhold/v1/*.proto"), *ROOT.glob("proto/*/admin/v1/*.proto")]
    protoc = [sys.executable, "-m", "grpc_tools.protoc", f"-I{ROOT}/proto", f"--python_out={out}"]
    subprocess.run([*protoc, *protos], check=True)
    sys.path.insert(0, str(out))


def in_process(*nodes: Callable[[Call], Ask]) -> Client:
    def prepare(calls: list[Call]) -> Run:
        asks = [node(call) for call, node in zip(calls, itertools.cycle(nodes))]

        def run() -> tuple[list[Answer | None], float]:
            start = time.process_time()
            return [ask() for ask in asks], time.process_time() - start

        return run

    return prepare


def path_of(method: str) -> str:
    return f"/anchorhold.v1.{SERVICES.get(method, 'Anchor')}Service/{method}"


def message_class(method: str, kind: str) -> Any:
    module = f"anchorhold.v1.{SERVICES.get(method, 'Anchor').lower()}_service_pb2"
    return getattr(importlib.import_module(module), method + kind)


def split(method: str, request: dict[str, Any]) -> list[dict[str, Any]]:
    """The requests of a call, without those for further pages."""
    if field := BATCH_FIELDS.get(method):
        starts = range(0, len(request[field]), BATCH_ITEMS_MAX)
        return [{field: request[field][it : it + BATCH_ITEMS_MAX]} for it in starts]
    return [{"page_size": PAGE_SIZE, **request} if method == "ListAnchors" else request]


def json_requests(call: Call) -> list[dict[str, Any]]:
    kind = message_class(call.method, "Request")
    return [MessageToDict(kind(**it)) for it in split(call.method, call.request)]


def is_paged(call: Call) -> bool:
    """A call that names its page's size wants one page."""
    return call.method in ("ListAnchors", "CountAnchors") and "page_size" not in call.request


def asset(anchor: Any) -> int:
    return int(anchor.properties["asset"])


class Grpc:
    """Stock gRPC to one node."""

    def __init__(self, address: str, key: str) -> None:
        self.address, self.key, self.channel = address, key, grpc.insecure_channel(address)

    def send(self, kind: Any, method: str, fields: dict[str, Any]) -> Any:
        request = message_class(method, "Request")(**fields).SerializeToString()
        send = kind(path_of(method), None, message_class(method, "Response").FromString)
        return send(request, metadata=[("authorization", f"Bearer {self.key}")], timeout=TIMEOUT_S)

    def call(self, method: str, **fields: Any) -> Any:
        return self.send(self.channel.unary_unary, method, fields)

    def user(self, subject: str) -> "Grpc":
        return Grpc(self.address, self.call("CreateToken", subject=subject, search=True).token)

    def responses(self, method: str, request: dict[str, Any], paged: bool = False) -> Iterator[Any]:
        for fields in split(method, request):
            yield (page := self.call(method, **fields))
            while paged and page.next_page_token:
                yield (page := self.call(method, **fields, page_token=page.next_page_token))

    def anchors(self, **fields: Any) -> list[Any]:
        return [it for page in self.responses("ListAnchors", fields, True) for it in page.anchors]

    def watch(self, **fields: Any) -> Iterator[Any]:
        """The responses until the watch has caught up."""
        stream = self.send(self.channel.unary_stream, "Watch", fields)
        for response in stream:
            yield response
            if not response.existing_pending:
                stream.cancel()
                return

    def ask(self, call: Call) -> Answer | None:
        if call.method == "Watch":
            responses = list(self.watch(**call.request))
            if "catch_up" in call.request and not any(it.HasField("listed") for it in responses):
                sys.exit("a watch had no gap to catch up on")
            return [asset(it.anchor) for response in responses for it in response.events]
        pages = list(self.responses(call.method, call.request, is_paged(call)))
        match call.method:
            case "GetAnchor":
                return [asset(pages[0].anchor)]
            case "BatchGetAnchors":
                return [asset(it.anchor) for page in pages for it in page.results]
            case "ListAnchors":
                return [asset(it) for page in pages for it in page.anchors]
            case "Locate":
                return [asset(it.anchor) for it in pages[0].anchors]
            case "GetFeatureMap":
                return len(pages[0].feature_map.content)
            case "CountAnchors":
                counts: Counter[str] = Counter()
                for page in pages:
                    counts.update({it.key: it.count for it in page.groups} or {"": page.count})
                return +counts
        return None

    def __call__(self, call: Call) -> Ask:
        return lambda: self.ask(call)


class Json:
    """JSON over HTTP/1.1 to one node, with Python's standard library."""

    def __init__(self, address: str, key: str) -> None:
        self.key, self.connection = key, http.client.HTTPConnection(address, timeout=TIMEOUT_S)

    def post(self, method: str, body: bytes, content_type: str) -> http.client.HTTPResponse:
        headers = {"authorization": f"Bearer {self.key}", "content-type": content_type}
        headers["connect-timeout-ms"] = str(1000 * TIMEOUT_S)
        self.connection.request("POST", path_of(method), body, headers)
        response = self.connection.getresponse()
        if response.status != http.client.OK:
            sys.exit(f"{method}: {response.read().decode()}")
        return response

    def call(self, method: str, request: dict[str, Any]) -> Any:
        return json.load(self.post(method, json.dumps(request).encode(), "application/json"))

    def watch(self, request: dict[str, Any]) -> Iterator[Any]:
        """The events until the watch has caught up. Each message follows its flags and length."""
        body = json.dumps(request).encode()
        framed = struct.pack(">BI", 0, len(body)) + body
        stream = self.post("Watch", framed, "application/connect+json")
        with contextlib.closing(self.connection):
            while True:
                has_ended, length = struct.unpack(">BI", stream.read(5))
                response = json.loads(stream.read(length))
                if has_ended:
                    sys.exit(f"Watch: {response}")
                yield from response["events"]
                if not response["existingPending"]:
                    return

    def ask(self, call: Call, requests: list[dict[str, Any]]) -> Answer | None:
        def assets(anchors: Any) -> list[int]:
            return [int(it["properties"]["asset"]) for it in anchors]

        if call.method == "Watch":
            return assets(it["anchor"] for it in self.watch(requests[0]))
        pages = [self.call(call.method, it) for it in requests]
        while is_paged(call) and (token := pages[-1]["nextPageToken"]):
            pages.append(self.call(call.method, {**requests[0], "pageToken": token}))
        match call.method:
            case "GetAnchor":
                return assets([pages[0]["anchor"]])
            case "BatchGetAnchors":
                return assets(it["anchor"] for page in pages for it in page["results"])
            case "ListAnchors":
                return assets(it for page in pages for it in page["anchors"])
            case "Locate":
                return assets(it["anchor"] for it in pages[0]["anchors"])
            case "GetFeatureMap":
                return len(base64.b64decode(pages[0]["featureMap"]["content"]))
            case "CountAnchors":
                counts: Counter[str] = Counter()
                for page in pages:
                    groups = {it["key"]: int(it["count"]) for it in page["groups"]}
                    counts.update(groups or {"": int(page["count"])})
                return +counts
        return None

    def __call__(self, call: Call) -> Ask:
        # A node closes a connection that has been idle since the last round.
        self.connection.close()
        requests = json_requests(call)
        return lambda: self.ask(call, requests)


def polygon_geojson(region: dict[str, Any]) -> dict[str, Any]:
    def ring(numbers: list[float]) -> list[list[float]]:
        return [numbers[it : it + 2] for it in range(0, len(numbers), 2)]

    polygons = [[ring(it["coordinates"]) for it in one["rings"]] for one in region["polygons"]]
    return {"type": "MultiPolygon", "coordinates": polygons}


class Python:
    """The Python SDK. Its arguments are made before the timing."""

    def __init__(self, started: contextlib.ExitStack, address: str, key: str) -> None:
        self.sdk: Any = importlib.import_module("anchorhold")
        self.client = started.enter_context(self.sdk.Client(address, api_key=key))

    def arguments(self, request: dict[str, Any]) -> dict[str, Any]:
        match request.get("region"):
            case {"geo_rectangle": edges}:
                return {**request, "region": self.sdk.Rectangle(**edges)}
            case {"polygon": polygon}:
                return {**request, "region": polygon_geojson(polygon)}
        return request

    def new(self, anchor: dict[str, Any]) -> Any:
        return self.sdk.NewAnchor(**{**anchor, "pose": self.sdk.GeoPose(**anchor["pose"]["geo"])})

    def watch(self, arguments: dict[str, Any]) -> Iterator[Any]:
        with self.client.watch(**arguments) as watch:
            while watch.existing_pending:
                yield from watch.poll()

    def count(self, arguments: dict[str, Any]) -> Answer:
        counts = self.client.count_anchors(**arguments)
        return dict(counts.groups) or {"": counts.count}

    def __call__(self, call: Call) -> Ask:
        client, request = self.client, self.arguments(call.request)
        match call.method:
            case "GetAnchor":
                return lambda: [asset(client.get_anchor(request["id"]))]
            case "BatchGetAnchors":
                return lambda: list(map(asset, client.get_anchors(request["ids"])))
            case "ListAnchors" if is_paged(call):
                return lambda: list(map(asset, client.list_anchors(**request)))
            case "ListAnchors":
                return lambda: list(map(asset, client.list_anchors_page(**request).anchors))
            case "Locate":
                near = request["near_point"]
                at = self.sdk.LatLon(**near["horizontal"]["geo"])
                return lambda: [asset(it.anchor) for it in client.nearest(at, k=near["k"])]
            case "Watch":
                return lambda: [asset(it.anchor) for it in self.watch(request)]
            case "CountAnchors":
                return lambda: self.count(request)
            case "GetFeatureMap":
                return lambda: len(client.get_feature_map(request["id"]).content)
        return self.write(call.method, request)

    def write(self, method: str, request: dict[str, Any]) -> Ask:
        def later(name: str, *arguments: Any, **named: Any) -> Ask:
            def ask() -> None:
                getattr(self.client, name)(*arguments, **named)

            return ask

        match method, request:
            case "CreateAnchor", {"anchor": anchor}:
                return later("create_anchor", **vars(self.new(anchor)))
            case "BatchCreateAnchors", {"anchors": anchors}:
                return later("create_anchors", list(map(self.new, anchors)))
            case "UpdateAnchor", {"anchor": anchor, "allow_missing": True}:
                return later("upsert_anchor", self.new(anchor))
            case "UpdateAnchor", {"anchor": anchor}:
                return later("update_anchor", anchor["id"], quality=anchor["quality"])
            case "BatchUpdateAnchors", {"requests": [{"allow_missing": True}, *_] as requests}:
                return later("upsert_anchors", [self.new(it["anchor"]) for it in requests])
            case "BatchUpdateAnchors", {"requests": requests}:
                anchors = (it["anchor"] for it in requests)
                updates = [self.sdk.AnchorUpdate(it["id"], quality=it["quality"]) for it in anchors]
                return later("update_anchors", updates)
            case "DeleteAnchor", {"id": anchor_id}:
                return later("delete_anchor", anchor_id)
            case "BatchDeleteAnchors", {"items": items}:
                return later("delete_anchors", [it["id"] for it in items])
            case "SetFeatureMap", {"id": anchor_id, "feature_map": feature_map}:
                return later("set_feature_map", anchor_id, self.sdk.FeatureMap(**feature_map))
            case "DeleteFeatureMap", {"id": anchor_id}:
                return later("delete_feature_map", anchor_id)
        raise ValueError(f"the Python SDK has no {method}")


def typescript(started: contextlib.ExitStack, sdk: Path, addresses: list[str], key: str) -> Client:
    """The TypeScript SDK in one Node.js process, which reports its own CPU time."""
    command = ["node", str(ROOT / "benches/query_client.mjs"), str(sdk.resolve()), *addresses]
    pipe = subprocess.PIPE
    node = started.enter_context(subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True))
    requests, replies = node.stdin, node.stdout
    assert requests and replies

    def prepare(calls: list[Call]) -> Run:
        listed = [[it.method, json_requests(it), is_paged(it)] for it in calls]
        line = json.dumps({"key": key, "calls": listed})

        def run() -> tuple[list[Answer | None], float]:
            print(line, file=requests, flush=True)
            reply = json.loads(replies.readline() or sys.exit("Node.js has ended"))
            return reply["answers"], reply["cpuS"]

        return run

    return prepare
