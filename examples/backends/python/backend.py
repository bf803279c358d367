"""An app's backend on grpcio, without an SDK. ../README.md says how to run it."""

import json
import os
import random
import re
import threading
import time
import uuid
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import TypeVar
from urllib.parse import parse_qsl

import grpc

from anchorhold.v1.anchor_service_pb2 import CreateAnchorRequest, CreateAnchorResponse
from anchorhold.v1.anchor_service_pb2_grpc import AnchorServiceStub
from anchorhold.v1.locate_service_pb2 import LocateRequest, LocateResponse
from anchorhold.v1.locate_service_pb2_grpc import LocateServiceStub
from anchorhold.v1.token_service_pb2 import CreateTokenRequest, CreateTokenResponse
from anchorhold.v1.token_service_pb2_grpc import TokenServiceStub
from anchorhold.v1.watch_service_pb2 import WatchEventType, WatchRequest
from anchorhold.v1.watch_service_pb2_grpc import WatchServiceStub

Response = TypeVar("Response")
SERVICE_CONFIG = Path("../../../proto/service-config.json")
METADATA = [("authorization", f"Bearer {os.environ['ANCHORHOLD_API_KEY']}")]
NOTES = {"tags_all": ["note"]}
NO_RESPONSE = {grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED}
CHANGES_MISSING = {"RESUME_TOKEN_EXPIRED", "RESUME_TOKEN_LOST", "WATCH_FELL_BEHIND"}


def connect() -> grpc.Channel:
    endpoints, ca_file = os.environ["ANCHORHOLD_ENDPOINTS"], os.getenv("ANCHORHOLD_CA_FILE")
    addresses = re.sub("https?://", "", endpoints)
    target = f"ipv4:{addresses}" if "," in addresses else f"dns:///{addresses}"
    authority = os.getenv("AUTHORITY", "localhost" if "," in addresses else addresses)
    options = [
        ("grpc.service_config", SERVICE_CONFIG.read_text()),
        ("grpc.default_authority", authority),
        ("grpc.keepalive_time_ms", 1000),
        ("grpc.keepalive_timeout_ms", 1000),
        ("grpc.http2.ping_timeout_ms", 1000),
        ("grpc.http2.max_pings_without_data", 0),  # Or a quiet watch stops pinging.
        ("grpc.min_reconnect_backoff_ms", 1000),  # This is the timeout for connecting.
        ("grpc.max_reconnect_backoff_ms", 1000),
        ("grpc.max_receive_message_length", 16 << 20),
    ]
    if not ca_file and not endpoints.startswith("https://"):
        return grpc.insecure_channel(target, options)
    roots = Path(ca_file).read_bytes() if ca_file else None
    return grpc.secure_channel(target, grpc.ssl_channel_credentials(roots), options)


channel = connect()
anchors, locate = AnchorServiceStub(channel), LocateServiceStub(channel)
tokens, watches = TokenServiceStub(channel), WatchServiceStub(channel)


def trailer(error: grpc.RpcError, name: str) -> str:
    return str(dict(error.trailing_metadata() or ()).get(name, ""))


def wait_or_raise(error: grpc.RpcError) -> None:
    advice = trailer(error, "anchorhold-retry")
    if advice in ("never", "new_credential") or not (advice or error.code() in NO_RESPONSE):
        raise error
    wait_ms = int(trailer(error, "anchorhold-retry-after-ms") or 0)
    time.sleep((wait_ms + random.uniform(100, 500)) / 1000)


def call(method: Callable[..., Response], request: object) -> Response:
    deadline = time.monotonic() + 30
    while True:
        try:
            return method(request, metadata=METADATA, timeout=5)
        except grpc.RpcError as error:
            if time.monotonic() > deadline:
                raise
            wait_or_raise(error)


def position(query: dict[str, str]) -> dict[str, float]:
    return {"latitude_deg": float(query["lat"]), "longitude_deg": float(query["lon"])}


def create(query: dict[str, str]) -> str:
    anchor = {"pose": {"geo": position(query)}, "tags": ["note"]}
    # All attempts have the same request id, so they are one write.
    request = CreateAnchorRequest(anchor=anchor, request_id=str(uuid.uuid4()))
    response: CreateAnchorResponse = call(anchors.CreateAnchor, request)
    return response.anchor.id


def search(query: dict[str, str]) -> list[str]:
    near = {"horizontal": {"geo": position(query)}, "k": 10, "radius_m": 100}
    request = LocateRequest(near_point=near, filter=NOTES)
    response: LocateResponse = call(locate.Locate, request)
    return [found.anchor.id for found in response.anchors]


def mint_token(query: dict[str, str]) -> str:
    # A real backend takes the user from its own sign-in.
    request = CreateTokenRequest(own_subject=query["user"])
    response: CreateTokenResponse = call(tokens.CreateToken, request)
    return response.token


def watch() -> None:
    request = WatchRequest(filter=NOTES, include_existing=True)
    while True:
        try:
            for response in watches.Watch(request, metadata=METADATA):
                if not request.resume_token:
                    print("RESET", flush=True)  # Empty your copy: all notes follow.
                for event in response.events:
                    print(WatchEventType.Name(event.type), event.anchor.id, flush=True)
                request.resume_token = response.resume_token
        except grpc.RpcError as error:
            if trailer(error, "anchorhold-reason") in CHANGES_MISSING:
                request.resume_token = ""
            else:
                wait_or_raise(error)


class Routes(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        path, _, query = self.path.partition("?")
        route = {"/create": create, "/search": search, "/token": mint_token}.get(path)
        try:
            status, body = (200, route(dict(parse_qsl(query)))) if route else (404, "no such route")
        except (KeyError, ValueError) as error:
            status, body = 400, f"a parameter is missing or invalid: {error}"
        except grpc.RpcError as error:
            status = 400 if error.code() == grpc.StatusCode.INVALID_ARGUMENT else 502
            body = error.details()
        self.send_response_only(status)
        self.end_headers()
        self.wfile.write(f"{json.dumps(body)}\n".encode())


if __name__ == "__main__":
    ThreadingHTTPServer.request_queue_size = 128
    server = ThreadingHTTPServer(("127.0.0.1", int(os.getenv("PORT", "8080"))), Routes)
    print(f"listening on 127.0.0.1:{server.server_port}", flush=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    watch()
