"""The file for `anchorhold localize --session`."""

import json
from collections.abc import Iterable

from google.protobuf.json_format import MessageToDict

from anchorhold import _hosting
from anchorhold._hosting import Axes, Frame


def session_file(frames: Iterable[Frame], axes: Axes) -> str:
    seen = [MessageToDict(_hosting.observation(frame, axes)) for frame in frames]
    return json.dumps({"format": "anchorhold.session/1", "frames": seen})
