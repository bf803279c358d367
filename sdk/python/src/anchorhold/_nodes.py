"""The connections to the nodes, and which node is asked next."""

import codecs
import contextlib
import importlib
import os
import random
import re
import ssl
import sys
import threading
import time
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import grpc

from anchorhold._connection import Connection

_ENDPOINT = re.compile(r"(?:(https?)://)?((?:[\w.-]+|\[[0-9a-fA-F:.]+\]):(\d{1,5}))/?", re.ASCII)
# How long a node that failed is passed over while others are there.
_REST_S = 5.0
_OPTIONS = [
    ("grpc.max_receive_message_length", 16 << 20),
    # gRPC's own pauses between connection attempts grow to two minutes.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1_000),
    ("grpc.use_local_subchannel_pool", 1),
    # Pings find a frozen node under a watch.
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.http2.max_pings_without_data", 0),
]
_PING_TIMEOUT_MS = 10_000
# On a slow link a ping waits behind the request: 1 MB takes 31 s at 256 kbit/s.
_UPLOAD_PING_TIMEOUT_MS = 45_000
_UPLOAD_ABOVE_BYTES = 128 << 10


@dataclass(eq=False)
class Node:
    address: str
    usual: Connection
    # A second connection, so that other calls and their pings do not wait behind a large request.
    upload: Connection
    rests_until: float = 0.0

    def connection_for(self, request_bytes: int) -> Connection:
        return self.upload if request_bytes > _UPLOAD_ABOVE_BYTES else self.usual


def _parse(endpoint: str) -> tuple[str | None, str] | None:
    """The scheme and the address."""
    match = _ENDPOINT.fullmatch(endpoint.strip())
    return (match[1], match[2]) if match and 0 < int(match[3]) < 65_536 else None


def _read_ca(ca_file: str | os.PathLike[str]) -> bytes:
    data = Path(ca_file).read_bytes()
    encoding = "utf-16" if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8"
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        text = data[: error.start].decode(encoding) + "\0"
    # A NUL marks the first bad byte. UTF-16 without its byte-order mark has one too.
    if "\0" in text:
        line = text.count("\n", 0, text.index("\0")) + 1
        problem = f"line {line} of the CA file {ca_file} is not UTF-8"
        raise ValueError(f"{problem}: save it as PEM in UTF-8")
    # `ssl` takes only ASCII, and the rest is comments and byte-order marks.
    pem = text.encode("ascii", "ignore")
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=pem.decode())
    except (ssl.SSLError, ValueError):
        raise ValueError(f"the CA file {ca_file} holds no PEM certificate") from None
    return pem


def _tls(schemes: set[str | None], ca_pem: bytes | None) -> grpc.ChannelCredentials | None:
    if ca_pem is not None:
        return grpc.ssl_channel_credentials(ca_pem)
    if "https" not in schemes:
        return None
    if schemes != {"https"}:
        raise ValueError("only some endpoints use TLS: write https:// before all or none of them")
    system = ssl.get_default_verify_paths().cafile
    return grpc.ssl_channel_credentials(Path(system).read_bytes() if system else None)


def _dial(address: str, ping_timeout_ms: int, tls: grpc.ChannelCredentials | None) -> grpc.Channel:
    target, names = f"dns:///{address}", ("keepalive_timeout_ms", "http2.ping_timeout_ms")
    options = [*_OPTIONS, *((f"grpc.{name}", ping_timeout_ms) for name in names)]
    if tls is None:
        return grpc.insecure_channel(target, options)
    return grpc.secure_channel(target, tls, options)


def _cooperate_with_gevent() -> None:
    """Under gevent's `patch_all`, a stream that waits in gRPC would stop every greenlet."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey is not None and monkey.is_module_patched("threading"):
        importlib.import_module("grpc.experimental.gevent").init_gevent()


class Nodes:
    """Calls stay with one node until it fails. Any node forwards a call to its shard's leader."""

    def __init__(self, endpoints: list[str], ca_file: str | os.PathLike[str] | None) -> None:
        if not endpoints:
            raise ValueError("no endpoints: pass some, or set ANCHORHOLD_ENDPOINTS")
        parsed = []
        for number, endpoint in enumerate(endpoints, 1):
            # Not quoted: it may be a key in the wrong place, or hold a password.
            if (parts := _parse(endpoint)) is None:
                raise ValueError(f"endpoint {number} must be HOST:PORT or https://HOST:PORT")
            parsed.append(parts)
        _cooperate_with_gevent()
        schemes = {scheme for scheme, _ in parsed}
        if ca_file is not None and "http" in schemes:
            raise ValueError("a CA file is given, but an http:// endpoint does not use TLS")
        self._ca_file = ca_file
        self.ca_pem = None if ca_file is None else _read_ca(ca_file)
        self._tls = _tls(schemes, self.ca_pem)
        self._lock = threading.Lock()
        self._known: dict[str, Node] = {}
        self._ring = list(dict.fromkeys(self._node(address) for _, address in parsed))
        # Processes with the same list must not all begin with its first node.
        self._current = random.SystemRandom().choice(self._ring)
        self.is_closed = False

    def _node(self, address: str) -> Node:
        if address not in self._known:
            usual = Connection(partial(_dial, address, _PING_TIMEOUT_MS), self._tls)
            upload = Connection(partial(_dial, address, _UPLOAD_PING_TIMEOUT_MS), self._tls)
            self._known[address] = Node(address, usual, upload)
        return self._known[address]

    def reread_ca(self) -> None:
        """Makes new channels if the CA file has changed. An unusable file changes nothing."""
        with self._lock, contextlib.suppress(OSError, ValueError):
            if self._ca_file is None or self.is_closed:
                return
            if (pem := _read_ca(self._ca_file)) != self.ca_pem:
                self._tls = grpc.ssl_channel_credentials(pem)
                for node in self._known.values():
                    node.usual.renew(self._tls)
                    node.upload.renew(self._tls)
                self.ca_pem = pem

    def addresses(self) -> list[str]:
        return [node.address for node in self._ring]

    def endpoints(self) -> list[Node]:
        return self._ring

    def current(self) -> Node:
        return self._current

    def move_on(self, node: Node, *, is_at_fault: bool) -> None:
        """Makes the next node current, unless another thread has left `node` already."""
        with self._lock:
            now = time.monotonic()
            if is_at_fault:
                node.rests_until = now + _REST_S
            if node is self._current:
                after = self._ring.index(node) + 1
                order = self._ring[after:] + self._ring[:after]
                self._current = min(order, key=lambda other: max(other.rests_until, now))

    def leader(self, endpoint: str) -> Node | None:
        """The node that an error names, unless it failed lately."""
        parts = _parse(endpoint)
        with self._lock:
            node = self._node(parts[1]) if parts and not self.is_closed else None
        return node if node and node.rests_until <= time.monotonic() else None

    def leave_region(self, refused: Node, endpoints: str) -> bool:
        """Keeps to the named nodes, or else drops `refused`. Returns whether a node is left."""
        parsed = filter(None, map(_parse, endpoints.split(",")))
        with self._lock:
            ring = [] if self.is_closed else [self._node(address) for _, address in parsed]
            ring = ring or [node for node in self._ring if node is not refused]
            if ring:
                self._ring, self._current = ring, random.SystemRandom().choice(ring)
            return bool(ring)

    def close(self) -> None:
        with self._lock:
            self.is_closed = True
        for node in self._known.values():
            node.usual.close()
            node.upload.close()
