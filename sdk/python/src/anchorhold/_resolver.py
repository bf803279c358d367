"""Resolves anchors from the frames of one tracking session.

Here are the requests. `_schedule` decides which frames are sent, `_track` which result is drawn.
"""

import math
import time
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import islice
from typing import Any

from anchorhold import _batch, _check, _hosting, _links, _localize_request, _recording, _wire
from anchorhold._background import BackgroundFrame, note_node_call
from anchorhold._client import Client
from anchorhold._device import Device, Fallback
from anchorhold._errors import AnchorholdError
from anchorhold._floor import Floor, floor_name
from anchorhold._found import Found
from anchorhold._hosting import Axes, Frame
from anchorhold._localization import (
    Array,
    LinkedAnchor,
    Localization,
    LocalizedAnchor,
    ResolverHint,
    Transform,
)
from anchorhold._rigid import Vector
from anchorhold._schedule import Needs, Plan, Schedule
from anchorhold._search import NEAR_MISS_INLIERS, SearchState
from anchorhold._track import inliers
from anchorhold._types import (
    Anchor,
    AnchorRef,
    Filter,
    Heights,
    LatLon,
    LocalPose,
    LocalXY,
    Sphere,
    by_alias,
)
from anchorhold.v1 import anchor_service_pb2 as pb

_SMALL_SIDE_PX = 320
_FRAMES_KEPT = 32
# Anchors whose maps a device holds are corrected this often.
_FOLLOW_INTERVAL_S = 1
# The same while a result contradicts a drawn pose.
_CONFIRM_INTERVAL_S = 0.5
# How long `add` waits for a node if a device follows an anchor, and if it only holds maps.
_FOLLOWING_WAIT_S = 0.5
_HOLDING_WAIT_S = 5
# The most that a node accepts.
_IDS_MAX = 64
_SKIP_IDS_MAX = 256
# For a result whose links do not fit a response, so many anchors are listed, within this distance.
_LISTED_MAX = 1000
_LINKED_RADIUS_M = 300
_ABSENT = {"ANCHOR_NOT_FOUND", "NO_LANDMARK_MAP", "OTHER_FLOOR"}
# Misses that a larger frame would get too.
_SIZE_IS_IRRELEVANT = {*_ABSENT, "NO_CANDIDATES", "DESCRIPTOR_KIND", "INVALID_FRAME"}


@dataclass
class _State:
    """All that `reset` forgets. It is replaced, so a call in flight writes to the old one."""

    schedule: Schedule
    found: Found
    search: SearchState = field(default_factory=SearchState)
    # By id, all anchors that were found, also those that are gone since. Other threads read it and
    # `absent`, so they are replaced and never changed.
    seen: Mapping[str, Anchor] = field(default_factory=dict)
    # The ids and aliases that name no anchor with a map on this floor. Only refreshes ask for them.
    absent: frozenset[str] = frozenset()
    # By id, the results of refreshes that left anchors out. The next refresh skips them.
    round: dict[str, Anchor] = field(default_factory=dict)
    # Whether the last search by position or radio ids had no candidate left.
    is_exhausted: bool = False
    last_result: Localization | None = None
    # Of the last frame that was localized for the anchors that are found.
    last_time_s: float = -math.inf
    frames: deque[Frame] = field(default_factory=partial(deque, maxlen=_FRAMES_KEPT))
    background: BackgroundFrame | None = None
    # Against gravity, by the last frame.
    up: Vector | None = None
    # A frame's result is void if this has risen since it was sent.
    floors_left: int = 0

    @property
    def is_in_flight(self) -> bool:
        return self.background is not None and not self.background.is_done.is_set()

    def refresh(self) -> None:
        self.schedule.ask()
        self.search = SearchState()

    def move_to(self, pose: Transform) -> None:
        if self.up and self.found.move_to(pose.position, self.up, self.is_in_flight):
            self.search_anew(has_left=True)

    def search_anew(self, has_left: bool) -> None:
        """Looks again for all that is not found. It drops the evidence if it `has_left` a floor."""
        self.seen, self.absent, self.round = self.found.tracked(), frozenset(), {}
        self.is_exhausted = False
        self.schedule.ask()
        if has_left:
            self.search, self.floors_left = SearchState(), self.floors_left + 1

    def settled(self) -> Mapping[str, Anchor]:
        """The anchors that a search skips."""
        stale = self.found.stale_ids()
        return {id: anchor for id, anchor in self.seen.items() if id not in stale}


