"""The exceptions, and how a gRPC status or an item's error becomes one."""

from collections.abc import Mapping, Sequence
from typing import Any

import grpc
from google.protobuf.message import DecodeError
from google.rpc import error_details_pb2, status_pb2

from anchorhold.v1 import common_pb2


class AnchorholdError(Exception):
    """A call failed, after all retries that were safe.

    Attributes:
        message: What happened, for people.
        reason: The stable reason, such as `ANCHOR_NOT_FOUND`. Empty if no node gave one.
        code: The name of the gRPC status code, such as `NOT_FOUND`.
        metadata: Facts that belong to the reason, such as `current_etag`.
        violations: What is wrong with each invalid field, by the field's path.
        retry_after: Seconds after which the node said to come back, if it did.
    """

    def __init__(
        self,
        message: str,
        *,
        reason: str = "",
        code: str = "UNKNOWN",
        metadata: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__(message)
        self.message = message
        self.reason = reason
        self.code = code
        self.metadata = dict(metadata or {})
        self.violations: dict[str, str] = {}
        self.retry_after: float | None = None

    def __str__(self) -> str:
        # A node may quote what any user has stored, including terminal escapes.
        text = f"{self.reason or self.code}: {self.message}"
        return "".join(char if char.isprintable() else repr(char)[1:-1] for char in text)


class InvalidArgument(AnchorholdError, ValueError):
    """A node refused a value. `violations` names the field."""


class Unauthenticated(AnchorholdError):
    """The key or token is unknown, revoked or expired, or the token function failed."""


class PermissionDenied(AnchorholdError):
    """The role, scope or account of the key or token does not allow the call."""


class NotFound(AnchorholdError, LookupError):
    """Something that the call names does not exist."""


class AnchorNotFound(NotFound):
    """No anchor has this id or alias."""


class AnchorDeleted(NotFound):
    """An earlier attempt of this write succeeded, and the anchor has been deleted since."""


class FeatureMapNotFound(NotFound):
    """The anchor has no feature map."""


class AlreadyExists(AnchorholdError):
    """The request id, anchor id or alias is taken."""


class AliasExists(AlreadyExists):
    """Another anchor has the alias. `metadata["anchor_id"]` names it."""


class EtagMismatch(AnchorholdError):
    """The anchor has changed since the etag was read. Read it again."""


class FailedPrecondition(AnchorholdError):
    """The stored state does not allow the call, such as a move of more than 100 m."""


class SessionLost(FailedPrecondition):
    """A region failover may have lost what the session wrote or read. The session starts anew."""


class ResourceExhausted(AnchorholdError):
    """A rate limit or overload outlasted the timeout, a disk is full, or a message is too large."""


class Unavailable(AnchorholdError):
    """The cluster did not serve the call within the timeout. Nothing was written."""


class ChangesLost(AnchorholdError):
    """A watch has missed changes. Discard what was built from it and call `Watch.restart`."""


class OutcomeUnknown(AnchorholdError):
    """A write may or may not have been applied.

    Repeat the call unchanged with `request_id=error.request_id` within 10 minutes: it then has one
    effect. This is not a subclass of `Unavailable`, whose handlers may assume that nothing was
    written.
    """

    request_id: str


class BatchError(AnchorholdError):
    """Some items of a batch failed. The others took effect.

    Attributes:
        results: For each item, in order, its result or its `AnchorholdError`.
        errors: The errors, by the item's index.
        request_id: Repeating the whole call with it does not apply an item twice.
    """

    results: list[Any]
    errors: dict[int, AnchorholdError]
    request_id: str


_BY_REASON: dict[str, type[AnchorholdError]] = {
    "ALIAS_EXISTS": AliasExists,
    "ANCHOR_DELETED": AnchorDeleted,
    "ANCHOR_NOT_FOUND": AnchorNotFound,
    "ETAG_MISMATCH": EtagMismatch,
    "FEATURE_MAP_NOT_FOUND": FeatureMapNotFound,
    "RESUME_TOKEN_EXPIRED": ChangesLost,
    "RESUME_TOKEN_LOST": ChangesLost,
    "SESSION_LOST": SessionLost,
    "STALE_EPOCH": Unavailable,
    "WATCH_FELL_BEHIND": ChangesLost,
}
_BY_CODE: dict[str, type[AnchorholdError]] = {
    "ALREADY_EXISTS": AlreadyExists,
    "CANCELLED": Unavailable,
    "DEADLINE_EXCEEDED": Unavailable,
    "FAILED_PRECONDITION": FailedPrecondition,
    "INVALID_ARGUMENT": InvalidArgument,
    "NOT_FOUND": NotFound,
    "PERMISSION_DENIED": PermissionDenied,
    "RESOURCE_EXHAUSTED": ResourceExhausted,
    "UNAUTHENTICATED": Unauthenticated,
    "UNAVAILABLE": Unavailable,
}
_CODE_NAMES = {code.value[0]: code.name for code in grpc.StatusCode}


def make_error(
    code: str, reason: str, message: str, metadata: Mapping[str, str] | None = None
) -> AnchorholdError:
    """The exception for a reason. One without a class of its own goes by its code."""
    kind = _BY_REASON.get(reason) or _BY_CODE.get(code, AnchorholdError)
    return kind(message, reason=reason, code=code, metadata=metadata)


def from_item(item: common_pb2.ItemError) -> AnchorholdError:
    code = _CODE_NAMES.get(item.code, "UNKNOWN")
    return make_error(code, item.reason, item.message, item.metadata)


def from_rpc(failure: grpc.RpcError, address: str) -> AnchorholdError:
    info = error_details_pb2.ErrorInfo()
    retry = error_details_pb2.RetryInfo()
    fields = error_details_pb2.BadRequest()
    trailers: Any = failure.trailing_metadata() or ()
    try:
        status = status_pb2.Status.FromString(dict(trailers).get("grpc-status-details-bin", b""))
        for detail in status.details:
            _ = detail.Unpack(info) or detail.Unpack(retry) or detail.Unpack(fields)
    except DecodeError:
        info.Clear()
    if info.domain != "anchorhold.dev":
        info.Clear()
    message = failure.details() or "no message"
    if not info.reason:
        message = f"{address}: {message}"
    error = make_error(failure.code().name, info.reason, message, info.metadata)
    error.violations = {field.field: field.description for field in fields.field_violations}
    if retry.HasField("retry_delay"):
        error.retry_after = retry.retry_delay.ToTimedelta().total_seconds()
    return error


def outcome_unknown(last: AnchorholdError, request_id: str) -> OutcomeUnknown:
    error = OutcomeUnknown(
        f"the write may have been applied; repeat it with request_id={request_id!r} "
        f"(last error: {last})",
        reason="COMMIT_UNKNOWN",
        code="UNAVAILABLE",
        metadata=last.metadata,
    )
    error.request_id = request_id
    error.__cause__ = last
    return error


def raise_if_any_failed(results: Sequence[object], request_id: str) -> None:
    errors = {at: item for at, item in enumerate(results) if isinstance(item, AnchorholdError)}
    if not errors:
        return
    at, first = next(iter(errors.items()))
    message = f"{len(errors)} of {len(results)} items failed; item {at}: {first.message}"
    if unknown := sum(isinstance(item, OutcomeUnknown) for item in errors.values()):
        message += f"; {unknown} may have been applied, so repeat with request_id={request_id!r}"
    error = BatchError(message, reason=first.reason, code=first.code)
    error.results, error.errors, error.request_id = list(results), errors, request_id
    raise error
