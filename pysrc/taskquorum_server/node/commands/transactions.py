"""The transaction command, which applies several commands atomically."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Raw

from taskquorum_server.node.commands.agents import Complete
from taskquorum_server.node.commands.command import Command, Part
from taskquorum_server.node.commands.shared_state import AcquireLock, DeleteKey, GetKey, PutKey, ReleaseLock, Spend
from taskquorum_server.node.commands.tasks import Cancel, Submit


class TransactionSubject(Part):
    """The object that a transaction's condition tests. Exactly one field is set."""

    key: str | None = None
    task: str | None = None
    lock: str | None = None
    budget: str | None = None


class TransactionCondition(Part):
    subject: TransactionSubject
    field: str
    comparison: str
    value: Raw


class Operation(Part):
    """One operation of a transaction. Exactly one field is set, and it holds the equivalent standalone command."""

    put_key: PutKey | None = None
    delete_key: DeleteKey | None = None
    get_key: GetKey | None = None
    submit: Submit | None = None
    cancel: Cancel | None = None
    complete: Complete | None = None
    acquire_lock: AcquireLock | None = None
    release_lock: ReleaseLock | None = None
    spend: Spend | None = None

    @classmethod
    def of(cls, command: Command) -> Operation:
        return cls(**{command.NAME: command})  # type: ignore[arg-type]

    @property
    def command(self) -> Command:
        found: Command = next(filter(None, (getattr(self, name) for name in self.__struct_fields__)))
        return found


class Txn(Command):
    NAME = "txn"
    tenant: str
    conditions: Sequence[TransactionCondition] = []
    then: Sequence[Operation] = []
    otherwise: Sequence[Operation] = []
    idempotency_key: str = ""
    body_hash: str = ""
    writer: str = ""
