"""Finds a failover by comparing the key ranges and incarnations in session tokens.

A node that merges tokens keeps only the later incarnation of each key, so only the client can see
that two of them disagree. Shard ids do not suffice: they change with splits and merges, and a token
from another session comes without them.

The encoding is that of `crates/proto/src/session_token.rs`. Tokens are only read here, and are sent
on unchanged, so their checksums are left to the nodes.
"""

import sys
from bisect import bisect_left, bisect_right
from io import BytesIO
from typing import NamedTuple

# Varints after an entry's incarnation, by format: the revision, and in 2 the shard's time.
_VARINTS_SKIPPED = {1: 1, 2: 2}
# Entry flags: the range begins where the one before ended; the range reaches the last key.
_TOUCHES = 1
_ENDLESS = 2
_KEY_BYTES = 16
_CHECKSUM_BYTES = 8


class Span(NamedTuple):
    """The keys in `[start, end)`."""

    start: int
    end: int
    incarnation: int


class Incarnations:
    """The incarnation in which a session has seen each key."""

    def __init__(self) -> None:
        # Sorted and disjoint.
        self._spans: list[Span] = []

    def add(self, token: bytes) -> bool:
        """Returns `False` if some key of the token was seen in another incarnation."""
        for start, end, incarnation in decode(token):
            first = bisect_right(self._spans, start, key=lambda span: span.end)
            after = bisect_left(self._spans, end, key=lambda span: span.start)
            if overlapping := self._spans[first:after]:
                if any(span.incarnation != incarnation for span in overlapping):
                    return False
                start, end = min(start, overlapping[0].start), max(end, overlapping[-1].end)
            self._spans[first:after] = [Span(start, end, incarnation)]
        return True


def decode(token: bytes) -> list[Span]:
    """The ranges of concatenated tokens, up to the first that is malformed or of a newer format."""
    spans: list[Span] = []
    source = BytesIO(token)
    try:
        while source.tell() < len(token):
            spans += _segment(source)
    except ValueError:
        pass
    return spans


def _segment(source: BytesIO) -> list[Span]:
    skipped = _VARINTS_SKIPPED.get(_take(source, 1)[0])
    if skipped is None:
        raise ValueError("unknown format")
    size = _varint(source)
    body = BytesIO(_take(source, size))
    _take(source, _CHECKSUM_BYTES)
    spans: list[Span] = []
    while body.tell() < size:
        flags = _take(body, 1)[0]
        if flags & _TOUCHES and not spans:
            raise ValueError("no range before the first")
        start = spans[-1].end if flags & _TOUCHES else _key(body)
        end = 1 << (8 * _KEY_BYTES) if flags & _ENDLESS else _key(body)
        if end <= start:
            raise ValueError("empty range")
        spans.append(Span(start, end, _varint(body)))
        for _ in range(skipped):
            _varint(body)
    return spans


def _key(source: BytesIO) -> int:
    """Keys are written without their trailing zeros."""
    return int.from_bytes(_take(source, _take(source, 1)[0]).ljust(_KEY_BYTES, b"\0"), "big")


def _varint(source: BytesIO) -> int:
    value = 0
    for shift in range(0, 70, 7):
        byte = _take(source, 1)[0]
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value
    raise ValueError("varint too long")


def _take(source: BytesIO, size: int) -> bytes:
    taken = source.read(min(size, sys.maxsize))
    if len(taken) < size:
        raise ValueError("truncated")
    return taken
