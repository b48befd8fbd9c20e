"""Publishes an agent's task types with a description and an input schema, so that MCP clients list them as tools.

Publishing is best effort. If the cluster rejects it, the agent logs a warning and still runs the tasks.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from taskquorum.common.json_values import encode, printable
from taskquorum.common.protocol import TENANT_LABEL
from taskquorum.common.urls import segment
from taskquorum.errors import TaskquorumError

if TYPE_CHECKING:
    from taskquorum.client.transport import Link

DESCRIPTION_MAX: Final = 4_096
"""The longest description that the cluster stores, in characters. A longer one is shortened."""
RETRY_S: Final = 1.0

log = logging.getLogger("taskquorum.agent")


@dataclass(frozen=True, slots=True)
class Publication:
    """What is published about a task type. A field that is None is derived from the task function."""

    description: str | None = None
    input_schema: Mapping[str, Any] | None = None

    def __post_init__(self) -> None:
        if not isinstance(self.description, str | None):
            raise TypeError(f"description must be a string, got {self.description!r:.100}")
        if not isinstance(self.input_schema, Mapping | None):
            raise TypeError(
                f"input_schema must be a JSON Schema as a dictionary, got {self.input_schema!r:.100}. To derive the schema "
                "from a class, annotate the function's data with it and pass publish=True."
            )

    def to_wire(self, function: Callable[..., Any]) -> bytes:
        """Returns the request body. Raises TypeError if the function's annotation or the given schema cannot be used."""
        from taskquorum.agent.runner.typed_function import data_type
        from taskquorum.common.type_schemas import schema_of

        schema = (schema_of(data_type(function)) or None) if self.input_schema is None else dict(self.input_schema)
        description = _docstring(function) if self.description is None else self.description
        return encode({"description": printable(description, DESCRIPTION_MAX), "input_schema": schema}, "the input schema")


def _docstring(function: Callable[..., Any]) -> str:
    while isinstance(function, functools.partial):
        function = function.func
    return inspect.cleandoc(function.__doc__ or "")


async def publish(link: Link, bodies: Mapping[str, bytes], labels: Mapping[str, str]) -> None:
    """Publishes each task type for the tenants that the agent works for, and retries through outages."""
    params = {"tenant": labels[TENANT_LABEL]} if TENANT_LABEL in labels else None
    waiting = dict(bodies)
    while waiting:
        name = next(iter(waiting))
        try:
            await link.call("PUT", f"/task-types/{segment(name)}", params=params, body=waiting[name], safe=True)
        except TaskquorumError as error:
            if link.is_outage(error):
                await asyncio.sleep(RETRY_S)
                continue
            log.warning("the task type %r was not published, but the agent still runs its tasks: %s", name, error)
        del waiting[name]
