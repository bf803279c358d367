"""The client for asyncio. It runs `Client` on threads of its own, so both have one set of rules."""

import asyncio
import contextvars
import copy
import functools
import inspect
import os
import threading
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta
from itertools import islice
from typing import Any, Concatenate, Literal, ParamSpec, TypeVar

from anchorhold._client import Client, Session
from anchorhold._credential import TokenSource
from anchorhold._errors import AnchorholdError
from anchorhold._hosting import Frame, Hosted
from anchorhold._localization import (
    Array,
    LinkedAnchor,
    Localization,
    LocalizedAnchor,
    ResolverHint,
    Transform,
)
from anchorhold._mirror import Mirror
from anchorhold._resolver import Resolver
from anchorhold._transport import CANCELED
from anchorhold._types import Anchor, LocalPose, Token
from anchorhold._watch import Event, ListedRange, Watch

P = ParamSpec("P")
T = TypeVar("T")
AnyClient = TypeVar("AnyClient", bound="AsyncClient")

# Items of a listing that cross between threads at once.
_CHUNK_ITEMS = 100
# How soon the thread of a watch notices that its reader was canceled.
_TICK_S = 0.2
# The event loop that a thread works for.
_LOOP: contextvars.ContextVar[asyncio.AbstractEventLoop] = contextvars.ContextVar("loop")


async def _run(
    pool: ThreadPoolExecutor, work: Callable[[], T], undo: Callable[[T], object] | None = None
) -> T:
    """Canceling stops the retries of `work`. A result that nobody receives goes to `undo`."""
    context, canceled = contextvars.copy_context(), threading.Event()
    context.run(CANCELED.set, canceled)
    context.run(_LOOP.set, asyncio.get_running_loop())
    future = pool.submit(context.run, work)

    def abandon(done: Future[T]) -> None:
        if undo and not done.cancelled() and done.exception() is None:
            # Not here: this may be the event loop's thread.
            threading.Thread(target=undo, args=[done.result()]).start()

    try:
        return await asyncio.wrap_future(future)
    except asyncio.CancelledError:
        canceled.set()
        future.add_done_callback(abandon)
        raise


def _on_loop(options: dict[str, Any], name: str) -> None:
    """Makes the callback of this name run on the event loop."""
    if callback := options.get(name):
        options[name] = functools.partial(asyncio.get_running_loop().call_soon_threadsafe, callback)


def _awaitable(
    method: Callable[Concatenate[Client, P], T],
    undo: Callable[[Client, T], object] | None = None,
) -> Callable[Concatenate["AsyncClient", P], Coroutine[Any, Any, T]]:
    @functools.wraps(method)
    async def call(self: "AsyncClient", /, *arguments: P.args, **options: P.kwargs) -> T:
        _on_loop(options, "on_progress")
        work = functools.partial(method, self._client, *arguments, **options)
        # A caller who has a request id gets the result by repeating the call.
        if undo is None or options.get("request_id") is not None:
            return await self._call(work)
        return await self._call(work, functools.partial(undo, self._client))

    return call


def _iterable(
    method: Callable[Concatenate[Client, P], Iterator[T]],
) -> Callable[Concatenate["AsyncClient", P], AsyncIterator[T]]:
    @functools.wraps(method)
    async def call(
        self: "AsyncClient", /, *arguments: P.args, **options: P.kwargs
    ) -> AsyncIterator[T]:
        items = method(self._client, *arguments, **options)
        while chunk := await self._call(lambda: list(islice(items, _CHUNK_ITEMS))):
            for item in chunk:
                yield item

    return call


def _watching(
    method: Callable[Concatenate[Client, P], Watch],
) -> Callable[Concatenate["AsyncClient", P], Coroutine[Any, Any, "AsyncWatch"]]:
    @functools.wraps(method)
    async def call(self: "AsyncClient", /, *arguments: P.args, **options: P.kwargs) -> "AsyncWatch":
        work = functools.partial(method, self._client, *arguments, **options)
        return AsyncWatch(await self._call(work, Watch.close))

    return call


