"""The client: one method for each call of the data API."""

import os
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from typing import Literal, TypeAlias, TypeVar
from uuid import UUID

from anchorhold import (
    _batch,
    _check,
    _features,
    _hosting,
    _jpeg,
    _localization,
    _localize_request,
    _wire,
)
from anchorhold._calls import Calls
from anchorhold._count import Counts, add_pages
from anchorhold._credential import Credential, TokenSource
from anchorhold._errors import AnchorholdError, AnchorNotFound, make_error
from anchorhold._hosting import Axes, Frame, Hosted, HostProgress
from anchorhold._localization import Array, Camera, DescriptorKind, Localization, Transform
from anchorhold._mirror import Mirror
from anchorhold._nodes import Nodes
from anchorhold._session import SessionState
from anchorhold._transport import TIMEOUT_S_MAX, Call, Transport
from anchorhold._types import (
    UNSET_ORIENTATION,
    Accuracy,
    Anchor,
    AnchorRef,
    Circle,
    FeatureMap,
    Filter,
    Heights,
    LatLon,
    Link,
    LocalXY,
    Neighbor,
    NewAnchor,
    Pose,
    RadioMatch,
    Region,
    Space,
    Token,
)
from anchorhold._watch import Watch
from anchorhold._wire import Keep
from anchorhold.v1 import (
    anchor_pb2,
    localization_service_pb2,
    locate_service_pb2,
    token_service_pb2,
    watch_service_pb2,
)
from anchorhold.v1 import anchor_service_pb2 as pb

RequestId: TypeAlias = str | UUID | None
AnyClient = TypeVar("AnyClient", bound="Client")

# Before format 4, an anchor expires after this unless `host` finishes.
_UNFINISHED_LIFETIME = timedelta(minutes=15)
_ROLES = {
    "reader": token_service_pb2.ACCESS_ROLE_READER,
    "contributor": token_service_pb2.ACCESS_ROLE_CONTRIBUTOR,
    "owner": token_service_pb2.ACCESS_ROLE_OWNER,
}


