"""A connection to an address that may stand for many nodes.

A balancer hands each connection to one node, and may go on choosing a frozen one. So a silent
connection gets a health check, then new ones do, and the first to answer is used from then on. A
connection is replaced only by one that has answered, so a slow link keeps its own.
"""

import queue
import threading
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import Any, TypeAlias

import grpc

Tls: TypeAlias = grpc.ChannelCredentials | None

# Any node answers it without a credential.
PROBE = "/grpc.health.v1.Health/Check"
# Time between the first new connections of a check. It grows by half with each.
_DIAL_GAP_S = 0.25
# Time that a connection has to itself, and time for the check, if an open call depends on it.
_HEAD_START_S = 1.0
_CHECK_S = 5.0


class _LossCheck:
    def __init__(self) -> None:
        self.done, self.is_lost = threading.Event(), False


class Connection:
    """Holds the channel that new attempts use. Each channel connects at its first call."""

    def __init__(self, dial: Callable[[Tls], grpc.Channel], tls: Tls) -> None:
        self._dial, self._tls = dial, tls
        self._lock, self._checking = threading.Lock(), threading.Lock()
        # gRPC closes a channel when the last call has let go of it.
        self._channels: weakref.WeakSet[grpc.Channel] = weakref.WeakSet()
        self._loss_checks: dict[grpc.Channel, _LossCheck] = {}
        self._is_closed = self._is_suspect = False
        self.channel = self._new_channel()

    def renew(self, tls: Tls) -> None:
        self._tls = tls
        self.channel = self._new_channel()

    def suspect(self, channel: grpc.Channel) -> None:
        """Makes the next attempt check `channel`, if that is still in use."""
        if channel is self.channel:
            self._is_suspect = True

    def checked(self, timeout_s: float) -> grpc.Channel | None:
        """The channel for an attempt, or `None` if all are silent. Threads share one check."""
        if not self._is_suspect:
            return self.channel
        end = time.monotonic() + timeout_s
        if not self._checking.acquire(timeout=timeout_s):
            return None
        try:
            if self._is_suspect and self._check(self.channel, _DIAL_GAP_S, end) is None:
                return None
            return self.channel
        finally:
            self._checking.release()

    def is_lost(self, channel: grpc.Channel, timeout_s: float = _CHECK_S) -> bool:
        """Whether the channel of an open call is silent while another one answers.

        All calls and watches on the channel share one check.
        """
        timeout_s, own = min(timeout_s, _CHECK_S), _LossCheck()
        with self._lock:
            check = self._loss_checks.setdefault(channel, own)
        if check is not own:
            return check.done.wait(timeout_s) and check.is_lost
        try:
            winner = self._check(channel, _HEAD_START_S, time.monotonic() + timeout_s)
            own.is_lost = winner not in (channel, None)
            return own.is_lost
        finally:
            with self._lock:
                del self._loss_checks[channel]
            own.done.set()

    def close(self) -> None:
        with self._lock:
            self._is_closed, channels = True, list(self._channels)
        for channel in channels:
            channel.close()

    def _new_channel(self) -> grpc.Channel:
        with self._lock:
            if self._is_closed:
                # As a closed channel does.
                raise ValueError("the client is closed")
            channel = self._dial(self._tls)
            self._channels.add(channel)
            return channel

    def _check(self, old: grpc.Channel, head_start_s: float, end: float) -> grpc.Channel | None:
        """The first channel to answer. An error of `old` counts, so that an attempt reports it."""
        probes: dict[Any, grpc.Channel] = {}
        ended: queue.Queue[Any] = queue.Queue()
        winner, due = None, 0.0
        try:
            while winner is None and (now := time.monotonic()) < end:
                if due <= now:
                    due = now + (_DIAL_GAP_S * 1.5 ** (len(probes) - 1) if probes else head_start_s)
                    untried = (it for it in (old, self.channel) if it not in probes.values())
                    channel = next(untried, None) or self._new_channel()
                    stub: Any = channel.unary_unary(PROBE)
                    probe = stub.future(b"")
                    probes[probe] = channel
                    probe.add_done_callback(ended.put)
                with suppress(queue.Empty):
                    probe = ended.get(timeout=min(due, end) - now)
                    if probes[probe] is old or probe.code() == grpc.StatusCode.OK:
                        winner = probes[probe]
        finally:
            for probe in probes:
                probe.cancel()
        with self._lock:
            if winner is not None and self.channel is old:
                self.channel, self._is_suspect = winner, False
        return winner
