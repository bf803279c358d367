"""Decides which frames a resolver sends, what for, and when a large frame follows a small one.

A pure state machine: `plan` before a frame, `record` after it. Times are seconds. The other SDKs
have the same one under the same names, and `docs/reference/localization.md` states its rules.

Invariant: once nothing has been found for 9 s, any minute has at most one frame a second and 10
large ones, unless the camera moves faster than a person. `sdk/traces` specifies the rules.
"""

import math
from typing import NamedTuple

from anchorhold import _rigid
from anchorhold._localization import Transform

# The camera is moving if it has moved or turned this much since the last search.
_KEYFRAME_M = 0.1
_KEYFRAME_DEG = 10
# The pause of a moving camera that searches: a second, less what the rounding of times may take.
_MOVING_PAUSE_S = 0.999
# So many frames after progress skip that pause.
_PROGRESS_FRAMES = 2
# A keyframe's motion in this time, 5 m or 500° a second, shows a recording that is replayed without
# its times. Then frames skip the pause too: twice as many each time in a row, up to the maximum.
_REPLAY_KEYFRAME_S = 0.02
_REPLAY_FRAMES_MAX = 32
# The speed is measured over about this time.
_REPLAY_WINDOW_S = 0.1
_REFRESH_M = 2
# After a weak first pose, anchors are refreshed at this interval for this long.
_SETTLING_INTERVAL_S = 0.999
_SETTLING_S = 5.5
# The least pause of other frames grows from 0 to its maximum between these times after progress.
_PAUSE_FROM_S = 1
_EAGER_S = 9
_PAUSE_S_MAX = 2
# Two poses that are this close show the same view.
_VIEW_M = 0.5
_VIEW_DEG = 15
_VIEWS_KEPT = 64
# A view that adds nothing is searched again after this many rest intervals at the latest.
_IDLE_RESTS = 3
# Frames that are sent to settle a contradiction. The first does not wait.
_CONFIRMATIONS = 3
_CONFIRMATION_PAUSE_S = 0.5
# A miss earns credits. A large frame follows once they are full, or after a near miss if they
# pay for it.
_LARGE_COST = 8
_LARGE_CREDIT_MAX = 24
# What a miss earns: usually, of a moving camera, and of one that moves in the 9 s after progress.
_CREDIT = 2
_MOVING_CREDIT = 1
_EARLY_MOVING_CREDIT = 3
# The longest pause after frames that have failed.
_RETRY_PAUSE_S_MAX = 30


class Needs(NamedTuple):
    """What the resolver has, and lacks."""

    has_anchors: bool
    # Whether a search could add an anchor.
    has_candidates: bool
    # Whether a result contradicts the drawn pose.
    has_doubts: bool


class Plan(NamedTuple):
    """What a frame is sent for. Neither a search nor a refresh, it confirms a contradiction."""

    time: float
    pose: Transform
    # How often the app had asked for a frame.
    asked: int
    # It looks for the anchors that are not found.
    is_search: bool
    # It corrects those that are.
    is_refresh: bool
    # What a miss earns. With the full cost, a large frame follows any miss.
    credit: int


class Outcome(NamedTuple):
    """What a frame has given."""

    has_trusted: bool
    has_added: bool
    # The drawn pose of an anchor has followed a jump.
    has_jumped: bool
    # An anchor that is not found has its first good pose, an untrusted one: it may be in view next.
    has_sighted: bool
    # A drawn pose is contradicted for the first time.
    has_new_doubt: bool
    # The node has left candidates out.
    is_cut: bool = False
    # The first pose of an anchor has few inliers.
    is_weak: bool = False


