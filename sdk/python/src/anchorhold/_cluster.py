"""Keeps a client in one cluster, whatever its endpoints lead to.

The first successful response chooses the cluster. Later requests name it, and the nodes of any
other cluster refuse them with WRONG_CLUSTER. The choice ends when every endpoint has turned out to
be in another cluster, as after a restore into new nodes at the old addresses.
"""

import logging
import threading
from typing import Any

import grpc

from anchorhold._connection import PROBE
from anchorhold._nodes import Node

_HEADER = "anchorhold-cluster-id"
_log = logging.getLogger("anchorhold")


def _named(call: Any) -> str | None:
    named: str | None = dict(call.initial_metadata() or ()).get(_HEADER)
    return named


class ClusterChoice:
    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._chosen: str | None = None
        # Addresses whose last response came from another cluster.
        self._foreign: set[str] = set()
        # The highest data format that a node of the chosen cluster has listed.
        self.format = 0

    def metadata(self) -> tuple[tuple[str, str], ...]:
        chosen = self._chosen
        return ((_HEADER, chosen),) if chosen else ()

    def note_success(self, node: Node, call: grpc.Call) -> None:
        with self._lock:
            self._chosen = self._chosen or _named(call)
            self._foreign.discard(node.address)

    def note_foreign(self, node: Node, endpoints: list[str]) -> None:
        with self._lock:
            if node.address not in self._foreign:
                _log.warning("%s belongs to another cluster and is not used", node.address)
            self._foreign.add(node.address)
            if self._foreign.issuperset(endpoints):
                _log.warning("all endpoints belong to another cluster now, which is used instead")
                self._chosen, self._foreign, self.format = None, set(), 0

    def in_other_cluster(self, refusing: Node, nodes: list[Node], timeout_s: float) -> Node | None:
        """A node of another cluster than one that does not know the credential."""
        if self._chosen or len(nodes) < 2:
            return None
        stubs: list[Any] = [node.usual.channel.unary_unary(PROBE) for node in nodes]
        calls = [stub.future(b"", timeout=timeout_s) for stub in stubs]
        named = {n: _named(c) for n, c in zip(nodes, calls, strict=True) if not c.exception()}
        own = named.get(refusing)
        other = next((node for node, it in named.items() if own and it and it != own), None)
        if other:
            message = "the endpoints %s and %s belong to different clusters"
            _log.warning(message, refusing.address, other.address)
        return other
