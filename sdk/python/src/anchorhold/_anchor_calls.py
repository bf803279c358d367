"""The client's methods that create, read, change and delete anchors and their feature maps."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from functools import partial
from typing import TypeAlias
from uuid import UUID

from anchorhold import _batch, _check, _wire
from anchorhold._calls import Calls
from anchorhold._errors import AnchorholdError, AnchorNotFound, make_error
from anchorhold._transport import Call
from anchorhold._types import (
    Accuracy,
    Anchor,
    AnchorRef,
    FeatureMap,
    Link,
    NewAnchor,
    Pose,
)
from anchorhold._updates import AnchorUpdate, Upserted, update_request, upsert_request
from anchorhold._wire import Keep
from anchorhold.v1 import anchor_pb2
from anchorhold.v1 import anchor_service_pb2 as pb

RequestId: TypeAlias = str | UUID | None


class AnchorCalls:
    """A base class of `Client`, which sets `_calls`."""

    _calls: Calls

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

        A `pose` without an orientation keeps the stored one, and so does any `position`.
        `merge_properties` sets single properties, and removes those whose value is `None`. With an
        `etag`, the call raises `EtagMismatch` if the anchor has changed since.
        """
        update = AnchorUpdate(
            anchor,
            pose=pose,
            position=position,
            tags=tags,
            properties=properties,
            merge_properties=merge_properties,
            accuracy=accuracy,
            quality=quality,
            expire_time=expire_time,
            audience=audience,
            links=links,
            etag=etag,
        )
        return _written(self._update(update_request(update), request_id).anchor)

    def update_anchors(
        self, updates: Iterable[AnchorUpdate], *, request_id: RequestId = None
    ) -> list[Anchor]:
        """Updates any number of anchors, 1,000 a request. Raises `BatchError` if only some fail.

        Like upserts, it needs a finalized cluster.
        """
        requests = [update_request(update) for update in _check.items("updates", updates)]
        return self._update_all(requests, request_id, lambda anchor, _: anchor)

    def upsert_anchor(
        self, anchor: NewAnchor, *, paths: Sequence[str] = (), request_id: RequestId = None
    ) -> Upserted:
        """Updates the anchor that has `anchor.alias`, or creates `anchor` if none has.

        An update replaces the fields that are set and not empty, or else those that `paths` names,
        such as `["pose", "tags", "properties.floor"]`.
        """
        reply = self._update(upsert_request(anchor, paths), request_id)
        return Upserted(_written(reply.anchor), reply.created)

    def upsert_anchors(
        self,
        anchors: Iterable[NewAnchor],
        *,
        paths: Sequence[str] = (),
        request_id: RequestId = None,
    ) -> list[Upserted]:
        """Upserts any number of anchors, 1,000 a request. Raises `BatchError` if only some fail."""
        paths = _check.texts("paths", paths)
        requests = [upsert_request(anchor, paths) for anchor in _check.items("anchors", anchors)]
        return self._update_all(requests, request_id, Upserted)

    def _update(
        self, request: pb.UpdateAnchorRequest, request_id: RequestId
    ) -> pb.UpdateAnchorResponse:
        request.request_id = _check.request_id(request_id)
        return self._calls.write("AnchorService/UpdateAnchor", request, pb.UpdateAnchorResponse)

    def _update_all(
        self,
        requests: Sequence[pb.UpdateAnchorRequest],
        request_id: RequestId,
        result: Callable[[Anchor, bool], _batch.Result],
    ) -> list[_batch.Result]:
        def send(
            call: Call, part: Sequence[pb.UpdateAnchorRequest], part_id: str
        ) -> list[_batch.Result | AnchorholdError]:
            request = pb.BatchUpdateAnchorsRequest(requests=part, request_id=part_id)
            method, kind = "AnchorService/BatchUpdateAnchors", pb.BatchUpdateAnchorsResponse
            return [
                self._calls.item_error(item.error)
                if item.HasField("error")
                else result(_wire.read_anchor(item.anchor), item.created)
                for item in self._calls.write(method, request, kind, call).results
            ]

        return _batch.write(self._calls.transport, requests, _check.request_id(request_id), send)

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


def _written(anchor: anchor_pb2.Anchor) -> Anchor:
    """The anchor in a write's reply. The reply to a retry has none if it is gone since."""
    if not anchor.id:
        message = "an earlier attempt of this write succeeded, and the anchor is gone since"
        raise make_error("NOT_FOUND", "ANCHOR_DELETED", message)
    return _wire.read_anchor(anchor)
