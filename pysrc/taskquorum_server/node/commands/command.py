"""The base classes of commands, and `CapabilityNeed`, the only nested structure that is written by hand."""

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


class CapabilityNeed(Part):
    """The JSON form of a capability that a task needs, which `codec::json::needs` reads."""

    min_bp: int = 0
    weight_milli: int = 1000


class LazyCommands(Sequence[Command]):
    """A sequence of commands whose objects are created only when one of them is read."""

    @abstractmethod
    def encoded(self) -> bytes | None:
        """Returns the ready-made JSON of the commands, separated by commas, or None if the caller must encode the commands
        itself.
        """
