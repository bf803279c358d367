"""A watch that resumes at another node when its stream breaks."""

import queue
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from typing import Any

import grpc

from anchorhold import _check, _retry, _wire
from anchorhold._errors import AnchorholdError, Unavailable, from_rpc, make_error
from anchorhold._format import has_format
from anchorhold._nodes import Node
from anchorhold._transport import Call, Metadata, Transport
from anchorhold._types import Anchor
from anchorhold.v1 import watch_service_pb2 as pb

# Silence after which a stream counts as broken. A node sends a progress mark after 5 s.
_SILENCE_S_MAX = 60.0
# Silence after which its connection is checked.
_CHECK_AFTER_S = 2.0
# Two streams that break within this time are one problem.
_REPEAT_S = 30.0
_REOPEN_PAUSE_S = 0.25
# How soon a waiting thread notices that the stream was closed.
_TICK_S = 0.2
_TYPES = {
    number: name.removeprefix("WATCH_EVENT_TYPE_").lower()
    for name, number in pb.WatchEventType.items()
}


@dataclass(frozen=True)
class Event:
    """One change of one anchor.

    Attributes:
        type: `existing`, `created`, `updated`, `entered`, `deleted`, `expired` or `left`.
        anchor: The anchor after the change; for a removal, before it.
        time: When it happened, by the shard's clock.
        anchor_after: For `left`, the anchor after the change, if the credential may see that.
    """

    type: str
    anchor: Anchor
    time: datetime
    anchor_after: Anchor | None = None

    @property
    def is_removal(self) -> bool:
        """Whether a mirror should drop the anchor. Otherwise it should store it."""
        return self.type in ("deleted", "expired", "left")


@dataclass(frozen=True)
class ListedRange:
    """The ids that one page of a watch with `catch_up` covers.

    Drop every anchor of the range that is not `unchanged`, and then apply the page's events.

    Attributes:
        start: Where it begins, included. It compares with ids as text.
        end: Where it ends, excluded.
        unchanged: The ids of the anchors that have not changed since the watch delivered them.
    """

    start: str
    end: str
    unchanged: tuple[str, ...]


class _Stream:
    """One call of Watch. A thread reads it, because gRPC cannot wait for a message with a limit."""

    def __init__(
        self, node: Node, channel: grpc.Channel, request: pb.WatchRequest, metadata: Metadata
    ) -> None:
        self.node, self._channel = node, channel
        self.is_lost = self._is_listing = False
        self._heard_at = time.monotonic()
        self.waited_s, self.check_after_s = 0.0, _CHECK_AFTER_S
        self.closed = threading.Event()
        self._queue: queue.Queue[pb.WatchResponse | AnchorholdError] = queue.Queue(maxsize=1)
        self._call: Any = channel.unary_stream(
            "/anchorhold.v1.WatchService/Watch",
            request_serializer=pb.WatchRequest.SerializeToString,
            response_deserializer=pb.WatchResponse.FromString,
        )(request, metadata=metadata)
        threading.Thread(target=self._read, name="anchorhold-watch", daemon=True).start()

    def guard(self) -> None:
        """Breaks the stream if its connection is lost. Runs until the stream is closed."""
        # A ValueError says that the client is closed.
        with suppress(ValueError):
            while not self.closed.wait(max(self._check_at() - time.monotonic(), 0.0)):
                if time.monotonic() < self._check_at():
                    continue
                before = self._heard_at = time.monotonic()
                # On a slow link, a check would wait behind the pages of a listing.
                is_lost = not self._is_listing and self.node.usual.is_lost(self._channel)
                if is_lost and before == self._heard_at:
                    self.is_lost = True
                    return self._put(self.broken("is silent"))

    def _check_at(self) -> float:
        return self._heard_at + self.check_after_s

    def _read(self) -> None:
        try:
            for response in self._call:
                self._heard_at, self._is_listing = time.monotonic(), response.existing_pending
                self._put(response)
            self._put(self.broken("ended the stream"))
        except grpc.RpcError as failure:
            self._put(from_rpc(failure, self.node.address))

    def _put(self, item: pb.WatchResponse | AnchorholdError) -> None:
        while not self.closed.is_set():
            with suppress(queue.Full):
                return self._queue.put(item, timeout=_TICK_S)

    def broken(self, what: str) -> AnchorholdError:
        return Unavailable(f"{self.node.address} {what}", code="DEADLINE_EXCEEDED")

    def get(self, timeout_s: float) -> pb.WatchResponse | AnchorholdError | None:
        try:
            item = self._queue.get(timeout=timeout_s)
        except queue.Empty:
            self.waited_s += timeout_s
            return self.broken("is silent") if self.waited_s > _SILENCE_S_MAX else None
        self.waited_s = 0.0
        return item

    def close(self) -> None:
        self.closed.set()
        self._call.cancel()


