"""Makes docs/python.md from signatures and docstrings of what `taskquorum` exports: see `generated.py`."""

from __future__ import annotations

import ast
import inspect
import json
import re
import sys
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple, get_args, get_origin

from generated import linked, table, wrapped

import taskquorum
from taskquorum.agent.bidding import Call
from taskquorum.agent.config import AgentConfig, Counts
from taskquorum.agent.steps.calls import DurableCalls
from taskquorum.client.locks import Lock
from taskquorum.client.output import OutputChunk
from taskquorum.client.sync_client import SyncTransaction
from taskquorum.client.task import Page, Submitted, Value, WatchEvent

INTRODUCTION: Final = """# Python reference

What `from taskquorum import …` offers, with its signatures and docstrings. Guides: [agents](agents.md), [client](client.md),
[tasks](tasks.md). Names that end in `_s` are seconds, in `_ms` milliseconds.

{index}

## Client

`Client` is for plain functions, `AsyncClient` for those with an event loop. Both have the same calls: with an `AsyncClient`,
`await` them, and use `async for` and `async with`. `with Client() as client:` closes it at the end.
"""
EXCEPTIONS: Final = """
## Exceptions

A `ProblemError` is a refusal by the cluster; [errors.md](errors.md) explains each `code`. `retryable` says of every exception
whether the same call may succeed later.
"""
CALLS: Final = {
    "AsyncClient": "Tasks, agents and events",
    "BatchCalls": "Many tasks at once",
    "StateCalls": "Keys, leases and transactions",
    "BlobCalls": "Files and large values",
    "LockCalls": "Locks",
    "HumanInputCalls": "Questions, signals and bids",
    "BudgetCalls": "Budgets and quotas",
    "OperatorCalls": "Operation of the cluster",
}
"""Headings for the calls of a client, by the class of `AsyncClient` that has them."""
SECTIONS: Final = {
    "Tasks": (taskquorum.Task, taskquorum.Dag, taskquorum.TaskState, Submitted, OutputChunk, taskquorum.Blob),
    "Agents": (taskquorum.Agent, taskquorum.Context, taskquorum.Bid, Call, Counts),
    "Locks and keys": (Lock, taskquorum.Fence, SyncTransaction, Value, Page, WatchEvent),
}
"""The other classes: all that are exported, and what their calls return."""
FUNCTIONS: Final = (taskquorum.current, taskquorum.step)
FOR_THE_PACKAGE: Final = re.compile(r"\(the (?:agent|client) (?:reads|calls) this\)")
"""Marks members that programs have no use for."""
UNMARKED: Final = {"from_wire", "saved_checkpoint", "submit_raw", "to_wire", "validate"}
"""Such members that bear no mark."""
Function = ast.FunctionDef | ast.AsyncFunctionDef


class Member(NamedTuple):
    """A field, property or method."""

    name: str
    code: str
    text: str

    def entry(self) -> str:
        """An item of a list: the code, and below it what it does."""
        head = wrapped(f"`{self.code}`", "  ", first="- ")
        if not self.text:
            return head
        first, *more = (wrapped(linked(part), "  ") for part in self.text.split("\n\n"))
        return "\n\n".join([f"{head}\\\n{first}", *more])


class Source:
    """A class as its module has it."""

    def __init__(self, kind: type) -> None:
        tree = ast.parse(Path(inspect.getfile(kind)).read_text(encoding="utf-8"))
        self.node = next(one for one in tree.body if isinstance(one, ast.ClassDef) and one.name == kind.__name__)
        self.names: Mapping[str, Any] = vars(sys.modules[kind.__module__])
        self.text = ast.get_docstring(self.node) or ""
        self.functions = [one for one in self.node.body if isinstance(one, Function)]

    def constructor(self, name: str) -> Member | None:
        """As a call of the class."""
        for function in self.functions:
            if function.name == "__init__":
                return Member(name, f"{name}({self._arguments(function.args)})", ast.get_docstring(function) or "")
        return None

    def members(self) -> list[Member]:
        """What programs use, fields first."""
        found = [*self._fields(self.node.body), *(one for function in self.functions for one in self._from(function))]
        return [
            one
            for one in found
            if not one.name.startswith("_") and one.name not in UNMARKED and not FOR_THE_PACKAGE.search(one.text)
        ]

    def _from(self, function: Function) -> Iterator[Member]:
        decorators = {ast.unparse(one) for one in function.decorator_list}
        text = ast.get_docstring(function) or ""
        if function.name == "__init__":
            yield from (one for one in self._fields(function.body) if one.text)
        elif "property" in decorators:
            yield Member(function.name, f"{function.name}: {self._code(function.returns)}", text)
        elif "overload" not in decorators:
            returned = self._code(function.returns)
            code = f"{function.name}({self._arguments(function.args)})"
            yield Member(function.name, code if returned == "None" else f"{code} -> {returned}", text)

    def _fields(self, body: list[ast.stmt]) -> Iterator[Member]:
        """Annotated names, or attributes of `self`, with the text that follows them."""
        for one, after in zip(body, [*body[1:], ast.Pass()], strict=True):
            if not isinstance(one, ast.AnnAssign):
                continue
            text = after.value.value if isinstance(after, ast.Expr) and isinstance(after.value, ast.Constant) else ""
            name = one.target.attr if isinstance(one.target, ast.Attribute) else ast.unparse(one.target)
            default = "" if isinstance(one.target, ast.Attribute) or one.value is None else f" = {self._default(one.value)}"
            yield Member(name, f"{name}: {self._code(one.annotation)}{default}", inspect.cleandoc(str(text)))

    def _default(self, value: ast.expr) -> str:
        """Of a dataclass's field."""
        if isinstance(value, ast.Call):
            given = {item.arg: item.value for item in value.keywords}
            if "default_factory" in given:
                return {"dict": "{}", "list": "[]"}[ast.unparse(given["default_factory"])]
            value = given["default"]
        return self._code(value)

    def _arguments(self, given: ast.arguments) -> str:
        """Without `self`."""
        parts = []
        positional = [*given.posonlyargs, *given.args]
        defaults = [*[None] * (len(positional) - len(given.defaults)), *given.defaults]
        parts += [self._argument(one, default) for one, default in zip(positional, defaults, strict=True) if one.arg != "self"]
        if given.vararg is not None:
            parts.append(f"*{self._argument(given.vararg, None)}")
        elif given.kwonlyargs:
            parts.append("*")
        parts += [self._argument(one, default) for one, default in zip(given.kwonlyargs, given.kw_defaults, strict=True)]
        if given.kwarg is not None:
            parts.append(f"**{self._argument(given.kwarg, None)}")
        return ", ".join(parts)

    def _argument(self, one: ast.arg, default: ast.expr | None) -> str:
        return f"{one.arg}: {self._code(one.annotation)}" + ("" if default is None else f" = {self._code(default)}")

    def _code(self, node: ast.expr | None) -> str:
        """An expression, with the values of constants and `Literal` types in place of their names."""
        text = "None" if node is None else ast.unparse(node).replace("'", '"')
        return re.sub(r"\b[A-Z]\w+", self._value, text).replace("SyncTransaction", "Transaction")

    def _value(self, name: re.Match[str]) -> str:
        value = self.names.get(name[0])
        if get_origin(value) is Literal:
            return " | ".join(f'"{one}"' for one in get_args(value))
        return json.dumps(value) if name[0].isupper() and isinstance(value, str | int | float) else name[0]


