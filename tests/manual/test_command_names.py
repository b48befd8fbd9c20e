"""Every `taskquorum` command and option that the manual names exists in the real command line."""

import re

import pytest
import typer

from taskquorum.cli.application import app
from taskquorum.cli.help import walk
from tests.manual.pages import ROOT

COMMANDS = dict(walk(typer.main.get_command(app)))
PAGES = [ROOT / "README.md", ROOT / "CHANGELOG.md", *sorted((ROOT / "docs").rglob("*.md"))]
FENCED = re.compile(r"^```(\w*)[^\n]*\n(.*?)^```$", re.MULTILINE | re.DOTALL)
OPTION = re.compile(r"--[a-z][a-z0-9-]*")
OTHER_PROGRAMS = {
    "--config-settings", "--foreground", "--init", "--no-healthcheck", "--profile", "--reuse-values", "--set", "--stop-timeout",
    "--volumes", "--max-old-space-size", "--edit",
}  # fmt: skip
"""Options that the manual names on their own, and that belong to other programs."""


def options_of(command):
    return {name: parameter for parameter in command.params for name in (*parameter.opts, *parameter.secondary_opts)}


def unknown_word(line):
    """Returns the first word after `taskquorum` that should be a command or an option, but is not."""
    command, words = COMMANDS[""], iter(line.split())
    for word in words:
        if word in ("--", "--help"):
            break
        if option := OPTION.match(word):
            if (parameter := options_of(command).get(option[0])) is None:
                return option[0]
            if not parameter.is_flag and "=" not in word:
                next(words, None)
        elif hasattr(command, "commands"):
            if not word[0].islower():  # A placeholder, such as COMMAND.
                break
            if (command := command.commands.get(word)) is None:
                return word
    return None


def mistakes(text, *, lone_options=True):
    scripts = [code.replace("\\\n", " ") for language, code in FENCED.findall(text) if language in ("sh", "ini")]
    spans = [span.replace("\n", " ") for span in re.findall(r"`([^`]+)`", FENCED.sub("", text))]
    # Prose often leaves out the program's name, as in `blob download`.
    groups = tuple(f"{path} " if hasattr(command, "commands") else f"{path} --" for path, command in COMMANDS.items() if path)
    spans = [f"taskquorum {span}" if span.startswith(groups) else span for span in spans]
    call = re.compile(r"(?:^\s*|[|&;(]\s*|bin/|=\S+ +|-- |-m )taskquorum ([^|&;#<>)\n]*)", re.MULTILINE)
    lines = [line for code in (*scripts, *spans) for line in call.findall(re.sub(r"'[^'\n]*'", "X", code))]
    found = [f"{word} in `taskquorum {line.strip()}`" for line in lines if (word := unknown_word(line))]
    if lone_options:
        known = {"--help", *OTHER_PROGRAMS, *(name for command in COMMANDS.values() for name in options_of(command))}
        found += [option[0] for span in spans if (option := OPTION.match(span)) and option[0] not in known]
    return found


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.relative_to(ROOT).as_posix())
def test_commands_and_options_exist(page):
    describes_test_tools = page.parent.name == "internals" or page.name == "performance.md"
    assert mistakes(page.read_text(), lone_options=not describes_test_tools) == []


@pytest.mark.parametrize(
    ("text", "word"),
    [
        ("Use `taskquorum blob get`.", "get"),
        ("Use `blob\nget ID`.", "get"),
        ("Pass `--data-directory`.", "--data-directory"),
        ("```sh\necho 1 | taskquorum --server URL submit - \\\n  --children\n```", "--children"),
    ],
)
def test_a_wrong_name_is_reported(text, word):
    assert [found.split()[0] for found in mistakes(text)] == [word]
