"""The arguments of the built-in tools. msgspec validates them, and the tools' input schemas are generated from them.

A model reads these docstrings and descriptions in every conversation, so they are short.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any, Final, Literal

import msgspec
from msgspec import UNSET, Meta, Raw, Struct, UnsetType, field

from taskquorum.common.protocol import STATUSES, WhenBusy
from taskquorum_server.http.field_types import Name, Priority, TaskType, empty_object

GRAPH_TASKS_MAX: Final = 1_000
LISTED_MAX: Final = 50

KEY_DESCRIPTION: Final = (
    "A unique name that you choose for this piece of work. Calling again with the same key and arguments returns the same task "
    "instead of starting another."
)
Key = Annotated[str, Meta(min_length=1, max_length=255, description=KEY_DESCRIPTION)]
ANY_JSON: Final = {
    "anyOf": [
        {"type": "object"},
        {"type": "array", "items": {}},
        *({"type": one} for one in ("string", "number", "boolean", "null")),
    ]
}
"""Some clients send an argument as a string of JSON unless its schema names a type."""
Data = Annotated[Raw, Meta(description="The task's input. Do not encode it as a string.", extra_json_schema=ANY_JSON)]
TaskId = Annotated[str, Meta(description="The task's id.")]
MaxCost = Annotated[str, Meta(max_length=50, description='A spending limit, such as "0.50 USD".')]
if TYPE_CHECKING:
    Status = str
else:
    Status = Literal[STATUSES]


class Arguments(Struct, forbid_unknown_fields=True):
    """The base of all arguments, and the arguments of a tool that takes none."""


class TaskArguments(Arguments):
    task_type: Annotated[TaskType, Meta(description="A name from list_task_types.")]
    data: Data = field(default_factory=empty_object)
    key: Key | UnsetType = UNSET
    name: Annotated[Name, Meta(description="A title for people.")] | UnsetType = UNSET
    priority: Priority | UnsetType = UNSET
    max_cost: MaxCost | UnsetType = UNSET
    budget: Annotated[Name, Meta(description="The budget that pays for the task.")] | UnsetType = UNSET
    cost_estimate: dict[str, int] | UnsetType = UNSET
    deadline: Annotated[str, Meta(description="An RFC 3339 time with a time zone.")] | UnsetType = UNSET
    labels: dict[str, str] | UnsetType = UNSET
    writes: (
        Annotated[list[str], Meta(description="What the task changes, such as repo/src/*. Tasks that overlap run in turn.")]
        | UnsetType
    ) = UNSET
    session: Annotated[Name, Meta(description="A conversation. Its tasks run in order and share its history.")] | UnsetType = (
        UNSET
    )
    when_busy: WhenBusy | UnsetType = UNSET


class GraphTask(Arguments):
    name: Name
    task_type: TaskType
    data: Data = field(default_factory=empty_object)
    dependencies: Annotated[list[str], Meta(description="Names of tasks in this graph whose results it needs.")] = []


class GraphArguments(Arguments):
    tasks: Annotated[list[GraphTask], Meta(min_length=1, max_length=GRAPH_TASKS_MAX)]
    key: Key | UnsetType = UNSET
    name: Name | UnsetType = UNSET
    max_cost: MaxCost | UnsetType = UNSET
    dry_run: Annotated[bool, Meta(description="Only forecast the duration and cost.")] = False


class IdArguments(Arguments):
    id: TaskId


class GetArguments(IdArguments):
    wait_s: Annotated[float, Meta(ge=0, le=50, description="Wait up to this many seconds for the task to finish.")] = 0
    offset: Annotated[int, Meta(ge=0, description="To read on in a long result, pass the last next_offset.")] = 0
    log: Annotated[bool, Meta(description="Include the end of the task's log.")] = False


class ListArguments(Arguments):
    status: Status | UnsetType = UNSET
    task_type: TaskType | UnsetType = UNSET
    parent: Annotated[str, Meta(description="The id of a graph or a parent task.")] | UnsetType = UNSET
    label: Annotated[str, Meta(max_length=511, pattern="^[^=]+=", description="key=value")] | UnsetType = UNSET
    session: Name | UnsetType = UNSET
    limit: Annotated[int, Meta(ge=1, le=LISTED_MAX)] = 20
    cursor: Annotated[str, Meta(max_length=2048, description="The next_cursor of the previous page.")] | UnsetType = UNSET


def input_schema(arguments: type[Arguments]) -> dict[str, Any]:
    """Returns the JSON Schema of a tool's arguments. It has no references, because some model providers reject them."""
    (root,), structs = msgspec.json.schema_components([arguments], ref_template="{name}")

    def inlined(part: Any) -> Any:
        if not isinstance(part, dict):
            return part
        if "$ref" in part:
            part = {name: value for name, value in structs[part["$ref"]].items() if name not in ("title", "description")}
        typed = {"type": "string"} if "enum" in part else {}
        return typed | {name: inlined(value) for name, value in part.items()}

    schema: dict[str, Any] = inlined(root)
    return schema


def submit_body(arguments: Arguments) -> dict[str, Any]:
    """Converts the arguments for a task or a graph to the body of a submit.

    The key is not part of the body, so that a retry has the same body whichever tool or API it uses.
    """
    body = {name: value for name, value in msgspec.structs.asdict(arguments).items() if value is not UNSET}
    for name in ("key", "dry_run"):
        body.pop(name, None)
    if "data" in body:
        body["task_data"] = body.pop("data")
    if "tasks" in body:
        body["tasks"] = [submit_body(task) for task in body["tasks"]]
    return body
