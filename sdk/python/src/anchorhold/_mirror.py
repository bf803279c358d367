"""A local copy of anchors, which catches up after any time offline."""

import contextvars
import copy
import logging
import random
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from anchorhold import _retry
from anchorhold._errors import AnchorholdError, ChangesLost
from anchorhold._format import has_format
from anchorhold._transport import CANCELED, Transport
from anchorhold._types import Anchor
from anchorhold._watch import ListedRange, Watch
from anchorhold.v1 import watch_service_pb2 as pb

_PAUSE_S_MIN = 0.25
_PAUSE_S_MAX = 10.0
# Time to open a stream. With more, attempts would grow long, and notice late that the network is
# back.
_OPEN_S_MAX = 15.0
# How soon the thread notices that the client was closed.
_TICK_S = 0.2
# After these a watch resumes only with `catch_up`.
_GAPS = ("RESUME_TOKEN_EXPIRED", "WATCH_FELL_BEHIND")
# After these, as after `ChangesLost`, it must start again.
_REFUSALS = ("RESUME_TOKEN_INVALID", "NOT_FINALIZED")
_log = logging.getLogger("anchorhold")


class Mirror:
    """The matching anchors, from `Client.mirror`. A thread keeps them up to date until `close`.

    Attributes:
        live: Whether `anchors` is complete and follows the changes.
        closed: Whether it has ended: by `close`, with its client, or by an `error` that no retry
            can fix.
        error: Why it is not live, if that is known.
    """

    def __init__(
        self,
        transport: Transport,
        request: pb.WatchRequest,
        on_change: Callable[["Mirror"], object] | None,
    ) -> None:
        self.live = self.closed = False
        self.error: AnchorholdError | None = None
        timeout_s = min(transport.timeout_s or _OPEN_S_MAX, _OPEN_S_MAX)
        self._transport = replace(transport, timeout_s=timeout_s, fetches_token_once=True)
        self._request, self._on_change = request, on_change
        self._lock, self._closing = threading.Lock(), threading.Event()
        self._contents: dict[str, Anchor] = {}
        # A listing that replaces the contents once it is complete.
        self._listing: dict[str, Anchor] | None = {}
        self._watch: Watch | None = None
        # The asyncio client's context names the loop of its token function.
        run = contextvars.copy_context().run
        threading.Thread(
            target=run, args=[self._run], name="anchorhold-mirror", daemon=True
        ).start()

    @property
    def anchors(self) -> dict[str, Anchor]:
        """A copy, by id. While the mirror is not live, they are as it saw them last."""
        with self._lock:
            return dict(self._contents)

    def close(self) -> None:
        """Ends it."""
        with self._lock:
            self._closing.set()
            self.live, self.closed = False, True

    def __enter__(self) -> "Mirror":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _run(self) -> None:
        CANCELED.set(self._closing)
        pause_s = _PAUSE_S_MIN
        try:
            while not self.closed and not self._transport.nodes.is_closed:
                try:
                    self._follow()
                    pause_s = _PAUSE_S_MIN if self.live else pause_s
                except AnchorholdError as error:
                    if self._recover(error):
                        self._closing.wait(pause_s * random.uniform(0.5, 1.0))
                        pause_s = min(2 * pause_s, _PAUSE_S_MAX)
        except (RuntimeError, ValueError):
            # Closing the client under a watch makes gRPC fail in one of these ways.
            if not self._transport.nodes.is_closed:
                raise
        finally:
            self.close()
            self._drop_watch()

    def _follow(self) -> None:
        if self._watch is None:
            self._watch = Watch(self._transport, copy.copy(self._request), self._interrupt)
        events = self._watch.poll(_TICK_S if self.live else 0.01)
        anchors = self._contents if self._listing is None else self._listing
        listed = self._watch.listed
        if listed and not all(id in anchors for id in listed.unchanged):
            # The credential sees more than the one that built the copy.
            return self._relist()
        gone = _left_out(anchors, listed) if listed else []
        with self._lock:
            for id in gone:
                del anchors[id]
            for event in events:
                if event.is_removal:
                    anchors.pop(event.anchor.id, None)
                else:
                    anchors[event.anchor.id] = event.anchor
            if self.closed or not self._watch._is_connected():
                return
            if self._watch.existing_pending:
                has_changed, self.live = self.live, False
            else:
                has_changed = bool(events) or not self.live
                self._contents, self._listing, self.live, self.error = anchors, None, True, None
        if has_changed:
            self._notify()

    def _recover(self, error: AnchorholdError) -> bool:
        """Returns whether to go on."""
        if self.closed or self._transport.nodes.is_closed:
            return False
        if error.reason in _GAPS and self._watch and not self._request.catch_up:
            self._interrupt(error)
            self._catch_up(self._watch.resume_token)
        elif isinstance(error, ChangesLost) or error.reason in _REFUSALS:
            self._relist()
        elif error.code == "UNAUTHENTICATED":
            # Offline, the token function fails too.
            self.closed = not self._transport.credential.is_fetched
        else:
            self.closed = not _retry.may_retry(error) and error.reason != "WRONG_REGION"
        self._interrupt(error)
        return not self.closed

    def _catch_up(self, resume_token: str) -> None:
        """Only after a gap: with `catch_up`, each resume reads from every shard."""
        self._drop_watch()
        # A proxy may refuse the call. Any other cause shows when the listing begins.
        with suppress(AnchorholdError):
            if has_format(self._transport, 10):
                self._request.resume_token, self._request.catch_up = resume_token, True
                return
        self._relist()

    def _relist(self) -> None:
        self._drop_watch()
        self._listing, self._request.resume_token, self._request.catch_up = {}, "", False

    def _interrupt(self, error: AnchorholdError) -> None:
        if self._transport.nodes.is_closed:
            return
        is_news = self.live or self.closed or self.error is None
        self.live, self.error = False, error
        if is_news:
            self._notify()

    def _notify(self) -> None:
        if self._on_change is not None and not self._closing.is_set():
            try:
                self._on_change(self)
            except Exception:
                _log.exception("the callback of a mirror failed")

    def _drop_watch(self) -> None:
        watch, self._watch = self._watch, None
        if watch is not None:
            watch.close()


def _left_out(anchors: dict[str, Anchor], listed: ListedRange) -> list[str]:
    unchanged = set(listed.unchanged)
    return [id for id in anchors if listed.start <= id < listed.end and id not in unchanged]