def _mirroring(
    method: Callable[Concatenate[Client, P], Mirror],
) -> Callable[Concatenate["AsyncClient", P], Mirror]:
    @functools.wraps(method)
    def call(self: "AsyncClient", /, *arguments: P.args, **options: P.kwargs) -> Mirror:
        _on_loop(options, "on_change")
        context = contextvars.copy_context()
        context.run(_LOOP.set, asyncio.get_running_loop())
        return context.run(method, self._client, *arguments, **options)

    return call


def _resolving(
    make: Callable[Concatenate[Client, P], Resolver],
) -> Callable[Concatenate["AsyncClient", P], "AsyncResolver"]:
    def resolver(self: "AsyncClient", /, *arguments: P.args, **options: P.kwargs) -> AsyncResolver:
        """An `AsyncResolver`, from the keyword arguments of `Resolver`."""
        return AsyncResolver(self, make(self._client, *arguments, **options))

    return resolver


def _delete_hosted(client: Client, hosted: Hosted) -> None:
    with suppress(AnchorholdError, RuntimeError):
        client.delete_anchor(hosted.anchor)


class AsyncResolver:
    """A `Resolver` whose `add` is awaited, from `AsyncClient.resolver`. It has its attributes."""

    def __init__(self, client: "AsyncClient", resolver: Resolver) -> None:
        self._client, self._resolver = client, resolver
        self._busy, self._publishing = threading.Lock(), threading.Lock()
        self.anchors: dict[str, LocalizedAnchor] = {}
        self.best: LocalizedAnchor | None = None
        self.last_result: Localization | None = None

    async def add(self, frame: Frame) -> LocalizedAnchor | None:
        """As `Resolver.add`. A frame that comes while another is localized is dropped."""
        await self._client._call(functools.partial(self._add, self._resolver, self._busy, frame))
        return self.best

    @property
    def linked(self) -> dict[str, LinkedAnchor]:
        """As `Resolver.linked`."""
        return self._resolver.linked

    @property
    def resting(self) -> bool:
        """As `Resolver.resting`."""
        return self._resolver.resting

    @property
    def progress(self) -> float:
        """As `Resolver.progress`."""
        return self._resolver.progress

    @property
    def hint(self) -> ResolverHint:
        """As `Resolver.hint`."""
        return self._resolver.hint

    def wants(self, tracking_from_camera: Transform | Array) -> bool:
        """As `Resolver.wants`. False while a frame is localized."""
        if self._busy.locked():
            return False
        is_wanted = self._resolver.wants(tracking_from_camera)
        # A climb drops anchors.
        self._publish(self._resolver)
        return is_wanted

    @property
    def floor(self) -> str | None:
        """As `Resolver.floor`."""
        return self._resolver.floor

    def set_floor(self, floor: str | None) -> None:
        """As `Resolver.set_floor`."""
        self._resolver.set_floor(floor)
        self._publish(self._resolver)

    def pose_of(self, anchor: Anchor) -> Transform | None:
        """As `Resolver.pose_of`."""
        return self._resolver.pose_of(anchor)

    def space_pose(self, space: int) -> Transform | None:
        """As `Resolver.space_pose`."""
        return self._resolver.space_pose(space)

    def pose_in(self, space: int, at: Transform | Array) -> LocalPose | None:
        """As `Resolver.pose_in`."""
        return self._resolver.pose_in(space, at)

    def record(self) -> str:
        """As `Resolver.record`."""
        return self._resolver.record()

    def refresh(self) -> None:
        """As `Resolver.refresh`."""
        self._resolver.refresh()

    def reset(self) -> None:
        """As `Resolver.reset`. The next frame does not wait for the one in flight."""
        with self._publishing:
            # Earlier frames, also those that wait for a thread, keep the old resolver.
            self._resolver, self._busy = copy.copy(self._resolver), threading.Lock()
            self._resolver.reset()
            self.anchors, self.best, self.last_result = {}, None, None

    def _add(self, resolver: Resolver, busy: threading.Lock, frame: Frame) -> None:
        if busy.acquire(blocking=False):
            try:
                resolver.add(frame)
            finally:
                self._publish(resolver)
                busy.release()

    def _publish(self, resolver: Resolver) -> None:
        with self._publishing:
            if resolver is self._resolver:
                self.best = resolver.best
                self.anchors, self.last_result = resolver.anchors, resolver.last_result


