"""What a resolver has found.

Linked anchors are placed from their links, so they move with their neighbor. An anchor whose floor
is not named yet has a track like any other, but is not shown and places nothing.
"""

import math
import threading
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from anchorhold import _links, _track
from anchorhold._floor import Floor, floors_of
from anchorhold._localization import LinkedAnchor, Localization, LocalizedAnchor, Transform
from anchorhold._rigid import Vector
from anchorhold._schedule import Outcome
from anchorhold._track import Track
from anchorhold._types import Anchor, LocalPose

# An untrusted pose with this many inliers shows that the anchor is close.
_SIGHTED_INLIERS_MIN = 25
# A first pose with fewer inliers may be several percent off.
_STRONG_INLIERS_MIN = 100


class Found:
    """Any thread may read it while another adds a frame."""

    def __init__(self, floor: Floor) -> None:
        self.floor = floor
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
            drawn = {id: self._tracks[id].drawn for id in self._shown()}
            return {
                id: it if it.anchor == self._latest[id] else replace(it, anchor=self._latest[id])
                for id, it in drawn.items()
            }

    def tracked(self) -> dict[str, Anchor]:
        """The anchors of all tracks, shown or not."""
        with self._lock:
            return {id: self._latest[id] for id in self._tracks}

    @property
    def needs_floor(self) -> bool:
        """Whether a pose waits for the user's floor."""
        with self._lock:
            return self.floor.name is None and len(self._shown()) < len(self)

    def set_floor(self, name: str | None) -> None:
        """Names the floor, or none.

        Only a first name keeps the poses of its anchors: after another name, they may have been
        seen on another floor.
        """
        with self._lock:
            before, self.floor.name = self.floor.name, name
            if name != before:
                self._drop_floors(of_all=before is not None)

    def move_to(self, position: Vector, up: Vector, is_waiting: bool) -> bool:
        """Follows the camera, and returns whether a climb has made it forget all floors.

        `is_waiting` says that a frame is in flight, whose result may have a floor.
        """
        with self._lock:
            has_climbed = self.floor.climbs(position, up)
            matters = is_waiting or self.floor.name is not None or self._has_floors()
            if has_climbed and matters:
                self.floor.name = None
                self._drop_floors(of_all=True)
            if has_climbed or not matters:
                self.floor.restart_climb()
                self.floor.climbs(position, up)
            return has_climbed and matters

    def doubted_ids(self) -> list[str]:
        with self._lock:
            return [id for id, track in self._tracks.items() if track.doubted]

    def stale_ids(self) -> set[str]:
        with self._lock:
            return {id for id, track in self._tracks.items() if track.is_stale}

    def linked(self) -> dict[str, LinkedAnchor]:
        with self._lock:
            shown = self._shown()
            ranked = self._ranked(shown)
            others = (it for id, it in self._latest.items() if id not in shown)
            return {it.id: placed for it in others if (placed := _place(it, ranked))}

    def pose_of(self, anchor: Anchor) -> Transform | None:
        with self._lock:
            if anchor.id in (shown := self._shown()):
                return _track.pose(self._tracks[anchor.id].drawn)
            placed = _place(anchor, self._ranked(shown))
        return placed.tracking_from_anchor if placed else None

    def space_pose(self, space: int) -> Transform | None:
        with self._lock:
            ranked = self._ranked(self._shown())
        for anchor, at in ranked:
            if isinstance(anchor.pose, LocalPose) and anchor.pose.space == space:
                return _links.compose(at, _links.inverse(_links.in_space(anchor.pose)))
        return None

    def keep(self, result: Localization, camera: Transform) -> Outcome:
        """Stores the trusted results and linked anchors of a frame that was taken at `camera`."""
        with self._lock:
            self._frames += 1
            self._latest.update(_anchors_of(result))
            trusted = [
                replace(it, trusted=True, needs_floor=False, warning="") if it.needs_floor else it
                for it in result.anchors
                if it._is_sure and not self.floor.excludes(it.anchor)
            ]
            count, changes, is_weak = len(self), set(), False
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
            ranked = self._ranked(self._tracks)
            self._latest = {
                id: anchor
                for id, anchor in self._latest.items()
                if id in self._tracks or _place(anchor, ranked)
            }

    def _shown(self) -> list[str]:
        """The ids of the tracks that may be drawn."""
        return [id for id in self._tracks if self.floor.shows(self._latest[id])]

    def _has_floors(self) -> bool:
        return any(floors_of(self._latest[id].tags) for id in self._tracks)

    def _drop_floors(self, of_all: bool) -> None:
        """Drops the tracks of all floors, or only those of other floors."""
        for id, anchor in self.tracked().items():
            if floors_of(anchor.tags) if of_all else self.floor.excludes(anchor):
                del self._tracks[id]
        if not self._has_floors():
            self.floor.restart_climb()
        self.update({})

    def _ranked(self, ids: Iterable[str]) -> list[tuple[Anchor, Transform]]:
        """These anchors with their poses: the freshest first, and of those the nearest."""
        order = sorted(ids, key=lambda id: (-self._tracks[id].frame, self._tracks[id].distance_m))
        return [(self._latest[id], _track.pose(self._tracks[id].drawn)) for id in order]


def _place(anchor: Anchor, ranked: Sequence[tuple[Anchor, Transform]]) -> LinkedAnchor | None:
    for via, at in ranked:
        if pose := _links.pose_by_link(anchor, via, at):
            return LinkedAnchor(anchor, via.id, pose)
    return None


def _anchors_of(result: Localization) -> dict[str, Anchor]:
    trusted = [it.anchor for it in result.anchors if it._is_sure]
    linked = [it.anchor for it in (*result.linked, *result.linked_needing_floor)]
    return {it.id: it for it in (*trusted, *linked)}
