"""The device library's C ABI. A message is the length of a JSON header, that, and raw bytes."""

import ctypes
import json
import os
import threading
import time
from typing import Any, TypeAlias

from anchorhold._errors import make_error

Header: TypeAlias = dict[str, Any]

_ABI_VERSION = 1
_VARIABLE = "ANCHORHOLD_DEVICE_LIBRARY"


def load(path: str | os.PathLike[str] | None) -> ctypes.CDLL:
    if not (path := path or os.environ.get(_VARIABLE)):
        raise ValueError(f"pass library, or set {_VARIABLE}: the path of the device library")
    library = ctypes.CDLL(os.path.abspath(path))
    library.ah_input.restype = library.ah_output.restype = ctypes.c_void_p
    if library.ah_abi_version() != _ABI_VERSION:
        raise ValueError(f"{path} is the device library of another release")
    return library


def checked(header: Header) -> Header:
    if failure := header.get("error"):
        error = make_error(failure["code"].upper(), failure["reason"], failure["message"])
        error.violations = failure["violations"]
        raise error
    return header


class Instance:
    """One handle. Threads may share it, and run while it computes."""

    def __init__(self, library: ctypes.CDLL) -> None:
        self._library, self._handle, self._lock = library, library.ah_new(), threading.Lock()

    def exchange(self, call: str, raw: bytes = b"", **fields: object) -> tuple[Header, bytes]:
        """Leaves an `error` in the reply to the caller."""
        header = json.dumps({"call": call, "nowMs": int(1000 * time.time()), **fields}).encode()
        message = len(header).to_bytes(4, "little") + header + raw
        with self._lock:
            if not self._handle:
                raise RuntimeError("the device is closed")
            if not (buffer := self._library.ah_input(self._handle, len(message))):
                raise ValueError(f"a request of {len(message)} bytes is too large")
            ctypes.memmove(buffer, message, len(message))
            length = self._library.ah_call(self._handle)
            reply = ctypes.string_at(self._library.ah_output(self._handle), length)
        end = 4 + int.from_bytes(reply[:4], "little")
        return json.loads(reply[4:end]), reply[end:]

    def call(self, call: str, raw: bytes = b"", **fields: object) -> Header:
        return checked(self.exchange(call, raw, **fields)[0])

    def close(self) -> None:
        with self._lock:
            self._library.ah_free(self._handle)
            self._handle = 0
