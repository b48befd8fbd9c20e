"""Compares the Python encoding of each command, with every field set, with a golden file.

`rust/codec/tests/all/commands_json.rs` reads the same file, so a change on either side fails a test. Run `UPDATE=1 pytest
tests/server/test_commands.py` to rewrite the file. The Rust test then shows what the state machine would receive.
"""

import ast
import json
import os
import re
from pathlib import Path
from typing import Any

import msgspec
from msgspec import inspect

from taskquorum_server.node import commands as cmd

GOLDEN = Path(__file__).parents[2] / "rust" / "codec" / "testdata" / "commands.json"
TASK = "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506"
IDS = dict.fromkeys(("id", "task_id", "parent_id", "winner", "fork_id", "writer", "sender"), TASK) | {"dependencies": [TASK]}
NAMED = {
    "on_dependency_failure": "skip", "comparison": "gt", "kind": "schedule", "overlap": "queue", "role": "observer",
    "loser": "rollback", "matter": "writes", "unwanted": "fail", "order": "priority", "body_hash": "0f" * 16,
    "process": "1f" * 16, "request": "2f" * 16, "condition": cmd.KeyCondition(revision=7), "value": msgspec.Raw(b'{"a": 1}'),
    "rule": {"prefer": "newest", "loser": "cancel"}, "state": "failed", "copy": "in_bucket", "when_busy": "interrupt",
    "decision": "suspend",
}  # fmt: skip
"""Sample values for fields that accept only certain values or need a specific format."""
POLICIES = {cmd.Join: "quorum", cmd.AcquireLock: "wound"}
CHOSEN_IDS = (
    cmd.GrantLease,
    cmd.RenewLease,
    cmd.RevokeLease,
    cmd.PutBudget,
    cmd.DeleteBudget,
    cmd.AnswerBudget,
    cmd.ResetBudget,
    cmd.DeleteTask,
    cmd.DeleteConversation,
    cmd.UpdateConversation,
    cmd.StepRecord,
    cmd.BeginStep,
    cmd.ReportBlob,
    cmd.PutQuota,
    cmd.DeleteQuota,
    cmd.Gang,
)


def sample(kind: type[msgspec.Struct]) -> Any:
    """Returns an instance of the struct with a distinct value in every field."""
    if kind is cmd.TxnStep:
        return cmd.step_of(cmd.GetKey("t", "k"))
    if kind is cmd.TxnSubject:
        return cmd.TxnSubject(task=TASK)
    info = inspect.type_info(kind)
    assert isinstance(info, inspect.StructType)
    return kind(**{field.name: value(kind, field.name, field.type, at) for at, field in enumerate(info.fields, 1)})


def value(kind: type[msgspec.Struct], name: str, wanted: inspect.Type, at: int) -> Any:
    if name == "policy":
        return POLICIES[kind]
    if (kind, name) == (cmd.Entry, "kind"):
        return "effect"
    if (kind, name) == (cmd.AcquireLock, "keep"):
        return "waits"
    if name in IDS and not (name == "id" and kind in CHOSEN_IDS):
        return IDS[name]
    if name in NAMED:
        return NAMED[name]
    match wanted:
        case inspect.UnionType():
            return value(kind, name, next(one for one in wanted.types if not isinstance(one, inspect.NoneType)), at)
        case inspect.StructType():
            return sample(wanted.cls)
        case inspect.CollectionType():
            return [value(kind, f"{name} item", wanted.item_type, at)]
        case inspect.DictType():
            return {f"{name}": value(kind, f"{name} item", wanted.value_type, at)}
        case inspect.BoolType():
            return True
        case inspect.IntType():
            return at
        case inspect.RawType():
            return msgspec.Raw(b'{"a": 1}')
        case _:
            return f"{name} {at}"


def samples() -> list[cmd.Command]:
    found = [sample(kind) for kind in cmd.Command.__subclasses__() if kind is not cmd.GetKey]
    [transaction] = [command for command in found if isinstance(command, cmd.Txn)]
    by_name = {kind.NAME: kind for kind in cmd.Command.__subclasses__()}
    transaction.then = [cmd.step_of(sample(by_name[name])) for name in cmd.TxnStep.__struct_fields__]
    transaction.conditions = [
        cmd.TxnCondition(cmd.TxnSubject(**{name: TASK}), "revision", comparison, msgspec.Raw(b"7"))
        for name, comparison in zip(cmd.TxnSubject.__struct_fields__, ("eq", "ne", "lt", "gt"), strict=True)
    ]
    return found


def test_commands_are_written_as_the_state_machine_reads_them() -> None:
    text = b"[\n" + b",\n".join(map(cmd.encode, samples())) + b"\n]\n"
    if "UPDATE" in os.environ:
        GOLDEN.write_bytes(text)
    assert json.loads(text) == json.loads(GOLDEN.read_bytes())


def test_fields_at_their_default_are_left_out() -> None:
    plain = cmd.Submit("t", [cmd.TaskSpec(TASK, "echo", msgspec.Raw(b"1"), cmd.RetryPolicy(3))])
    task = {"id": TASK, "task_type": "echo", "payload": 1, "retry": {"max_attempts": 3}}
    assert json.loads(cmd.encode(plain)) == {"submit": {"tenant": "t", "tasks": [task]}}


def test_optional_fields_are_passed_by_name() -> None:
    """The order of optional fields follows the Rust types, so a new field would shift a positional argument."""
    for file in Path(cmd.__file__).parents[2].rglob("*.py"):
        for call in ast.walk(ast.parse(file.read_text())):
            if isinstance(call, ast.Call) and (name := re.fullmatch(r"cmd\.([A-Z]\w+)", ast.unparse(call.func))):
                required = [field for field in msgspec.structs.fields(getattr(cmd, name[1])) if field.required]
                assert len(call.args) <= len(required), f"{file}:{call.lineno}"