class Client:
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

    def create_anchor(
        self,
        pose: Pose,
        *,
        alias: str | None = None,
        tags: Sequence[str] = (),
        properties: Mapping[str, str] | None = None,
        accuracy: Accuracy | None = None,
        quality: float | None = None,
        expire_time: datetime | None = None,
        creator: str | None = None,
        audience: Sequence[str] = (),
        links: Sequence[Link] = (),
        request_id: RequestId = None,
    ) -> Anchor:
        """Creates an anchor. `alias` is your own unique name for it; `quality` is in [0, 1].

        With an `audience` of `creator` and `group:NAME` entries, only those tokens see it. Up to
        8 `links` place it relative to other anchors.
        """
        new = NewAnchor(
            pose,
            alias=alias,
            tags=tags,
            properties=properties,
            accuracy=accuracy,
            quality=quality,
            expire_time=expire_time,
            creator=creator,
            audience=audience,
            links=links,
        )
        return self._create(new, request_id)

    def _create(self, new: NewAnchor, request_id: RequestId) -> Anchor:
        request = pb.CreateAnchorRequest(
            anchor=_wire.new_anchor(new), request_id=_check.request_id(request_id)
        )
        return _written(
            self._calls.write("AnchorService/CreateAnchor", request, pb.CreateAnchorResponse).anchor
        )

    def create_anchors(
        self, anchors: Iterable[NewAnchor], *, request_id: RequestId = None
    ) -> list[Anchor]:
        """Creates any number of anchors, 1,000 a request. Raises `BatchError` if only some fail."""

        def send(
            call: Call, part: Sequence[anchor_pb2.Anchor], part_id: str
        ) -> list[Anchor | AnchorholdError]:
            request = pb.BatchCreateAnchorsRequest(anchors=part, request_id=part_id)
            method, kind = "AnchorService/BatchCreateAnchors", pb.BatchCreateAnchorsResponse
            return [
                self._calls.item_error(item.error)
                if item.HasField("error")
                else _wire.read_anchor(item.anchor)
                for item in self._calls.write(method, request, kind, call).results
            ]

        items = [_wire.new_anchor(anchor) for anchor in _check.items("anchors", anchors)]
        return _batch.write(self._calls.transport, items, _check.request_id(request_id), send)

    def get_anchor(self, anchor: AnchorRef) -> Anchor:
        """Reads an anchor, or raises `AnchorNotFound`."""
        request = pb.GetAnchorRequest(id=_wire.anchor_id(anchor))
        reply = self._calls.read("AnchorService/GetAnchor", request, pb.GetAnchorResponse)
        return _wire.read_anchor(reply.anchor)

    def get_anchors(self, anchors: Iterable[AnchorRef]) -> list[Anchor | None]:
        """Reads any number of anchors. The list has `None` for each that does not exist."""

        def send(call: Call, part: list[str]) -> list[Anchor | AnchorholdError]:
            request = pb.BatchGetAnchorsRequest(ids=part)
            method, kind = "AnchorService/BatchGetAnchors", pb.BatchGetAnchorsResponse
            return [
                self._calls.item_error(item.error)
                if item.HasField("error")
                else _wire.read_anchor(item.anchor)
                for item in self._calls.read(method, request, kind, call).results
            ]

        ids = [_wire.anchor_id(anchor) for anchor in _check.items("anchors", anchors)]
        found: list[Anchor | None] = []
        for start in range(0, len(ids), _batch.ITEMS_MAX):
            call, part = Call(self._calls.transport), ids[start : start + _batch.ITEMS_MAX]
            for item in _batch.settle(call, partial(send, call, part), None):
                if not isinstance(item, Anchor | AnchorNotFound):
                    raise item
                found.append(item if isinstance(item, Anchor) else None)
        return found

    def update_anchor(
        self,
        anchor: AnchorRef,
        *,
        pose: Pose | Keep = Keep.KEEP,
        position: Pose | None = None,
        tags: Sequence[str] | Keep = Keep.KEEP,
        properties: Mapping[str, str] | Keep = Keep.KEEP,
        merge_properties: Mapping[str, str | None] | None = None,
        accuracy: Accuracy | None | Keep = Keep.KEEP,
        quality: float | None | Keep = Keep.KEEP,
        expire_time: datetime | None | Keep = Keep.KEEP,
        audience: Sequence[str] | Keep = Keep.KEEP,
        links: Sequence[Link] | Keep = Keep.KEEP,
        etag: str | None = None,
        request_id: RequestId = None,
    ) -> Anchor:
        """Replaces the fields that are passed; `None` clears one.

        `position` moves the anchor and keeps its orientation, which a hosted anchor needs.
        `merge_properties` sets single properties, and removes those whose value is `None`. With an
        `etag`, the call raises `EtagMismatch` if the anchor has changed since.
        """
        if position is not None and not isinstance(pose, Keep):
            raise ValueError("pass pose or position, not both")
        change, paths = _wire.update(
            position or pose,
            tags,
            properties,
            merge_properties,
            accuracy,
            quality,
            expire_time,
            audience,
            links,
        )
        if position is not None:
            paths[:1] = _wire.position_paths(position)
        change.id, change.etag = _wire.anchor_id(anchor), _check.etag(etag)
        request = pb.UpdateAnchorRequest(
            anchor=change, update_mask={"paths": paths}, request_id=_check.request_id(request_id)
        )
        updated = _written(
            self._calls.write("AnchorService/UpdateAnchor", request, pb.UpdateAnchorResponse).anchor
        )
        is_turned_back = not isinstance(pose, Keep) and pose.orientation is UNSET_ORIENTATION
        if is_turned_back and updated.feature_map:
            problem = "a pose without an orientation has reset that of an anchor with a map"
            warnings.warn(f"{problem}: pass position= to keep it", stacklevel=2)
        return updated

    def delete_anchor(
        self, anchor: AnchorRef, *, etag: str | None = None, request_id: RequestId = None
    ) -> None:
        """Deletes an anchor, or raises `AnchorNotFound`."""
        request = pb.DeleteAnchorRequest(
            id=_wire.anchor_id(anchor),
            etag=_check.etag(etag),
            request_id=_check.request_id(request_id),
        )
        self._calls.write("AnchorService/DeleteAnchor", request, pb.DeleteAnchorResponse)

    def delete_anchors(
        self,
        anchors: Iterable[AnchorRef | tuple[AnchorRef, str]],
        *,
        request_id: RequestId = None,
    ) -> list[bool]:
        """Deletes any number of anchors, each alone or as a pair `(anchor, etag)`.

        Returns for each whether it existed. Raises `BatchError` if only some fail.
        """

        def send(
            call: Call, part: Sequence[pb.BatchDeleteAnchorsItem], part_id: str
        ) -> list[bool | AnchorholdError]:
            request = pb.BatchDeleteAnchorsRequest(items=part, request_id=part_id)
            method, kind = "AnchorService/BatchDeleteAnchors", pb.BatchDeleteAnchorsResponse
            results = self._calls.write(method, request, kind, call).results
            outcomes = (
                self._calls.item_error(item.error) if item.HasField("error") else True
                for item in results
            )
            return [False if isinstance(item, AnchorNotFound) else item for item in outcomes]

        items = []
        for item in _check.items("anchors", anchors):
            anchor, etag = item if isinstance(item, tuple) else (item, None)
            items.append(
                pb.BatchDeleteAnchorsItem(id=_wire.anchor_id(anchor), etag=_check.etag(etag))
            )
        return _batch.write(self._calls.transport, items, _check.request_id(request_id), send)

    def list_anchors(
        self,
        *,
        region: Region | None = None,
        space: Space | None = None,
        filter: Filter | None = None,
        page_size: int = 1_000,
        order_by: str | None = None,
    ) -> Iterator[Anchor]:
        """Yields the matching anchors, and fetches pages as they are needed.

        They come in id order, or by "create_time" or "update_time", optionally with " desc".
        """
        request = pb.ListAnchorsRequest(
            region=_wire.region(region),
            space=_wire.space(space),
            filter=_wire.anchor_filter(filter),
            page_size=_check.integer("page_size", page_size, least=1),
            order_by=_check.optional_text("order_by", order_by),
        )
        return map(_wire.read_anchor, self._calls.pages(request))

    def count_anchors(
        self,
        *,
        region: Region | None = None,
        space: Space | None = None,
        filter: Filter | None = None,
        group_by: str | None = None,
        tile_zoom: int | None = None,
    ) -> Counts:
        """Counts the matching anchors.

        Args:
            group_by: "creator" or "properties.KEY".
            tile_zoom: Instead counts the anchors on Earth by Web Mercator tiles, from 0 to 24.
        """
        request = pb.CountAnchorsRequest(
            region=_wire.region(region),
            space=_wire.space(space),
            filter=_wire.anchor_filter(filter),
            group_by=_check.optional_text("group_by", group_by),
            tile_zoom=None if tile_zoom is None else _check.integer("tile_zoom", tile_zoom),
        )
        return add_pages(self._calls, request)

    def nearest(
        self,
        near: LatLon | LocalXY | Pose | AnchorRef,
        *,
        k: int = 10,
        radius_m: float | None = None,
        filter: Filter | None = None,
        heights: Heights | None = None,
        accuracy_m: float | None = None,
    ) -> list[Neighbor]:
        """The `k` nearest anchors, nearest first. The answer is exact, never partial.

        Distances are horizontal from a `LatLon` or `LocalXY`, and 3-D from a pose or an anchor.
        A horizontal search can keep to `heights`. With `accuracy_m`, the accuracy of `near`, it
        also accepts anchors that may be within `radius_m`.
        """
        request = _wire.nearest(near, k, radius_m, heights, accuracy_m)
        request.MergeFrom(
            locate_service_pb2.LocateRequest(
                filter=_wire.anchor_filter(filter), require_complete=True
            )
        )
        reply = self._calls.read("LocateService/Locate", request, locate_service_pb2.LocateResponse)
        return [Neighbor(_wire.read_anchor(item.anchor), item.distance_m) for item in reply.anchors]

    def find_by_radio(
        self, radio: Iterable[str], *, limit: int = 100, filter: Filter | None = None
    ) -> list[RadioMatch]:
        """The anchors with the most of these WiFi and BLE ids among their tags, best first.

        Ids are whole tags, such as `radio:wifi:a4:2b:b0:c1:7e:10`. The answer is never partial.
        """
        request = locate_service_pb2.LocateRequest(
            radio={"ids": _check.texts("radio", radio)},
            limit=_check.integer("limit", limit, least=1),
            filter=_wire.anchor_filter(filter),
            require_complete=True,
        )
        reply = self._calls.read("LocateService/Locate", request, locate_service_pb2.LocateResponse)
        return [
            RadioMatch(_wire.read_anchor(it.anchor), it.radio_ids_shared) for it in reply.anchors
        ]

    def set_feature_map(
        self,
        anchor: AnchorRef,
        feature_map: FeatureMap,
        *,
        etag: str | None = None,
        request_id: RequestId = None,
    ) -> Anchor:
        """Gives an anchor a feature map, in place of the one that it has."""
        _check.instance("feature_map", feature_map, FeatureMap)
        request = pb.SetFeatureMapRequest(
            id=_wire.anchor_id(anchor),
            feature_map=anchor_pb2.FeatureMap(
                format=_check.text("format", feature_map.format),
                content=_check.instance("content", feature_map.content, bytes),
            ),
            etag=_check.etag(etag),
            request_id=_check.request_id(request_id),
        )
        method = "AnchorService/SetFeatureMap"
        return _written(self._calls.write(method, request, pb.SetFeatureMapResponse).anchor)

    def get_feature_map(self, anchor: AnchorRef) -> FeatureMap:
        """Reads an anchor's feature map, or raises `FeatureMapNotFound`."""
        request = pb.GetFeatureMapRequest(id=_wire.anchor_id(anchor))
        reply = self._calls.read("AnchorService/GetFeatureMap", request, pb.GetFeatureMapResponse)
        return FeatureMap(reply.feature_map.format, reply.feature_map.content)

    def delete_feature_map(
        self, anchor: AnchorRef, *, etag: str | None = None, request_id: RequestId = None
    ) -> Anchor:
        """Removes an anchor's feature map. The anchor stays."""
        request = pb.DeleteFeatureMapRequest(
            id=_wire.anchor_id(anchor),
            etag=_check.etag(etag),
            request_id=_check.request_id(request_id),
        )
        method = "AnchorService/DeleteFeatureMap"
        return _written(self._calls.write(method, request, pb.DeleteFeatureMapResponse).anchor)

    def watch(
        self,
        *,
        region: Region | None = None,
        space: Space | None = None,
        filter: Filter | None = None,
        include_existing: bool = False,
        resume_token: str | None = None,
    ) -> Watch:
        """Follows the matching anchors. Every change acknowledged after this returns is delivered.

        `resume_token` continues an earlier watch with the same region, space and filter.
        """
        request = watch_service_pb2.WatchRequest(
            region=_wire.region(region),
            space=_wire.space(space),
            filter=_wire.anchor_filter(filter),
            include_existing=_check.instance("include_existing", include_existing, bool),
            resume_token=_check.optional_text("resume_token", resume_token),
        )
        return Watch(self._calls.transport, request)

    def mirror(
        self,
        *,
        region: Region | None = None,
        space: Space | None = None,
        filter: Filter | None = None,
        on_change: Callable[[Mirror], object] | None = None,
    ) -> Mirror:
        """Keeps a copy of the matching anchors until it is closed, through any time offline.

        It returns at once. Its thread calls `on_change` when `anchors` or `live` have changed, or
        an error has closed it.
        """
        request = watch_service_pb2.WatchRequest(
            region=_wire.region(region),
            space=_wire.space(space),
            filter=_wire.anchor_filter(filter),
            include_existing=True,
        )
        return Mirror(self._calls.transport, request, on_change)

    def localize(
        self,
        keypoints: Array,
        descriptors: Array | None,
        camera: Camera,
        *,
        near: LatLon | LocalXY | None = None,
        anchors: Iterable[AnchorRef] | None = None,
        radio: Iterable[str] | None = None,
        accuracy_m: float = 20.0,
        range_m: float | None = None,
        heights: Heights | None = None,
        filter: Filter | None = None,
        gravity: Array | None = None,
        kind: DescriptorKind | None = None,
        pixel_offset: float | None = None,
        skip_ids: Iterable[AnchorRef] = (),
        omit_inliers: bool = False,
    ) -> Localization:
        """Finds a camera's pose from what OpenCV's `detectAndCompute` returns. Needs NumPy.

        Args:
            keypoints: `cv2.KeyPoint`s, or an `[n x 2]` array of their `pt`.
            descriptors: `[n x 128]` SIFT or `[n x 32]` ORB descriptors.
            near: Roughly where the camera is, within `accuracy_m`. Anchors up to `range_m` (100 by
                default) farther away and within `heights` are searched.
            anchors: In place of `near`: up to 64 anchors to search.
            radio: In place of `near`: the ids that the device receives, as in `find_by_radio`.
            gravity: The direction in which things fall, in the camera's frame.
            kind: Needed only for SIFT that is not OpenCV's floats, such as COLMAP's `root_sift`.
            pixel_offset: Added to keypoints, so that the first pixel's center is (0.5, 0.5). The
                default suits OpenCV; pass 0 for COLMAP's keypoints.
            skip_ids: Up to 256 anchors that are not searched, such as those found already.
            omit_inliers: Leaves `inlier_keypoints` and `inlier_landmarks` empty, which are most of
                a response. A node of 0.2.0 ignores this and `skip_ids`.
        """
        request = _localization.request(near, anchors, radio, accuracy_m, range_m, heights)
        seen = _localization.observation(
            keypoints, descriptors, camera, kind, pixel_offset, gravity
        )
        request = _localize_request.complete(request, seen, filter, skip_ids, omit_inliers)
        return self._localize(request)

    def localize_frame(
        self,
        frame: Frame,
        *,
        axes: Axes = "opencv",
        near: LatLon | LocalXY | None = None,
        anchors: Iterable[AnchorRef] | None = None,
        radio: Iterable[str] | None = None,
        accuracy_m: float = 20.0,
        range_m: float | None = None,
        heights: Heights | None = None,
        filter: Filter | None = None,
        skip_ids: Iterable[AnchorRef] = (),
        omit_inliers: bool = False,
        include_linked: bool = False,
        first_search_only: bool = False,
        linked_filter: Filter | None = None,
    ) -> Localization:
        """As `localize`, for one tracked frame. `Resolver` does this for a whole session.

        `axes` is as in `host`. The results' `anchor_from_camera` has OpenCV's axes in any case.
        `include_linked` fills the result's `linked`, with the anchors that pass `linked_filter`.
        `first_search_only` makes a miss cheaper, for a frame that a larger one follows.
        """
        request = _localize_request.of_frame(
            *(frame, axes, near, anchors, radio, accuracy_m, range_m, heights),
            filter=filter,
            skip_ids=skip_ids,
            omit_inliers=omit_inliers,
            include_linked=include_linked,
            first_search_only=first_search_only,
            linked_filter=linked_filter,
        )
        return self._localize(request)

    def _localize(self, request: localization_service_pb2.LocalizeRequest) -> Localization:
        self._encode([request.observation])
        method, reply = "LocalizationService/Localize", localization_service_pb2.LocalizeResponse
        return _localization.read_response(self._calls.read(method, request, reply))

    def host(
        self,
        frames: Iterable[Frame],
        tracking_from_anchor: Transform | Array,
        pose: Pose,
        *,
        axes: Axes = "opencv",
        alias: str | None = None,
        tags: Sequence[str] = (),
        properties: Mapping[str, str] | None = None,
        accuracy: Accuracy | None = None,
        quality: float | None = None,
        expire_time: datetime | None = None,
        creator: str | None = None,
        audience: Sequence[str] = (),
        links: Sequence[Link] = (),
        request_id: RequestId = None,
        on_progress: Callable[[HostProgress], object] | None = None,
    ) -> Hosted:
        """Builds a map from 2 to 64 tracked frames, and creates an anchor with it. See `Capture`.

        Frames that give no map raise `InvalidArgument`, with a message that an app can show. Nobody
        sees the anchor before it has its map, and the same `request_id` creates no other.

        A cluster before format 4 ignores `request_id`. There, the anchor of a call that fails or is
        interrupted is deleted if the credential may delete, and expires in 15 minutes otherwise.

        Args:
            tracking_from_anchor: Where the user put the anchor: a `Transform` or a 4 x 4 matrix.
            pose: Roughly where it is in the world. It and the rest are as in `create_anchor`. An
                orientation that is left out is set upright, if the frames have gravity.
            axes: Of the frames' cameras: `opengl` (y up, z backward) for ARKit, ARCore and WebXR.
                Their sessions have y up; in any other, give each frame its `gravity`.
        """
        origin = _hosting.transform("tracking_from_anchor", tracking_from_anchor)
        new = NewAnchor(
            pose,
            alias=alias,
            tags=_check.texts("tags", tags),
            properties=properties,
            accuracy=accuracy,
            quality=quality,
            expire_time=expire_time,
            creator=creator,
            audience=_check.texts("audience", audience),
            links=_check.items("links", links),
        )
        build = _hosting.request(frames, origin, axes)
        request = _hosting.host_request(build, new, _check.request_id(request_id))
        call = Call(self._calls.transport, request.request_id)
        call.require_features(request)
        if _features.FORMAT_4 in call.features():
            self._encode(request.frames, on_progress)
            kind = localization_service_pb2.HostAnchorResponse
            reply = self._calls.write("LocalizationService/HostAnchor", request, kind)
            hosted = Hosted(_written(reply.anchor), _hosting.read_summary(reply.summary))
        else:
            self._encode(build.frames, on_progress)
            hosted = self._store(new, self._build_map(build))
        hosted.summary.warnings.extend(_hosting.tilt_warnings(hosted.summary, hosted.anchor.pose))
        return hosted

    def _store(self, new: NewAnchor, built: localization_service_pb2.BuildMapResponse) -> Hosted:
        """Hosting before format 4. The anchor has a near expiry until it has its map."""
        summary = _hosting.read_summary(built.summary)
        new = replace(new, pose=_hosting.upright(new.pose, summary))
        soon = datetime.now().astimezone() + _UNFINISHED_LIFETIME
        # A contributor could not bring the expiry forward again.
        is_sooner = new.expire_time is not None and new.expire_time <= soon
        try:
            anchor = self._create(new if is_sooner else replace(new, expire_time=soon), None)
        except AnchorholdError as error:
            if error.reason != "ALREADY_EXPIRED":
                raise
            # The device's clock is far behind.
            anchor = self._create(new, None)
        try:
            feature_map = FeatureMap(built.feature_map.format, built.feature_map.content)
            anchor = self.set_feature_map(anchor, feature_map)
            if not is_sooner:
                anchor = self.update_anchor(anchor, expire_time=new.expire_time)
        except BaseException:
            with suppress(AnchorholdError, RuntimeError):
                self.delete_anchor(anchor)
            raise
        return Hosted(anchor, summary)

    def _features(self) -> frozenset[str]:
        return Call(self._calls.transport).features()

    def _encode(
        self,
        frames: Sequence[localization_service_pb2.Observation],
        on_progress: Callable[[HostProgress], object] | None = None,
    ) -> None:
        report, size_bytes = on_progress or (lambda _: None), 0
        for count, seen in enumerate(frames):
            report(HostProgress("encoding", count, size_bytes))
            if seen.pixels or seen.jpeg:
                _jpeg.prepare(seen, self._features())
            size_bytes += seen.ByteSize()
        report(HostProgress("sending", len(frames), size_bytes))

    def extend_map(
        self,
        frames: Iterable[Frame],
        tracking_from_anchor: Transform | Array,
        anchor: AnchorRef,
        *,
        axes: Axes = "opencv",
    ) -> Hosted:
        """Adds the landmarks of a later visit to an anchor's map.

        `tracking_from_anchor` must come from a trusted result of this session: an error in it
        enters the map. Raises `EtagMismatch` if the anchor changes meanwhile.
        """
        origin = _hosting.transform("tracking_from_anchor", tracking_from_anchor)
        request = _hosting.request(frames, origin, axes)
        request.extend_anchor_id = _wire.anchor_id(anchor)
        self._encode(request.frames)
        built = self._build_map(request)
        stored = self._set_extended_map(anchor, built, built.etag)
        return Hosted(_written(stored), _hosting.read_summary(built.summary))

    def _set_extended_map(
        self, anchor: AnchorRef, built: localization_service_pb2.BuildMapResponse, etag: str
    ) -> anchor_pb2.Anchor:
        request = _hosting.extension_request(_wire.anchor_id(anchor), built, etag)
        method = "AnchorService/SetFeatureMap"
        return self._calls.write(method, request, pb.SetFeatureMapResponse).anchor

    def _build_map(
        self, request: localization_service_pb2.BuildMapRequest
    ) -> localization_service_pb2.BuildMapResponse:
        method, reply = "LocalizationService/BuildMap", localization_service_pb2.BuildMapResponse
        return self._calls.read(method, request, reply)

    def create_token(
        self,
        subject: str,
        *,
        role: Literal["reader", "contributor", "owner"] | None = None,
        lifetime: float | timedelta = 3_600,
        scope: Circle | int | None = None,
        own: bool = False,
        groups: Sequence[str] = (),
        known_ids: bool = False,
        maps: bool = False,
    ) -> Token:
        """Signs a token for a user or device, valid for `lifetime` seconds. Needs an API key.

        `scope` confines it to a circle on Earth, or to the local space with that number.
        With `own` its anchors get `subject` as their creator, and it may update and delete those
        and no others; that needs an owner's key. `role` is reader by default, or contributor with
        `own`. It sees the anchors that are restricted to one of `groups`. With `known_ids`, in
        place of a scope, it cannot list or search, and reaches only anchors whose ids it knows.
        `maps` lets such a token download their maps, which a `Device` needs.
        """
        subject = _check.text("subject", subject)
        if role is None:
            role = "contributor" if own else "reader"
        request = token_service_pb2.CreateTokenRequest(
            subject="" if own else subject,
            own_subject=subject if own else "",
            role=_check.choice("role", role, _ROLES),
            scope=_wire.scope(scope, known_ids, maps),
            groups=_check.texts("groups", groups),
        )
        request.lifetime.FromTimedelta(_check.duration("lifetime", lifetime))
        reply = Call(self._calls.transport).unary(
            "TokenService/CreateToken", request, token_service_pb2.CreateTokenResponse
        )
        return Token(reply.token, _wire.read_time(reply.expire_time))

    def block_subject(self, subject: str, duration: float | timedelta = 86_400) -> None:
        """Refuses a subject's tokens for `duration` seconds. Needs an owner's API key."""
        self._block(subject, _check.duration("duration", duration))

    def unblock_subject(self, subject: str) -> None:
        """Lifts a subject's block, if it has one."""
        self._block(subject, timedelta())

    def erase_subject(self, subject: str) -> int:
        """Blocks a subject, and deletes its anchors so that no restore brings them back.

        Returns how many it deleted. Needs an owner's API key and a finalized cluster of 0.4.0.
        """
        request = token_service_pb2.EraseSubjectRequest(subject=_check.text("subject", subject))
        removed = 0
        while True:
            reply = Call(self._calls.transport).unary(
                "TokenService/EraseSubject", request, token_service_pb2.EraseSubjectResponse
            )
            removed += reply.anchors_removed
            if reply.complete:
                return removed

    def _block(self, subject: str, duration: timedelta) -> None:
        request = token_service_pb2.BlockSubjectRequest(
            subject=_check.text("subject", subject), request_id=_check.request_id(None)
        )
        request.duration.FromTimedelta(duration)
        Call(self._calls.transport, request.request_id).unary(
            "TokenService/BlockSubject", request, token_service_pb2.BlockSubjectResponse
        )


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


def _written(anchor: anchor_pb2.Anchor) -> Anchor:
    """The anchor in a write's reply. The reply to a retry has none if it is gone since."""
    if not anchor.id:
        message = "an earlier attempt of this write succeeded, and the anchor is gone since"
        raise make_error("NOT_FOUND", "ANCHOR_DELETED", message)
    return _wire.read_anchor(anchor)
