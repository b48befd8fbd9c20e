"""Commands for the replicated state machine, one class for each that Python proposes.

`codec::command` in Rust documents their effects and fields; names and defaults are the same (`codec::json` reads them). They stay
objects until `encode`, so that all code between a handler and the node reads attributes. Users' JSON is `Raw`: it reaches the log
byte for byte.

`rust/codec/testdata/commands.json` has one of each with all its fields, and keeps both sides equal.
"""

from __future__ import annotations

from typing import Final

import msgspec

from taskquorum_server.node.commands.command import Command as Command
from taskquorum_server.node.commands.command import Part as Part

# Every command is a name of this package. The order is that of `commands.json`.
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
_HEADS: Final = {kind: b'{"%b":' % kind.NAME.encode() for kind in Command.__subclasses__()}


def encode(command: Command) -> bytes:
    """The command as `Native.propose` takes it."""
    return b"%b%b}" % (_HEADS[type(command)], _encode(command))
