"""The key or token of a client. It appears in no repr and no message."""

import re
import threading
import time
from collections.abc import Callable
from typing import TypeAlias

import grpc

from anchorhold import _check
from anchorhold._errors import AnchorholdError, PermissionDenied, Unauthenticated, Unavailable
from anchorhold._types import Token

TokenSource: TypeAlias = str | Token | Callable[[], str | Token]

# gRPC refuses a very long header before a node can say this.
_TOKEN_BYTES_MAX = 12 * 1024
_TOO_LONG = "the token is longer than 12 KiB: have its issuer leave out claims, such as groups"
# Failures in a row, other than of the network, after which a call fails.
_TRIES_MAX = 3
# The whole client pauses after such a failure, and twice as long after the next.
_PAUSE_S_MIN = 0.1
_PAUSE_S_MAX = 30.0
# During a longer pause, calls fail at once with the last error.
_WAIT_S_MAX = 1.0
# For so long the first error is reported. Retries may cause others, as by using up a one-time code.
_FIRST_ERROR_S = 5.0
# With these a token function gives up.
_FINAL = ValueError, TypeError, RuntimeError, PermissionDenied, Unauthenticated
# Errors of the network that are no `OSError`: of httpx, aiohttp, urllib3, asyncio and http.client.
_NETWORK_CLASSES = {
    "TransportError",
    "ClientConnectionError",
    "ProtocolError",
    "TimeoutError",
    "IncompleteRead",
}
_CAUSES_MAX = 8


def _secret(name: str, value: object) -> str:
    secret = (value.secret if isinstance(value, Token) else _check.text(name, value)).strip()
    if not re.fullmatch(r"[!-~]+", secret):
        raise ValueError(f"{name} must be one word of printable ASCII, without 'Bearer'")
    return secret


def _is_of_network(error: BaseException | None, depth: int = 0) -> bool:
    if error is None or depth == _CAUSES_MAX or isinstance(error, _FINAL):
        return False
    classes = {it.__name__ for it in type(error).__mro__}
    if isinstance(error, OSError):
        # In urllib and requests, a response such as 401 is an `OSError` too.
        return classes.isdisjoint({"HTTPError", "PermissionError", "FileNotFoundError"})
    if isinstance(error, grpc.Call):
        return error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)
    is_known = isinstance(error, Unavailable) or not classes.isdisjoint(_NETWORK_CLASSES)
    return is_known or _is_of_network(error.__cause__, depth + 1)


class Credential:
    """A fixed secret, or one that a function fetches at first and whenever a node refuses it."""

    def __init__(self, name: str, source: TokenSource) -> None:
        self._fetch = source if callable(source) else None
        self._secret = None if callable(source) else _secret(name, source)
        self._lock = threading.Lock()
        # Since the last success: the error to report, and when the first one came.
        self._error: Exception | None = None
        self._failing_since = self._paused_until = 0.0
        # Of these errors, those that were not of the network.
        self._failures = 0
        self._may_retry = False

    @property
    def is_fetched(self) -> bool:
        return self._fetch is not None

    def wait_s(self) -> float:
        """The rest of the pause after a failure, if a call should wait for it before `get`."""
        left_s = self._paused_until - time.monotonic()
        return left_s if 0 < left_s <= _WAIT_S_MAX else 0.0

    def may_fetch_again(self, failure: AnchorholdError) -> bool:
        """Whether a call goes on after this failure of `get`."""
        return failure.__cause__ is not None and self._may_retry

    def get(self) -> str:
        with self._lock:
            if self._secret is None and self._paused_until <= time.monotonic():
                self._refresh()
            if self._secret is None:
                error = self._error
                message = f"the token function failed with {type(error).__name__}"
                reason = error.reason if isinstance(error, AnchorholdError) else ""
                raise Unauthenticated(message, reason=reason, code="UNAUTHENTICATED") from error
            if len(self._secret) > _TOKEN_BYTES_MAX:
                if self._fetch is not None:
                    self._secret = None
                raise Unauthenticated(
                    _TOO_LONG, reason="CREDENTIAL_INVALID", code="UNAUTHENTICATED"
                )
            return self._secret

    def discard(self, refused: str) -> bool:
        """Returns whether `get` may have another secret. Threads share one refresh."""
        with self._lock:
            if self._fetch is not None and self._secret == refused:
                self._secret = None
            return self._fetch is not None

    def _refresh(self) -> None:
        assert self._fetch is not None
        try:
            self._secret = _secret("the token function's result", self._fetch())
            self._error, self._failures = None, 0
        except Exception as error:
            self._note_failure(error, time.monotonic())

    def _note_failure(self, error: Exception, now: float) -> None:
        is_final, is_of_network = isinstance(error, _FINAL), _is_of_network(error)
        if self._error is None:
            self._error, self._failing_since = error, now
        elif is_final or self._failing_since + _FIRST_ERROR_S < now:
            self._error = error
        if not is_of_network:
            pause_s = _PAUSE_S_MIN * (1 << min(self._failures, 16))
            self._paused_until = now + min(pause_s, _PAUSE_S_MAX)
            self._failures += 1
        self._may_retry = is_of_network or (not is_final and self._failures < _TRIES_MAX)
