"""Tests `taskquorum submit FILE` with different encodings and line endings, and with files that contain many tasks."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from taskquorum.cli.application import app
from taskquorum.cli.submit import split

from .fake import Api
from .fake_native import COMPLETED

LINES = '{"task_type":"echo","task_data":{"text":"Grüße"}}\n{"task_type":"sleep"}\n'
GRAPH = '{\n  "tasks": [\n    {"task_type": "echo", "name": "é"}\n  ]\n}\n'


async def run(api: Api, *arguments: str, stdin: bytes = b"") -> tuple[int, str, str]:
    """Runs a command and returns its exit code, stdout and stderr. Uses a thread, because a process is slow to start."""
    environment = {"TASKQUORUM_SERVER": f"http://127.0.0.1:{api.port}"}
    done = await asyncio.to_thread(CliRunner().invoke, app, arguments, input=stdin, env=environment)
    failure = "" if done.exception is None or isinstance(done.exception, SystemExit) else str(done.exception)
    return done.exit_code, done.stdout, done.stderr + failure


def submitted(api: Api) -> list[tuple[Any, ...]]:
    """Returns the type, name and data of each task that was proposed since the last call."""
    tasks = [task for name, fields in api.native.proposed if name == "submit" for task in fields["tasks"]]
    api.native.proposed.clear()
    return [(task["task_type"], task.get("name"), task["payload"]) for task in tasks]


SAVED = {
    "byte order mark": lambda text: b"\xef\xbb\xbf" + text.encode(),
    "CRLF": lambda text: text.replace("\n", "\r\n").encode(),
    "CR": lambda text: text.replace("\n", "\r").encode(),
    "UTF-16, as PowerShell's > writes": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "empty rows": lambda text: ("\n\n" + text + " \n\t\n").encode(),
    "no last line end": lambda text: text.rstrip().encode(),
}


@pytest.mark.parametrize("text", [LINES, GRAPH], ids=["lines", "graph"])
async def test_a_file_means_the_same_however_it_is_saved(api: Api, tmp_path: Path, text: str) -> None:
    file = tmp_path / "tasks.json"
    file.write_text(text, encoding="utf-8", newline="")
    code, _, err = await run(api, "submit", str(file))
    clean = submitted(api)
    assert (code, err, len(clean)) == (0, "", 2)
    for how, save in SAVED.items():
        file.write_bytes(save(text))
        code, _, err = await run(api, "submit", str(file))
        assert (code, err, submitted(api)) == (0, "", clean), how


@pytest.mark.parametrize(
    ("raw", "said"),
    [
        ('{"task_type": "é"}'.encode("cp1252"), "column 16: the byte 0xE9 is not UTF-8: save the file as UTF-8"),
        (b'{"task_type": "a",}', "trailing comma"),
        (b"{'task_type': 'a'}", "column 2"),
        ('{"task_type": "a"}'.encode("utf-16-le"), "null characters: save the file as UTF-8"),
        (b'{"task_type": "a", "task_data": NaN}', "column 33"),
        (b'{"type": "a"}', "Did you mean 'task_type'?"),
        (b'{"task_data": 1}', "'task_type' is missing"),
        (b'{"task_type": 7}', "at /task_type"),
        (b"", "the request body is missing"),
    ],
)
async def test_unreadable_input_is_rejected_with_its_location(api: Api, raw: bytes, said: str) -> None:
    code, out, err = await run(api, "submit", "-", stdin=raw)
    assert (code, out, submitted(api)) == (1, "", [])
    assert said in err


async def test_rejected_lines_are_reported_even_with_wait(api: Api) -> None:
    def decide(name: str, fields: dict[str, Any]) -> dict[str, Any]:
        api.native.put_task(fields["tasks"][0]["id"], COMPLETED)
        return {}

    api.native.decide = decide
    api.native.kinds["ecko"] = {"agents": 0, "at_once": 0, "runs": []}
    lines = b'{"task_type":"ecko"}\n\n{"task_type":"t","task_data":{"a":1e400}}\n{"task_type":"t"},\n'
    code, out, err = await run(api, "submit", "-", "--wait", stdin=lines)
    assert (code, out.count("completed")) == (1, 1)
    assert "no running agent can run this task (ecko)" in err
    assert "line 3 was rejected: number_out_of_range at /task_data/a: the number 1e400" in err
    assert "line 4 was rejected: malformed_json" in err


async def test_a_task_type_without_an_agent_is_reported_once(api: Api) -> None:
    api.native.kinds["ecko"] = {"agents": 0, "at_once": 0, "runs": []}
    graph = json.dumps({"tasks": [{"task_type": "ecko", "name": f"t{at}"} for at in range(3)]}).encode()
    for text in (graph, graph + b"\n" + graph):
        _, _, err = await run(api, "submit", "-", stdin=text)
        assert err == (
            "no running agent can run t0 (ecko). Start an agent that handles this type and meets its requirements "
            "(this also applies to other tasks of this type)\n"
        )


async def test_many_tasks_are_sent_in_batches_with_stable_idempotency_keys(api: Api) -> None:
    """Each of 2,500 lines gets the same derived idempotency key on every run, unless it has a key of its own."""
    lines = [{"task_type": "t", "task_data": number} for number in range(2500)]
    lines[7]["idempotency_key"] = "own"
    text = "\n".join(map(json.dumps, lines)).encode()
    for _ in range(2):
        code, out, _ = await run(api, "submit", "-", "--json", "--idempotency-key", "k", stdin=text)
        # The check for an edited file comes first. A real node rejects its tasks, because their dependency is unknown.
        proposed = [fields for _, fields in api.native.proposed if not fields["tasks"][0].get("dependencies")]
        api.native.proposed.clear()
        assert (code, len(json.loads(out)["items"])) == (0, 2500)
        assert [fields["tasks"][0]["payload"] for fields in proposed] == list(range(2500))
        assert [fields["idempotency_key"] for fields in proposed[6:9]] == ["k/7", "own", "k/9"]


def test_the_file_format_is_detected_from_its_content() -> None:
    assert split(b'{"task_type": "a"}') is None
    assert split(b'{\n"task_type": "a"}\n') is None
    assert split(b'[{"task_type":\n"a"}]') == [("item 1", b'{"task_type": "a"}')]
    assert split(b'{"task_type": "a"}\n{"task') == [("line 1", b'{"task_type": "a"}'), ("line 2", b'{"task')]
    assert split(b'nonsense\n{"task_type": "a"}') is not None
    assert split(b'{"tasks": [\n{"task_type": "a"}\n]}') is None
