"""Checks what a user's type checker knows about the client's responses."""

import re
import subprocess
import sys
import typing
from collections.abc import Mapping
from pathlib import Path

import pytest

from taskquorum import Client, Page, TaskState
from tools import response_types

ROOT = Path(__file__).resolve().parents[2]
TYPED = {
    "call_model(prompt):": "call_model(prompt: str) -> str:",
    "(ctx, complaint):": "(ctx: Context, complaint: str) -> str | None:",
    "(ctx, file):": "(ctx: Context, file: str) -> str:",
    "(ctx, data):": "(ctx: Context, data: None) -> str:",
    "import Agent": "import Agent, Context",
}
# With --strict, mypy reports a `type: ignore` that is not needed, so each one asserts an error.
SAMPLE = """
from collections.abc import Mapping
from typing import Any

from taskquorum import AsyncClient, Client, Page, responses

def keys(client: Client) -> responses.Question:
    number: int = client.inbox()["questions"][0]["task_id"]  # type: ignore[assignment]
    client.inbox()["questions"][0]["question"]["promt"]  # type: ignore[typeddict-item]
    client.events("id")[0]["typ"]  # type: ignore[typeddict-item]
    client.list().items[0]["error"]["cod"]  # type: ignore[typeddict-item]
    client.inbox()["qestions"]  # type: ignore[typeddict-item]
    client.list().items[0]["stauts"]  # type: ignore[typeddict-item]
    client.get("id").questions[0]["promt"]  # type: ignore[typeddict-item]
    return client.get("id").questions[0]

async def earlier_annotations(client: AsyncClient) -> tuple[Mapping[str, Any], Page]:
    return await client.budget("team"), await client.list()

def post(text: str) -> None: ...

def values_that_the_program_knows_to_be_set(client: Client) -> None:
    for item in client.inbox()["questions"]:
        post(item["question"]["prompt"])
    for task in client.list(status="failed").items:
        post(task["error"]["message"] + task["completed_at"])

def lists_of_mappings(client: Client) -> list[list[Mapping[str, Any]]]:
    events: list[Mapping[str, Any]] = client.events("id")
    events.sort(key=lambda event: event["at"])
    return [events, client.inbox()["questions"], client.cluster_status()["nodes"]]

def lists_of_our_types(client: Client) -> tuple[list[responses.TimelineEvent], list[responses.InboxQuestion]]:
    return client.events("id"), client.inbox()["questions"]
"""


def test_the_generated_types_are_current():
    assert response_types.TARGET.read_text() == response_types.generate(), "run `make reference`"


def test_annotations_are_plain_mappings_at_run_time():
    assert typing.get_type_hints(Client.inbox)["return"] == typing.get_type_hints(TaskState)["raw"] == Mapping[str, typing.Any]


def test_a_page_can_be_created_with_its_item_type():
    assert Page[dict]([{}], None, 1) == Page([{}], None, 1)


@pytest.mark.slow
def test_mypy_accepts_the_readme_and_reports_a_misspelt_key(tmp_path):
    readme = (ROOT / "README.md").read_text()
    for plain, typed in TYPED.items():
        readme = readme.replace(plain, typed)
    examples = re.findall(r"```python[^\n]*\n(.*?)```", readme, re.DOTALL)
    assert len(examples) >= 4
    for number, program in enumerate([SAMPLE, *examples]):
        (tmp_path / f"example_{number}.py").write_text(program)
    (tmp_path / "mypy.ini").write_text(f"[mypy]\nmypy_path = {ROOT / 'pysrc'}\nfollow_imports = silent\n")
    command = [sys.executable, "-m", "mypy", "--strict", "."]
    checked = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=110, check=False)
    assert checked.returncode == 0, checked.stdout + checked.stderr
