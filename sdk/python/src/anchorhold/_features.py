"""What a request uses that release 0.2.0 would skip in silence.

That release would store a private anchor as public, or list every anchor for a filter by creator.
Release 0.6.0 would do that for an expression. Release 0.7.0 misreads a quoted key in `group_by`.
"""

import re

from google.protobuf.message import Message

from anchorhold.v1 import anchor_service_pb2 as pb
from anchorhold.v1 import localization_service_pb2 as localization_pb
from anchorhold.v1 import token_service_pb2 as token_pb

FORMAT_4 = "format-4"
FORMAT_8 = "format-8"
FORMAT_9 = "format-9"
JPEG = "jpeg"

_QUOTED_KEY = re.compile(r"""properties\.(["'])((?:\\["'\\/bfnrtu]|(?!\1)[^\\])+)\1""")


def used_by(request: Message) -> str | None:
    """The feature of format 4 in a request, for people."""
    anchors = []
    match request:
        case pb.CreateAnchorRequest() | pb.UpdateAnchorRequest():
            anchors = [request.anchor]
        case localization_pb.HostAnchorRequest():
            anchors = [request.anchor]
        case pb.BatchCreateAnchorsRequest():
            anchors = list(request.anchors)
        case token_pb.CreateTokenRequest() if request.groups or request.scope.known_ids:
            return "a token with groups or for known ids"
        case localization_pb.LocalizeRequest() if request.include_linked:
            return "include_linked"
    if any(it.audience for it in anchors):
        return "an audience"
    if any(it.links for it in anchors):
        return "a link"
    conditions = getattr(request, "filter", None)
    if getattr(conditions, "creator", ""):
        return "the filter by creator"
    return "the filter linked_to" if getattr(conditions, "linked_to", "") else None


def used_of_format_8(request: Message) -> str | None:
    """The feature of format 8 in a request, for people."""
    if isinstance(request, pb.CountAnchorsRequest):
        return "counting"
    filters = (getattr(request, name, None) for name in ("filter", "linked_filter"))
    if any(getattr(it, "expression", "") for it in filters):
        return "a filter's expression"
    return "order_by" if getattr(request, "order_by", "") else None


def used_of_format_9(request: Message) -> str | None:
    """The feature of format 9 in a request that release 0.7.0 would not refuse, for people."""
    is_quoted = _QUOTED_KEY.fullmatch(getattr(request, "group_by", ""))
    return "grouping by a key that has quotes or escapes" if is_quoted else None


def plain_group_by(group_by: str) -> str:
    """Takes the quotes off a key without escapes, if every release then reads the same key."""
    quoted = _QUOTED_KEY.fullmatch(group_by)
    plain = f"properties.{quoted[2]}" if quoted else group_by
    return group_by if "\\" in plain or _QUOTED_KEY.fullmatch(plain) else plain
