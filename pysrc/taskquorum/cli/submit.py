"""The `taskquorum submit` command, which submits a task, a graph or a file with many of them.

A file with many items is sent in batches, and each item gets its own idempotency key. A batch or the whole file can therefore be
sent again after a failure without creating duplicates.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Annotated, Any, Final, NamedTuple

import orjson
import typer

from taskquorum.cli.files import read_max_cost, read_text
from taskquorum.cli.graphs import print_plan
from taskquorum.cli.outcomes import print_outcomes, say_outcomes
from taskquorum.cli.output import SERVER, JsonOption, ServerOption, on_terminal, print_json, print_rows, say
from taskquorum.cli.tasks import follow, print_tasks
from taskquorum.client.sync_client import Client
from taskquorum.client.task import warned
from taskquorum.common.ids import uuid7
from taskquorum.common.json_values import decode, encode
from taskquorum.common.protocol import BATCH_BODY_BYTES_MAX, BATCH_ITEMS_MAX
from taskquorum.errors import ServerUnreachableError, TaskquorumError

ATTEMPTS: Final = 3
"""Number of times a batch is sent if it gets no response."""
SAID_MAX: Final = 20
"""Maximum number of rejected items, and of warnings, that are printed individually."""
_OPENED: Final = re.compile(rb"\s*\{(?=\s*\")")


class Item(NamedTuple):
    """One task or graph from a file, with its position in the file for error messages."""

    place: str
    text: bytes


def register(app: typer.Typer) -> None:
    """Adds the command to the application."""
    app.command()(submit)


def submit(
    file: Annotated[
        str,
        typer.Argument(
            metavar="FILE|-|TYPE",
            help="A JSON file with a task, a graph, an array of them, or one per line. Use - for standard input. "
            "With DATA, the type of one task.",
        ),
    ],
    data: Annotated[str | None, typer.Argument(metavar="[DATA]", help="The data of one task, as JSON.")] = None,
    wait: Annotated[
        bool, typer.Option(help="Wait for the tasks to finish, and show the outcome. Exit with 1 unless all of them completed.")
    ] = False,
    key: Annotated[
        str | None, typer.Option("--idempotency-key", help="Submitting again with the same key creates no duplicates.")
    ] = None,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show the estimated duration and cost without submitting anything.")
    ] = False,
    max_cost: Annotated[
        list[str] | None,
        typer.Option(
            metavar="AMOUNT|UNIT=N",
            help="Limit what each task may spend together with its children, as in '0.50 USD' or tokens=5000. Can be repeated. "
            "A max_cost in the file takes precedence.",
        ),
    ] = None,
    session: Annotated[
        str | None, typer.Option(metavar="NAME", help="Make each task a turn of this session, unless the file names one.")
    ] = None,
    session_title: Annotated[str | None, typer.Option(metavar="TEXT", help="The title of a session that is new.")] = None,
    when_busy: Annotated[
        str | None,
        typer.Option(
            metavar="POLICY", help="What to do if the session has an unfinished turn: queue, reject, interrupt or replace."
        ),
    ] = None,
    reuse: Annotated[
        str | None,
        typer.Option(metavar="VERSION", help="Let each single task take the result of an equal one, unless the file sets reuse."),
    ] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Submit a task with its type and data, or tasks from a JSON file or from standard input."""
    text = read_text(file) if data is None else _one_task(file, data)
    defaults = {
        "max_cost": read_max_cost(max_cost or ()) or None,
        "session": session,
        "when_busy": when_busy,
        "session_title": session_title,
        "reuse": reuse,
    }
    with Client(server) as client:
        if dry_run:
            print_plan(client.plan(text), json)
            return
        items = split(text)
        for name, value in defaults.items():
            if value is not None and items is None:
                text = _with_default(text, name, value)
            elif value is not None and items is not None:
                items = [Item(item.place, _with_default(item.text, name, value)) for item in items]
        if key:
            _check_same_form(client, items[0].text if items else text, key, is_list=bool(items))
        if items is None:
            answer = client.submit_raw(text, "application/json", key)
            found = [(Item("", text), answer)]
        else:
            if key:
                _check_unedited(client, items, key)
            answer = _submit_all(client, items, key or uuid7())
            found = list(zip(items, answer["items"], strict=True))
        failed = _explain(found)
        if wait:
            ids = [str(one["id"]) for _, one in found if "id" in one and one.get("status") != "deleted"]
            failed += sum(one.get("status") == "deleted" for _, one in found)
            ended = [follow(client, ids[0], quiet=json)] if len(ids) == 1 else client.wait_many(ids)
            if on_terminal() and not json:
                print_outcomes(ended)
            else:
                print_tasks([state.raw for state in ended], json)
                if not json:
                    say_outcomes(ended)
            failed += sum(not state.succeeded for state in ended)
        elif json:
            print_json(answer)
        else:
            print_rows(("id", "status", "tasks"), [_row(one) for _, one in found])
    if failed:
        raise typer.Exit(1)


