"""Hosts and resolves on the device: makes the calls that the library asks for, and stores its maps.

Only in the mode `follow` does an image leave, and in `local` no keypoint of a frame does either.
What is cached, searched and dropped is decided in the library, which the other SDKs share.
"""

import json
import logging
import os
import queue
import threading
import time
from collections.abc import Callable, Iterable, Mapping, MutableMapping
from contextlib import closing, suppress
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Literal, TypeAlias

from google.protobuf.field_mask_pb2 import FieldMask
from google.protobuf.json_format import MessageToDict, ParseDict, ParseError

from anchorhold import _check, _hosting, _library, _localization, _wire
from anchorhold._background import note_node_call
from anchorhold._client import Client, RequestId, _written
from anchorhold._errors import (
    AnchorholdError,
    FailedPrecondition,
    NotFound,
    OutcomeUnknown,
    PermissionDenied,
    ResourceExhausted,
)
from anchorhold._floor import GivenFloor, Required, tags_on
from anchorhold._hosting import Axes, Frame, Hosted, MapSummary
from anchorhold._library import Header, Instance
from anchorhold._localization import Array, Localization, Transform
from anchorhold._types import (
    Accuracy,
    Anchor,
    AnchorRef,
    Filter,
    Heights,
    LatLon,
    LocalXY,
    NewAnchor,
    Pose,
)
from anchorhold.v1 import anchor_pb2, anchor_service_pb2, locate_service_pb2
from anchorhold.v1 import localization_service_pb2 as pb

DeviceMode: TypeAlias = Literal["follow", "local", "keypoints"]
MapState: TypeAlias = Literal["held", "not_downloaded", "evicted", "too_old", "gone"]
Fallback: TypeAlias = Literal["never", "if_maps_lack", "always"]
Progress: TypeAlias = Callable[[float], object] | None

_CHECK_INTERVAL_S = 10
# How long `host` waits for the download of a map that a node has built.
_FETCH_WAIT_S = 5
# So many maps of a download are put to use as they arrive, and the others at its end.
_EARLY_MAPS = 8
# The fields of a kept anchor that all attempts to host it share.
_PLACE = FieldMask(paths=["pose", "accuracy"])
_SERVICES = {"AnchorService": anchor_service_pb2, "LocateService": locate_service_pb2}
_log = logging.getLogger("anchorhold")


@dataclass(frozen=True)
class Downloaded:
    """What a download has brought, and what it has not.

    Attributes:
        mapped: The ids of the query's anchors whose maps are held now.
        left_out: Those whose maps do not fit `map_bytes_max`, or have changed during the download.
        missing: The query's ids and aliases that name no anchor with a map.
        evicted: The ids of other anchors whose maps have made room.
        truncated: Whether there are more anchors, or more linked ones, than a device takes.
    """

    mapped: list[str]
    left_out: list[str]
    missing: list[str]
    evicted: list[str]
    truncated: bool


class BuiltMap:
    """A map that is built and not yet sent. Keep `to_json()`, and pass that to restore it."""

    def __init__(self, text: str) -> None:
        try:
            fields = json.loads(text)
            self._request_id = _check.request_id(fields["requestId"])
            self._built = ParseDict(fields, pb.BuildMapResponse(), True)
            is_tied = fields.get("anchorRequestId") in (None, self._request_id)
            kept = fields.get("anchor") if is_tied else None
            self._anchor = ParseDict(kept, anchor_pb2.Anchor(), True) if kept else None
        except (KeyError, TypeError, ValueError, ParseError) as error:
            raise ValueError("the text is not that of BuiltMap.to_json") from error

    @property
    def summary(self) -> MapSummary:
        """How good the map is. Show its `warnings` to the user."""
        return _hosting.read_summary(self._built.summary)

    def set_anchor(self, pose: Pose, *, accuracy: Accuracy | None = None) -> None:
        """Fixes where `Device.host_map` creates the anchor. Call it before the map is kept."""
        self._anchor = _anchor_to_host(NewAnchor(pose, accuracy=accuracy))

    def to_json(self) -> str:
        """The map, with the request id and the anchor that make all attempts to send it equal."""
        kept = {}
        if self._anchor:
            kept = {"anchor": MessageToDict(self._anchor), "anchorRequestId": self._request_id}
        return json.dumps({**MessageToDict(self._built), "requestId": self._request_id, **kept})


def _anchor_to_host(new: NewAnchor) -> anchor_pb2.Anchor:
    return _hosting.host_request(pb.BuildMapRequest(), new, "").anchor


