"""Implements `taskquorum exec` after its arguments have been parsed. It needs neither typer nor rich."""

from __future__ import annotations

import json
import math
import os
from dataclasses import dataclass
from typing import Any, Final

from taskquorum.agent.agent import Agent
from taskquorum.agent.devices import CudaDevices
from taskquorum.cli import agent_runner
from taskquorum.cli.agent_runner import SharedOptions, configure, print_counts, set_up_logs
from taskquorum.cli.exec_check import check_program
from taskquorum.cli.init_process import leave_process_1
from taskquorum.cli.option_table import Option
from taskquorum.common.protocol import LABELS_MAX, SDK_LABELS, STOP_LABEL, STOP_MS
from taskquorum.common.urls import SERVER_VARIABLE

KILL_AFTER_S: Final = 10.0
KILL_MARGIN_S: Final = 5.0
"""Seconds beyond `--kill-after` for which the cluster waits for a revoked program to exit."""
NO_RETRY_CODE: Final = 65
"""The exit code EX_DATAERR of sysexits.h, which means that the input was incorrect."""
SCHEMA_BYTES_MAX: Final = 1 << 20
OPTIONS: Final = (
    Option(
        "command", list[str], "The program to run for each task, and its arguments. Put -- before it.", ..., metavar="PROGRAM"
    ),
    Option("--task-type", str, "The task type that the program handles.", ...),
    Option(
        "--kill-after", float, "Seconds between SIGTERM and SIGKILL when a program has to stop.", KILL_AFTER_S, metavar="SECONDS"
    ),
    Option(
        "--no-retry-code",
        list[int],
        f"An exit code that fails the task without a retry. Can be repeated. Default: {NO_RETRY_CODE}.",
        metavar="CODE",
    ),
    Option("--publish", bool, "Publish the task type, so that MCP clients list it as a tool.", False),
    Option("--description", str, "Publish the task type with this description."),
    Option(
        "--schema",
        str,
        "Publish the task type with the JSON Schema in this file, which describes the task's data.",
        metavar="FILE",
    ),
    *agent_runner.SHARED,
)


@dataclass(frozen=True, kw_only=True)
class ExecOptions(SharedOptions):
    """The parsed options, which `OPTIONS` describes."""

    command: list[str]
    task_type: str
    kill_after: float
    no_retry_code: list[int] | None
    description: str | None
    schema: str | None


def run_exec(options: ExecOptions) -> None:
    """Run an agent that executes each task with a program in any language."""
    if not hasattr(os, "killpg"):
        raise ValueError("`exec` needs process groups, which Windows lacks. Run it in WSL or in a container")
    from taskquorum.cli.exec_program import Program

    leave_process_1()
    set_up_logs(options)
    if not 0 <= options.kill_after < math.inf:
        raise ValueError(f"--kill-after must be a non-negative number of seconds, got {options.kill_after:g}")
    codes = options.no_retry_code or [NO_RETRY_CODE]
    if wrong := [code for code in codes if not 1 <= code <= 255]:
        raise ValueError(f"--no-retry-code must be an exit code from 1 to 255, got {wrong[0]}")
    check_program(options.command[0])
    runner = Agent()
    configure(runner, options)
    if len(runner.config.labels) + len(SDK_LABELS) <= LABELS_MAX:
        stop_ms = max(STOP_MS, math.ceil((options.kill_after + KILL_MARGIN_S) * 1000))
        runner.config.labels = {STOP_LABEL: str(stop_ms), **runner.config.labels}
    os.environ[SERVER_VARIABLE] = options.server  # The program may call the cluster too.
    cuda = CudaDevices(runner.config.resources) if options.set_cuda_visible_devices else None
    slots = runner.config.slots
    program = Program(options.command, slots=slots, kill_after_s=options.kill_after, no_retry_codes=codes, cuda=cuda)
    if options.publish or options.description is not None or options.schema is not None:
        schema = None if options.schema is None else _read_schema(options.schema)
        runner.add(options.task_type, program, description=options.description or _description_in(schema), input_schema=schema)
    else:
        runner.add(options.task_type, program)
    try:
        runner.run()
    finally:
        program.wait_until_stopped()
    print_counts(runner, options)


def _description_in(schema: dict[str, Any] | None) -> str:
    description = (schema or {}).get("description")
    return description if isinstance(description, str) else ""


def _read_schema(path: str) -> dict[str, Any]:
    try:
        with open(path, "rb") as file:
            raw = file.read(SCHEMA_BYTES_MAX + 1)
    except OSError as error:
        raise ValueError(f"--schema must be the path of a JSON file, got {path!r:.100} ({error.strerror})") from None
    if len(raw) > SCHEMA_BYTES_MAX:
        raise ValueError(f"{path} is larger than {SCHEMA_BYTES_MAX >> 20} MiB. Pass a smaller schema")
    try:
        schema = json.loads(raw)
    except UnicodeDecodeError as error:
        raise ValueError(f"{path}: {error}. Save the file as UTF-8") from None
    except (ValueError, RecursionError) as error:
        raise ValueError(f"{path} is not valid JSON: {error}") from None
    if not isinstance(schema, dict):
        raise ValueError(f'{path} must contain a JSON Schema such as {{"type": "object"}}, got {schema!r:.100}')
    return schema
