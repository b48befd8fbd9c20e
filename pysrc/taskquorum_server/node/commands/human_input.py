"""Commands of attempts that wait for a person or a signal."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Raw

from taskquorum_server.node.commands.command import Command


class Suspend(Command):
    """`otherwise` may be `null`: absent is None."""

    NAME = "suspend"
    task_id: str
    epoch: int
    agent_id: str
    name: str = ""
    prompt: str = ""
    schema: Raw | None = None
    deadline_wall_us: int = 0
    otherwise: Raw | None = None
    signal: str = ""
    checkpoint: Raw | None = None
    cost: Mapping[str, int] = {}


class GiveInput(Command):
    NAME = "give_input"
    task_id: str
    epoch: int
    value: Raw


class SendSignal(Command):
    NAME = "send_signal"
    tenant: str
    name: str
    value: Raw
