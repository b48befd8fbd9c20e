"""`taskquorum submit`: a task, a graph, or a file of many.

A file of many is sent in batches, each item under an idempotency key of its own: a batch whose answer was lost is sent again, and
so is a whole file after a failure, without taking anything twice.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Final, NamedTuple

import orjson
import typer
from rich.progress import track

from taskquorum.cli.files import read_text
from taskquorum.cli.graphs import print_plan
from taskquorum.cli.output import SERVER, JsonOption, ServerOption, on_terminal, print_json, print_rows, say
from taskquorum.cli.tasks import follow, print_tasks
from taskquorum.client.sync_client import Client
from taskquorum.client.task import warned
from taskquorum.common.ids import uuid7
from taskquorum.common.protocol import BATCH_BODY_BYTES_MAX, BATCH_ITEMS_MAX
from taskquorum.errors import ServerUnreachableError, TaskquorumError

ATTEMPTS: Final = 3
"""Of a batch without an answer."""
SAID_MAX: Final = 20
"""Refused items that are explained; all are counted."""
_OPENED: Final = re.compile(rb"\s*\{(?=\s*\")")


class Item(NamedTuple):
    """One task or graph of a file, and where it stands there."""

    place: str
    text: bytes


def register(app: typer.Typer) -> None:
    """Adds the command to the application."""
    app.command()(submit)


def submit(
    file: Annotated[str, typer.Argument(metavar="FILE|-", help="JSON: a task, a DAG or an array; or one a line (NDJSON).")],
    wait: Annotated[bool, typer.Option(help="Wait until every task ended; exit 1 unless all completed.")] = False,
    key: Annotated[str | None, typer.Option("--idempotency-key", help="Submitting again with it changes nothing.")] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show what it would come to and submit nothing.")] = False,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Submit what a file (or standard input) describes."""
    text = read_text(file)
    with Client(server) as client:
        if dry_run:
            print_plan(client.plan(text), json)
            return
        items = split(text)
        if items is None:
            answer = client.submit_raw(text, "application/json", key)
            found = [(Item("", text), answer)]
        else:
            answer = _submit_all(client, items, key or uuid7())
            found = list(zip(items, answer["items"], strict=True))
        failed = _explain(found)
        if wait:
            ids = [str(one["id"]) for _, one in found if "id" in one]
            ended = [follow(client, ids[0], quiet=json)] if len(ids) == 1 else client.wait_many(ids)
            print_tasks([state.raw for state in ended], json)
            failed += sum(not state.succeeded for state in ended)
        elif json:
            print_json(answer)
        else:
            print_rows(("id", "status", "tasks"), [_row(one) for _, one in found])
    if failed:
        raise typer.Exit(1)


def split(text: bytes) -> list[Item] | None:
    """The items of an array, or of NDJSON; None for a single document, also for one that is no JSON: the server says why."""
    if text.lstrip()[:1] == b"[":
        import msgspec  # Only here: agents start with the same command.

        try:
            items = msgspec.json.decode(text, type=list[msgspec.Raw])
        except msgspec.DecodeError:
            return None
        # What stands between the lines of an item is white space: in texts line ends are escaped.
        return [Item(f"item {at}", b" ".join(bytes(item).splitlines())) for at, item in enumerate(items, 1)] or None
    lines = [Item(f"line {at}", line) for at, line in enumerate(text.splitlines(), 1) if line.strip()]
    return lines if len(lines) > 1 and any(_is_whole(line.text) for line in lines[:2]) else None


def _is_whole(line: bytes) -> bool:
    """Whether a line is a document by itself: then its neighbours are others."""
    try:
        return isinstance(orjson.loads(line), dict)
    except orjson.JSONDecodeError:
        return False


def _batches(items: Sequence[Item]) -> list[list[Item]]:
    """As large as one request may be. Raises ValueError for an item that is larger."""
    batches: list[list[Item]] = [[]]
    room = BATCH_BODY_BYTES_MAX
    for item in items:
        size = len(item.text) + 1
        if size > BATCH_BODY_BYTES_MAX:
            raise ValueError(f"{item.place} has {size} bytes: at most {BATCH_BODY_BYTES_MAX} go into one submit")
        if len(batches[-1]) == BATCH_ITEMS_MAX or size > room:
            batches.append([])
            room = BATCH_BODY_BYTES_MAX
        batches[-1].append(item)
        room -= size
    return batches


def _submit_all(client: Client, items: Sequence[Item], key: str) -> Mapping[str, Any]:
    """What one request with all of them would answer."""
    batches = _batches([Item(item.place, _under(item.text, f"{key}/{at}")) for at, item in enumerate(items, 1)])
    answers: list[Any] = []
    revision = 0
    for batch in track(batches, transient=True) if on_terminal() and len(batches) > 1 else batches:
        try:
            answer = _submit_batch(client, batch)
        except TaskquorumError:
            if answers:
                again = f"the same command with --idempotency-key {key} submits the rest, and nothing twice"
                say(f"{len(answers)} of {len(items)} were submitted: {again}")
            raise
        answers += answer["items"]
        revision = answer["revision"]
    return {"items": answers, "revision": revision}


def _submit_batch(client: Client, batch: Sequence[Item]) -> Mapping[str, Any]:
    body = b"\n".join(item.text for item in batch)
    for _ in range(ATTEMPTS - 1):
        try:
            return client.submit_raw(body, "application/x-ndjson")
        except ServerUnreachableError:
            continue  # Its items are known by their keys if they arrived.
    return client.submit_raw(body, "application/x-ndjson")


def _under(item: bytes, key: str) -> bytes:
    """The item with an idempotency key. One of its own counts, as of two members the last does."""
    opened = _OPENED.match(item)
    return item if opened is None else b'{"idempotency_key":%b,%b' % (orjson.dumps(key), item[opened.end() :])


def _explain(found: Sequence[tuple[Item, Mapping[str, Any]]]) -> int:
    """Says what was refused and what is likely to go wrong; how many were refused."""
    refused = [(item, one["error"]) for item, one in found if "error" in one]
    for item, error in refused[:SAID_MAX]:
        at = error.get("field", "").split("/", 2)[2:]  # Behind the item's position in its batch.
        say(f"{item.place} was refused: {error['code']}{' at /' + at[0] if at else ''}: {error['detail']}")
    if len(refused) > SAID_MAX:
        say(f"{len(refused)} were refused in all")
    for line in warned((_types(item.text), one["warnings"]) for item, one in found if one.get("warnings"))[:SAID_MAX]:
        say(line)
    return len(refused)


def _types(text: bytes) -> list[str]:
    """The task types of a task or graph that was taken, in the order of its tasks; "" for one that is written in another way."""
    spec = orjson.loads(text.removeprefix(codecs.BOM_UTF8))
    return [task.get("task_type", "") for task in spec.get("tasks", [spec])]


def _row(one: Mapping[str, Any]) -> Sequence[Any]:
    if "error" in one:
        return one["error"].get("code"), "refused", one["error"].get("detail")
    return one["id"], one.get("status"), len(one.get("tasks", ())) or None
