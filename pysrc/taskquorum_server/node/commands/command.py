"""What all commands are. They are declared by subject in the modules beside this one."""

from __future__ import annotations

from typing import ClassVar

from msgspec import Struct


class Part(Struct, omit_defaults=True, gc=False):
    """A part of commands."""


class Command(Part):
    """What the node takes; `NAME` is its name in logs, metrics and `/cluster/raft-log`."""

    NAME: ClassVar[str]
