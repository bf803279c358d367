"""Decides what a failed attempt means. Sends nothing."""

import random
import re

from anchorhold._errors import AnchorholdError

_PAUSE_S_MIN = 0.02
_PAUSE_S_MAX = 0.25
_TRANSIENT_REASONS = {
    "DEADLINE_EXCEEDED",
    "OPERATIONS_FULL",
    "OVERLOADED",
    "RATE_LIMITED",
    "STALE_EPOCH",
}
_NODE_REASONS = {
    "ISSUER_UNAVAILABLE",
    "NODE_FENCED",
    "NODE_STARTING",
    "NODE_STOPPING",
    "WRONG_CLUSTER",
}
# What gRPC and proxies report when a connection or a stream breaks.
_TRANSPORT_CODES = {"CANCELLED", "DEADLINE_EXCEEDED", "INTERNAL", "UNAVAILABLE", "UNKNOWN"}
_VERDICT_CODES = {
    "ABORTED",
    "ALREADY_EXISTS",
    "FAILED_PRECONDITION",
    "INVALID_ARGUMENT",
    "NOT_FOUND",
}
# gRPC tells only by its text that a request never left. With any other text, it may have.
_NOT_SENT = re.compile(
    r"\S+: (failed to connect to all addresses|DNS resolution failed|errors resolving)"
)
_TLS = re.compile(r"CERTIFICATE_VERIFY_FAILED|WRONG_VERSION_NUMBER|[Vv]erification|Peer name")


def is_transient(error: AnchorholdError) -> bool:
    """Whether the same request may succeed after a pause."""
    if not error.reason:
        return error.code in _TRANSPORT_CODES
    return error.code == "UNAVAILABLE" or error.reason in _TRANSIENT_REASONS


def may_retry(error: AnchorholdError) -> bool:
    """Whether the same request may succeed after a pause or at another endpoint."""
    return is_transient(error) or error.reason == "NODE_FENCED"


def is_node_at_fault(error: AnchorholdError) -> bool:
    return not error.reason or error.reason in _NODE_REASONS


def is_timeout(error: AnchorholdError) -> bool:
    return error.code in ("CANCELLED", "DEADLINE_EXCEEDED") or error.reason == "INCOMPLETE"


def is_tls_failure(error: AnchorholdError) -> bool:
    """Whether the handshake fails until a certificate or a setting changes."""
    return not error.reason and bool(_NOT_SENT.match(error.message) and _TLS.search(error.message))


def may_have_written(error: AnchorholdError) -> bool:
    if error.reason:
        return error.reason in ("COMMIT_UNKNOWN", "INTERNAL")
    return not (error.code == "UNAVAILABLE" and _NOT_SENT.match(error.message))


def settles_outcome(error: AnchorholdError) -> bool:
    """Whether this answer tells what became of all attempts of a write, not only of the last."""
    is_of_node = error.reason in ("", "NODE_FENCED", "STALE_EPOCH", "WRONG_REGION")
    return error.code in _VERDICT_CODES and not is_of_node


def more_telling(earlier: AnchorholdError | None, later: AnchorholdError) -> AnchorholdError:
    """The error to report when time is over: a node's reason says more than a dead connection."""

    def rank(error: AnchorholdError) -> int:
        if error.reason == "REGION_UNAVAILABLE" or "quorum" in error.metadata:
            return 2
        return int(error.reason not in ("", "DEADLINE_EXCEEDED") or is_tls_failure(error))

    return earlier if earlier is not None and rank(later) < rank(earlier) else later


def backoff_s(pauses: int) -> float:
    """Doubles with each pause, and varies between half and all of that."""
    return min(_PAUSE_S_MIN * (1 << min(pauses, 16)), _PAUSE_S_MAX) * random.uniform(0.5, 1.0)
