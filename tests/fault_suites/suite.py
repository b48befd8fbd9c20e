"""Defines a fault suite and the possible outcomes of its runs."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.support.skip import Skip as Skip

Counts = dict[str, Any]
RunOne = Callable[[int, Path], Counts]


class Violation(Exception):
    """The cluster broke one of its guarantees. The run's directory is kept for debugging."""


@dataclass(frozen=True)
class Suite:
    """A fault suite (docs/internals/testing.md).

    `run_one(seed, workdir)` performs one run and returns its counts. Numbers are summed over the runs, and a string under `shape`
    groups the runs into separate campaigns. The function raises `Violation` if the cluster breaks a guarantee. Any other
    exception is an error of the suite and does not count as a run. `workdir` starts empty, and is kept only if the run fails.

    A suite whose runs share something expensive, such as a running cluster, provides `session` instead. This is a context manager
    that takes a directory and yields `run_one`. It is opened again after every violation or error.

    `full` is the number of runs in a full campaign, and `cut` is the number that CI runs.
    """

    name: str
    title: str
    full: int
    cut: int
    run_one: RunOne | None = None
    session: Callable[[Path], AbstractContextManager[RunOne]] | None = None

    @contextmanager
    def opened(self, directory: Path) -> Iterator[RunOne]:
        """Opens the suite's session, if it has one, and yields its `run_one` function."""
        if self.session is not None:
            with self.session(directory) as run_one:
                yield run_one
        elif self.run_one is not None:
            yield self.run_one
        else:
            raise TypeError(f"suite {self.name} has neither run_one nor session")
