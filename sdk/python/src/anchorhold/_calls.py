"""Sends reads and writes, and keeps the session's token up to date with their replies."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any

from anchorhold._errors import AnchorholdError, SessionLost, from_item
from anchorhold._session import SessionState
from anchorhold._transport import Call, Reply, Transport
from anchorhold.v1 import anchor_pb2, common_pb2
from anchorhold.v1 import anchor_service_pb2 as pb

_MERGE_TIMEOUT_S = 1.0


@dataclass(frozen=True)
class Calls:
    """Without a session, reads are linearizable and need no token."""

    transport: Transport
    session: SessionState | None = None

    def read(self, method: str, request: Any, kind: type[Reply], call: Call | None = None) -> Reply:
        call = call or Call(self.transport)
        if self.session is None:
            return call.unary(method, request, kind)
        sent = self.session.demand(request.read)
        try:
            reply = call.unary(method, request, kind)
        except AnchorholdError as error:
            if self.session.has_outgrown(error, sent):
                return self.read(method, request, kind, call)
            self.session.note_error(error)
            raise
        self._note(reply, sent)
        return reply

    def write(
        self, method: str, request: Any, kind: type[Reply], call: Call | None = None
    ) -> Reply:
        call = call or Call(self.transport, request.request_id)
        try:
            reply = call.unary(method, request, kind)
        except AnchorholdError as error:
            if self.session is not None:
                self.session.note_error(error)
            raise
        self._note(reply, None)
        self._merge_tokens()
        return reply

    def item_error(self, item: common_pb2.ItemError) -> AnchorholdError:
        error = from_item(item)
        if self.session is not None:
            self.session.note_error(error)
        return error

    def pages(self, request: pb.ListAnchorsRequest) -> Iterator[anchor_pb2.Anchor]:
        while True:
            page = self.read("AnchorService/ListAnchors", request, pb.ListAnchorsResponse)
            yield from page.anchors
            # An empty page is not the end.
            if not page.next_page_token:
                return
            request.page_token = page.next_page_token

    def _note(self, reply: Any, sent: set[bytes] | None) -> None:
        # BuildMap's reply names no shard.
        if self.session is not None and hasattr(reply, "serving"):
            self.session.note(reply.session_token, reply.serving, sent)

    def _merge_tokens(self) -> None:
        """Lets a small read merge the tokens of many writes. Its failure is not the write's."""
        if self.session is None or not (sent := self.session.to_merge()):
            return
        read = common_pb2.ReadOptions(
            consistency=common_pb2.CONSISTENCY_LOCAL, session_token=b"".join(sent)
        )
        request = pb.ListAnchorsRequest(page_size=1, read=read)
        try:
            call = Call(replace(self.transport, timeout_s=_MERGE_TIMEOUT_S))
            reply = call.unary("AnchorService/ListAnchors", request, pb.ListAnchorsResponse)
            self._note(reply, sent)
        except SessionLost:
            self.session.note_lost()
        except (AnchorholdError, RuntimeError):
            pass
