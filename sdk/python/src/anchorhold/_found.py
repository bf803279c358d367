"""What a resolver has found.

Linked anchors are placed from their links, so they move with their neighbor.
"""

import math
import threading
from collections.abc import Mapping, Sequence
from dataclasses import replace

from anchorhold import _links, _track
from anchorhold._localization import LinkedAnchor, Localization, LocalizedAnchor, Transform
from anchorhold._schedule import Outcome
from anchorhold._track import Track
from anchorhold._types import Anchor, LocalPose

# An untrusted pose with this many inliers shows that the anchor is close.
_SIGHTED_INLIERS_MIN = 25
# A first pose with fewer inliers may be several percent off.
_STRONG_INLIERS_MIN = 100


class Found:
    """Any thread may read it while another adds a frame."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._tracks: dict[str, Track] = {}
        # The latest state of the tracks' anchors and of their neighbors, by id.
        self._latest: dict[str, Anchor] = {}
        # The ids that have had an untrusted pose with many inliers.
        self._sighted: set[str] = set()
        self._frames = 0

    def __len__(self) -> int:
        return len(self._tracks)

    def anchors(self) -> dict[str, LocalizedAnchor]:
        with self._lock:
            drawn = {id: track.drawn for id, track in self._tracks.items()}
            return {
                id: it if it.anchor == self._latest[id] else replace(it, anchor=self._latest[id])
                for id, it in drawn.items()
            }

    def doubted_ids(self) -> list[str]:
        with self._lock:
            return [id for id, track in self._tracks.items() if track.doubted]

    def stale_ids(self) -> set[str]:
        with self._lock:
            return {id for id, track in self._tracks.items() if track.is_stale}

    def linked(self) -> dict[str, LinkedAnchor]:
        with self._lock:
            ranked = self._ranked()
            others = (it for id, it in self._latest.items() if id not in self._tracks)
            return {it.id: placed for it in others if (placed := _place(it, ranked))}

    def pose_of(self, anchor: Anchor) -> Transform | None:
        with self._lock:
            if track := self._tracks.get(anchor.id):
                return _track.pose(track.drawn)
            placed = _place(anchor, self._ranked())
        return placed.tracking_from_anchor if placed else None

    def space_pose(self, space: int) -> Transform | None:
        for anchor, at in self._ranked():
            if isinstance(anchor.pose, LocalPose) and anchor.pose.space == space:
                return _links.compose(at, _links.inverse(_links.in_space(anchor.pose)))
        return None

    def keep(self, result: Localization, camera: Transform) -> Outcome:
        """Stores the trusted results and linked anchors of a frame that was taken at `camera`."""
        with self._lock:
            self._frames += 1
            self._latest.update(_anchors_of(result))
            trusted, count, changes = [it for it in result.anchors if it.trusted], len(self), set()
            is_weak = False
            for found in trusted:
                seen = found, self._frames, math.dist(camera.position, _track.pose(found).position)
                if track := self._tracks.get(found.anchor.id):
                    changes.add(track.add(*seen))
                else:
                    self._tracks[found.anchor.id] = Track(*seen)
                    is_weak |= found.inliers < _STRONG_INLIERS_MIN
            for track in self._tracks.values():
                track.is_stale |= "jumped" in changes and track.frame < self._frames
            good = {it.anchor.id for it in result.anchors if it.inliers >= _SIGHTED_INLIERS_MIN}
            sighted = good.difference(self._tracks, self._sighted)
            self._sighted |= sighted
            return Outcome(
                has_trusted=bool(trusted),
                has_added=len(self) > count,
                has_jumped="jumped" in changes,
                has_sighted=bool(sighted),
                has_new_doubt="doubted" in changes,
                is_weak=is_weak,
            )

    def ids_missing_from(self, result: Localization) -> list[str]:
        """The anchors of which the result does not tell whether they still exist."""
        present = _anchors_of(result)
        with self._lock:
            return [id for id in self._latest if id not in present]

    def update(self, read: Mapping[str, Anchor | None]) -> None:
        """Drops the anchors that are gone, and neighbors that have lost their link."""
        with self._lock:
            for id, anchor in read.items():
                if anchor is None:
                    self._tracks.pop(id, None)
                    self._latest.pop(id, None)
                else:
                    self._latest[id] = anchor
            kept = self._tracks.keys() | self.linked().keys()
            self._latest = {id: anchor for id, anchor in self._latest.items() if id in kept}

    def _ranked(self) -> list[tuple[Anchor, Transform]]:
        """The anchors with their poses: the freshest first, and of those the nearest."""
        with self._lock:
            tracks = sorted(self._tracks.items(), key=lambda it: (-it[1].frame, it[1].distance_m))
            return [(self._latest[id], _track.pose(track.drawn)) for id, track in tracks]


def _place(anchor: Anchor, ranked: Sequence[tuple[Anchor, Transform]]) -> LinkedAnchor | None:
    for via, at in ranked:
        if pose := _links.pose_by_link(anchor, via, at):
            return LinkedAnchor(anchor, via.id, pose)
    return None


def _anchors_of(result: Localization) -> dict[str, Anchor]:
    trusted = [it.anchor for it in result.anchors if it.trusted]
    return {it.id: it for it in (*trusted, *(it.anchor for it in result.linked))}
