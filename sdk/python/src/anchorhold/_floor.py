"""The floors of a building, which anchors state in tags such as `floor:3`.

A resolver checks each anchor's floor itself, because a cluster that is not finalized does not.
"""

import math
from collections.abc import Iterable
from enum import Enum
from typing import TypeAlias

from anchorhold import _check, _rigid
from anchorhold._rigid import Vector
from anchorhold._types import Anchor

# The data format from which nodes take the `floor` of `Localize`.
FORMAT = 10
_PREFIX = "floor:"
_NAME_BYTES_MAX = 58
# The camera may be on another floor once it has risen or fallen this far.
_CLIMB_M = 2


class Required(Enum):
    """The default of `floor`, so that the error can say how to give it."""

    FLOOR = "required"


GivenFloor: TypeAlias = str | None | Required


def floor_name(given: str) -> str:
    """A floor's name as it is stored and compared."""
    name = _check.text("floor", given).strip().lower()
    if not 0 < len(name.encode()) <= _NAME_BYTES_MAX or name.startswith(_PREFIX):
        raise ValueError(
            f'floor must be a name such as "3", of 1 to {_NAME_BYTES_MAX} bytes '
            f'and without "{_PREFIX}"'
        )
    return name


def floors_of(tags: Iterable[str]) -> list[str]:
    names = (it[len(_PREFIX) :].strip() for it in map(str.lower, tags) if it.startswith(_PREFIX))
    return [name for name in names if name]


def tags_on(floor: GivenFloor, given: Iterable[str]) -> list[str]:
    """An anchor's tags with that of its floor. One that it has already can stand in for `floor`."""
    tags = _check.texts("tags", given)
    tagged = floors_of(tags)
    if floor is Required.FLOOR and not tagged:
        raise TypeError(
            'hosting needs the anchor\'s floor: write floor="3" in a building with several floors, '
            "or floor=None outdoors and on a single level"
        )
    if floor is None and tagged:
        raise ValueError(f'floor is None, but a tag names one: write floor="{tagged[0]}"')
    if floor is None or floor is Required.FLOOR or (name := floor_name(floor)) in tagged:
        return tags
    return [*tags, _PREFIX + name]


class Floor:
    """The floor that the user has named, and the climb after which it no longer holds."""

    def __init__(self, name: str | None = None, filter_tags: Iterable[str] = ()) -> None:
        self.name = name
        # They count as named while there is no `name`.
        self._of_filter = floors_of(filter_tags)
        self.restart_climb()

    def shows(self, anchor: Anchor) -> bool:
        """Whether an anchor may be drawn."""
        floors, named = floors_of(anchor.tags), [self.name] if self.name else self._of_filter
        return not floors or any(it in named for it in floors)

    def excludes(self, anchor: Anchor) -> bool:
        """Whether an anchor is known to be on another floor."""
        return self.name is not None and not self.shows(anchor)

    def restart_climb(self) -> None:
        """Measures the climb from the camera's next position on."""
        # The last position, and how far that is above the lowest and below the highest one.
        self._position: Vector | None = None
        self._risen_m = self._fallen_m = 0.0

    def climbs(self, position: Vector, up: Vector) -> bool:
        """Follows the camera, and returns whether it has climbed.

        Steps are added up, so that an error in one frame's unit vector `up` does not grow with the
        distance walked.
        """
        step = _rigid.difference(position, self._position or position)
        rise_m = sum(a * b for a, b in zip(step, up, strict=True))
        if math.isfinite(rise_m):
            self._position = position
            self._risen_m = max(0.0, self._risen_m + rise_m)
            self._fallen_m = max(0.0, self._fallen_m - rise_m)
        return max(self._risen_m, self._fallen_m) >= _CLIMB_M
