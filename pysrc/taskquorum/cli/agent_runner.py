"""Implements `taskquorum agent` after its arguments have been parsed. It needs neither typer nor rich."""

from __future__ import annotations

import importlib
import inspect
import math
import os
import sys
from dataclasses import asdict, dataclass
from typing import Any, Final, cast

from taskquorum.agent.agent import Agent
from taskquorum.agent.config import Isolation
from taskquorum.agent.worker.environment import apply_environment, parse_pairs
from taskquorum.cli.init_process import leave_process_1
from taskquorum.cli.option_table import SERVER_HELP, Option
from taskquorum.cli.plain_output import print_json
from taskquorum.common import logs
from taskquorum.common.urls import DEFAULT_SERVER, default_servers

SHARED: Final = (
    Option("--capability", list[str], "A capability of the agent, as NAME=LEVEL with a level from 0 to 1. Can be repeated."),
    Option("--slots", int, "Number of tasks to run at the same time.", minimum=1),
    Option("--label", list[str], "A label of the agent, as KEY=VALUE. Can be repeated."),
    Option("--resource", list[str], "A resource of the agent, as NAME=AMOUNT. Can be repeated."),
    Option(
        "--set-cuda-visible-devices",
        bool,
        "Set CUDA_VISIBLE_DEVICES so that each task sees only its own GPUs. Python functions need --isolation process.",
        False,
    ),
    Option("--id", str, "The agent's id. Default: the host name, the process id and a random suffix.", field="agent_id"),
    Option("--node-id", str, "The node on the agent's machine. Default: the server if there is only one, and otherwise no node."),
    Option("--tasks", int, "Exit after running this many tasks.", minimum=1),
    Option("--idle", float, "Exit after having no task to run for this many seconds.", metavar="SECONDS"),
    Option(
        "--grace",
        float,
        "Seconds that running tasks have to finish after SIGTERM. The default is the agent's drain_grace_s, normally 30.",
        minimum=0,
    ),
    Option("--verbose -v", bool, "Log more details to standard error.", False),
    Option("--log-format", str, "Log format: text, or json for one object per line.", "text", variable="TASKQUORUM_LOG_FORMAT"),
    Option(
        "--server",
        str,
        SERVER_HELP,
        DEFAULT_SERVER,
        metavar="URL",
        variable="TASKQUORUM_SERVER",
    ),
    Option("--json", bool, "Print the agent's task counts as JSON when it exits.", False),
)
OPTIONS: Final = (
    Option(
        "targets",
        list[str],
        "One or more task functions, or a single Agent object, such as worker:agent.",
        ...,
        metavar="MODULE:FUNCTION",
    ),
    Option("--task-type", str, "The task type that a single function handles. Default: the function's name."),
    Option("--isolation", str, "thread, or process to run each task in a separate process."),
    Option(
        "--task-logs",
        str,
        "Copy `logging` records of this level and above, such as INFO, to the log of the task that wrote them.",
        metavar="LEVEL",
    ),
    Option("--typed", bool, "Convert and validate data and results according to the functions' type annotations.", False),
    Option(
        "--publish",
        bool,
        "Publish the task types with their docstrings and input schemas, so that MCP clients list them as tools.",
        False,
    ),
    Option(
        "--strict-replay",
        bool,
        "Replay strictly even the tasks that began leniently. Same as TASKQUORUM_STRICT_REPLAY=1.",
        False,
    ),
    Option("--record-inputs", bool, "Record the arguments of steps and model calls, so that the dashboard can show them.", False),
    Option("--fail-on-warnings", bool, "Fail a task at any replay warning. Same as TASKQUORUM_FAIL_ON_WARNINGS=1.", False),
    Option(
        "--check-replay",
        bool,
        "Replay each finished run once and warn about differences. Same as TASKQUORUM_CHECK_REPLAY=1.",
        False,
    ),
    *SHARED,
)


@dataclass(frozen=True, kw_only=True)
class SharedOptions:
    """The options of both `agent` and `exec`, which `OPTIONS` describes. An option that is None keeps the agent's own value."""

    capability: list[str] | None
    slots: int | None
    label: list[str] | None
    resource: list[str] | None
    set_cuda_visible_devices: bool
    agent_id: str | None
    node_id: str | None
    publish: bool
    tasks: int | None
    idle: float | None
    grace: float | None
    verbose: bool
    log_format: str
    server: str
    json: bool


@dataclass(frozen=True, kw_only=True)
class AgentOptions(SharedOptions):
    """The parsed options of `agent`."""

    targets: list[str]
    task_type: str | None
    isolation: str | None
    task_logs: str | None
    typed: bool
    strict_replay: bool
    record_inputs: bool
    fail_on_warnings: bool
    check_replay: bool


