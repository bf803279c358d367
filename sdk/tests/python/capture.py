"""Stands for an AR session: the frames that harness.py has filmed."""

import json
from pathlib import Path

import anchorhold as ah

_capture = json.loads(Path(__file__).with_name("capture.json").read_text())
_width, _height, *_params = _capture["camera"]


def pose_of(numbers):
    return ah.Transform(numbers[:3], numbers[3:])


def _frame(frame):
    camera = ah.Camera("PINHOLE", _width, _height, _params)
    return ah.Frame(camera, pose_of(frame["pose"]), Path(frame["path"]).read_bytes())


frames = [_frame(frame) for frame in _capture["frames"]]
placed = pose_of(_capture["placed"])
later_frame = _frame(_capture["later"])
