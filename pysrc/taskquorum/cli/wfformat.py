"""Converts a workflow in WfFormat (https://github.com/wfcommons/WfFormat, schema 1.5) into a graph of tasks."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from typing import Any, Final

from taskquorum.client.task import Dag, Task

_INSTANCE: Final = re.compile(r"_(ID)?\d+$")
TASK_TYPE_MAX: Final = 50


def read_workflow(document: Any, *, scale: float = 1.0, task_type: str | None = None) -> Dag:
    """Returns a workflow as a graph. Each task depends on its parents and on the tasks that write its input files.

    Args:
        document: The parsed workflow.
        scale: A factor for the recorded runtimes, which become each task's expected duration and the `seconds` in its data.
        task_type: The type of all tasks. By default, it is the last 50 characters of a task's name without its instance number.

    Raises:
        ValueError: The document is not a valid workflow.
    """
    try:
        workflow = document["workflow"]
        specification = workflow["specification"]
        execution = {task["id"]: task for task in workflow.get("execution", {}).get("tasks", [])}
        sizes = {file["id"]: round(_number(file, "sizeInBytes")) for file in specification.get("files") or []}
        writers: dict[str, list[str]] = {}
        for task in specification["tasks"]:
            for file in task.get("outputFiles") or []:
                writers.setdefault(file, []).append(task["id"])
        tasks = [_task(task, execution.get(task["id"], {}), sizes, writers, scale, task_type) for task in specification["tasks"]]
    except (KeyError, TypeError, AttributeError) as error:
        version = document.get("schemaVersion") if isinstance(document, dict) else None
        note = f" (its schemaVersion is {version})" if version not in (None, "1.5") else ""
        what = f"{error} is missing" if isinstance(error, KeyError) else str(error)
        raise ValueError(
            f"not a valid workflow in WfFormat 1.5{note}: {what}. See https://github.com/wfcommons/WfFormat for the schema"
        ) from error
    return Dag(tasks, labels={"workflow": str(document.get("name", "workflow"))[:255]})


def _number(item: Mapping[str, Any], name: str) -> float:
    """Returns a numeric field, or 0 if it is missing. Raises ValueError unless it is a finite, non-negative number."""
    value = item.get(name)
    try:
        number = float(value or 0)
    except ValueError:
        number = math.nan
    if not 0 <= number < math.inf:
        raise ValueError(f"{name} of {item['id']!r} must be a non-negative number, got {value!r}")
    return number


def _task(
    task: Mapping[str, Any],
    run: Mapping[str, Any],
    sizes: Mapping[str, int],
    writers: Mapping[str, list[str]],
    scale: float,
    task_type: str | None,
) -> Task:
    inputs = task.get("inputFiles") or []
    before = dict.fromkeys([*(task.get("parents") or []), *(writer for file in inputs for writer in writers.get(file, []))])
    before.pop(task["id"], None)
    runtime_s = _number(run, "runtimeInSeconds") * scale
    data = {"seconds": runtime_s} | {
        name: run["command"][name] for name in ("program", "arguments") if name in (run.get("command") or {})
    }
    return Task(
        task_type or _INSTANCE.sub("", task["name"].strip())[-TASK_TYPE_MAX:],
        data,
        name=task["id"],
        dependencies=list(before),
        size_hint=sum(sizes.get(file, 0) for file in inputs),
        expected_ms=round(runtime_s * 1000),
    )