class Schedule:
    def __init__(self, search_interval_s: float, rest_interval_s: float, is_by_ids: bool) -> None:
        self._search_interval_s, self._rest_interval_s = search_interval_s, rest_interval_s
        self._is_by_ids = is_by_ids
        self._last_time = 0.0
        # When a frame last added or moved an anchor, or the app asked for one.
        self._progress_time = 0.0
        # When a frame last gave a weak first pose.
        self._weak_time = -math.inf
        self._last_search: Plan | None = None
        self._last_refresh: Plan | None = None
        # The poses of the searches since then.
        self._views: tuple[Transform, ...] = ()
        self._asked, self._answered = 0, -1
        self._confirmations_left = 0
        self._large_credit = _LARGE_CREDIT_MAX - _LARGE_COST
        # How many more frames skip the pause of a moving camera.
        self._free_frames = 0
        # How many of them the last sign of a replay gave.
        self._replay_frames = 0
        # A frame since the last response. The speed from it excludes a request's time.
        self._offered: tuple[float, Transform] | None = None
        # After a failure: the time before which no frame is sent, and the pause after the next.
        self._retry_time, self._retry_pause_s = -math.inf, 0.0
        self.has_added = False

    def ask(self) -> None:
        """Has the next frame sent for everything, and starts the backoff anew."""
        self._asked, self._retry_time = self._asked + 1, -math.inf

    def fail(self, plan: Plan) -> None:
        """Notes that a frame has failed. By default the pauses are 0, 1, 3, 7, 15 and 30 s."""
        if plan.asked == self._asked:
            self._retry_time = plan.time + self._retry_pause_s
        pause_s = 2 * self._retry_pause_s + self._search_interval_s / 2
        self._retry_pause_s = min(pause_s, _RETRY_PAUSE_S_MAX)

    @property
    def is_failing(self) -> bool:
        """Whether the last frame has failed."""
        return self._retry_pause_s > 0

    def plan(self, time: float, pose: Transform, needs: Needs) -> Plan | None:
        """`None` if a frame at this time and pose is not sent."""
        if time < self._retry_time:
            return None
        last_refresh, asked = self._last_refresh, self._asked
        if last_refresh is None or asked > self._answered:
            return Plan(time, pose, asked, is_search=True, is_refresh=True, credit=_LARGE_COST)
        waited_s, quiet_s = time - self._last_time, self._last_time - self._progress_time
        may_confirm = self._confirmations_left == _CONFIRMATIONS or (
            self._confirmations_left > 0 and waited_s >= _CONFIRMATION_PAUSE_S
        )
        if needs.has_doubts and may_confirm:
            return Plan(time, pose, asked, is_search=False, is_refresh=False, credit=_LARGE_COST)
        pause_s = _PAUSE_S_MAX * (quiet_s - _PAUSE_FROM_S) / (_EAGER_S - _PAUSE_FROM_S)
        is_moving = False
        if needs.has_candidates:
            self._detect_replay(time, pose)
            if last := self._last_search:
                is_moving = not is_near(last.pose, pose, _KEYFRAME_M, _KEYFRAME_DEG)
        if is_moving:
            pause_s = 0 if self._free_frames else _MOVING_PAUSE_S
        if waited_s < min(pause_s, _PAUSE_S_MAX, self._search_interval_s, self._rest_interval_s):
            return None
        is_old = time - last_refresh.time >= self._rest_interval_s
        if time - self._weak_time < _SETTLING_S:
            is_old |= time - max(last_refresh.time, self._weak_time) >= _SETTLING_INTERVAL_S
        is_refresh = is_old or not is_near(last_refresh.pose, pose, _REFRESH_M, math.inf)
        is_due = is_moving or self._is_search_due(time, pose, needs)
        is_search = is_due or (is_refresh and not needs.has_anchors)
        if not is_search and not is_refresh:
            return None
        credit = self._search_credit(is_moving, quiet_s < _EAGER_S) if is_search else _CREDIT
        return Plan(time, pose, asked, is_search, is_refresh, credit)

    def _detect_replay(self, time: float, pose: Transform) -> None:
        def is_fast(then: float, start: Transform) -> bool:
            keyframes = max((time - then) / _REPLAY_KEYFRAME_S, 1)
            return not is_near(start, pose, keyframes * _KEYFRAME_M, keyframes * _KEYFRAME_DEG)

        last, offered = self._last_search, self._offered
        is_replay = (last and is_fast(last.time, last.pose)) or (offered and is_fast(*offered))
        if is_replay and not self._free_frames:
            self._replay_frames = min(max(2 * self._replay_frames, 1), _REPLAY_FRAMES_MAX)
            self._free_frames = self._replay_frames
        if offered is None or time - offered[0] >= _REPLAY_WINDOW_S:
            self._offered = time, pose

    def _search_credit(self, is_moving: bool, is_early: bool) -> int:
        if self._search_interval_s == 0 or (is_moving and self._free_frames):
            return _LARGE_COST
        if is_moving:
            return _EARLY_MOVING_CREDIT if is_early else _MOVING_CREDIT
        return _LARGE_COST if is_early else _CREDIT

    def _is_search_due(self, time: float, pose: Transform, needs: Needs) -> bool:
        last = self._last_search
        if last is None:
            return needs.has_candidates
        idle_s = max(_IDLE_RESTS * self._rest_interval_s, self._search_interval_s)
        if not needs.has_candidates:
            # Somebody may host a new one.
            return not self._is_by_ids and time - last.time >= idle_s
        tries = sum(is_near(view, pose, _VIEW_M, _VIEW_DEG) for view in self._views)
        wait_s = self._search_interval_s * 2.0 ** (tries - 1) if tries else 0
        return time - last.time >= min(wait_s, idle_s)

    def take_large(self, plan: Plan, is_near_miss: bool) -> bool:
        """Whether a large frame follows the small one of this plan, which has missed."""
        if plan.credit == _LARGE_COST:
            return True
        self._large_credit += plan.credit
        is_paid = self._large_credit >= (_LARGE_COST if is_near_miss else _LARGE_CREDIT_MAX)
        self._large_credit -= _LARGE_COST if is_paid else 0
        return is_paid

    def record(self, plan: Plan, outcome: Outcome) -> None:
        self._retry_pause_s = 0
        if not self._free_frames:
            self._replay_frames = 0
        self._free_frames, self._offered = max(self._free_frames - 1, 0), None
        is_progress = outcome.has_added or outcome.has_jumped or outcome.has_sighted
        if is_progress or plan.asked > self._answered:
            self._progress_time, self._views = plan.time, ()
            self._free_frames = max(self._free_frames, _PROGRESS_FRAMES)
        self._last_time, self._answered, self.has_added = plan.time, plan.asked, outcome.has_added
        left = max(self._confirmations_left - 1, 0)
        self._confirmations_left = _CONFIRMATIONS if outcome.has_new_doubt else left
        if outcome.is_weak:
            self._weak_time = plan.time
        if plan.is_refresh:
            self._last_refresh = plan
        # An anchor that was found before has kept the others from a large frame.
        is_masked = plan.is_refresh and outcome.has_trusted and not outcome.has_added
        if outcome.has_added and outcome.is_cut:
            self._last_search = None
        elif plan.is_search and not is_masked:
            self._last_search, self._views = plan, (plan.pose, *self._views[: _VIEWS_KEPT - 1])


def is_near(a: Transform, b: Transform, meters: float, degrees: float) -> bool:
    is_close = math.dist(a.position, b.position) < meters
    return is_close and _rigid.angle_deg(a.orientation, b.orientation) < degrees