def _reason_for_device(error: AnchorholdError) -> str:
    """A token function's refusal says nothing about the token's rights, except for a block."""
    lacks_token = error.code == "UNAUTHENTICATED" and isinstance(error.__cause__, AnchorholdError)
    return "" if lacks_token and error.reason != "SUBJECT_BLOCKED" else error.reason


class Device:
    """The maps on this device, and the code that searches them. Give it to a `Resolver`.

    It needs no network to start. Until it is closed, a thread asks a node every 10 s which of its
    anchors are gone or have changed.

    Args:
        mode: With `follow`, a node finds an anchor in JPEG frames, and the device then downloads
            its map and follows it. With `local`, nodes only give out maps, for `download`. With
            `keypoints`, a node resolves from keypoints, and gives out no map.
        library: The device library's path. By default `$ANCHORHOLD_DEVICE_LIBRARY`.
        store: Keeps one user's maps between runs, such as a `FolderStore`. Only keys that begin
            with `anchorhold-` are touched.
        max_age: A map that no node has confirmed for so many seconds is not used.
        map_bytes_max: The bytes that all maps may take. The least recently used make room.

    Attributes:
        anchors: By id: those with a map, and those that are linked with them.
        error: Why the last check or search has failed. A failed download, lost access or a damaged
            store stays here until a download succeeds. Without a failure, it names a map that is
            too old or that a resolver lacks.
    """

    def __init__(
        self,
        client: Client,
        *,
        mode: DeviceMode = "follow",
        library: str | os.PathLike[str] | None = None,
        store: MutableMapping[str, bytes] | None = None,
        max_age: float | timedelta = timedelta(days=30),
        map_bytes_max: int = 32 << 20,
    ) -> None:
        _check.choice("mode", mode, dict.fromkeys(("follow", "local", "keypoints")))
        self.mode, self._client = mode, _check.instance("client", client, Client)
        self.anchors: Mapping[str, Anchor] = {}
        self.error: Exception | None = None
        self._error_lock = threading.Lock()
        self._store, self._library = {} if store is None else store, _library.load(library)
        self._instance = Instance(self._library)
        self._mapped: frozenset[str] = frozenset()
        self._states: Mapping[str, MapState] = {}
        self._lasting_error: Exception | None = None
        self._last_error: Exception | None = None
        self._lack: AnchorholdError | None = None
        # As the library's `status` has them.
        self._version = self._news = self._clears = 0
        self._may_reach_node = False
        # One download runs at a time, and one sync of the store.
        self._turn, self._syncing = threading.Lock(), threading.RLock()
        # The queries that the thread is to download, each with `_clears`. `None` ends it.
        self._queries = queue.SimpleQueue[tuple[pb.LocalizeRequest, int] | None]()
        if _check.instance("map_bytes_max", map_bytes_max, int) < 1:
            raise ValueError("map_bytes_max must be positive")
        self._instance.call(
            "open",
            maxAgeMs=int(1000 * _check.duration("max_age", max_age).total_seconds()),
            mapBytesMax=map_bytes_max,
            hasStore=store is not None,
            isLocal=mode == "local",
        )
        self._note_error(self._sync())
        self._publish()
        threading.Thread(target=self._keep_checking, name="anchorhold-device", daemon=True).start()

    def close(self) -> None:
        """Ends the checks. The store keeps the maps."""
        self._instance.close()
        self._queries.put(None)

    def __enter__(self) -> "Device":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def has_map(self, anchor: AnchorRef) -> bool:
        """Whether it can resolve this anchor by itself."""
        return self.map_state(anchor) == "held"

    def map_state(self, anchor: AnchorRef) -> MapState:
        """Whether it holds the map of an anchor, an id or an alias, and why not."""
        name = _wire.anchor_id(anchor)
        name = name if name.startswith("alias:") else name.lower()
        return "held" if name in self._mapped else self._states.get(name, "not_downloaded")

    def download(
        self,
        *,
        near: LatLon | LocalXY | None = None,
        anchors: Iterable[AnchorRef] | None = None,
        radio: Iterable[str] | None = None,
        accuracy_m: float = 20.0,
        range_m: float | None = None,
        heights: Heights | None = None,
        filter: Filter | None = None,
        linked_filter: Filter | None = None,
        on_progress: Progress = None,
    ) -> None:
        """Fetches the maps that a `Resolver` with these arguments would search, and linked anchors.

        The nearest come first. Maps that are held are not fetched again, and what has arrived
        stays if it fails. `on_progress` gets the share of the maps that have arrived. If it leaves
        anchors out, evicts maps or does not find a name, `error` says so.
        """
        report = self.download_with_report(
            near=near,
            anchors=anchors,
            radio=radio,
            accuracy_m=accuracy_m,
            range_m=range_m,
            heights=heights,
            filter=filter,
            linked_filter=linked_filter,
            on_progress=on_progress,
        )
        if report.left_out or report.truncated:
            message = "the download has left anchors out: download_with_report says which"
            self._note_error(ResourceExhausted(message, code="RESOURCE_EXHAUSTED"), lasts=True)
        elif report.missing:
            message = f"the download has found no anchor with a map for {report.missing[0]}"
            self._note_error(NotFound(message, code="NOT_FOUND"), lasts=True)
        elif report.evicted:
            message = f"the download has evicted maps, such as that of {report.evicted[0]}"
            self._note_error(ResourceExhausted(message, code="RESOURCE_EXHAUSTED"), lasts=True)

    def download_with_report(
        self,
        *,
        near: LatLon | LocalXY | None = None,
        anchors: Iterable[AnchorRef] | None = None,
        radio: Iterable[str] | None = None,
        accuracy_m: float = 20.0,
        range_m: float | None = None,
        heights: Heights | None = None,
        filter: Filter | None = None,
        linked_filter: Filter | None = None,
        on_progress: Progress = None,
    ) -> Downloaded:
        """As `download`, and returns what it has left out."""
        query = _localization.request(near, anchors, radio, accuracy_m, range_m, heights)
        own, linked = _wire.anchor_filter(filter), _wire.anchor_filter(linked_filter)
        query.MergeFrom(pb.LocalizeRequest(filter=own, linked_filter=linked))
        report = self._download(query, self._clears, on_progress)
        names = "mapped", "leftOut", "missing", "evicted", "truncated"
        return Downloaded(*(report[name] for name in names))

    def check(self) -> None:
        """Drops what is deleted, and fetches what has changed, now instead of within 10 s."""
        self._download(None, 0)

    def drop_map(self, anchor: AnchorRef | None = None) -> None:
        """Drops an anchor's map, or without one everything, as when the user signs out.

        It needs no network.
        """
        named = None if anchor is None else _wire.anchor_id(anchor)
        self._instance.call("drop_map", anchorId=named)
        self._save()

    def host(
        self,
        frames: Iterable[Frame],
        tracking_from_anchor: Transform | Array,
        pose: Pose,
        *,
        floor: GivenFloor = Required.FLOOR,
        axes: Axes = "opencv",
        request_id: RequestId = None,
        on_progress: Progress = None,
        **fields: Any,
    ) -> Hosted:
        """As `Client.host`. Unless the mode is `follow`, only a map is sent, which is built here.

        `on_progress` gets the share of the device's work that is done. The device then holds the
        map, unless the mode is `keypoints`.
        """
        clears, given = self._clears, (frames, tracking_from_anchor)
        fields["tags"] = tags_on(floor, fields.get("tags", ()))
        if self.mode != "follow":
            new = NewAnchor(pose, **fields)
            built = self.build_map(
                *given, axes=axes, request_id=request_id, on_progress=on_progress
            )
            return self._send(built, _anchor_to_host(new), clears)
        fields |= {"floor": floor, "axes": axes, "request_id": request_id}
        hosted = self._client.host(*given, pose, **fields)
        query = pb.LocalizeRequest(anchors={"ids": [hosted.anchor.id]})
        fetching = threading.Thread(target=self._fetch, args=[query, clears], daemon=True)
        fetching.start()
        fetching.join(_FETCH_WAIT_S)
        return hosted

    def build_map(
        self,
        frames: Iterable[Frame],
        tracking_from_anchor: Transform | Array,
        *,
        axes: Axes = "opencv",
        request_id: RequestId = None,
        on_progress: Progress = None,
    ) -> BuiltMap:
        """Builds a map for `host_map`. It needs no network, in any mode."""
        named = _check.request_id(request_id)
        built = self._build(frames, tracking_from_anchor, axes, on_progress)
        return BuiltMap(json.dumps({**MessageToDict(built), "requestId": named}))

    def host_map(
        self, built: BuiltMap, pose: Pose, *, floor: GivenFloor = Required.FLOOR, **fields: Any
    ) -> Hosted:
        """Creates an anchor with a built map. Other arguments are those of `Client.host`.

        Repeat it until it succeeds: that creates one anchor. `built` keeps the pose and accuracy
        of `set_anchor`, or of the first attempt that may have been applied. They are sent in place
        of the given ones.
        """
        built = _check.instance("built", built, BuiltMap)
        fields["tags"] = tags_on(floor, fields.get("tags", ()))
        anchor, earlier = _anchor_to_host(NewAnchor(pose, **fields)), built._anchor
        if earlier is None:
            built._anchor = anchor
        else:
            _PLACE.MergeMessage(earlier, anchor, replace_message_field=True)
        try:
            return self._send(built, anchor, self._clears)
        except AnchorholdError as error:
            if earlier is None and not isinstance(error, OutcomeUnknown):
                built._anchor = None
            raise

    def extend_map(
        self,
        frames: Iterable[Frame],
        tracking_from_anchor: Transform | Array,
        anchor: AnchorRef,
        *,
        axes: Axes = "opencv",
        on_progress: Progress = None,
    ) -> Hosted:
        """As `Client.extend_map`. Unless the mode is `follow`, the map is extended here."""
        if self.mode == "follow":
            return self._client.extend_map(frames, tracking_from_anchor, anchor, axes=axes)
        request = anchor_service_pb2.GetFeatureMapRequest(id=_wire.anchor_id(anchor))
        method, kind = "AnchorService/GetFeatureMap", anchor_service_pb2.GetFeatureMapResponse
        clears = self._clears
        got = self._client._calls.read(method, request, kind)
        stored = MessageToDict(got.feature_map)
        built = self._build(frames, tracking_from_anchor, axes, on_progress, featureMap=stored)
        changed = self._client._set_extended_map(anchor, built, got.etag)
        self._hold(changed, built, clears, is_own=False)
        return Hosted(_written(changed), _hosting.read_summary(built.summary))

    def _send(self, built: BuiltMap, anchor: anchor_pb2.Anchor, clears: int) -> Hosted:
        request = pb.HostAnchorRequest(anchor=anchor, request_id=built._request_id)
        request.feature_map.CopyFrom(built._built.feature_map)
        request.view_arc_deg = round(built.summary.view_arc_deg)
        method = "LocalizationService/HostAnchor"
        reply = self._client._calls.write(method, request, pb.HostAnchorResponse)
        hosted = Hosted(_written(reply.anchor), built.summary)
        hosted.summary.warnings.extend(reply.summary.warnings)
        self._hold(reply.anchor, built._built, clears, is_own=True)
        return hosted

    def _hold(
        self, anchor: anchor_pb2.Anchor, built: pb.BuildMapResponse, clears: int, is_own: bool
    ) -> None:
        """Keeps a map that was sent. The anchor exists, so a failure is only in `error`."""
        if self.mode == "keypoints":
            return
        sent = {"anchor": MessageToDict(anchor), "featureMap": MessageToDict(built.feature_map)}
        try:
            self._instance.call("hold", b"", **sent, clears=clears, isOwn=is_own)
            self._save()
        except Exception as error:
            self._note_error(error)

    def _build(
        self,
        frames: Iterable[Frame],
        at: Transform | Array,
        axes: Axes,
        on_progress: Progress,
        **fields: object,
    ) -> pb.BuildMapResponse:
        """With a handle of its own, so that resolvers go on meanwhile."""
        request = _hosting.request(frames, _hosting.transform("tracking_from_anchor", at), axes)
        fields["request"] = MessageToDict(request)
        with closing(Instance(self._library)) as instance:
            while True:
                step = _library.checked(instance.exchange("build_step", b"", **fields)[0])
                fields = {}
                if on_progress:
                    on_progress(step["progress"])
                if "response" in step:
                    return ParseDict(step["response"], pb.BuildMapResponse(), True)

    @property
    def _can_replace_node(self) -> bool:
        """Whether it asks nodes, but has maps to go on with if they fail."""
        return self.mode == "follow" and bool(self._mapped)

    def _note_error(self, error: Exception | None, lasts: bool = False) -> None:
        """A download that succeeds clears any error, and a check one that does not last."""
        with self._error_lock:
            if lasts:
                self._lasting_error = error
            self._last_error, self.error = error, self._lasting_error or error or self._lack

    def _note_lack(self, lack: str | None) -> None:
        with self._error_lock:
            if lack != (self._lack.message if self._lack else None):
                self._lack = FailedPrecondition(lack, code="FAILED_PRECONDITION") if lack else None
                self.error = self._lasting_error or self._last_error or self._lack

    def _localize(self, request: pb.LocalizeRequest, fallback: Fallback) -> Localization:
        if self.mode == "keypoints":
            seen = self._instance.call("extract", request=MessageToDict(request.observation))
            request.observation.CopyFrom(ParseDict(seen["response"], pb.Observation(), True))
            return self._client._localize(request, checks_floor=True)
        clears = self._clears
        fallback = fallback if self._may_reach_node else "never"
        own = self._instance.call("localize", request=MessageToDict(request), fallback=fallback)
        self._note_lack(own.get("lack"))
        if fallback == "never" or "response" in own:
            response = ParseDict(own["response"], pb.LocalizeResponse(), True)
            return _localization.read_response(response)
        note_node_call()
        result = self._client._localize(request, checks_floor=True)
        found = [it.anchor.id for it in result.anchors if it.trusted]
        if ids := [id for id in found if id not in self._mapped]:
            query = pb.LocalizeRequest(anchors={"ids": ids}, linked_filter=request.linked_filter)
            self._queries.put((query, clears))
        return result

    def _fetch(self, query: pb.LocalizeRequest | None, clears: int) -> None:
        """A download or a check whose failure is only in `error`."""
        try:
            self._download(query, clears)
        except Exception as error:
            _log.debug("the device's maps were not updated: %s", error)

    def _download(
        self, query: pb.LocalizeRequest | None, clears: int, on_progress: Progress = None
    ) -> Header:
        request = None if query is None else MessageToDict(query)
        with self._turn:
            try:
                report = self._call_all(request, clears, on_progress)
            except Exception as error:
                self._note_error(error, query is not None or isinstance(error, PermissionDenied))
                raise
            self._note_error(None, query is not None)
            return report

    def _call_all(self, request: Header | None, clears: int, on_progress: Progress) -> Header:
        try:
            self._sync()
            step, maps = self._instance.call("download", request=request, clears=clears), 0
            while "method" in step:
                step = self._call_node(step)
                if "key" in step:
                    with self._syncing:
                        self._sync()
                        if (maps := maps + 1) <= _EARLY_MAPS:
                            self._publish()
                if on_progress:
                    on_progress(step["progress"])
            return dict(step["response"])
        finally:
            # Only this last sync decides whether all is stored.
            self._save()

    def _call_node(self, step: Header) -> Header:
        """Makes the call that the library asks for, and returns its next step."""
        service, name = step["method"].split("/")
        request, kind = (getattr(_SERVICES[service], name + it) for it in ("Request", "Response"))
        try:
            reply = self._client._calls.read(
                step["method"], ParseDict(step["request"], request()), kind
            )
        except AnchorholdError as error:
            step = self._instance.call("resume", reason=_reason_for_device(error))
            if step.get("stop"):
                raise
            return step
        return self._instance.call("resume", response=MessageToDict(reply))

    def _sync(self) -> Exception | None:
        """Makes the store calls that the library asks for, and returns the first error."""
        first_error: Exception | None = None
        with self._syncing:
            step, content = self._instance.exchange("sync")
            while "method" in _library.checked(step):
                try:
                    reply, value = self._call_store(step["method"], step.get("key", ""), content)
                except Exception as error:
                    first_error, reply, value = first_error or error, {"failed": True}, b""
                step, content = self._instance.exchange("resume_sync", value, **reply)
        return first_error

    def _call_store(self, method: str, key: str, content: bytes) -> tuple[Header, bytes]:
        if method == "keys":
            return {"keys": list(self._store)}, b""
        if method == "put":
            self._store[key] = content
            return {}, b""
        with suppress(KeyError):
            if method == "get":
                return {"found": True}, self._store[key]
            del self._store[key]
        return {}, b""

    def _publish(self) -> None:
        status = self._instance.call("status", version=self._version)
        if held := status.get("held"):
            anchors = (ParseDict(it, anchor_pb2.Anchor(), True) for it in held["anchors"])
            self.anchors = {it.id: _wire.read_anchor(it) for it in anchors}
            self._version, self._mapped = held["version"], frozenset(held["mapped"])
            self._states = held.get("states", {})
        self._note_lack(status.get("lack"))
        self._may_reach_node = status["mayReachNode"]
        self._news, self._clears = status["news"], status["clears"]
        if "damage" in status:
            self._note_error(OSError(status["damage"]), lasts=True)

    def _save(self) -> None:
        with self._syncing:
            error = self._sync()
            self._publish()
        if error:
            raise error

    def _keep_checking(self) -> None:
        while True:
            self._fetch(None, 0)
            due_s = time.monotonic() + _CHECK_INTERVAL_S
            with suppress(queue.Empty):
                while (wait_s := due_s - time.monotonic()) > 0:
                    if not (queued := self._queries.get(timeout=wait_s)):
                        return
                    self._fetch(*queued)