class Watch(Iterator[Event]):
    """The changes of anchors, from `Client.watch`. Iterate over it, or call `poll`.

    When its node is lost it resumes at another one, and no event is lost or repeated. After an
    exception it can be read again, and resumes. One thread may read it, and any may close it.

    Attributes:
        listed: With `catch_up`, the range of the page that the last `poll` returned, if it did.
    """

    def __init__(
        self,
        transport: Transport,
        request: pb.WatchRequest,
        on_break: Callable[[AnchorholdError], None] = lambda _: None,
    ) -> None:
        self._transport, self._on_break = transport, on_break
        # With the token of the last response that was received.
        self._request = request
        self._events: deque[Event] = deque()
        self.listed: ListedRange | None = None
        # The range of the page that the next `poll` returns.
        self._page: ListedRange | None = None
        self._token_before_events = request.resume_token
        self._is_existing_pending = False
        self._stream: _Stream | None = None
        self._last_break: tuple[float, str] | None = None
        self._is_closed = False
        self._check_after_s = _CHECK_AFTER_S
        self._open()

    @property
    def resume_token(self) -> str:
        """Continues this watch in another process, as `Client.watch(resume_token=...)`.

        After `poll` it is exact. While iterating, it may repeat the last few events.
        """
        return self._token_before_events if self._events else self._request.resume_token

    @property
    def existing_pending(self) -> bool:
        """Whether `existing` events may still follow; with `catch_up`, whether it is behind."""
        return self._is_existing_pending or any(event.type == "existing" for event in self._events)

    def __next__(self) -> Event:
        self._check_iterable()
        while not self._events and self._is_open():
            self._receive(_TICK_S)
        if not self._is_open():
            raise StopIteration
        return self._events.popleft()

    def poll(self, timeout: float | None = None) -> list[Event]:
        """The next events, or none after `timeout` seconds or when `existing_pending` changes.

        With `catch_up`, it also returns after each page, and sets `listed`.

        Reconnecting may take as long as the client's timeout, whatever `timeout` is.
        """
        wait_s = float("inf") if timeout is None else _check.number("timeout", timeout)
        if not self._is_open():
            raise RuntimeError("the watch is closed")
        end, was_pending = time.monotonic() + wait_s, self._is_existing_pending
        while not self._events and self._is_open() and was_pending == self._is_existing_pending:
            self._receive(min(max(end - time.monotonic(), 0.0), _TICK_S))
            if self._page or end <= time.monotonic():
                break
        events, self.listed, self._page = list(self._events), self._page, None
        self._events.clear()
        return events

    def restart(self) -> None:
        """Starts again with the existing anchors, as is needed after `ChangesLost`."""
        if not self._is_open():
            raise RuntimeError("the watch is closed")
        self._drop_stream()
        self._events.clear()
        self._request.resume_token = ""
        self._request.include_existing = True
        self._open()

    def close(self) -> None:
        """Ends the stream, and the iteration."""
        self._is_closed = True
        self._drop_stream()

    def __enter__(self) -> "Watch":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _check_iterable(self) -> None:
        if self._request.catch_up:
            raise RuntimeError(
                "with catch_up, call poll and apply listed: events alone miss deletes"
            )

    def _is_open(self) -> bool:
        return not self._is_closed and not self._transport.nodes.is_closed

    def _is_connected(self) -> bool:
        return self._stream is not None

    def _open(self) -> None:
        # A node of the previous release would ignore the field.
        if self._request.catch_up and not has_format(self._transport, 10):
            message = "catch_up needs a cluster that is finalized at 0.9.0: see `cluster finalize`"
            raise make_error("FAILED_PRECONDITION", "NOT_FINALIZED", message)
        call = Call(self._transport)

        def send(
            node: Node, metadata: Metadata, timeout_s: float
        ) -> tuple[_Stream, pb.WatchResponse]:
            channel = call.channel(node, node.usual)
            stream = _Stream(node, channel, self._request, metadata)
            try:
                if (first := stream.get(min(timeout_s, call.left_s()))) is None:
                    node.usual.suspect(channel)
                    raise stream.broken("did not answer")
                if isinstance(first, AnchorholdError):
                    raise first
            except BaseException:
                stream.close()
                raise
            return stream, first

        stream, first = call.run(send)
        stream.check_after_s = self._check_after_s
        threading.Thread(target=stream.guard, daemon=True).start()
        # A watch that is dropped without `close` must not keep its stream and its thread.
        self._close_stream = weakref.finalize(self, stream.close)
        self._stream = stream
        self._accept(first)
        if self._is_closed:
            self._drop_stream()

    def _drop_stream(self) -> None:
        self._stream = None
        self._close_stream()

    def _accept(self, response: pb.WatchResponse) -> None:
        self._token_before_events = self._request.resume_token
        self._events.extend(
            Event(
                _TYPES.get(event.type, "unspecified"),
                _wire.read_anchor(event.anchor),
                _wire.read_time(event.event_time),
                _wire.read_anchor(event.anchor_after) if event.HasField("anchor_after") else None,
            )
            for event in response.events
        )
        if response.HasField("listed"):
            listed = response.listed
            self._page = ListedRange(listed.start, listed.end, tuple(listed.unchanged))
        self._request.resume_token = response.resume_token
        self._is_existing_pending = response.existing_pending

    def _receive(self, timeout_s: float) -> None:
        stream = self._stream
        try:
            if stream is None:
                self._open()
            elif isinstance(item := stream.get(timeout_s), AnchorholdError):
                self._drop_stream()
                if stream.is_lost:
                    # It may have been a large response on a slow link, which must get through.
                    self._check_after_s *= 2
                self._note_break(stream.node, item)
                self._on_break(item)
            elif item is not None:
                self._check_after_s = stream.check_after_s = _CHECK_AFTER_S
                self._accept(item)
        except (AnchorholdError, RuntimeError, ValueError):
            # Closing the client under a watch makes gRPC fail in one of these ways.
            if self._is_open():
                raise

    def _note_break(self, node: Node, error: AnchorholdError) -> None:
        """Raises unless another stream may help. Opening it refreshes an expired token."""
        if error.code == "UNAUTHENTICATED" or error.reason == "WRONG_REGION":
            return
        if not _retry.may_retry(error):
            raise error
        is_at_fault = _retry.is_node_at_fault(error)
        self._transport.nodes.move_on(node, is_at_fault=is_at_fault)
        now = time.monotonic()
        before, self._last_break = self._last_break, (now, error.reason)
        if before is not None and now < before[0] + _REPEAT_S:
            # Two nodes in a row cannot serve it, as when a shard has lost its majority.
            if not is_at_fault and error.reason == before[1]:
                raise error
            time.sleep(_REOPEN_PAUSE_S)
