"""Puts the requests of `Localize` together."""

from collections.abc import Iterable

from anchorhold import _check, _hosting, _localization, _wire
from anchorhold._floor import floor_name
from anchorhold._hosting import Axes, Frame
from anchorhold._types import AnchorRef, Filter, Heights, LatLon, LocalXY
from anchorhold.v1 import localization_service_pb2 as pb


def complete(
    request: pb.LocalizeRequest,
    seen: pb.Observation,
    filter: Filter | None,
    skip_ids: Iterable[AnchorRef],
    omit_inliers: bool,
    floor: str | None,
) -> pb.LocalizeRequest:
    """Adds the rest to a request that says where to look."""
    request.MergeFrom(
        pb.LocalizeRequest(
            observation=seen,
            filter=_wire.anchor_filter(filter),
            skip_ids=[_wire.anchor_id(anchor) for anchor in _check.items("skip_ids", skip_ids)],
            omit_inliers=_check.instance("omit_inliers", omit_inliers, bool),
            floor=None if floor is None else floor_name(floor),
        )
    )
    return request


def of_frame(
    frame: Frame,
    axes: Axes = "opencv",
    near: LatLon | LocalXY | None = None,
    anchors: Iterable[AnchorRef] | None = None,
    radio: Iterable[str] | None = None,
    accuracy_m: float = 20.0,
    range_m: float | None = None,
    heights: Heights | None = None,
    *,
    filter: Filter | None = None,
    skip_ids: Iterable[AnchorRef] = (),
    omit_inliers: bool = False,
    include_linked: bool = False,
    first_search_only: bool = False,
    linked_filter: Filter | None = None,
    floor: str | None = None,
) -> pb.LocalizeRequest:
    request = _localization.request(near, anchors, radio, accuracy_m, range_m, heights)
    request.include_linked = _check.instance("include_linked", include_linked, bool)
    request.first_search_only = _check.instance("first_search_only", first_search_only, bool)
    request.MergeFrom(pb.LocalizeRequest(linked_filter=_wire.anchor_filter(linked_filter)))
    seen = _hosting.observation(frame, axes)
    return complete(request, seen, filter, skip_ids, omit_inliers, floor)
