"""Replays `sdk/traces`, whose outputs the Rust SDK has written."""

import math
import unittest
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import anchorhold as ah
from anchorhold import _track
from anchorhold._floor import Floor
from anchorhold._found import Found
from anchorhold._localization import read_response
from anchorhold._schedule import Needs, Outcome, Schedule
from anchorhold._search import SearchState
from anchorhold.v1 import localization_service_pb2 as pb

TRACES = Path(__file__).resolve().parents[2] / "traces"
# A flag counts as 1.
Step = Counter[str]


def pose(mm: int, deg: int = 0, ahead_mm: int = 0) -> ah.Transform:
    half = math.radians(deg) / 2
    turn = ah.Quaternion(0, math.sin(half), 0, math.cos(half))
    return ah.Transform((mm / 1000, 0, -ahead_mm / 1000), turn)


def blank_frame(step: Step) -> ah.Frame:
    width, height = step["width"], step["height"]
    camera = ah.Camera("PINHOLE", width, height, (width / 2, width / 2, width / 2, height / 2))
    if step["jpeg_bytes"]:
        return ah.Frame(camera, None, jpeg=bytes(step["jpeg_bytes"]))
    return ah.Frame(camera, None, bytes(width * height))


class Traces(unittest.TestCase):
    def check(self, name: str, run: Callable[[Step], list[object]]) -> None:
        lines = (TRACES / f"{name}.txt").read_text().splitlines()
        for line in (it for it in lines if it and not it.startswith("#")):
            given, _, expected = line.partition(" -> ")
            words = (it.partition("=") for it in given.split())
            output = run(Counter({key: int(value or 1) for key, _, value in words}))
            self.assertEqual(" ".join(map(str, output)).lower().replace("_", ""), expected, given)

    def test_schedule(self) -> None:
        schedule, ms, mm, deg = Schedule(0, 0, False), 0, 0, 0

        def run(step: Step) -> list[object]:
            nonlocal schedule, ms, mm, deg
            if "new" in step:
                schedule = Schedule(step["search_ms"] / 1000, step["rest_ms"] / 1000, "ids" in step)
                ms = mm = deg = 0
            if "ask" in step:
                schedule.ask()
            needs = Needs(*(it in step for it in ("anchors", "candidates", "doubts")))
            flags = "trusted", "added", "jumped", "sighted", "doubted", "cut", "weak"
            sent = []
            for index in range(step["frames"]):
                ms, mm, deg = ms + step["ms"], mm + step["mm"], deg + step["deg"]
                if plan := schedule.plan(ms / 1000, pose(mm, deg), needs):
                    is_large = "trusted" not in step and schedule.take_large(plan, "near" in step)
                    schedule.record(plan, Outcome(*(it in step for it in flags)))
                    ms += step["latency_ms"]
                    marks = "s" * plan.is_search + "r" * plan.is_refresh + "+" * is_large
                    sent.append(f"{index}{marks}")
            return sent

        self.check("schedule", run)

    def test_track(self) -> None:
        track = None

        def run(step: Step) -> list[object]:
            nonlocal track
            anchor = {"feature_map": {"sha256": bytes([step["map"]])}}
            response = pb.LocalizeResponse(anchors=[{"anchor": anchor, "inliers": step["inliers"]}])
            (result,) = read_response(response).anchors
            result = replace(result, tracking_from_anchor=pose(step["mm"], step["deg"]))
            if "new" in step:
                track = _track.Track(result, 0, 0)
                return []
            track.is_stale |= "stale" in step
            change = track.add(result, 0, step["distance_m"])
            drawn_mm = round(1000 * _track.pose(track.drawn).position[0])
            return [change, drawn_mm, track.drawn.inliers, track.doubted is not None]

        self.check("track", run)

    def test_capture(self) -> None:
        capture, frame, mm, deg, ms = ah.Capture(), None, 0, 0, 0

        def run(step: Step) -> list[object]:
            nonlocal capture, frame, mm, deg, ms
            if "new" in step:
                capture = ah.Capture(axes="opengl", surroundings="surroundings" in step)
                frame, mm, deg = blank_frame(step), 0, 0
            if "place" in step:
                capture.place(pose(step["mm"], ahead_mm=step["ahead_mm"]))
            if "interrupt" in step:
                capture.interrupt()
            if "state" in step:
                return [capture.interruptions, capture.needs_rescan]
            if "list" in step:
                return [
                    f"{1000 * it.tracking_from_camera.position[0]:.0f}:{it.camera.width}"
                    for it in capture.frames
                ]
            marks = ""
            for _ in range(step["frames"]):
                mm, deg = mm + step["mm"], deg + step["deg"]
                if "ms" in step:
                    ms += step["ms"]
                    capture.track(pose(mm, deg), ms / 1000)
                marks += ".x"[capture.add(replace(frame, tracking_from_camera=pose(mm, deg)))]
            count, progress = len(capture.frames), round(1000 * capture.progress)
            return [f"[{marks}]", count, progress, capture.hint, capture.needs_surroundings]

        self.check("capture", run)

    def test_floor(self) -> None:
        found = Found(Floor())

        def run(step: Step) -> list[object]:
            nonlocal found
            floor = str(step["floor"]) if "floor" in step else None
            tags = [f"floor:{step[it]}" for it in ("floor", "also", "filter") if it in step]
            anchor, needs = {"id": str(step["id"]), "tags": tags}, "needs" in step
            at = {"orientation": {"w": 1}}
            note = {"id": str(step["note"]), "links": [{"anchor_id": anchor["id"], **at}]}
            seen = {"anchor": anchor, "tracking_from_anchor": at, "needs_floor": needs}
            response = pb.LocalizeResponse(
                anchors=[{**seen, "trusted": not needs and "untrusted" not in step}]
            )
            if "note" in step:
                (response.linked_needing_floor if needs else response.linked).add(anchor=note)
            result = read_response(response)
            if "new" in step:
                found = Found(Floor(floor, tags if "filter" in step else ()))
            if "set" in step:
                found.set_floor(floor)
            if "read" in step:
                found.update({it.anchor.id: it.anchor for it in result.anchors})
            if "up_mm" in step:
                found.move_to((0, step["up_mm"] / 1000, 0), (0, 1, 0), "waiting" in step)
            if "see" in step:
                found.keep(result, pose(0))
            ids = (f"[{','.join(sorted(it))}]" for it in (found.anchors(), found.linked()))
            return [found.floor.name or "-", *ids, found.needs_floor]

        self.check("floor", run)

    def test_hint(self) -> None:
        def run(step: Step) -> list[object]:
            kinds = [it for it in ("trusted", "untrusted") if it in step]
            response = pb.LocalizeResponse(
                anchors=[{"trusted": it == "trusted", "inliers": step[it]} for it in kinds],
                misses=[{"inliers": step["missed"]}],
                hint=step["hint"],
                progress=step["progress"] / 1000,
            )
            search = SearchState()
            search.advise(read_response(response))
            return [search.hint, round(1000 * search.progress)]

        self.check("hint", run)