class AsyncWatch(AsyncIterator[Event]):
    """A `Watch` for `async with` and `async for`. A canceled read loses no event.

    Attributes:
        listed: As `Watch.listed`.
    """

    def __init__(self, watch: Watch) -> None:
        self._watch = watch
        # A thread of its own: waiting for events must not hold up calls.
        loop = asyncio.get_running_loop()
        self._pool = ThreadPoolExecutor(1, "anchorhold-async-watch", _LOOP.set, (loop,))
        self._polling: Future[list[Event]] | None = None
        self._events: deque[Event] = deque()
        self.listed: ListedRange | None = None
        self._page: ListedRange | None = None
        self._before = self._now = (watch.resume_token, watch.existing_pending)

    @property
    def resume_token(self) -> str:
        """As `Watch.resume_token`."""
        return (self._before if self._events else self._now)[0]

    @property
    def existing_pending(self) -> bool:
        """As `Watch.existing_pending`."""
        return (self._before if self._events else self._now)[1]

    async def __anext__(self) -> Event:
        self._watch._check_iterable()
        while not self._events and self._watch._is_open():
            await self._receive(_TICK_S)
        if not self._watch._is_open():
            raise StopAsyncIteration
        return self._events.popleft()

    async def poll(self, timeout: float | None = None) -> list[Event]:
        """As `Watch.poll`."""
        if not self._watch._is_open():
            raise RuntimeError("the watch is closed")
        clock, was_pending = asyncio.get_running_loop().time, self._now[1]
        end = float("inf") if timeout is None else clock() + timeout
        while not self._events and self._watch._is_open() and was_pending == self._now[1]:
            await self._receive(min(max(end - clock(), 0.0), _TICK_S))
            if self._page or end <= clock():
                break
        events, self._events = list(self._events), deque()
        self.listed, self._page = self._page, None
        return events

    async def restart(self) -> None:
        """Starts again with the existing anchors, as is needed after `ChangesLost`."""
        self._polling, self._events, self._now = None, deque(), ("", True)
        await _run(self._pool, self._watch.restart)

    def close(self) -> None:
        """Ends the stream, and the iteration."""
        self._watch.close()
        self._pool.shutdown(wait=False)

    async def __aenter__(self) -> "AsyncWatch":
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    async def _receive(self, timeout_s: float) -> None:
        # The poll of a canceled reader goes on, and the next reader takes its events.
        polling = self._polling = self._polling or self._pool.submit(self._watch.poll, timeout_s)
        with suppress(Exception):
            await asyncio.shield(asyncio.wrap_future(polling))
        self._polling = None
        if self._watch._is_open():
            self._events.extend(polling.result())
            self._before, self._page = self._now, self._watch.listed
            self._now = (self._watch.resume_token, self._watch.existing_pending)


