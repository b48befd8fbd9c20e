"""The clock of a `TaskEnvironment`."""

import time


class Clock:
    """A clock that shows real time plus all skipped time. A task and its descendants share one clock."""

    def __init__(self) -> None:
        self._offset_s = time.time() - time.monotonic()

    def __call__(self) -> float:
        return time.monotonic() + self._offset_s

    def skip_to(self, moment: float) -> None:
        self._offset_s += max(0.0, moment - self()) + 1e-5