def split(text: bytes) -> list[Item] | None:
    """Splits a JSON array or NDJSON into items. Returns None for a single or invalid document, which is sent as it is."""
    if text.lstrip()[:1] == b"[":
        import msgspec  # Imported here because only arrays need it.

        try:
            items = msgspec.json.decode(text, type=list[msgspec.Raw])
        except msgspec.DecodeError:
            return None
        # An item can be joined into one line, because a line break in JSON is always whitespace and never part of a string.
        return [Item(f"item {at}", b" ".join(bytes(item).splitlines())) for at, item in enumerate(items, 1)] or None
    lines = [Item(f"line {at}", line) for at, line in enumerate(text.splitlines(), 1) if line.strip()]
    return lines if len(lines) > 1 and any(_is_whole(line.text) for line in lines[:2]) and not _is_whole(text) else None


def _is_whole(line: bytes) -> bool:
    """Returns whether a line is a complete JSON object, which indicates that the file is NDJSON."""
    try:
        return isinstance(orjson.loads(line), dict)
    except orjson.JSONDecodeError:
        return False


def _batches(items: Sequence[Item]) -> list[list[Item]]:
    """Groups the items into batches that each fit into one request. Raises ValueError if a single item is too large."""
    batches: list[list[Item]] = [[]]
    room = BATCH_BODY_BYTES_MAX
    for item in items:
        size = len(item.text) + 1
        if size > BATCH_BODY_BYTES_MAX:
            raise ValueError(
                f"{item.place} has {size} bytes, but a request can have at most {BATCH_BODY_BYTES_MAX}. Split it, or move "
                "its large data into a blob"
            )
        if len(batches[-1]) == BATCH_ITEMS_MAX or size > room:
            batches.append([])
            room = BATCH_BODY_BYTES_MAX
        batches[-1].append(item)
        room -= size
    return batches


def _probe(item: Item, key: str) -> Item | None:
    """Returns a task with an unknown dependency. It is always rejected, and the reason shows whether its key is in use."""
    if not _is_whole(item.text) or "idempotency_key" in (spec := orjson.loads(item.text)):
        return None
    probe = {"task_type": "probe", "dependencies": [uuid7()], "idempotency_key": key}
    return Item(item.place, orjson.dumps(probe | {name: spec[name] for name in spec.keys() & {"tenant"}}))


def _mismatched(client: Client, sent: Sequence[Item]) -> list[str]:
    answers = [one for batch in _batches(sent) if batch for one in _submit_batch(client, batch)["items"]]
    return [
        item.place for item, one in zip(sent, answers, strict=True) if one.get("error", {}).get("code") == "idempotency_mismatch"
    ]


def _check_same_form(client: Client, first: bytes, key: str, *, is_list: bool) -> None:
    """Raises ValueError if a file has changed between one item and a list, whose first item has another key."""
    probes = [_probe(Item("a single item", first), key), _probe(Item("a list", first), f"{key}/1")]
    if _mismatched(client, list(filter(None, probes))) == [other := "a single item" if is_list else "a list"]:
        raise ValueError(
            f"nothing was submitted, because the key {key!r} was used for {other} before. Give the new items a new key"
        )


