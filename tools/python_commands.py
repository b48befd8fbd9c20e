"""Generates the Python class of each command from its Rust type. With `--check`, it only reports whether the file is current.

The classes encode to the JSON that `codec::json` parses, so a field's Python type follows from its Rust type and deserializer.
"""

import re
import sys
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[1]
CODEC: Final = ROOT / "rust" / "codec" / "src"
TARGET: Final = ROOT / "pysrc" / "taskquorum_server" / "node" / "commands" / "generated.py"
HEADER: Final = '''"""The commands of `rust/codec/src/command`, which documents them. `make fix` generates this file."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from msgspec import Raw

from taskquorum_server.node.commands.command import CapabilityNeed, Command, Part
'''

ATTEMPT: Final = "task_id epoch agent_id"
REQUIRED: Final = {
    ATTEMPT: "Start ConfirmStop Progress Complete Suspend AwaitSteps", f"{ATTEMPT} tasks": "Expand", f"{ATTEMPT} cost": "Spend",
    f"{ATTEMPT} code message": "Fail", f"{ATTEMPT} generation steps": "RecordSteps", f"{ATTEMPT} generation id": "BeginStep",
    f"{ATTEMPT} generation steps tasks": "CallTasks", f"{ATTEMPT} generation checkpoint": "ForgetSteps",
    "task_id": "Cancel DeleteTask Reschedule Retry", "task_id round": "Bid", "task_id epoch value": "GiveInput",
    "task_id epoch decision": "AccountMemory", f"{ATTEMPT} generation step size first tasks": "CallMap",
    "task_id round room": "AdvanceMap",
    "task_id deadline_wall_us": "OfferDeadline", "task_id name value": "SignalTask", "task_id fork_id from_step": "Fork",
    "tenant id": (
        "DeleteConversation UpdateConversation RenewLease RevokeLease ResetBudget AnswerBudget DeleteBudget PutQuota DeleteQuota"
    ),
    "tenant": "Txn", "tenant tasks": "Submit", "tenant id ttl_ms": "GrantLease", "tenant id limits": "PutBudget",
    "tenant key": "DeleteKey GetKey", "tenant key value": "PutKey", "tenant name value": "SendSignal",
    "tenant by action": "Audit", "tenant name owner": "AcquireLock", "tenant name token": "RenewLock ReleaseLock",
    "tenant name asked": "LeaveLock", "tenant name revision due_wall_us next_wall_us": "FireSchedule",
    "tenant revision position winner": "ResolveConflict", "tenant sha256": "DeleteBlob", "tenant sha256 bytes": "BeginBlob",
    "tenant sha256 create_revision": "BlobId", "agent_id": "RegisterAgent LeaveAgent ResetAgent DrainAgent",
    "agent_id agent_epoch bids": "PlaceBids", "node_id": "DrainNode RemoveMember", "node_id address": "ReplaceMember",
    "node_id address role": "AddMember", "id task_type payload retry": "TaskSpec", "max_attempts": "RetryPolicy",
    "key max": "Concurrency", "id size": "Gang", "key per_minute": "RateLimit", "matter": "Negotiate", "session": "Turn",
    "value generation": "Replacement", "id": "StepRecord", "task_type": "TypeDefaults", "wall_us level text": "LogLine",
    "complete tasks": "Plan", "name": "StepId", "skip_ms": "SkipTime", "period timezone due_wall_us": "Renewal",
    "subject field comparison value": "TxnCondition", "id raft_id": "ReportBlob", "kind": "DeleteDocument",
    "kind value": "PutDocument", "code": "Warning", "least siblings spared": "BudgetShare", "code message wait_ms": "HandBack",
}  # fmt: skip
"""Each key lists required fields, and its value lists the classes that require them. All other fields are optional."""

SCALARS: Final = {"String": ("str", '""'), "bool": ("bool", "False")} | dict.fromkeys(("u32", "u64", "i32", "i64"), ("int", "0"))
DESERIALIZERS: Final = {
    "id": ("str", '""'), "hex": ("str", '""'), "document_kind": ("str", '""'), "ids": ("Sequence[str]", "[]"),
    "raw": ("Raw", "None"), "present_raw": ("Raw", "None"), "optional_raw": ("Raw", "None"), "raws": ("Sequence[Raw]", "[]"),
    "amounts": ("Mapping[str, int]", "{}"), "resources": ("Mapping[str, int]", "{}"), "key_reads": ("Mapping[str, int]", "{}"),
    "labels": ("Mapping[str, str]", "{}"), "needs": ("Mapping[str, CapabilityNeed]", "{}"), "rule": ("Any", "None"),
}  # fmt: skip
"""The Python type and default for each function of `codec::json`."""

