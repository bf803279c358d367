"""Tells a jump of the tracking from the motion of a hand, by the camera's positions."""

import math

from anchorhold._rigid import Vector, difference

# A position may be this far from where the last velocity leads, plus what this acceleration
# explains.
_JUMP_M_MIN = 0.05
_ACCELERATION_M_S2_MAX = 3
# A fast display repeats a position for up to this long, if a camera at 30 Hz drops two frames.
_REPEAT_S_MAX = 0.11


class Motion:
    def __init__(self) -> None:
        # The last position with its time, and the step that led there with its duration.
        self._last: tuple[Vector, float] | None = None
        self._step: tuple[Vector, float] | None = None

    def advance(self, position: Vector, time_s: float) -> bool:
        """Takes the next position, and returns whether it is a jump."""
        last, last_s = self._last = self._last or (position, time_s)
        step, step_s = difference(position, last), time_s - last_s
        stands = self._step is not None and not any(self._step[0])
        if step_s <= 0 or (not any(step) and not stands and step_s < _REPEAT_S_MAX):
            return False
        before, before_s = self._step or (step, step_s)
        self._last, self._step = (position, time_s), (step, step_s)
        expected = [it * step_s / before_s for it in before]
        explained_m = _ACCELERATION_M_S2_MAX * step_s * (step_s + before_s) / 2
        return any(step) and math.dist(step, expected) > _JUMP_M_MIN + explained_m
