"""The client's methods that sign tokens, and block and erase their subjects."""

from collections.abc import Sequence
from datetime import timedelta
from typing import Literal

from anchorhold import _check, _wire
from anchorhold._calls import Calls
from anchorhold._transport import Call
from anchorhold._types import Circle, Token
from anchorhold.v1 import token_service_pb2

_ROLES = {
    "reader": token_service_pb2.ACCESS_ROLE_READER,
    "contributor": token_service_pb2.ACCESS_ROLE_CONTRIBUTOR,
    "owner": token_service_pb2.ACCESS_ROLE_OWNER,
}


class TokenCalls:
    """A base class of `Client`, which sets `_calls`."""

    _calls: Calls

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
        search: bool = False,
        maps: bool = False,
    ) -> Token:
        """Signs a token for a user or device, valid for `lifetime` seconds. Needs an API key.

        By default, or with `known_ids`, it reaches only anchors whose ids it knows. `search` lets
        it also search, list, watch and use aliases. `scope` allows that within a circle on Earth,
        or the local space with that number, and confines it there. `maps` lets it download
        feature maps, which a `Device` needs.

        Its anchors get `subject` as their creator. With `own` it may update and delete those and
        no others; that needs an owner's key. `role` is reader by default, or contributor with
        `own`. It sees the anchors that are restricted to one of `groups`.
        """
        subject = _check.text("subject", subject)
        if role is None:
            role = "contributor" if own else "reader"
        search, maps = _check.instance("search", search, bool), _check.instance("maps", maps, bool)
        if _check.instance("known_ids", known_ids, bool) and search:
            raise ValueError("pass search or known_ids, not both")
        # Release 0.8.0 ignores the field `maps`, and takes a missing scope for the whole account.
        known_ids = known_ids or (maps and not search and scope is None)
        request = token_service_pb2.CreateTokenRequest(
            subject="" if own else subject,
            own_subject=subject if own else "",
            role=_check.choice("role", role, _ROLES),
            scope=_wire.scope(scope, known_ids, maps),
            groups=_check.texts("groups", groups),
            search=search,
            maps=maps,
        )
        request.lifetime.FromTimedelta(_check.duration("lifetime", lifetime))
        reply = Call(self._calls.transport).unary(
            "TokenService/CreateToken", request, token_service_pb2.CreateTokenResponse
        )
        return Token(reply.token, _wire.read_time(reply.expire_time))

    def block_subject(
        self, subject: str, duration: float | timedelta = 86_400, *, allow_unconfirmed: bool = False
    ) -> None:
        """Refuses a subject's tokens for `duration` seconds. Needs an owner's API key.

        If a node does not confirm the block, it is stored, and the call fails with the reason
        ACCESS_UNCONFIRMED unless `allow_unconfirmed` is set.
        """
        self._block(subject, _check.duration("duration", duration), allow_unconfirmed)

    def unblock_subject(self, subject: str) -> None:
        """Lifts a subject's block, if it has one."""
        self._block(subject, timedelta(), allow_unconfirmed=False)

    def erase_subject(self, subject: str, *, allow_unconfirmed: bool = False) -> int:
        """Blocks a subject, and deletes its anchors so that no restore brings them back.

        Returns how many it deleted. Needs an owner's API key. `allow_unconfirmed` is as for
        `block_subject`.
        """
        request = token_service_pb2.EraseSubjectRequest(
            subject=_check.text("subject", subject),
            allow_unconfirmed=_check.instance("allow_unconfirmed", allow_unconfirmed, bool),
        )
        removed = 0
        while True:
            reply = Call(self._calls.transport).unary(
                "TokenService/EraseSubject", request, token_service_pb2.EraseSubjectResponse
            )
            removed += reply.anchors_removed
            if reply.complete:
                return removed

    def _block(self, subject: str, duration: timedelta, allow_unconfirmed: bool) -> None:
        request = token_service_pb2.BlockSubjectRequest(
            subject=_check.text("subject", subject),
            request_id=_check.request_id(None),
            allow_unconfirmed=_check.instance("allow_unconfirmed", allow_unconfirmed, bool),
        )
        request.duration.FromTimedelta(duration)
        Call(self._calls.transport, request.request_id).unary(
            "TokenService/BlockSubject", request, token_service_pb2.BlockSubjectResponse
        )
