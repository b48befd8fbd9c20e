"""Reads the commands and settings of a recipe from the operator's manual."""

import re

from tests.support.checkout import ROOT

_HEADING = re.compile(r"^#{2,} (.+)\n", re.MULTILINE)
_COMMAND = re.compile(r"^ *(taskquorum .+)$|`(taskquorum [^`]+)`", re.MULTILINE)
_SETTING = re.compile(r"^(TASKQUORUM_\w+)=(.+)$", re.MULTILINE)


def section(page: str, heading: str) -> str:
    """Returns the text between a heading of a page in docs/operations and the next heading of any level."""
    _, *parts = _HEADING.split((ROOT / "docs/operations" / page).read_text(encoding="utf-8"))
    return dict(zip(parts[::2], parts[1::2], strict=True))[heading]


def commands(page: str, heading: str) -> list[str]:
    """Returns the `taskquorum` commands of a section in order, from both its code blocks and its sentences."""
    text = section(page, heading).replace("\\\n", "")
    return [" ".join((in_block or in_sentence).split()) for in_block, in_sentence in _COMMAND.findall(text)]


def node_settings() -> dict[str, str]:
    """Returns the variables of the manual's environment file for `node-1`."""
    return dict(_SETTING.findall(section("deploy.md", "Configure and start the nodes")))