_ITEM: Final = re.compile(r"^pub (struct|enum) (\w+) \{\n(.*?)^\}", re.MULTILINE | re.DOTALL)
_MEMBER: Final = re.compile(r"((?:^    (?:#\[|//).*\n)*)^    (?:pub (\w+): (.+)|(\w+)\((.+)\)),", re.MULTILINE)


def _snake_case(name: str) -> str:
    return re.sub(r"(?<!^)(?=[A-Z])", "_", name).lower()


class Generator:
    """Writes the classes that the commands need, each after the classes that it refers to."""

    def __init__(self) -> None:
        files = [CODEC / "command.rs", *sorted((CODEC / "command").glob("*.rs")), *sorted((CODEC / "row").glob("*.rs"))]
        found = [item for file in reversed(files) for item in _ITEM.findall(file.read_text(encoding="utf-8"))]
        self._items = {name: (kind, body) for kind, name, body in found}
        self._required = {name: fields.split() for fields, names in REQUIRED.items() for name in names.split()}
        self._commands = {rust: name for name, rust, _ in self._members("Body") + self._members("TxnStep")}
        self._classes: dict[str, str] = {}

    def text(self) -> str:
        for name in self._commands:
            self._add(name)
        return "\n\n".join([HEADER, *self._classes.values()])

    def _members(self, item: str) -> list[tuple[str, str, str]]:
        """Returns the JSON name, the Rust type and the attributes of each field or variant that JSON can set."""
        members = []
        for attributes, field, field_type, variant, variant_type in _MEMBER.findall(self._items[item][1]):
            if "serde(skip" not in attributes:
                renamed = re.search(r'serde\(rename = "(\w+)"', attributes)
                name = renamed[1] if renamed else field or _snake_case(variant)
                members.append((name, field_type or variant_type, attributes + variant_type))
        return members

    def _add(self, name: str) -> None:
        if name in self._classes:
            return
        fields = {member: self._python_type(rust, attributes) for member, rust, attributes in self._members(name)}
        if name == "PutDocument":
            fields["value"] = "Any", "None"  # The server passes this field as a Python object, not as raw JSON.
        lines = [f"class {name}({'Command' if name in self._commands else 'Part'}):"]
        lines += [f'    NAME = "{self._commands[name]}"'] if name in self._commands else []
        lines += [f"    {member}: {fields.pop(member)[0]}" for member in self._required.get(name, ())]
        for member, (python, default) in fields.items():
            # A class for an enum has one field for each variant, of which exactly one must be set.
            default = "None" if self._items[name][0] == "enum" else default
            lines.append(f"    {member}: {python}{' | None' if default == 'None' and python != 'Any' else ''} = {default}")
        self._classes[name] = "\n".join(lines) + "\n"

    def _python_type(self, rust: str, attributes: str) -> tuple[str, str]:
        """Returns the type and the default of a field."""
        if enum := re.search(r"json::named::<(?:\w+::)*(\w+), _>", attributes):
            first = re.findall(r"(\w+) = 0,", self._items[enum[1]][1])[0]
            return "str", f'"{_snake_case(first)}"'
        if deserializer := re.search(r'deserialize_with = "json::(\w+)"', attributes):
            return DESERIALIZERS[deserializer[1]]
        if wrapped := re.fullmatch(r"(Option|Box|Vec)<(.+)>", rust):
            inner = self._python_type(wrapped[2], "")[0]
            return (f"Sequence[{inner}]", "[]") if wrapped[1] == "Vec" else (inner, "None")
        if rust in SCALARS:
            return SCALARS[rust]
        # `TxnOperation` only wraps `TxnStep`, and both have the same JSON.
        name = rust.rpartition("::")[2].replace("TxnOperation", "TxnStep")
        self._add(name)
        return name, "None"


if __name__ == "__main__":
    code = Generator().text()
    if "--check" not in sys.argv[1:]:
        TARGET.write_text(code)
    elif TARGET.read_text() != code:
        sys.exit(f"{TARGET.relative_to(ROOT)} is out of date. Run `make fix` to regenerate it.")
