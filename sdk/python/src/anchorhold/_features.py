"""What a request uses that release 0.2.0 would skip in silence.

That release would store a private anchor as public, or list every anchor for a filter by creator.
"""

from google.protobuf.message import Message

from anchorhold.v1 import anchor_service_pb2 as pb
from anchorhold.v1 import token_service_pb2 as token_pb

FORMAT_4 = "format-4"


def used_by(request: Message) -> str | None:
    """The feature of format 4 in a request, for people."""
    match request:
        case pb.CreateAnchorRequest() | pb.UpdateAnchorRequest() if request.anchor.audience:
            return "an audience"
        case pb.BatchCreateAnchorsRequest() if any(it.audience for it in request.anchors):
            return "an audience"
        case token_pb.CreateTokenRequest() if request.groups or request.scope.known_ids:
            return "a token with groups or for known ids"
    has_creator = getattr(getattr(request, "filter", None), "creator", "")
    return "the filter by creator" if has_creator else None