class AsyncClient:
    """A `Client` whose calls are awaited. It has the same arguments, methods and errors.

    Canceling a call stops its retries; a write may have been applied.

    Args:
        token: May also be a coroutine function, which runs on the event loop.
        calls_max: Calls that run at once, each on a thread. Others wait, before their timeout.
    """

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        api_key: str | None = None,
        token: TokenSource | Callable[[], Awaitable[str | Token]] | None = None,
        ca_file: str | os.PathLike[str] | None = None,
        timeout: float | timedelta | None = None,
        direct: bool = True,
        calls_max: int = 64,
    ) -> None:
        self._pool = ThreadPoolExecutor(calls_max, "anchorhold-async")
        self._client = Client(
            endpoints,
            api_key=api_key,
            token=functools.partial(_fetch, token) if callable(token) else token,
            ca_file=ca_file,
            timeout=timeout,
            direct=direct,
        )

    async def close(self) -> None:
        """Closes the connections, and with them the client's watches and sessions."""
        self._pool.shutdown(wait=False)
        await asyncio.to_thread(self._client.close)

    async def __aenter__(self: AnyClient) -> AnyClient:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def session(
        self,
        consistency: Literal["linearizable", "bounded", "local"] = "local",
        *,
        max_staleness: float | timedelta | None = None,
        token: bytes | None = None,
    ) -> "AsyncSession":
        """As `Client.session`."""
        session = self._client.session(consistency, max_staleness=max_staleness, token=token)
        return AsyncSession(self._pool, session)

    async def _call(self, work: Callable[[], T], undo: Callable[[T], object] | None = None) -> T:
        if self._client._calls.transport.nodes.is_closed:
            raise RuntimeError("the client is closed")
        return await _run(self._pool, work, undo)

    create_anchor = _awaitable(Client.create_anchor)
    create_anchors = _awaitable(Client.create_anchors)
    get_anchor = _awaitable(Client.get_anchor)
    get_anchors = _awaitable(Client.get_anchors)
    update_anchor = _awaitable(Client.update_anchor)
    update_anchors = _awaitable(Client.update_anchors)
    upsert_anchor = _awaitable(Client.upsert_anchor)
    upsert_anchors = _awaitable(Client.upsert_anchors)
    delete_anchor = _awaitable(Client.delete_anchor)
    delete_anchors = _awaitable(Client.delete_anchors)
    list_anchors = _iterable(Client.list_anchors)
    list_anchors_page = _awaitable(Client.list_anchors_page)
    count_anchors = _awaitable(Client.count_anchors)
    count_anchors_page = _awaitable(Client.count_anchors_page)
    nearest = _awaitable(Client.nearest)
    set_feature_map = _awaitable(Client.set_feature_map)
    get_feature_map = _awaitable(Client.get_feature_map)
    delete_feature_map = _awaitable(Client.delete_feature_map)
    watch = _watching(Client.watch)
    mirror = _mirroring(Client.mirror)
    localize = _awaitable(Client.localize)
    localize_frame = _awaitable(Client.localize_frame)
    find_by_radio = _awaitable(Client.find_by_radio)
    host = _awaitable(Client.host, _delete_hosted)
    extend_map = _awaitable(Client.extend_map)
    resolver = _resolving(Resolver)
    create_token = _awaitable(Client.create_token)
    block_subject = _awaitable(Client.block_subject)
    unblock_subject = _awaitable(Client.unblock_subject)
    erase_subject = _awaitable(Client.erase_subject)
    has_format = _awaitable(Client.has_format)


class AsyncSession(AsyncClient):
    """A `Session` whose calls are awaited, from `AsyncClient.session`."""

    def __init__(self, pool: ThreadPoolExecutor, session: Session) -> None:
        self._pool = pool
        self._client = self._session = session

    @property
    def token(self) -> bytes | None:
        """As `Session.token`."""
        return self._session.token

    async def close(self) -> None:
        """Does nothing: the connections belong to the client."""


def _fetch(source: Callable[[], str | Token | Awaitable[str | Token]]) -> str | Token:
    """Calls a token function from a thread of the client."""
    result = source()
    if not inspect.isawaitable(result):
        return result

    async def wait() -> str | Token:
        return await result

    return asyncio.run_coroutine_threadsafe(wait(), _LOOP.get()).result()
