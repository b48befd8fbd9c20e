"""Commands for attempts that wait for a person or a signal."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Raw

from taskquorum_server.node.commands.command import Command, Part


class Ask(Part):
    """A question or a wait for a signal. `otherwise` is None if there is no default, which differs from JSON `null`."""

    name: str = ""
    prompt: str = ""
    signal: str = ""
    schema: Raw | None = None
    deadline_wall_us: int = 0
    otherwise: Raw | None = None


class Suspend(Command):
    """Suspends an attempt until it gets input. `otherwise` is None if there is no default, which differs from JSON `null`."""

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
    question: int = 0
    is_unnamed: bool = False


class SendSignal(Command):
    NAME = "send_signal"
    tenant: str
    name: str
    value: Raw


class SignalTask(Command):
    NAME = "signal_task"
    task_id: str
    name: str
    value: Raw
    idempotency_key: str = ""
    body_hash: str = ""
