"""Works on a frame in a thread, so that a slow node does not delay a device's corrections."""

import threading
from collections.abc import Callable
from contextvars import ContextVar, copy_context

_current: ContextVar["BackgroundFrame | None"] = ContextVar("frame", default=None)


def note_node_call() -> None:
    """Says that the work on the current frame leaves the device."""
    if frame := _current.get():
        frame.has_left_device.set()


class BackgroundFrame:
    """`on_error` gets a failure that comes after a call to a node. `wait` raises any other."""

    def __init__(self, work: Callable[[], None], on_error: Callable[[Exception], None]) -> None:
        self.has_left_device, self.is_done = threading.Event(), threading.Event()
        self._work, self._on_error = work, on_error
        self._error: Exception | None = None
        # The asyncio client's context names the loop of its token function.
        run = copy_context().run
        threading.Thread(target=run, args=[self._run], name="anchorhold-frame", daemon=True).start()

    def wait(self, node_s: float | None) -> None:
        """Waits for the device as long as it takes, and for nodes so many seconds if given."""
        self.has_left_device.wait()
        self.is_done.wait(node_s)
        if self._error:
            raise self._error

    def _run(self) -> None:
        _current.set(self)
        try:
            self._work()
        except Exception as error:
            if self.has_left_device.is_set():
                self._on_error(error)
            else:
                self._error = error
        finally:
            self.is_done.set()
            self.has_left_device.set()
