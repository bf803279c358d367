"""Sends a call until it is answered, no retry can help, or its time is over.

All attempts of a write carry the same request id, so together they have one effect. Not here: what
an error means (`_retry`), and which node is next (`_nodes`).
"""

import math
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from time import time as wall_clock
from typing import Any, TypeAlias, TypeVar

import grpc
from google.protobuf.message import Message

from anchorhold import _retry
from anchorhold._cluster import ClusterChoice
from anchorhold._connection import Connection
from anchorhold._credential import Credential
from anchorhold._errors import AnchorholdError, Unavailable, from_rpc, outcome_unknown
from anchorhold._nodes import Node, Nodes

T = TypeVar("T")
Reply = TypeVar("Reply", bound=Message)
Metadata: TypeAlias = tuple[tuple[str, str], ...]

_TIMEOUT_S = 30.0
_BUILD_TIMEOUT_S = 60.0
# Nodes remember a request id for 15 minutes; the rest allows for clock skew.
TIMEOUT_S_MAX = 600
# Time for the first attempt. Each attempt that runs out of time doubles it.
_ATTEMPT_S = 2.0
_SLOW_ATTEMPT_S = 8.0
_SLOW_METHODS = ("Batch", "CountAnchors", "GetFeatureMap", "ListAnchors", "Localize", "Locate")
# The slowest uplink that requests get time for: 256 kbit/s.
_BYTES_PER_S_MIN = 32_000
# Redirects that are followed without a pause: nodes may name each other.
_REDIRECTS_MAX = 2
# Time for the endpoints to name their clusters.
_PROBE_S = 1.0
# Silence after which the connection of a long attempt is checked.
_SILENCE_S = 1.0
_UNKNOWN_IDS_MAX = 100_000

# From the asyncio client. Once the event is set, this thread's call sends nothing more.
CANCELED: ContextVar[threading.Event | None] = ContextVar("canceled", default=None)


def _is_canceled() -> bool:
    canceled = CANCELED.get()
    return canceled is not None and canceled.is_set()


class UnknownIds:
    """The request ids of the latest writes that ended with an unknown outcome."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._ids: OrderedDict[str, None] = OrderedDict()

    def __contains__(self, request_id: str | None) -> bool:
        with self._lock:
            return request_id in self._ids

    def add(self, request_id: str) -> None:
        with self._lock:
            self._ids[request_id] = None
            self._ids.move_to_end(request_id)
            if len(self._ids) > _UNKNOWN_IDS_MAX:
                self._ids.popitem(last=False)


class Uplink:
    """The bodies of all open calls. A small call may have to wait for a large one."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._size_bytes = 0

    def time_s(self) -> float:
        """What all bodies take at the slowest rate."""
        return self._size_bytes / _BYTES_PER_S_MIN

    @contextmanager
    def carrying(self, size_bytes: int) -> Iterator[float]:
        """Counts a body, and yields `time_s`."""
        with self._lock:
            self._size_bytes += size_bytes
            upload_s = self.time_s()
        try:
            yield upload_s
        finally:
            with self._lock:
                self._size_bytes -= size_bytes


@dataclass(frozen=True)
class Transport:
    """What a client and its sessions share."""

    nodes: Nodes
    credential: Credential
    # `None` is the default, which grows with the uploads.
    timeout_s: float | None
    is_direct: bool
    unknown_ids: UnknownIds = field(default_factory=UnknownIds)
    cluster: ClusterChoice = field(default_factory=ClusterChoice)
    uplink: Uplink = field(default_factory=Uplink)
    # For a mirror, which shows each failure of the token function and retries by itself.
    fetches_token_once: bool = False


