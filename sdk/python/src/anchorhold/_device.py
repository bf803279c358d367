"""Hosts and resolves on the device: makes the calls that the library asks for, and stores its maps.

Only in the mode `follow` does an image leave, and in `local` no keypoint of a frame does either.
What is cached, searched and dropped is decided in the library, which the other SDKs share.
"""

import logging
import os
import queue
import threading
import time
from collections.abc import Callable, Iterable, Mapping, MutableMapping
from contextlib import closing, suppress
from datetime import timedelta
from typing import Any, Literal, TypeAlias

from google.protobuf.json_format import MessageToDict, ParseDict

from anchorhold import _check, _hosting, _library, _localization, _wire
from anchorhold._client import Client, RequestId, _written
from anchorhold._errors import AnchorholdError
from anchorhold._hosting import Axes, Frame, Hosted
from anchorhold._library import Header, Instance
from anchorhold._localization import Array, Localization, Transform
from anchorhold._types import (
    Anchor,
    AnchorRef,
    FeatureMap,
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
Fallback: TypeAlias = Literal["never", "if_maps_lack", "always"]
Progress: TypeAlias = Callable[[float], object] | None

_KEY_PREFIX, _INDEX_KEY = "anchorhold-", "anchorhold-index"
_CHECK_INTERVAL_S = 10
_SERVICES = {"AnchorService": anchor_service_pb2, "LocateService": locate_service_pb2}
_log = logging.getLogger("anchorhold")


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
        max_age: A map that no node has confirmed for so many seconds is dropped.

    Attributes:
        anchors: By id: those with a map, and those that are linked with them.
        error: Why the last download or check has failed.
    """

    def __init__(
        self,
        client: Client,
        *,
        mode: DeviceMode = "follow",
        library: str | os.PathLike[str] | None = None,
        store: MutableMapping[str, bytes] | None = None,
        max_age: float | timedelta = timedelta(days=30),
    ) -> None:
        _check.choice("mode", mode, dict.fromkeys(("follow", "local", "keypoints")))
        self.mode, self._client = mode, _check.instance("client", client, Client)
        self.anchors: Mapping[str, Anchor] = {}
        self.error: Exception | None = None
        self._store, self._library = {} if store is None else store, _library.load(library)
        self._instance = Instance(self._library)
        self._mapped: frozenset[str] = frozenset()
        # `_news` rises when resolvers should look again.
        self._saved_version = self._news = 0
        # One download runs at a time.
        self._turn = threading.Lock()
        # The queries that the thread is to download. `None` ends it.
        self._queries: queue.SimpleQueue[pb.LocalizeRequest | None] = queue.SimpleQueue()
        max_age_ms = int(1000 * _check.duration("max_age", max_age).total_seconds())
        index = self._store.get(_INDEX_KEY, b"")
        for key in self._instance.call("load", index, maxAgeMs=max_age_ms)["keys"]:
            # One that is missing or damaged is downloaded again.
            self._instance.exchange("add_map", self._store.get(key, b""))
        self._save()
        self._is_online = not self.anchors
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
        return _wire.anchor_id(anchor) in self._mapped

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

        The nearest come first, up to 32 MiB. Maps that are held are not fetched again, and what has
        arrived stays if it fails. `on_progress` gets the share of the maps that have arrived.
        """
        query = _localization.request(near, anchors, radio, accuracy_m, range_m, heights)
        own, linked = _wire.anchor_filter(filter), _wire.anchor_filter(linked_filter)
        query.MergeFrom(pb.LocalizeRequest(filter=own, linked_filter=linked))
        self._download(query, on_progress)

    def check(self) -> None:
        """Drops what is deleted, and fetches what has changed, now instead of within 10 s."""
        self._download(None)

    def drop_map(self, anchor: AnchorRef | None = None) -> None:
        """Drops an anchor's map, or without one everything, as when the user signs out."""
        with self._turn:
            named = None if anchor is None else _wire.anchor_id(anchor)
            self._instance.call("drop_map", anchorId=named)
            self._save()

    def host(
        self,
        frames: Iterable[Frame],
        tracking_from_anchor: Transform | Array,
        pose: Pose,
        *,
        axes: Axes = "opencv",
        request_id: RequestId = None,
        on_progress: Progress = None,
        **fields: Any,
    ) -> Hosted:
        """As `Client.host`. Unless the mode is `follow`, only a map is sent, which is built here.

        That needs nodes of 0.4.0. `on_progress` gets the share of the device's work that is done.
        """
        if self.mode == "follow":
            given = frames, tracking_from_anchor, pose
            return self._client.host(*given, axes=axes, request_id=request_id, **fields)
        new, named = NewAnchor(pose, **fields), _check.request_id(request_id)
        request = _hosting.host_request(pb.BuildMapRequest(), new, named)
        request.ClearField("tracking_from_anchor")
        built = self._build(frames, tracking_from_anchor, axes, on_progress)
        request.feature_map.CopyFrom(built.feature_map)
        request.view_arc_deg = round(built.summary.view_arc_deg)
        method = "LocalizationService/HostAnchor"
        reply = self._client._calls.write(method, request, pb.HostAnchorResponse)
        built.summary.warnings.extend(reply.summary.warnings)
        return Hosted(_written(reply.anchor), _hosting.read_summary(built.summary))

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
        got = self._client._calls.read(method, request, kind)
        stored = MessageToDict(got.feature_map)
        built = self._build(frames, tracking_from_anchor, axes, on_progress, featureMap=stored)
        extended = FeatureMap(built.feature_map.format, built.feature_map.content)
        changed = self._client.set_feature_map(anchor, extended, etag=got.etag)
        return Hosted(changed, _hosting.read_summary(built.summary))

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
    def _may_reach_node(self) -> bool:
        """Offline, a device with maps does not wait for nodes."""
        return self.mode != "local" and (self._is_online or not self._mapped)

    def _localize(self, request: pb.LocalizeRequest, fallback: Fallback) -> Localization:
        if self.mode == "keypoints":
            seen = self._instance.call("extract", request=MessageToDict(request.observation))
            request.observation.CopyFrom(ParseDict(seen["response"], pb.Observation(), True))
            return self._client._localize(request)
        fallback = fallback if self._may_reach_node else "never"
        own = self._instance.call("localize", request=MessageToDict(request), fallback=fallback)
        if fallback == "never" or "response" in own:
            response = ParseDict(own["response"], pb.LocalizeResponse(), True)
            return _localization.read_response(response)
        result = self._client._localize(request)
        found = [it.anchor.id for it in result.anchors if it.trusted]
        if ids := [id for id in found if id not in self._mapped]:
            linked = request.linked_filter
            self._queries.put(pb.LocalizeRequest(anchors={"ids": ids}, linked_filter=linked))
        return result

    def _download(self, query: pb.LocalizeRequest | None, on_progress: Progress = None) -> None:
        with self._turn:
            try:
                request = None if query is None else MessageToDict(query)
                step = self._instance.call("download", request=request)
                while "method" in step:
                    step = self._call_node(step)
                    if on_progress:
                        on_progress(step["progress"])
                self.error = None
            except Exception as error:
                self.error = error
                raise
            finally:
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
            self._is_online = self._is_online and bool(error.reason)
            if not error.reason:
                raise
            if (step := self._instance.call("resume", reason=error.reason)).get("stop"):
                raise
            return step
        self._news += self.mode == "follow" and not self._is_online
        self._is_online = True
        step, content = self._instance.exchange("resume", response=MessageToDict(reply))
        if "key" in step:
            self._store[step["key"]] = content
        return _library.checked(step)

    def _save(self) -> None:
        saved, index = self._instance.exchange("save", version=self._saved_version)
        if "version" not in saved:
            return
        held = (ParseDict(it, anchor_pb2.Anchor(), True) for it in saved["anchors"])
        self.anchors = {it.id: _wire.read_anchor(it) for it in held}
        before, self._mapped = self._mapped, frozenset(saved["mapped"])
        self._news += before != self._mapped and (self.mode == "local" or not before < self._mapped)
        for key in set(self._store).difference(saved["keys"], [_INDEX_KEY]):
            if key.startswith(_KEY_PREFIX):
                del self._store[key]
        self._store[_INDEX_KEY] = index
        self._saved_version = saved["version"]

    def _keep_checking(self) -> None:
        due_s = time.monotonic()
        while True:
            query = None
            with suppress(queue.Empty):
                if (wait_s := due_s - time.monotonic()) > 0 and not (
                    query := self._queries.get(timeout=wait_s)
                ):
                    return
            try:
                self._download(query)
            except Exception as error:
                _log.debug("the device's maps were not updated: %s", error)
            if query is None:
                due_s = time.monotonic() + _CHECK_INTERVAL_S
