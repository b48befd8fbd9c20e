"""Implements `decompose.PlanningContext` on top of this node's state."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec
from msgspec import Raw, Struct

from taskquorum.common.money import DEFAULT_CURRENCY
from taskquorum.errors import InvalidError
from taskquorum_server._native import StateReader
from taskquorum_server.backlog.room import Room
from taskquorum_server.features.documents import templates
from taskquorum_server.features.documents.schema import TemplateShown
from taskquorum_server.features.tasks.estimates import Estimates
from taskquorum_server.features.tasks.graphs import Graph
from taskquorum_server.features.tasks.schema import TaskSubmit

_decode_template: Final = msgspec.json.Decoder(TemplateShown).decode


class _Settings(Struct):
    currency: str = DEFAULT_CURRENCY


class NodeContext:
    """Gives decomposition strategies access to this node's templates and task history."""

    def __init__(self, native: StateReader, estimates: Estimates, room: Room) -> None:
        self._native = native
        self.estimates = estimates
        self.room = room

    def template(self, tenant: str, name: str, args: Mapping[str, Raw], pointer: str) -> bytes:
        return templates.instantiate(stored_template(self._native, tenant, name, f"{pointer}/template"), args, f"{pointer}/args")

    def currency(self) -> str:
        _, settings, _ = self._native.document("settings", "", "")
        return msgspec.json.decode(settings or b"{}", type=_Settings).currency

    def runs(self, tenant: str, task: TaskSubmit) -> tuple[int, Sequence[tuple[int, int]]]:
        return self.estimates.runs(tenant, task)

    def costs(self, tenant: str, tasks: Sequence[TaskSubmit]) -> Sequence[Mapping[str, int]]:
        return self.estimates.costs(tenant, tasks)

    def ends_ms(self, tenant: str, graph: Graph) -> Sequence[int]:
        return self.estimates.ends_ms(tenant, graph)


def stored_template(native: StateReader, tenant: str, name: str, pointer: str) -> TemplateShown:
    """Returns a template from this node's state. Raises InvalidError `unknown_template` for the field `pointer` if it does not
    exist.
    """
    _, text, _ = native.document("template", tenant, name)
    if text is None:
        raise InvalidError(
            f"the template {name[:100]!r} was not found. Check the name and the tenant, or create it with PUT "
            f"/api/v1/templates/{{id}}",
            code="unknown_template",
            field=pointer,
        )
    return _decode_template(text)
