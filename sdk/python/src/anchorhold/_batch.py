"""Splits a batch into requests, and repeats a request while items fail for transient reasons.

A request is repeated whole and with the same id, because a node derives an item's identity from
the request id and the item's place.
"""

import uuid
from collections.abc import Callable, Sequence
from functools import partial
from typing import TypeVar

from anchorhold import _retry
from anchorhold._errors import (
    AnchorholdError,
    OutcomeUnknown,
    Unavailable,
    outcome_unknown,
    raise_if_any_failed,
)
from anchorhold._transport import Call, Transport

Item = TypeVar("Item")
Result = TypeVar("Result")

ITEMS_MAX = 1_000


def settle(
    call: Call, send: Callable[[], list[Result | AnchorholdError]], request_id: str | None
) -> list[Result | AnchorholdError]:
    """The outcome of each item of one request. Raises only if no attempt was answered."""
    results = send()
    unknown: set[int] = set()
    lost_attempts = 0
    while True:
        errors = {at: item for at, item in enumerate(results) if isinstance(item, AnchorholdError)}
        for at, error in errors.items():
            if lost_attempts < call.unknown_attempts or _retry.may_have_written(error):
                unknown.add(at)
        lost_attempts = call.unknown_attempts
        transient = [error for error in errors.values() if _retry.is_transient(error)]
        if not transient or not call.wait_after(transient[0]):
            break
        try:
            again = send()
        except AnchorholdError as failure:
            if request_id is None:
                raise
            # An attempt without an answer may have applied even items that were refused before.
            if lost_attempts < call.unknown_attempts:
                unknown.update(errors)
                errors = dict.fromkeys(errors, failure)
            break
        for at in errors:
            results[at] = again[at]
    for at, error in errors.items():
        if request_id is not None and at in unknown and not _retry.settles_outcome(error):
            cause = error.__cause__ if isinstance(error, OutcomeUnknown) else error
            assert isinstance(cause, AnchorholdError)
            results[at] = outcome_unknown(cause, request_id)
    return results


def write(
    transport: Transport,
    items: Sequence[Item],
    request_id: str,
    send: Callable[[Call, Sequence[Item], str], list[Result | AnchorholdError]],
) -> list[Result]:
    """Writes any number of items. `send` makes one attempt with some items and their request id."""
    results: list[Result | AnchorholdError] = []
    was_unknown = request_id in transport.unknown_ids
    for start in range(0, len(items), ITEMS_MAX):
        part = items[start : start + ITEMS_MAX]
        # Derived, so that repeating the whole call with `request_id` repeats each request.
        part_id = str(uuid.uuid5(uuid.UUID(request_id), str(start))) if start else request_id
        call = Call(transport, request_id)
        # Only an earlier call counts, not an earlier request of this call: that had other items.
        call.unknown_attempts = int(was_unknown)
        try:
            results += settle(call, partial(send, call, part, part_id), request_id)
        except AnchorholdError as error:
            if not start:
                raise
            results += [error] * len(part)
            unsent = Unavailable("not sent, because an earlier request failed", code="CANCELLED")
            rest = outcome_unknown(unsent, request_id) if was_unknown else unsent
            results += [rest] * (len(items) - len(results))
            break
    if any(isinstance(result, OutcomeUnknown) for result in results):
        transport.unknown_ids.add(request_id)
    raise_if_any_failed(results, request_id)
    return [result for result in results if not isinstance(result, AnchorholdError)]
