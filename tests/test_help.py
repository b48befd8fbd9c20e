"""Help texts are Rich markup, in which brackets are tags: every command must print its help, and whole."""

import re
from collections.abc import Iterator
from typing import Any

import pytest
import typer
from typer.testing import CliRunner

from taskquorum.cli.application import app


def commands(command: Any, words: tuple[str, ...] = ()) -> Iterator[Any]:
    yield pytest.param(words, command, id=" ".join(("taskquorum", *words)))
    for name, below in getattr(command, "commands", {}).items():
        yield from commands(below, (*words, name))


@pytest.mark.parametrize(("words", "command"), list(commands(typer.main.get_command(app))))
def test_help_is_printed_with_all_its_brackets(words: tuple[str, ...], command: Any) -> None:
    ended = CliRunner().invoke(app, [*words, "--help"], catch_exceptions=False)
    assert ended.exit_code == 0 and "Usage" in ended.output
    for text in (command.help, *(parameter.help for parameter in command.params if not parameter.hidden)):
        for opening in re.findall(r"\[[\w/]+", text or ""):
            assert opening in ended.output