class Call:
    """The attempts of one call, within one timeout. A write has a `request_id`."""

    def __init__(self, transport: Transport, request_id: str | None = None) -> None:
        if transport.nodes.is_closed:
            raise RuntimeError("the client is closed")
        self._transport = transport
        self._nodes = transport.nodes
        self._request_id = request_id
        self._timeout_s = transport.timeout_s or _TIMEOUT_S
        self._deadline = time.monotonic() + self._timeout_s
        self._wall_deadline = wall_clock() + self._timeout_s
        self._failures = self._pauses = self._timeouts = self._redirects = 0
        # Addresses at which waiting does not help: TLS fails, or the node is fenced.
        self._unusable: set[str] = set()
        self._ca_pem = transport.nodes.ca_pem
        self._redirect: Node | None = None
        self._has_compared_clusters = False
        # What the request takes at the slowest rate.
        self._upload_s = 0.0
        # An earlier call with this id counts as one attempt.
        self.unknown_attempts = int(request_id in transport.unknown_ids)

    def unary(
        self, method: str, request: Message, reply: type[Reply], package: str = "v1"
    ) -> Reply:
        """Calls `method`, which is `Service/Method`."""
        if _is_canceled():
            raise Unavailable("the call was canceled", code="CANCELLED")
        body = request.SerializeToString(deterministic=True)
        self._upload_s = len(body) / _BYTES_PER_S_MIN
        name = method.partition("/")[2]
        builds_map, is_slow = name in ("BuildMap", "HostAnchor"), name.startswith(_SLOW_METHODS)

        def send(node: Node, metadata: Metadata, timeout_s: float) -> Reply:
            connection = node.connection_for(len(body))
            if connection is node.upload:
                # Once an upload has begun, a frozen node looks like a slow link.
                connection.suspect(connection.channel)
            try:
                channel = self.channel(node, connection)
                timeout_s = min(timeout_s, self.left_s())
                stub: grpc.UnaryUnaryMultiCallable[bytes, Reply] = channel.unary_unary(
                    f"/anchorhold.{package}.{method}", response_deserializer=reply.FromString
                )
                # Not for reads: a health check would wait behind their large responses.
                if builds_map or (is_slow and self._request_id):
                    call: Any = stub.future(body, timeout=timeout_s, metadata=metadata)
                    response: Reply = self._result(call, node, connection, channel)
                else:
                    response, call = stub.with_call(body, timeout=timeout_s, metadata=metadata)
            except grpc.RpcError as failure:
                if failure.code() == grpc.StatusCode.DEADLINE_EXCEEDED:
                    connection.suspect(channel)
                raise
            except ValueError:
                if not self._nodes.is_closed:
                    raise
                raise Unavailable("the client was closed", code="CANCELLED") from None
            self._transport.cluster.note_success(node, call)
            return response

        with self._transport.uplink.carrying(len(body)) as upload_s:
            self._extend((_BUILD_TIMEOUT_S if builds_map else _TIMEOUT_S) + upload_s)
            first_s = (_SLOW_ATTEMPT_S if is_slow else _ATTEMPT_S) + upload_s
            # A map takes seconds to compute, and another attempt would begin anew.
            return self.run(send, math.inf if builds_map else first_s)

    def run(self, send: Callable[[Node, Metadata, float], T], first_s: float | None = None) -> T:
        """Calls `send` with one node after another until it returns."""
        first_s = first_s or _ATTEMPT_S
        report: AnchorholdError | None = None
        has_refreshed = False
        while True:
            secret = self._secret()
            # A machine that has slept must not send a request id that nodes have forgotten.
            if report is not None and self._is_over(0.0):
                raise self._final(report)
            node, self._redirect = self._redirect or self._nodes.current(), None
            metadata = (("authorization", f"Bearer {secret}"), *self._transport.cluster.metadata())
            try:
                return send(node, metadata, self._time_s(first_s))
            except grpc.RpcError as failure:
                error = from_rpc(failure, node.address)
            except AnchorholdError as failure:
                error = failure
            self.unknown_attempts += _retry.may_have_written(error)
            if error.reason == "CREDENTIAL_INVALID" and self._try_other_cluster(node):
                continue
            if error.code == "UNAUTHENTICATED":
                if has_refreshed or not self._transport.credential.discard(secret):
                    raise self._final(error)
                has_refreshed = True
                continue
            has_refreshed = False
            pause_s = self._next_attempt(node, error)
            if pause_s is None:
                raise self._final(error)
            report = _retry.more_telling(report, error)
            if not self._sleep(pause_s):
                raise self._final(report)

    def wait_after(self, error: AnchorholdError) -> bool:
        """Prepares another attempt after an item failed. Returns whether there is time for it."""
        self._timeouts += _retry.is_timeout(error)
        self._nodes.move_on(self._nodes.current(), is_at_fault=False)
        return self._sleep(self._pause_s(error))

    def left_s(self) -> float:
        return max(self._deadline - time.monotonic(), 0.001)

    def channel(self, node: Node, connection: Connection) -> grpc.Channel:
        """The channel for an attempt. Its check may wait behind the uploads of other calls."""
        others_s = self._transport.uplink.time_s() - self._upload_s
        if (channel := connection.checked(self._time_s(_ATTEMPT_S + others_s))) is None:
            raise Unavailable(f"{node.address} did not answer", code="DEADLINE_EXCEEDED")
        return channel

    def _result(self, call: Any, node: Node, connection: Connection, channel: grpc.Channel) -> Any:
        """Waits for a long attempt, unless its connection turns out to be lost."""
        begun, upload_s = time.monotonic(), 0.0
        try:
            while True:
                with suppress(grpc.FutureTimeoutError):
                    return call.result(_SILENCE_S)
                # Twice the time: a check behind an unfinished upload would make it begin anew.
                upload_s = max(upload_s, 2 * self._transport.uplink.time_s())
                is_sent = begun + upload_s * (1 << min(self._timeouts, 8)) < time.monotonic()
                if is_sent and connection.is_lost(channel, self.left_s()) and not call.done():
                    raise Unavailable(f"{node.address} is silent", code="DEADLINE_EXCEEDED")
        finally:
            call.cancel()

    def _secret(self) -> str:
        credential, is_once = self._transport.credential, self._transport.fetches_token_once
        while True:
            if wait_s := credential.wait_s():
                self._sleep(wait_s)
            try:
                return credential.get()
            except AnchorholdError as failure:
                may_retry = not is_once and credential.may_fetch_again(failure)
                if not (may_retry and self._sleep(self._pause_s(failure))):
                    raise self._final(failure) from failure.__cause__

    def _extend(self, timeout_s: float) -> None:
        """Lengthens the default timeout. One that the caller has chosen stays."""
        if self._transport.timeout_s is None:
            more_s = max(min(timeout_s, TIMEOUT_S_MAX) - self._timeout_s, 0.0)
            self._timeout_s += more_s
            self._deadline += more_s
            self._wall_deadline += more_s

    def _try_other_cluster(self, node: Node) -> bool:
        """Sends the next attempt to an endpoint of another cluster, once, if there is one."""
        if self._has_compared_clusters or self._nodes.is_closed:
            return False
        self._has_compared_clusters = True
        nodes, time_s = self._nodes.endpoints(), self._time_s(_PROBE_S)
        self._redirect = self._transport.cluster.in_other_cluster(node, nodes, time_s)
        if self._redirect is not None:
            self._nodes.move_on(node, is_at_fault=True)
        return self._redirect is not None

    def _is_over(self, after_s: float) -> bool:
        """By two clocks: the monotonic one stops during sleep, and the other can be set back."""
        left_s = min(self._deadline - time.monotonic(), self._wall_deadline - wall_clock())
        return left_s <= after_s or _is_canceled()

    def _time_s(self, first_s: float) -> float:
        """Time for an attempt. Half of what is left stays for another node, if this one hangs."""
        left_s = self.left_s()
        if math.isinf(first_s):
            return left_s
        wanted_s = first_s * (1 << min(self._timeouts, 8))
        # The default timeout has room for one slow upload, which half of it may not have.
        least_s = _ATTEMPT_S + (self._upload_s if self._transport.timeout_s is None else 0.0)
        return min(wanted_s, max(left_s / 2, least_s), left_s)

    def _next_attempt(self, node: Node, error: AnchorholdError) -> float | None:
        """Chooses the next node. Returns the pause before asking it, or `None` to give up."""
        is_direct = self._transport.is_direct
        self._failures += 1
        self._timeouts += _retry.is_timeout(error)
        if _retry.is_tls_failure(error):
            self._nodes.reread_ca()
            if self._ca_pem != self._nodes.ca_pem:
                self._ca_pem = self._nodes.ca_pem
                self._unusable.clear()
                return 0.0
        if _retry.is_tls_failure(error) or error.reason == "NODE_FENCED":
            self._unusable.add(node.address)
        if error.reason == "WRONG_REGION":
            named = error.metadata.get("endpoints", "") if is_direct else ""
            return self._pause_s(error) if self._nodes.leave_region(node, named) else None
        addresses = self._nodes.addresses()
        if error.reason == "WRONG_CLUSTER" and "cluster_id" in error.metadata:
            self._transport.cluster.note_foreign(node, addresses)
        if not _retry.may_retry(error) or self._unusable.issuperset(addresses):
            return None
        if error.reason == "NOT_LEADER" and is_direct:
            self._redirect = self._nodes.leader(error.metadata.get("leader", ""))
            self._redirects += 1
            if self._redirect is not None and self._redirects <= _REDIRECTS_MAX:
                return 0.0
        is_at_fault = _retry.is_node_at_fault(error)
        if not _retry.is_same_elsewhere(error):
            self._nodes.move_on(node, is_at_fault=is_at_fault)
        # Each node gets one attempt before anything is waited for.
        return 0.0 if is_at_fault and self._failures < len(addresses) else self._pause_s(error)

    def _pause_s(self, error: AnchorholdError) -> float:
        self._pauses += 1
        return max(error.retry_after or 0.0, _retry.backoff_s(self._pauses - 1))

    def _sleep(self, pause_s: float) -> bool:
        if self._nodes.is_closed or self._is_over(pause_s):
            return False
        time.sleep(pause_s)
        return not self._is_over(0.0)

    def _final(self, error: AnchorholdError) -> AnchorholdError:
        if self._request_id and self.unknown_attempts and not _retry.settles_outcome(error):
            self._transport.unknown_ids.add(self._request_id)
            return outcome_unknown(error, self._request_id)
        return error
