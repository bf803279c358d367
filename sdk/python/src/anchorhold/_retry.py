"""Decides what a failed attempt means. Sends nothing."""

import random
import re

from anchorhold._advice import ADVICE
from anchorhold._errors import AnchorholdError

_PAUSE_S_MIN = 0.02
_PAUSE_S_MAX = 0.25
# What gRPC and proxies report when a connection or a stream breaks.
_TRANSPORT_CODES = {"CANCELLED", "DEADLINE_EXCEEDED", "INTERNAL", "UNAVAILABLE", "UNKNOWN"}
# A proxy has refused the request, as for its size. 408 and 429 ask for a retry.
_REFUSED = re.compile(r"http2 header with status: 4(?!08|29)\d\d")
# gRPC tells only by its text that a request never left. With any other text, it may have.
_NOT_SENT = re.compile(
    r"\S+: (failed to connect to all addresses|DNS resolution failed|errors resolving)"
)
_TLS = re.compile(r"CERTIFICATE_VERIFY_FAILED|WRONG_VERSION_NUMBER|[Vv]erification|Peer name")


def _advice(error: AnchorholdError) -> tuple[str, str]:
    """Where to retry, and the outcome, in the words of docs/apps/json.md."""
    # The reason of a token function's error is about another call.
    is_of_token_function = error.code == "UNAUTHENTICATED" and error.__cause__ is not None
    if error.reason and not is_of_token_function:
        newer = "any_node" if error.code == "UNAVAILABLE" else "never"
        return ADVICE.get(error.reason, (newer, "not_applied"))
    if _REFUSED.search(error.message):
        return "never", "not_applied"
    is_unsent = error.code == "UNAVAILABLE" and _NOT_SENT.match(error.message)
    retry = "other_node" if error.code in _TRANSPORT_CODES else "never"
    return retry, "not_applied" if is_unsent else "unknown"


def is_transient(error: AnchorholdError) -> bool:
    """Whether the same request may succeed after a pause."""
    return _advice(error)[0] in ("same_node", "any_node", "other_node")


def may_retry(error: AnchorholdError) -> bool:
    """Whether the same request may succeed after a pause or at another endpoint."""
    return is_transient(error) or error.reason == "NODE_FENCED"


def is_node_at_fault(error: AnchorholdError) -> bool:
    return _advice(error)[0] in ("other_node", "other_region")


def is_same_elsewhere(error: AnchorholdError) -> bool:
    return _advice(error)[0] == "same_node"


def is_timeout(error: AnchorholdError) -> bool:
    return error.code in ("CANCELLED", "DEADLINE_EXCEEDED") or error.reason == "INCOMPLETE"


def is_tls_failure(error: AnchorholdError) -> bool:
    """Whether the handshake fails until a certificate or a setting changes."""
    return not error.reason and bool(_NOT_SENT.match(error.message) and _TLS.search(error.message))


def may_have_written(error: AnchorholdError) -> bool:
    return _advice(error)[1] == "unknown"


def settles_outcome(error: AnchorholdError) -> bool:
    """Whether this answer tells what became of all attempts of a write, not only of the last."""
    return _advice(error)[1] == "final"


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
