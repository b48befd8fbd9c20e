"""Records the actions of a run, and the requests that fail because of its faults."""

import contextlib
from collections import Counter
from datetime import UTC, datetime

from taskquorum import ProblemError, ServerUnreachableError
from tests.mixed.world import TIMELINE
from tests.support.waiting import until


class Timeline:
    def __init__(self, world):
        self.world = world
        self.counts = Counter()

    def note(self, kind, detail):
        self.counts[kind] += 1
        self.world.append(TIMELINE, f"{datetime.now(UTC):%T.%f} {kind}: {detail}")

    @contextlib.contextmanager
    def tolerating_errors(self):
        """Leaves the block if a request fails. Only an internal error of a node is a violation."""
        try:
            yield
        except (ServerUnreachableError, OSError) as error:
            self.note("unreachable", error)
        except ProblemError as error:
            self.note(error.code, error)
            if error.status == 500:
                self.world.report(f"internal error: {error}")

    def retry(self, request, *arguments, **keywords):
        """Retries a request until it succeeds, and returns its response."""

        def attempt():
            with self.tolerating_errors():
                return [request(*arguments, **keywords)]

        [response] = until(attempt, f"{request.__name__} succeeds")
        return response
