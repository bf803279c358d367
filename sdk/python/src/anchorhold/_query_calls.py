"""The client's methods that list, count, search and follow anchors."""

from collections.abc import Callable, Iterable, Iterator

from anchorhold import _check, _wire
from anchorhold._calls import Calls
from anchorhold._count import CountPage, Counts, add_pages, read_page
from anchorhold._mirror import Mirror
from anchorhold._types import (
    Anchor,
    AnchorPage,
    AnchorRef,
    Filter,
    Heights,
    LatLon,
    LocalXY,
    Neighbor,
    Pose,
    RadioMatch,
    Region,
    Space,
)
from anchorhold._watch import Watch
from anchorhold.v1 import anchor_service_pb2 as pb
from anchorhold.v1 import locate_service_pb2, watch_service_pb2


class QueryCalls:
    """A base class of `Client`, which sets `_calls`."""

    _calls: Calls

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
        request = _list_request(region, space, filter, page_size, order_by)
        return map(_wire.read_anchor, self._calls.pages(request))

    def list_anchors_page(
        self,
        *,
        region: Region | None = None,
        space: Space | None = None,
        filter: Filter | None = None,
        page_size: int = 100,
        order_by: str | None = None,
        page_token: str | None = None,
    ) -> AnchorPage:
        """One page of `list_anchors`, with at most `page_size` anchors, and never over 1,000.

        Any client can go on from its `next_page_token`: pass that as `page_token`, with the same
        region, space, filter and order. `None` and "" start at the beginning.
        """
        request = _list_request(region, space, filter, page_size, order_by)
        request.page_token = _check.optional_text("page_token", page_token)
        page = self._calls.read("AnchorService/ListAnchors", request, pb.ListAnchorsResponse)
        return AnchorPage([_wire.read_anchor(it) for it in page.anchors], page.next_page_token)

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
        return add_pages(self._calls, _count_request(region, space, filter, group_by, tile_zoom))

    def count_anchors_page(
        self,
        *,
        region: Region | None = None,
        space: Space | None = None,
        filter: Filter | None = None,
        group_by: str | None = None,
        tile_zoom: int | None = None,
        page_token: str | None = None,
    ) -> CountPage:
        """One page of `count_anchors`. `page_token` is as in `list_anchors_page`."""
        request = _count_request(region, space, filter, group_by, tile_zoom)
        request.page_token = _check.optional_text("page_token", page_token)
        return read_page(self._calls, request)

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

    def watch(
        self,
        *,
        region: Region | None = None,
        space: Space | None = None,
        filter: Filter | None = None,
        include_existing: bool = False,
        resume_token: str | None = None,
        catch_up: bool = False,
    ) -> Watch:
        """Follows the matching anchors. Every change acknowledged after this returns is delivered.

        `resume_token` continues an earlier watch with the same region, space and filter.

        With `catch_up`, anchors whose changes are not kept any more are listed again. Read such a
        watch with `Watch.poll`, and apply `Watch.listed`.
        """
        request = watch_service_pb2.WatchRequest(
            region=_wire.region(region),
            space=_wire.space(space),
            filter=_wire.anchor_filter(filter),
            include_existing=_check.instance("include_existing", include_existing, bool),
            resume_token=_check.optional_text("resume_token", resume_token),
            catch_up=_check.instance("catch_up", catch_up, bool),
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


def _list_request(
    region: Region | None,
    space: Space | None,
    filter: Filter | None,
    page_size: int,
    order_by: str | None,
) -> pb.ListAnchorsRequest:
    return pb.ListAnchorsRequest(
        region=_wire.region(region),
        space=_wire.space(space),
        filter=_wire.anchor_filter(filter),
        page_size=_check.integer("page_size", page_size, least=1),
        order_by=_check.optional_text("order_by", order_by),
    )


def _count_request(
    region: Region | None,
    space: Space | None,
    filter: Filter | None,
    group_by: str | None,
    tile_zoom: int | None,
) -> pb.CountAnchorsRequest:
    return pb.CountAnchorsRequest(
        region=_wire.region(region),
        space=_wire.space(space),
        filter=_wire.anchor_filter(filter),
        group_by=_check.optional_text("group_by", group_by),
        tile_zoom=None if tile_zoom is None else _check.integer("tile_zoom", tile_zoom),
    )
