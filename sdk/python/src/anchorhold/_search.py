"""What a resolver carries from one response to the next request, and what it tells the user."""

from dataclasses import dataclass

from anchorhold._localization import Localization, ResolverHint

# With this many inliers, a miss is near.
NEAR_MISS_INLIERS = 10
# If a response has no hint, progress is its inliers as a share of this, up to the maximum.
_ESTIMATE_INLIERS = 40
_ESTIMATE_MAX = 0.9


@dataclass
class SearchState:
    """It is replaced at a reset, a refresh and a jump. A call in flight writes to the old one."""

    evidence: bytes = b""
    progress: float = 0.0
    hint: ResolverHint = "look_around"

    def take_evidence(self) -> bytes:
        """Empties it, so that evidence that is refused fails only one request."""
        evidence, self.evidence = self.evidence, b""
        return evidence

    def advise(self, result: Localization) -> None:
        """Takes progress and hint from the response to a search."""
        if result._hint:
            self.hint, self.progress = result._hint, result._progress
            return
        # The frame cannot add evidence.
        inliers = max((it.inliers for it in result.misses), default=0)
        if untrusted := [it.inliers for it in result.anchors if not it._is_sure]:
            self.hint, inliers = "move_sideways", max(untrusted)
        elif inliers >= NEAR_MISS_INLIERS:
            self.hint = "move_closer"
        else:
            self.hint, inliers = "look_around", 0
        self.progress = min(inliers / _ESTIMATE_INLIERS, _ESTIMATE_MAX)
