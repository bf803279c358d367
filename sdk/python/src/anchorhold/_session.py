"""What a session has seen, so that its reads see no less.

Two tokens that are concatenated demand both, and a read's reply merges those that the read carried.
Tokens are opaque: a node refuses a read whose tokens lie on both sides of a failover.
A session that outgrows a token reads linearizably from then on, which is always safe.
"""

import threading
from datetime import timedelta

from anchorhold import _check
from anchorhold._errors import AnchorholdError, make_error
from anchorhold.v1 import common_pb2 as pb

_LEVELS = {
    "linearizable": pb.CONSISTENCY_LINEARIZABLE,
    "bounded": pb.CONSISTENCY_BOUNDED_STALENESS,
    "local": pb.CONSISTENCY_LOCAL,
}
_TOKEN_BYTES_MAX = 64 << 10
# Tokens of about a hundred writes.
_UNMERGED_BYTES_MAX = 4 << 10


class SessionState:
    """Shared by any number of threads."""

    def __init__(
        self, consistency: str, max_staleness: float | timedelta | None, token: bytes | None
    ) -> None:
        self._level = pb.ReadOptions(consistency=_check.choice("consistency", consistency, _LEVELS))
        if (consistency == "bounded") != (max_staleness is not None):
            raise ValueError('consistency="bounded" needs max_staleness, and no other level has it')
        if max_staleness is not None:
            self._level.max_staleness.FromTimedelta(_check.duration("max_staleness", max_staleness))
        given = b"" if token is None else _check.instance("token", token, bytes)
        self._lock = threading.Lock()
        self._reset()
        self._given = given
        self._parts.update(filter(None, [given]))

    def _reset(self) -> None:
        self._parts: set[bytes] = set()
        # The incarnation of each shard that has answered, for a session that has no token to send.
        self._by_shard: dict[int, int] = {}
        self._has_overflowed = False
        self._is_lost = False

    def _raise_if_lost(self) -> None:
        if self._is_lost:
            self._reset()
            message = "a shard was failed over since the session saw it"
            raise make_error("FAILED_PRECONDITION", "SESSION_LOST", message)

    def token(self) -> bytes | None:
        with self._lock:
            self._raise_if_lost()
            return None if self._has_overflowed else b"".join(self._parts)

    def demand(self, read: pb.ReadOptions) -> set[bytes]:
        """Fills in a read's options. Returns the tokens that its reply will stand for."""
        with self._lock:
            self._raise_if_lost()
            read.Clear()
            if not self._has_overflowed:
                read.CopyFrom(self._level)
                read.session_token = b"".join(self._parts)
            return set(self._parts)

    def to_merge(self) -> set[bytes]:
        """The tokens, if there are so many that a read should merge them."""
        with self._lock:
            sizes = [len(part) for part in self._parts]
            is_due = sum(sizes) - max(sizes, default=0) > _UNMERGED_BYTES_MAX
            return set(self._parts) if is_due else set()

    def note(self, token: bytes, serving: pb.ServingInfo, sent: set[bytes] | None = None) -> None:
        """Takes in the reply to a write, or to a read that carried `sent`."""
        with self._lock:
            for shard in serving.shards:
                seen = self._by_shard.get(shard.shard_id, shard.incarnation)
                self._is_lost |= seen < shard.incarnation
                self._by_shard[shard.shard_id] = max(seen, shard.incarnation)
            if token:
                self._parts -= sent or set()
                self._parts.add(token)
            is_too_large = sum(map(len, self._parts)) > _TOKEN_BYTES_MAX
            if self._has_overflowed or is_too_large or (sent is not None and not token):
                self._overflow()

    def note_error(self, error: AnchorholdError) -> None:
        """Takes in what a node had seen when it refused."""
        if error.reason == "SESSION_LOST":
            with self._lock:
                self._reset()
        elif token := error.metadata.get("session_token"):
            self.note(bytes.fromhex(token), pb.ServingInfo())

    def note_lost(self) -> None:
        """Makes the next read raise `SessionLost`."""
        with self._lock:
            self._is_lost = True

    def has_outgrown(self, error: AnchorholdError, sent: set[bytes]) -> bool:
        """Whether a node refused tokens that nodes made. If so, later reads go without them."""
        with self._lock:
            if error.reason != "SESSION_TOKEN_INVALID" or not sent or self._given in sent:
                return False
            self._overflow()
            return True

    def _overflow(self) -> None:
        self._has_overflowed = True
        self._parts.clear()
