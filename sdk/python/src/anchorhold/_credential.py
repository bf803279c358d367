"""The key or token of a client. It appears in no repr and no message."""

import re
import threading
import time
from collections.abc import Callable
from typing import TypeAlias

from anchorhold import _check
from anchorhold._errors import AnchorholdError, PermissionDenied, Unauthenticated
from anchorhold._types import Token

TokenSource: TypeAlias = str | Token | Callable[[], str | Token]

# gRPC refuses a very long header before a node can say this.
_TOKEN_BYTES_MAX = 12 * 1024
_TOO_LONG = "the token is longer than 12 KiB: have its issuer leave out claims, such as groups"
# Refusals in a row after which a call fails.
_TRIES_MAX = 3
# The whole client pauses after a refusal, and twice as long after the next.
_PAUSE_S_MIN = 0.1
_PAUSE_S_MAX = 30.0
# During a longer pause, calls fail at once with the last error.
_WAIT_S_MAX = 1.0
# With these a token function gives up.
_FINAL = ValueError, TypeError, RuntimeError, PermissionDenied, Unauthenticated
# An HTTP status in an error's text, and no port, part of a URL or an id, or duration.
_STATUS = re.compile(
    r"(?:(?:status|code)\W{0,3}|(?<![\w.:/=-]))(40[0-4]|429|5\d\d)(?![\w/-]|\.\d| ms)", re.I
)
_CAUSES_MAX = 8


def _secret(name: str, value: object) -> str:
    secret = (value.secret if isinstance(value, Token) else _check.text(name, value)).strip()
    if not re.fullmatch(r"[!-~]+", secret):
        raise ValueError(f"{name} must be one word of printable ASCII, without 'Bearer'")
    return secret


def _is_refusal(error: BaseException | None, depth: int = 0) -> bool:
    """Whether it is final, or the first status that it or its causes name is 400 to 404."""
    if error is None or depth == _CAUSES_MAX:
        return False
    if depth == 0 and isinstance(error, _FINAL):
        return True
    if named := _STATUS.search(str(error)):
        return named[1].startswith("40")
    return _is_refusal(error.__cause__, depth + 1)


class Credential:
    """A fixed secret, or one that a function fetches at first and whenever a node refuses it."""

    def __init__(self, name: str, source: TokenSource) -> None:
        self._fetch = source if callable(source) else None
        self._secret = None if callable(source) else _secret(name, source)
        self._lock = threading.Lock()
        # Since the last success: the error to report, and how many errors were refusals.
        self._error: Exception | None = None
        self._refusals = 0
        self._paused_until = 0.0
        self._may_retry = False

    @property
    def is_fetched(self) -> bool:
        return self._fetch is not None

    def wait_s(self) -> float:
        """The rest of the pause after a refusal, if a call should wait for it before `get`."""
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
            self._error, self._refusals = None, 0
        except Exception as error:
            self._note_failure(error, time.monotonic())

    def _note_failure(self, error: Exception, now: float) -> None:
        is_refusal = _is_refusal(error)
        # Of other errors the first is kept. Retries may cause more, as by using up a one-time code.
        if is_refusal or self._error is None or _is_refusal(self._error):
            self._error = error
        if is_refusal:
            pause_s = _PAUSE_S_MIN * (1 << min(self._refusals, 16))
            self._paused_until = now + min(pause_s, _PAUSE_S_MAX)
            self._refusals += 1
        has_tries_left = not is_refusal or self._refusals < _TRIES_MAX
        self._may_retry = has_tries_left and not isinstance(error, _FINAL)
