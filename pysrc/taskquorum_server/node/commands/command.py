"""Base classes for commands. The other modules in this package define the commands by topic."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Sequence
from typing import ClassVar

from msgspec import Struct


class Part(Struct, omit_defaults=True, gc=False):
    """Base class for commands and for the structures nested in them."""


class Command(Part):
    """A command for the state machine. `NAME` identifies it in logs, metrics and `/cluster/raft-log`."""

    NAME: ClassVar[str]


class LazyCommands(Sequence[Command]):
    """A sequence of commands whose objects are created only when one of them is read."""

    @abstractmethod
    def encoded(self) -> bytes | None:
        """Returns the commands as comma-separated JSON, or None if a reader may have changed one of the objects."""
