"""Adds up the pages of a count."""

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


def add_pages(calls: Calls, request: pb.CountAnchorsRequest) -> Counts:
    count = 0
    groups: Counter[str] = Counter()
    latitudes: defaultdict[str, float] = defaultdict(float)
    longitudes: defaultdict[str, float] = defaultdict(float)
    while True:
        page = calls.read("AnchorService/CountAnchors", request, pb.CountAnchorsResponse)
        count += page.count
        for group in page.groups:
            groups[group.key] += group.count
            if group.HasField("mean_position"):
                latitudes[group.key] += group.count * group.mean_position.latitude_deg
                longitudes[group.key] += group.count * group.mean_position.longitude_deg
        if not page.next_page_token:
            break
        request.page_token = page.next_page_token
    means = {
        key: LatLon(latitudes[key] / groups[key], longitudes[key] / groups[key])
        for key in sorted(latitudes)
    }
    return Counts(count, dict(sorted(groups.items())), means)