def _check_unedited(client: Client, items: Sequence[Item], key: str) -> None:
    """Raises ValueError if a position in the file was used for another item under this key. It creates nothing.

    An item's key is its position, so an inserted line would otherwise submit the last item a second time.
    """
    probes = [probe for at, item in enumerate(items, 1) if (probe := _probe(item, f"{key}/{at}"))]
    if used := set(_mismatched(client, probes[:BATCH_ITEMS_MAX])):
        used.update(_mismatched(client, probes[BATCH_ITEMS_MAX:]))
    if changed := _mismatched(client, [item for item in _with_keys(items, key) if item.place in used]):
        raise ValueError(
            f"nothing was submitted, because {changed[0]} differs from the file that had the key {key!r} before. Add new items "
            "at the end, or submit them under a new key"
        )


def _with_keys(items: Sequence[Item], key: str) -> list[Item]:
    return [Item(item.place, _with_default(item.text, "idempotency_key", f"{key}/{at}")) for at, item in enumerate(items, 1)]


def _submit_all(client: Client, items: Sequence[Item], key: str) -> Mapping[str, Any]:
    """Submits the items in batches, and returns the combined responses in the form of a single response."""
    batches = _batches(_with_keys(items, key))
    answers: list[Any] = []
    revision = 0
    for batch in _with_progress_bar(batches) if on_terminal() and len(batches) > 1 else batches:
        try:
            answer = _submit_batch(client, batch)
        except TaskquorumError:
            if answers:
                again = f"to submit the rest without duplicates, run the same command with --idempotency-key {key}"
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
            continue  # Retrying is safe, because each item has an idempotency key.
    return client.submit_raw(body, "application/x-ndjson")


def _one_task(task_type: str, data: str) -> bytes:
    try:
        value = decode(data)
    except ValueError:
        raise ValueError(f"""DATA must be JSON, such as '{{"order": 5}}' or '"some text"', got {data!r:.100}""") from None
    return encode({"task_type": task_type, "task_data": value}, "the task")


def _with_default(item: bytes, field: str, value: Any) -> bytes:
    """Returns the item with a field added at the front. If the item already has that field, its own value comes later and wins.

    An item that is not JSON is sent unchanged, so that the column in the server's error matches the file.
    """
    opened = _OPENED.match(item) if _is_whole(item) else None
    return item if opened is None else b'{"%b":%b,%b' % (field.encode(), orjson.dumps(value), item[opened.end() :])


def _explain(found: Sequence[tuple[Item, Mapping[str, Any]]]) -> int:
    """Prints the rejected items and the server's warnings, and returns the number of rejected items."""
    refused = [(item, one["error"]) for item, one in found if "error" in one]
    for item, error in refused[:SAID_MAX]:
        at = error.get("field", "").split("/", 2)[2:]  # Drops the item's index in the batch from the JSON pointer.
        say(f"{item.place} was rejected: {error['code']}{' at /' + at[0] if at else ''}: {error['detail']}")
    if len(refused) > SAID_MAX:
        say(f"{len(refused)} items were rejected in total, of which the first {SAID_MAX} are shown")
    if deleted := sum(one.get("status") == "deleted" for _, one in found):
        say(f"not submitted again, because the idempotency key belongs to a deleted task: {deleted:,} of {len(found):,}")
    for line in warned((_types(item.text), one["warnings"]) for item, one in found if one.get("warnings"))[:SAID_MAX]:
        say(line)
    return len(refused)


def _types(text: bytes) -> list[str]:
    """Returns the task types in an accepted task or graph, in order. A task without `task_type` gives an empty string."""
    spec = orjson.loads(text.removeprefix(codecs.BOM_UTF8))
    return [task.get("task_type", "") for task in spec.get("tasks", [spec])]


def _row(one: Mapping[str, Any]) -> Sequence[Any]:
    if "error" in one:
        return one["error"].get("code"), "refused", one["error"].get("detail")
    return one["id"], one.get("status"), len(one.get("tasks", ())) or None


def _with_progress_bar[T](items: Sequence[T]) -> Iterable[T]:
    from rich.progress import track

    return track(items, transient=True)
