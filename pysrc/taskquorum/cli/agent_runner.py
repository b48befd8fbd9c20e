"""What `taskquorum agent` does once its arguments are parsed. It needs neither typer nor rich."""

from __future__ import annotations

import importlib
import inspect
import sys
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, TypeVar, cast

from taskquorum.agent.agent import Agent
from taskquorum.agent.config import Isolation
from taskquorum.cli.plain_output import print_json
from taskquorum.client.transport import DEFAULT_SERVER
from taskquorum.common import logs

V = TypeVar("V")
HELP: Final = {
    "targets": "Functions, or one Agent object.",
    "capability": "DIMENSION=LEVEL with a level 0..1; may be given several times.",
    "slots": "Tasks at once.",
    "label": "KEY=VALUE; may be given several times.",
    "resource": "NAME=AMOUNT; may be given several times.",
    "task_type": "Type of the tasks of a single function; default its name.",
    "agent_id": "Default: made of host, process and chance.",
    "node_id": "Node whose failure domain it shares; default where it registers.",
    "isolation": "thread, or process: each function in a process of its own.",
    "task_logs": "Lines of `logging` from this level on (INFO) also go to the log of the task that writes them.",
    "typed": "Convert and check data and results by the functions' annotations.",
    "grace": "Seconds for running tasks after SIGTERM.",
    "verbose": "Tell what happens on standard error.",
    "log_format": "text, or json: one object a line.",
    "server": "URL[,URL…] of any servers of the cluster.",
    "json": "Print the answer as JSON.",
}


@dataclass(frozen=True)
class AgentOptions:
    """As `HELP` describes them. None leaves what an Agent object has."""

    targets: list[str]
    capability: list[str] | None
    slots: int | None
    label: list[str] | None
    resource: list[str] | None
    task_type: str | None
    agent_id: str | None
    node_id: str | None
    isolation: str | None
    task_logs: str | None
    grace: float
    verbose: bool
    log_format: str
    server: str
    json: bool
    typed: bool = False


def run_agent(options: AgentOptions) -> None:
    """Run an agent from Python functions until SIGTERM, then drain."""
    logs.set_up("info" if options.verbose else "warning", options.log_format)
    if "" not in sys.path:
        sys.path.insert(0, "")
    loaded = [_load(target) for target in options.targets]
    runner = _assemble(loaded, options.task_type)
    config = runner.config
    if options.server != DEFAULT_SERVER or not isinstance(loaded[0], Agent):
        config.servers = options.server
    config.id = options.agent_id or config.id
    config.node_id = options.node_id or config.node_id
    config.slots = options.slots or config.slots
    config.isolation = cast(Isolation, options.isolation or config.isolation)
    config.task_logs = options.task_logs or config.task_logs
    config.typed = options.typed or config.typed
    config.drain_grace_s = options.grace
    config.capabilities = {**config.capabilities, **_pairs(options.capability, float)}
    config.labels = {**config.labels, **_pairs(options.label, str)}
    config.resources = {**config.resources, **_pairs(options.resource, int)}
    counts = runner.run()
    if options.json:
        print_json({"id": config.id, **{name: getattr(counts, name) for name in ("completed", "failed", "refused", "lost")}})


def _load(target: str) -> Any:
    module, _, name = target.partition(":")
    if not module or not name:
        raise ValueError(f"{target!r}: give MODULE:FUNCTION")
    try:
        found: Any = importlib.import_module(module)
    except ModuleNotFoundError as error:
        raise ValueError(f"{target!r}: {error}") from error
    for part in name.split("."):
        found = getattr(found, part, None)
    if found is None:
        raise ValueError(f"{target!r}: {module} has no {name}")
    return found


def _assemble(loaded: list[Any], task_type: str | None) -> Agent:
    if len(loaded) == 1 and isinstance(loaded[0], Agent):
        return loaded[0]
    runner = Agent()
    if task_type is not None and len(loaded) > 1:
        raise ValueError("--task-type goes with a single function")
    for function in loaded:
        if not inspect.isroutine(function):
            raise ValueError(f"{function!r} is neither a function nor an Agent")
        runner.add(task_type or function.__name__, function)
    return runner


def _pairs(given: list[str] | None, convert: Callable[[str], V]) -> dict[str, V]:
    pairs: dict[str, V] = {}
    for item in given or []:
        name, separator, value = item.partition("=")
        if not name or not separator:
            raise ValueError(f"{item!r}: give NAME=VALUE")
        pairs[name] = convert(value)
    return pairs
