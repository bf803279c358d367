"""The client and its sessions. Its base classes have one method for each call of the data API."""

import os
from collections.abc import Iterable
from datetime import timedelta
from typing import Literal, TypeVar

from anchorhold import _check
from anchorhold._anchor_calls import AnchorCalls, RequestId, _written
from anchorhold._calls import Calls
from anchorhold._credential import Credential, TokenSource
from anchorhold._format import has_format
from anchorhold._localization_calls import LocalizationCalls
from anchorhold._nodes import Nodes
from anchorhold._query_calls import QueryCalls
from anchorhold._session import SessionState
from anchorhold._token_calls import TokenCalls
from anchorhold._transport import TIMEOUT_S_MAX, Transport

__all__ = ["Client", "RequestId", "Session", "_written"]

AnyClient = TypeVar("AnyClient", bound="Client")


class Client(LocalizationCalls, AnchorCalls, QueryCalls, TokenCalls):
    """A connection to a cluster. Threads may share it; after a fork, make a new one.

    A call is retried on other nodes until `timeout`. A write takes effect once, however often it is
    sent, and raises `OutcomeUnknown` if it fails and may have been applied. Its `request_id` is
    only for repeating the same write after that, or after a crash.

    Args:
        endpoints: `HOST:PORT` or `https://HOST:PORT` of nodes in different zones, as a list or
            separated by commas. By default `ANCHORHOLD_ENDPOINTS`.
        api_key: The account's key. By default `ANCHORHOLD_API_KEY`.
        token: In place of a key: a short-lived token, or a function that returns one. The function
            is called before the first call, and again whenever a node refuses its token.
        ca_file: A PEM file with the CAs to trust, which turns TLS on. By default
            `ANCHORHOLD_CA_FILE`, and else the system's CAs for `https://`.
        timeout: Seconds for a call with all its retries, at most 600. By default 30, or 60 to
            build a map, plus one for each 32 kB that the client is uploading.
        direct: Whether to follow redirects to nodes' own addresses. Turn it off behind a balancer.
    """

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        api_key: str | None = None,
        token: TokenSource | None = None,
        ca_file: str | os.PathLike[str] | None = None,
        timeout: float | timedelta | None = None,
        direct: bool = True,
    ) -> None:
        timeout_s = None if timeout is None else _check.duration("timeout", timeout).total_seconds()
        if timeout_s is not None and timeout_s > TIMEOUT_S_MAX:
            raise ValueError(f"timeout must be at most {TIMEOUT_S_MAX} seconds")
        if endpoints is None:
            endpoints = os.environ.get("ANCHORHOLD_ENDPOINTS", "")
        if isinstance(endpoints, str):
            endpoints = [part for part in endpoints.split(",") if part.strip()]
        if ca_file is None:
            ca_file = os.environ.get("ANCHORHOLD_CA_FILE") or None
        nodes = Nodes(_check.texts("endpoints", endpoints), ca_file)
        self._calls = Calls(Transport(nodes, _credential(api_key, token), timeout_s, direct))

    def close(self) -> None:
        """Closes the connections, and with them the client's watches and sessions."""
        self._calls.transport.nodes.close()

    def __enter__(self: AnyClient) -> AnyClient:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._calls.transport.nodes.addresses()})"

    def has_format(self, format: int) -> bool:
        """Whether the cluster is finalized for this data format, or for a later one.

        A cluster keeps its format, so a node is asked only until it has said yes.
        """
        return has_format(self._calls.transport, _check.integer("format", format))

    def session(
        self,
        consistency: Literal["linearizable", "bounded", "local"] = "local",
        *,
        max_staleness: float | timedelta | None = None,
        token: bytes | None = None,
    ) -> "Session":
        """A view of this client whose reads any replica may serve, but that sees its own writes.

        `bounded` needs `max_staleness` in seconds. `token` continues another `Session.token`.
        """
        return Session(self._calls.transport, SessionState(consistency, max_staleness, token))


class Session(Client):
    """A client whose reads see at least what it has written and read, from `Client.session`."""

    def __init__(self, transport: Transport, state: SessionState) -> None:
        self._calls = Calls(transport, state)
        self._state = state

    @property
    def token(self) -> bytes | None:
        """Continues this session elsewhere, as `Client.session(token=...)`.

        It is `None` once the session has seen more than a token holds. The session then reads
        linearizably, and so should whoever continues it.

        Raises `SessionLost` in place of the next read if the session knows that it has met a
        failover. The session then starts anew.
        """
        return self._state.token()

    def close(self) -> None:
        """Does nothing: the connections belong to the client."""


def _credential(api_key: str | None, token: TokenSource | None) -> Credential:
    if token is not None:
        if api_key is not None:
            raise ValueError("pass api_key or token, not both")
        return Credential("token", token)
    if api_key is None:
        api_key = os.environ.get("ANCHORHOLD_API_KEY", "").strip() or None
    if api_key is None:
        raise ValueError("no credential: pass api_key or token, or set ANCHORHOLD_API_KEY")
    return Credential("api_key", api_key)
