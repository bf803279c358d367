"""Reads the pages of a count, and adds them up."""

from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import dataclass

from anchorhold._calls import Calls
from anchorhold._types import LatLon
from anchorhold.v1 import anchor_service_pb2 as pb


@dataclass(frozen=True)
class Counts:
    """How many anchors match: in all, and for each value or tile, in the order of the keys.

    Anchors without a value have the key "". A tile has the key "ZOOM/X/Y", and a mean position.
    """

    count: int
    groups: Mapping[str, int]
    mean_positions: Mapping[str, LatLon]


@dataclass(frozen=True)
class CountPage(Counts):
    """The counts of one range of ids. A group can be on several pages, so add them up.

    `next_page_token` is "" on the last page, and only there.
    """

    next_page_token: str


def read_page(calls: Calls, request: pb.CountAnchorsRequest) -> CountPage:
    page = calls.read("AnchorService/CountAnchors", request, pb.CountAnchorsResponse)
    means = {
        group.key: LatLon(group.mean_position.latitude_deg, group.mean_position.longitude_deg)
        for group in page.groups
        if group.HasField("mean_position")
    }
    groups = {group.key: group.count for group in page.groups}
    return CountPage(page.count, groups, means, page.next_page_token)


def add_pages(calls: Calls, request: pb.CountAnchorsRequest) -> Counts:
    count = 0
    groups: Counter[str] = Counter()
    latitudes: defaultdict[str, float] = defaultdict(float)
    longitudes: defaultdict[str, float] = defaultdict(float)
    while True:
        page = read_page(calls, request)
        count += page.count
        groups.update(page.groups)
        for key, mean in page.mean_positions.items():
            latitudes[key] += page.groups[key] * mean.latitude_deg
            longitudes[key] += page.groups[key] * mean.longitude_deg
        if not page.next_page_token:
            break
        request.page_token = page.next_page_token
    means = {
        key: LatLon(latitudes[key] / groups[key], longitudes[key] / groups[key])
        for key in sorted(latitudes)
    }
    return Counts(count, dict(sorted(groups.items())), means)
