"""Defines a class for each state machine command that Python proposes.

The Rust module `codec::command` documents their fields and effects. Names and defaults are the same on both sides, and
`codec::json` parses them. Commands remain objects until `encode`, so that code between a handler and the node can read their
attributes. User-supplied JSON is `Raw`, and reaches the log unchanged.

`rust/codec/testdata/commands.json` has an example of every command with all fields, which tests use to keep both sides in sync.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from taskquorum_server.node.commands.command import Command as Command
from taskquorum_server.node.commands.command import LazyCommands as LazyCommands
from taskquorum_server.node.commands.command import Part as Part

# Re-export all commands, in the order of `commands.json`.
# ruff: noqa: F403
# isort: off
from taskquorum_server.node.commands.tasks import *
from taskquorum_server.node.commands.agents import *
from taskquorum_server.node.commands.human_input import *
from taskquorum_server.node.commands.shared_state import *
from taskquorum_server.node.commands.transactions import *
from taskquorum_server.node.commands.cluster import *
from taskquorum_server.node.commands.steps import *
from taskquorum_server.node.commands.blobs import *
# isort: on

_encode: Final = msgspec.json.Encoder().encode


def encode(command: Command) -> bytes:
    """Encodes a command as one item of the JSON array that `Native.propose` expects."""
    return encode_all((command,))


def encode_all(commands: Iterable[Command]) -> bytes:
    """Encodes commands as comma-separated items of that array."""
    return _encode([{command.NAME: command} for command in commands])[1:-1]