def run_agent(options: AgentOptions) -> None:
    """Run an agent that executes tasks with your Python functions."""
    leave_process_1()
    set_up_logs(options)
    if "" not in sys.path:
        sys.path.insert(0, "")
    loaded = [load_target(target) for target in options.targets]
    runner = _assemble(loaded, options.task_type)
    config = runner.config
    config.isolation = cast(Isolation, options.isolation or config.isolation)
    config.task_logs = options.task_logs or config.task_logs
    config.typed = options.typed or config.typed
    config.strict_replay = options.strict_replay or config.strict_replay
    config.record_inputs = options.record_inputs or config.record_inputs
    config.fail_on_warnings = options.fail_on_warnings or config.fail_on_warnings
    config.check_replay = options.check_replay or config.check_replay
    config.set_cuda_visible_devices = options.set_cuda_visible_devices or config.set_cuda_visible_devices
    configure(runner, options)
    runner.run()
    print_counts(runner, options)


def set_up_logs(options: SharedOptions) -> None:
    logs.set_up("info" if options.verbose else "warning", options.log_format)


def configure(runner: Agent, options: SharedOptions) -> None:
    """Overrides the agent's settings with the environment variables, and those with the options. Raises ValueError."""
    config = runner.config
    apply_environment(config)
    # An address in the Agent's own code is kept unless --server or TASKQUORUM_SERVER names another one.
    if options.server != DEFAULT_SERVER or config.servers == default_servers():
        config.servers = options.server
    config.id = options.agent_id or config.id
    config.node_id = options.node_id or config.node_id
    config.slots = options.slots or config.slots
    config.publish = options.publish or config.publish
    config.max_tasks = options.tasks or config.max_tasks
    if options.idle is not None:
        if not 0 < options.idle < math.inf:
            raise ValueError(f"--idle must be a positive number of seconds, got {options.idle:g}")
        config.max_idle_s = options.idle
    if options.grace is not None:
        config.drain_grace_s = options.grace
    config.capabilities = {**config.capabilities, **parse_pairs("--capability", options.capability, float, "gpu=0.8")}
    config.labels = {**config.labels, **parse_pairs("--label", options.label, str, "region=eu")}
    config.resources = {**config.resources, **parse_pairs("--resource", options.resource, int, "gpus=2")}
    config.validate()


def print_counts(runner: Agent, options: SharedOptions) -> None:
    if options.json:
        print_json({"id": runner.config.id, **asdict(runner.counts)})


def load_target(target: str) -> Any:
    """Imports the function or the agent that `MODULE:NAME` names. Raises ValueError."""
    module, _, name = target.partition(":")
    # A name that ends in ".py" could also be a submodule called `py`, so it counts as a path only if the file exists.
    is_path = "/" in module or (module.endswith(".py") and os.path.isfile(module))
    if is_path or not module or not name:
        example = f"{module.removeprefix('./').removesuffix('.py').replace('/', '.') or 'worker'}:{name or 'agent'}"
        raise ValueError(f"expected MODULE:FUNCTION or MODULE:AGENT, got {target!r}. Use the import name, such as {example}")
    try:
        found: Any = importlib.import_module(module)
    except ModuleNotFoundError as error:
        is_target = f"{module}.".startswith(f"{error.name}.")
        advice = "Run the command in the directory that contains the module" if is_target else "Install the missing package"
        raise ValueError(f"cannot load {target!r}: {error}. {advice}") from error
    defined = [
        key
        for key, value in vars(found).items()
        if isinstance(value, Agent) or (inspect.isfunction(value) and value.__module__ == module)
    ]
    for part in name.split("."):
        found = getattr(found, part, None)
    if found is None:
        advice = f"Choose one of: {', '.join(defined[:10])}" if defined else "Define an Agent or a task function in it"
        raise ValueError(f"cannot load {target!r}: the module {module} has no {name}. {advice}")
    return found


def _assemble(loaded: list[Any], task_type: str | None) -> Agent:
    if len(loaded) == 1 and isinstance(loaded[0], Agent):
        return loaded[0]
    runner = Agent()
    if task_type is not None and len(loaded) > 1:
        raise ValueError(
            f"--task-type can be used with only one function, got {len(loaded)}. Without it, each function's name is its "
            "task type"
        )
    for function in loaded:
        if not inspect.isroutine(function):
            raise ValueError(f"{function!r} is not a function. Pass one or more task functions, or exactly one Agent object")
        runner.add(task_type or function.__name__, function)
    return runner