class Resolver:
    """Finds anchors in a device's tracking frame, and follows its drift and jumps.

    Give it every frame. It sends a few. A search looks for the anchors that are not found, and
    backs off while it adds none. A refresh corrects those that are, every 10 s or 2 m, and drops
    those that are gone. Other arguments are those of `Client.localize_frame`.

    Args:
        search_interval_s: The time after which a view that added no anchor is first searched
            again. With 0 it never backs off, and `add` always waits for the node.
        rest_interval_s: The time after which the anchors that were found are refreshed.
        include_linked: Whether to fill `linked`.
        place_by_space: Lets `pose_of` place any anchor of a local space by its pose. The resolved
            anchors of that space must have their true orientation, as from `pose_in` or a survey.
        clock: For a recording: gives the time of the current frame in seconds.
        device: Resolves on this device, as its mode says.
        keep_frames: Keeps the last 32 frames that were localized, for `record`.
        floor: As a first `set_floor`.
    """

    def __init__(
        self,
        client: Client,
        *,
        axes: Axes = "opencv",
        near: LatLon | LocalXY | None = None,
        anchors: Iterable[AnchorRef] | None = None,
        radio: Iterable[str] | None = None,
        accuracy_m: float = 20.0,
        range_m: float | None = None,
        heights: Heights | None = None,
        filter: Filter | None = None,
        search_interval_s: float = 2.0,
        rest_interval_s: float = 10.0,
        include_linked: bool = True,
        place_by_space: bool = False,
        clock: Callable[[], float] | None = None,
        linked_filter: Filter | None = None,
        device: Device | None = None,
        keep_frames: bool = False,
        floor: str | None = None,
    ) -> None:
        self._client, self._clock, self._linked_filter = client, clock, linked_filter
        self._device = device and _check.instance("device", device, Device)
        self._news, self._clears = (device._news, device._clears) if device else (0, 0)
        self._axes, self._filter, self._keep_frames = axes, filter, keep_frames
        self._prior: dict[str, Any] = {
            "near": near,
            "radio": None if radio is None else _check.texts("radio", radio),
            "accuracy_m": accuracy_m,
            "range_m": range_m,
            "heights": heights,
        }
        self._ids: list[str] | None = None
        if anchors is not None:
            self._ids = [_wire.anchor_id(anchor) for anchor in _check.items("anchors", anchors)]
        self._search_interval_s = _check.number("search_interval_s", search_interval_s)
        self._rest_interval_s = _check.number("rest_interval_s", rest_interval_s)
        if min(self._search_interval_s, self._rest_interval_s) < 0:
            raise ValueError("search_interval_s and rest_interval_s must be 0 or more")
        self._include_linked = _check.instance("include_linked", include_linked, bool)
        self._place_by_space = _check.instance("place_by_space", place_by_space, bool)
        self.reset()
        self.set_floor(floor)

    def wants(self, tracking_from_camera: Transform | Array) -> bool:
        """Whether `add` would send a frame with this pose."""
        pose = _hosting.transform("tracking_from_camera", tracking_from_camera)
        state = self._current_state()
        state.move_to(pose)
        return self._plan(pose, state) is not None or self._due_prior(state) is not None

    def add(self, frame: Frame) -> LocalizedAnchor | None:
        """Localizes the frame if `wants` says so, and returns `best`.

        After an error, later frames back off. If a device follows and holds a map, a slow call to
        a node goes on after this has returned, and its failure is in `device.error`.
        """
        state, device = self._current_state(), self._device
        pose, state.up = _hosting.pose_of(frame), _hosting.up_of(frame, self._axes) or state.up
        state.move_to(pose)
        if plan := self._plan(pose, state):
            send = partial(self._try, self._take(frame, state), _longer_side(frame), plan, state)
            if device and device._can_replace_node:
                wait_s = _FOLLOWING_WAIT_S if self._followed_ids(state) else _HOLDING_WAIT_S
                state.background = BackgroundFrame(send, device._note_error)
                state.background.wait(wait_s if self._search_interval_s else None)
            else:
                send()
        elif prior := self._due_prior(state):
            search, state.last_time_s = state.search, self._time_s()
            small = _hosting.shrunk_to_send(self._take(frame, state), _SMALL_SIDE_PX)
            result = self._call(small, "never", search, state.last_time_s, **prior)
            result = _scaled(result, _longer_side(frame) / _longer_side(small))
            outcome = state.found.keep(result, _hosting.pose_of(small))
            if outcome.has_jumped or outcome.has_added:
                state.refresh()
        return self.best

    def record(self) -> str:
        """With `keep_frames`: the file for `anchorhold localize --session`. It holds the images."""
        if not self._keep_frames:
            raise ValueError("record needs keep_frames=True")
        return _recording.session_file(list(self._state.frames), self._axes)

    def refresh(self) -> None:
        """Has the next frame sent for all anchors, and drops the evidence of earlier frames.

        Call it when tracking returns.
        """
        self._state.refresh()

    def reset(self) -> None:
        """Forgets the floor and all results, also that of a frame that another thread has sent.

        Call it when the tracking session is reset.
        """
        intervals_s = self._search_interval_s, self._rest_interval_s
        schedule = Schedule(*intervals_s, is_by_ids=self._ids is not None)
        filter = _wire.anchor_filter(self._filter)
        floor = Floor(filter_tags=[*filter.tags_all, *filter.tags_any] if filter else ())
        self._state = _State(schedule, Found(floor))

    def set_floor(self, floor: str | None) -> None:
        """Names the floor that the user is on, such as "3", or forgets it.

        Anchors with a floor are drawn only on theirs. Those that were recognized before the first
        name are drawn at once.
        """
        state, before = self._state, self.floor
        state.found.set_floor(None if floor is None else floor_name(floor))
        if self.floor != before:
            state.search_anew(has_left=before is not None)

    @property
    def floor(self) -> str | None:
        """The floor that the user has named, in lower case.

        It is forgotten once the camera has risen or fallen by 2 m, which takes frames with gravity.
        """
        return self._state.found.floor.name

    def pose_of(self, anchor: Anchor) -> Transform | None:
        """Where to draw an anchor, as from a mirror, if it is in `anchors` or is linked to one.

        See also `place_by_space`.
        """
        pose = self._state.found.pose_of(_check.instance("anchor", anchor, Anchor))
        if pose or not self._place_by_space or not isinstance(anchor.pose, LocalPose):
            return pose
        origin = self.space_pose(anchor.pose.space)
        return origin and _links.compose(origin, _links.in_space(anchor.pose))

    def space_pose(self, space: int) -> Transform | None:
        """A local space's origin in the tracking frame, by the nearest of its anchors seen last."""
        return self._state.found.space_pose(_check.integer("space", space))

    def pose_in(self, space: int, at: Transform | Array) -> LocalPose | None:
        """The pose for a new anchor that is at `at`, once an anchor of that space is found."""
        at, origin = _hosting.transform("at", at), self.space_pose(space)
        if origin is None:
            return None
        pose = _links.compose(_links.inverse(origin), at)
        return LocalPose(space, *pose.position, pose.orientation)

    @property
    def last_result(self) -> Localization | None:
        """For the last keyframe. Its misses and untrusted anchors say why nothing is resolved."""
        return self._state.last_result

    @property
    def anchors(self) -> dict[str, LocalizedAnchor]:
        """By anchor id, the result with the most inliers among the last ones that agree.

        Draw the anchor at its `tracking_from_anchor`.
        """
        return self._state.found.anchors()

    @property
    def linked(self) -> dict[str, LinkedAnchor]:
        """By id, the anchors that are one link away from `anchors`, and are not among them."""
        return self._state.found.linked()

    @property
    def best(self) -> LocalizedAnchor | None:
        """The one of `anchors` with the most inliers."""
        return max(self.anchors.values(), key=inliers, default=None)

    @property
    def resting(self) -> bool:
        """Whether it has found all its ids that exist.

        By position or radio: whether it has an anchor, and the last frame added none. It is false
        while it needs a floor.
        """
        state = self._state
        if state.found.needs_floor:
            return False
        if self._ids is None:
            return len(state.found) > 0 and not state.schedule.has_added
        return bool(state.seen or state.absent) and not self._ids_but(state.seen, state.absent)

    @property
    def progress(self) -> float:
        """How near the search is to a result, from 0 to 1. It can fall, and is 1 once "done"."""
        return 1.0 if self.hint == "done" else self._state.search.progress

    @property
    def hint(self) -> ResolverHint:
        """What the user should do next.

        It is "done" with all its ids that exist on its floor or, by position or radio, an anchor.
        """
        if self._state.found.needs_floor:
            return "choose_floor"
        is_done = bool(self.anchors) if self._ids is None else self.resting
        return "done" if is_done else self._state.search.hint

    def _time_s(self) -> float:
        return (self._clock or time.monotonic)()

    def _current_state(self) -> _State:
        """Takes in what has happened on the device."""
        if self._device and self._clears != self._device._clears:
            self._clears = self._device._clears
            self.reset()
        if self._device and self._news != self._device._news:
            self._news = self._device._news
            self._state.schedule.ask()
        return self._state

    def _followed_ids(self, state: _State) -> list[str]:
        device = self._device
        return [id for id in state.found.tracked() if device and device.has_map(id)][:_IDS_MAX]

    def _due_prior(self, state: _State) -> dict[str, Any] | None:
        """What the device is to localize now, between the frames of the schedule.

        While nodes are slow or fail, it is the whole query.
        """
        device = self._device
        if not device or device.mode == "keypoints":
            return None
        interval_s = _CONFIRM_INTERVAL_S if state.found.doubted_ids() else _FOLLOW_INTERVAL_S
        if self._time_s() - state.last_time_s < interval_s:
            return None
        if (state.is_in_flight or state.schedule.is_failing) and device._can_replace_node:
            return {**self._prior, "anchors": self._ids}
        return {"anchors": ids} if (ids := self._followed_ids(state)) else None

    def _take(self, frame: Frame, state: _State) -> Frame:
        """A copy of a frame that is to be localized."""
        copy = _hosting.copy_to_send(frame)
        if self._keep_frames:
            state.frames.append(copy)
        return copy

    def _call(
        self, frame: Frame, fallback: Fallback, search: SearchState, time_s: float, **options: Any
    ) -> Localization:
        device = self._device
        options |= {"axes": self._axes, "filter": self._filter, "floor": self.floor}
        options |= {"include_linked": self._include_linked, "linked_filter": self._linked_filter}
        request = _localize_request.of_frame(frame, **options)
        request.time_s, request.evidence = time_s, search.take_evidence()
        if device:
            result = device._localize(request, fallback)
        else:
            result = self._client._localize(request, checks_floor=True)
        search.evidence = result._evidence
        return result

    def _plan(self, pose: Transform, state: _State) -> Plan | None:
        if state.is_in_flight:
            return None
        found, ids = state.found, self._ids_but(state.settled(), state.absent)
        is_open = not found or not state.is_exhausted or bool(found.stale_ids())
        needs = Needs(bool(found), is_open if ids is None else bool(ids), bool(found.doubted_ids()))
        return state.schedule.plan(self._time_s(), pose, needs)

    def _try(self, frame: Frame, given_side_px: int, plan: Plan, state: _State) -> None:
        try:
            self._send(frame, given_side_px, plan, state)
        except AnchorholdError:
            state.schedule.fail(plan)
            raise

    def _send(self, frame: Frame, given_side_px: int, plan: Plan, state: _State) -> None:
        skipped = state.round if plan.is_refresh else state.settled()
        ids = self._ids_for(plan, skipped, state)
        if plan.is_refresh or not plan.is_search:
            state.last_time_s = plan.time
        floors_left = state.floors_left
        result = state.last_result = self._localize(frame, given_side_px, plan, ids, skipped, state)
        if state.floors_left != floors_left:
            return
        # The hint of a refresh may be about an anchor that is found already.
        if plan.is_search and not (plan.is_refresh and state.found):
            state.search.advise(result)
        outcome = state.found.keep(result, plan.pose)._replace(is_cut=result.truncated)
        if outcome.has_jumped:
            state.search = SearchState()
        trusted = {it.anchor.id: it.anchor for it in result.anchors if it._is_sure}
        state.seen = {**state.seen, **trusted}
        absent = (_as_in_responses(it.anchor_id) for it in result.misses if it.reason in _ABSENT)
        state.absent = frozenset(absent).union(() if plan.is_refresh else state.absent)
        if plan.is_search:
            state.is_exhausted = any(it.reason == "NO_CANDIDATES" for it in result.misses)
        state.schedule.record(plan, outcome)
        may_list = result.linked_truncated and (plan.is_refresh or outcome.has_added)
        listed = self._list_linked(trusted.values()) if may_list else {}
        others = []
        if plan.is_refresh:
            self._continue_round(state.round, trusted, result.truncated)
            others = [id for id in state.found.ids_missing_from(result) if id not in listed]
        state.found.update({**listed, **self._read(others)})
        if any(it.reason == "NOT_TRIED" for it in result.misses):
            # An anchor that went with its map on the device still exists, so the search goes on.
            state.seen = state.found.tracked()

    def _ids_for(
        self, plan: Plan, skipped: Mapping[str, Anchor], state: _State
    ) -> list[str] | None:
        """The ids that a frame is sent for. `None` means the position or the radio ids."""
        if not plan.is_search and not plan.is_refresh:
            return state.found.doubted_ids()[:_IDS_MAX]
        if self._ids is not None:
            return self._ids_but(skipped, () if plan.is_refresh else state.absent)
        if plan.is_search or len(state.found) > _IDS_MAX:
            return None
        return [id for id in state.found.tracked() if id not in skipped] or None

    def _list_linked(self, anchors: Iterable[Anchor]) -> dict[str, Anchor]:
        """All anchors that link to these. A listing that fails does not fail the frame."""
        listed: dict[str, Anchor] = {}
        for via in anchors:
            region = Sphere(via.pose, _LINKED_RADIUS_M)
            linked = replace(self._linked_filter or Filter(), linked_to=via)
            with suppress(AnchorholdError):
                found = self._client.list_anchors(region=region, filter=linked)
                listed.update((it.id, it) for it in islice(found, _LISTED_MAX))
        return listed

    def _read(self, ids: list[str]) -> dict[str, Anchor | None]:
        """`None` is gone or outside the token's scope. One whose shard is silent is left out."""
        method, kind = "AnchorService/BatchGetAnchors", pb.BatchGetAnchorsResponse
        read: dict[str, Anchor | None] = {}
        if device := self._device:
            held = device.anchors
            read = {id: held.get(id) for id in ids if id in held or device.mode == "local"}
            ids = [id for id in ids if id not in read and device._may_reach_node]
        for start in range(0, len(ids), _batch.ITEMS_MAX):
            note_node_call()
            request = pb.BatchGetAnchorsRequest(ids=ids[start : start + _batch.ITEMS_MAX])
            for item in self._client._calls.read(method, request, kind).results:
                if item.HasField("anchor"):
                    read[item.id] = _wire.read_anchor(item.anchor)
                elif item.error.reason in ("ANCHOR_NOT_FOUND", "OUTSIDE_SCOPE"):
                    read[item.id] = None
        return read

    def _localize(
        self,
        large: Frame,
        given_side_px: int,
        plan: Plan,
        ids: list[str] | None,
        skipped: Mapping[str, Anchor],
        state: _State,
    ) -> Localization:
        """Sends the frame small, and then large if that may help and the schedule allows it."""
        search = state.search
        prior = self._prior if ids is None or self._ids is not None else {}

        def call(sized: Frame) -> Localization:
            result = self._call(
                sized,
                "always" if plan.is_search and not self.resting else "if_maps_lack",
                search,
                plan.time,
                **prior,
                anchors=ids,
                skip_ids=list(skipped)[:_SKIP_IDS_MAX] if ids is None else [],
                first_search_only=plan.is_search and sized is not large,
            )
            return _scaled(result, given_side_px / _longer_side(sized))

        small = _hosting.shrunk_to_send(large, _SMALL_SIDE_PX)
        result = call(small)
        is_near = bool(result) or any(it.inliers >= NEAR_MISS_INLIERS for it in result.misses)
        may_help = small is not large and _needs_larger_frame(result)
        return call(large) if may_help and state.schedule.take_large(plan, is_near) else result

    def _ids_but(
        self, anchors: Mapping[str, Anchor], names: Collection[str] = ()
    ) -> list[str] | None:
        """The given ids and aliases, without those of `anchors` and without `names`."""
        if self._ids is None:
            return None
        known = {*names, *anchors, *(by_alias(it.alias) for it in anchors.values() if it.alias)}
        return [id for id in self._ids if _as_in_responses(id) not in known]

    def _continue_round(
        self, round: dict[str, Anchor], trusted: Mapping[str, Anchor], is_cut: bool
    ) -> None:
        """If one answer cannot hold all anchors in view, they are refreshed in turns."""
        count_before = len(round)
        round.update(trusted)
        if (
            not (is_cut and count_before < len(round) <= _SKIP_IDS_MAX)
            or self._ids_but(round) == []
        ):
            round.clear()


def _as_in_responses(name: str | None) -> str:
    """An id in lower case. An alias stays as it is."""
    return name if name and name.startswith("alias:") else (name or "").lower()


def _needs_larger_frame(result: Localization) -> bool:
    if result.anchors:
        return not any(it._is_sure for it in result.anchors)
    return any(miss.reason not in _SIZE_IS_IRRELEVANT for miss in result.misses)


def _longer_side(frame: Frame) -> int:
    return max(frame.camera.width, frame.camera.height)


def _scaled(result: Localization, scale: float) -> Localization:
    """The result in the pixels of the frame that the app gave."""
    anchors = [
        replace(
            it,
            rms_error_px=it.rms_error_px * scale,
            focal_length_px=it.focal_length_px * scale,
            principal_point_px=tuple(part * scale for part in it.principal_point_px),
        )
        for it in result.anchors
    ]
    return replace(result, anchors=anchors)
