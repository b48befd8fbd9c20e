"""The commands `taskquorum demand`, `taskquorum pool report` and `taskquorum types`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, Any, Final

import typer

from taskquorum.cli.files import read_json
from taskquorum.cli.output import SERVER, JsonOption, ServerOption, amounts_text, print_fields, print_json, print_rows, say
from taskquorum.client.sync_client import Client

TypesOption = Annotated[
    list[str] | None, typer.Option("--task-type", "--type", help="A task type that the agent accepts. Can be repeated.")
]
CapabilityOption = Annotated[
    list[str] | None, typer.Option(help="A capability of the agent, as NAME=LEVEL with a level from 0 to 1. Can be repeated.")
]
LabelOption = Annotated[list[str] | None, typer.Option(help="A label of the agent, as KEY=VALUE. Can be repeated.")]
ResourceOption = Annotated[list[str] | None, typer.Option(help="A resource of the agent, as NAME=AMOUNT. Can be repeated.")]
SlotsOption = Annotated[int | None, typer.Option(min=1, help="Number of tasks that the agent runs at the same time.")]
TenantOption = Annotated[str | None, typer.Option(help="The tenant. Defaults to the token's tenant, or else to all tenants.")]
TypeArgument = Annotated[str, typer.Argument(metavar="TYPE", help="The name of the task type.")]

_COLUMNS: Final = ("name", "published", "agents", "p50_ms", "p90_ms", "description")

types = typer.Typer(help="List task types, or publish one with its description and schemas.", no_args_is_help=True)


def register(app: typer.Typer) -> None:
    app.command()(demand)
    app.add_typer(types, name="types")


def _pairs[V](option: str, given: list[str] | None, convert: Callable[[str], V], example: str) -> dict[str, V]:
    pairs = {}
    for item in given or ():
        try:
            name, value = item.split("=", 1)
            pairs[name] = convert(value)
        except ValueError:
            raise typer.BadParameter(f"{option} must be NAME=VALUE, such as {example}, got {item!r}") from None
    return pairs


def _described(capability: list[str] | None, label: list[str] | None, resource: list[str] | None, slots: int | None) -> Any:
    return {
        "capabilities": _pairs("--capability", capability, float, "nlp=0.8"),
        "labels": _pairs("--label", label, str, "zone=eu"),
        "resources": _pairs("--resource", resource, int, "gpu_milli=1000") | ({} if slots is None else {"slots": slots}),
    }


def demand(
    task_type: TypesOption = None,
    capability: CapabilityOption = None,
    label: LabelOption = None,
    resource: ResourceOption = None,
    slots: SlotsOption = None,
    tenant: TenantOption = None,
    pool: Annotated[str | None, typer.Option(help="Count as running only the tasks on this pool's agents.")] = None,
    wait: Annotated[float, typer.Option(min=0, metavar="SECONDS", help="Wait up to this long until a task is ready.")] = 0,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Count the tasks that an agent of a given description could start now."""
    described = _described(capability, label, resource, slots)
    with Client(server) as client:
        shown = client.demand(task_type or (), **described, tenant=tenant, pool=pool, wait_s=wait)
    if json:
        print_json(shown)
    else:
        print_fields({name: amounts_text(value) if isinstance(value, dict) else value for name, value in shown.items()})


def report(
    pool: Annotated[str, typer.Argument(metavar="POOL", help="The name of the pool.")],
    message: Annotated[str | None, typer.Argument(metavar="[MESSAGE]", help="Why the pool cannot start agents.")] = None,
    clear: Annotated[bool, typer.Option("--clear", help="Withdraw the pool's report.")] = False,
    task_type: TypesOption = None,
    capability: CapabilityOption = None,
    label: LabelOption = None,
    resource: ResourceOption = None,
    slots: SlotsOption = None,
    tenant: TenantOption = None,
    ttl: Annotated[float, typer.Option(min=1, max=600, metavar="SECONDS", help="How long the report lasts.")] = 60,
    server: ServerOption = SERVER,
) -> None:
    """Report that your own autoscaler cannot start agents, so that `explain` shows the reason."""
    if clear == (message is not None):
        raise typer.BadParameter("pass either a message, such as 'no GPU is free', or --clear")
    described = _described(capability, label, resource, slots)
    with Client(server) as client:
        if message is None:
            client.clear_pool_problem(pool, tenant=tenant)
        else:
            client.report_pool_problem(pool, message, task_type or (), **described, tenant=tenant, ttl_s=ttl)


@types.command("list")
def list_types(
    tenant: Annotated[str | None, typer.Option(help="The tenant. Defaults to the token's tenant, or else to `default`.")] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """List the published task types and those of live agents. With --json, the output includes the schemas."""
    with Client(server) as client:
        items = client.task_types(tenant=tenant)
    if json:
        print_json({"items": items})
    else:
        summaries = ({**item, "description": item["description"].partition("\n")[0]} for item in items)
        print_rows(_COLUMNS, [[item[column] for column in _COLUMNS] for item in summaries])


def _schema(file: str | None) -> dict[str, Any] | None:
    if file is None:
        return None
    schema = read_json(file)
    if not isinstance(schema, dict):
        raise ValueError(f'{file} must contain a JSON Schema, which is an object such as {{"type": "string"}}')
    return schema


@types.command()
def publish(
    task_type: TypeArgument,
    description: Annotated[str, typer.Option(help="What such a task does.")] = "",
    input_schema: Annotated[str | None, typer.Option(metavar="FILE", help="JSON Schema of the task's data, or -.")] = None,
    output_schema: Annotated[str | None, typer.Option(metavar="FILE", help="JSON Schema of the task's result, or -.")] = None,
    tenant: TenantOption = None,
    server: ServerOption = SERVER,
) -> None:
    """Publish a task type, or replace its publication."""
    inputs = _schema(input_schema)
    outputs = _schema(output_schema)
    with Client(server) as client:
        shown = client.publish_task_type(task_type, description, input_schema=inputs, output_schema=outputs, tenant=tenant)
    say(f"published {task_type!r} for " + ("all tenants" if shown["tenant"] == "*" else f"the tenant {shown['tenant']!r}"))


@types.command()
def unpublish(task_type: TypeArgument, tenant: TenantOption = None, server: ServerOption = SERVER) -> None:
    """Remove a task type's publication. Its tasks and agents are not affected."""
    with Client(server) as client:
        client.unpublish_task_type(task_type, tenant=tenant)
    say(f"removed the publication of {task_type!r}")