def _calls() -> Iterator[str]:
    """The calls of a client as `Client` has them."""
    source = Source(taskquorum.Client)
    started = source.constructor("Client")
    assert started is not None
    more = source.text.partition("\n\n")[2]  # Before it stands what both have in common.
    yield Member("", started.code, f"{Source(taskquorum.AsyncClient).text}\n\n{more}").entry()
    members = {one.name: one for one in source.members()}
    owners = {one.__name__: vars(one) for one in taskquorum.AsyncClient.__mro__}
    for owner, heading in CALLS.items():
        yield f"\n### {heading}\n"
        yield from (members.pop(name).entry() for name in owners[owner] if name in members)
    assert not members, f"calls without a heading: {', '.join(members)}"


def _described(kind: type) -> Iterator[str]:
    """A class with all that it has."""
    source, name = Source(kind), kind.__name__.removeprefix("Sync")
    yield f"\n### {name}\n"
    yield "\n\n".join(wrapped(linked(part)) for part in source.text.split("\n\n")) + "\n"
    if kind in (taskquorum.Agent, taskquorum.Fence) and (started := source.constructor(name)):
        yield started.entry()
    members = source.members()
    if kind is taskquorum.Context:
        members += Source(DurableCalls).members()
    if kind is taskquorum.Agent:
        # Its arguments are the fields of its configuration, which explain them.
        arguments = [one for one in Source(AgentConfig).members() if one.text]
        yield "\n" + table(("argument", "meaning"), [(f"`{one.name}`", linked(one.text)) for one in arguments]) + "\n"
        members = [one for one in members if "(" in one.code]
    yield from (one.entry() for one in members)


def _function(function: Callable[..., Any]) -> str:
    """With the names of its arguments alone: its docstring explains them."""
    signature = inspect.signature(function)
    plain = [one.replace(annotation=one.empty) for one in signature.parameters.values()]
    code = f"{function.__name__}{signature.replace(parameters=plain, return_annotation=signature.empty)}"
    return Member(function.__name__, code, inspect.getdoc(function) or "").entry()


def _exceptions(kinds: list[type]) -> str:
    """Each below the one that it is a kind of."""
    ordered = sorted(kinds, key=lambda kind: [one.__name__ for one in reversed(kind.__mro__)])
    rows = ((f"`{kind.__name__}`", f"`{kind.__mro__[1].__name__}`", linked(kind.__doc__ or "")) for kind in ordered)
    return table(("exception", "is a", "means"), rows)


def page() -> str:
    """The page's text."""
    exported = {getattr(taskquorum, name) for name in taskquorum.__all__ if name != "__version__"}
    exported -= set(FUNCTIONS)
    exceptions = [kind for kind in exported if issubclass(kind, BaseException)]
    shown = {taskquorum.Client, taskquorum.AsyncClient, *exceptions, *(kind for kinds in SECTIONS.values() for kind in kinds)}
    assert exported <= shown, f"exported and in no section: {exported - shown}"
    headings = ["Client", *SECTIONS, "Exceptions"]
    index = " · ".join(f"[{heading}](#{heading.lower().replace(' ', '-')})" for heading in headings)
    parts = [INTRODUCTION.format(index=index), *_calls()]
    for heading, kinds in SECTIONS.items():
        parts.append(f"\n## {heading}")
        for kind in kinds:
            parts += _described(kind)
        if heading == "Agents":
            parts += ["\n### Functions\n", *map(_function, FUNCTIONS)]
    return "\n".join([*parts, EXCEPTIONS, _exceptions(exceptions)]) + "\n"
