"""The `TASKQUORUM_AGENT_*` environment variables, with which a pool or a container configures an agent that it starts."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, NamedTuple

from taskquorum.agent.config import AgentConfig


def _seconds(text: str) -> float:
    if not (seconds := float(text)) >= 0:
        raise ValueError(text)
    return seconds


class _Variable(NamedTuple):
    name: str
    convert: Callable[[str], Any]
    example: str
    has_pairs: bool = False


_VARIABLES: Final = {
    "id": _Variable("TASKQUORUM_AGENT_ID", str, "worker-1"),
    "slots": _Variable("TASKQUORUM_AGENT_SLOTS", int, "4"),
    "capabilities": _Variable("TASKQUORUM_AGENT_CAPABILITIES", float, "gpu=0.8", has_pairs=True),
    "labels": _Variable("TASKQUORUM_AGENT_LABELS", str, "region=eu", has_pairs=True),
    "resources": _Variable("TASKQUORUM_AGENT_RESOURCES", int, "gpus=2", has_pairs=True),
    "max_tasks": _Variable("TASKQUORUM_AGENT_TASKS", int, "1"),
    "max_idle_s": _Variable("TASKQUORUM_AGENT_IDLE", _seconds, "60"),
    "drain_grace_s": _Variable("TASKQUORUM_AGENT_GRACE", _seconds, "30"),
}
"""The variable for each field of `AgentConfig`."""
NAMES: Final = frozenset(variable.name for variable in _VARIABLES.values())
_taken_ids: Final[set[str | None]] = set()


def agent_environment(
    *,
    id: str | None = None,
    slots: int | None = None,
    capabilities: Mapping[str, float] | None = None,
    labels: Mapping[str, str] | None = None,
    resources: Mapping[str, int] | None = None,
    max_tasks: int | None = None,
    max_idle_s: float | None = None,
    drain_grace_s: float | None = None,
) -> dict[str, str]:
    """Returns the variables that give an agent in another process these settings. Arguments that are None are left out."""
    settings = dict(locals())
    return {
        variable.name: json.dumps(dict(value)) if variable.has_pairs else str(value)
        for field, variable in _VARIABLES.items()
        if (value := settings[field]) is not None
    }


def apply_environment(config: AgentConfig) -> None:
    """Overrides the configuration with the variables that are set. Capabilities, labels and resources are merged.

    Only the first call has an effect, so that command-line options that are applied afterwards take precedence.

    Raises:
        ValueError: A variable has an invalid value.
    """
    if config.has_read_environment:
        return
    for field, variable in _VARIABLES.items():
        if text := os.environ.get(variable.name, "").strip():
            value = {**getattr(config, field), **_read_pairs(variable, text)} if variable.has_pairs else _read(variable, text)
            alone = AgentConfig()
            setattr(alone, field, value)
            try:
                alone.validate()
            except ValueError as error:
                raise ValueError(f"{variable.name} is invalid: {error}") from None
            setattr(config, field, value)
    config.has_read_environment = True
    _taken_ids.add(config.id)


def apply_pool_environment(config: AgentConfig) -> None:
    """Applies the variables only in a pool's job, and only to the first agent of the process, which the pool is waiting for."""
    is_job = '"taskquorum.pool"' in os.environ.get(_VARIABLES["labels"].name, "")
    if is_job and os.environ.get(_VARIABLES["id"].name) not in _taken_ids:
        apply_environment(config)


def parse_pairs[V](source: str, given: Iterable[str] | None, convert: Callable[[str], V], example: str) -> dict[str, V]:
    """Parses items of the form NAME=VALUE. Raises ValueError, naming the option or variable `source`."""
    pairs: dict[str, V] = {}
    for item in given or []:
        name, separator, value = item.partition("=")
        mistake = ValueError(f"{source} must be NAME=VALUE, such as {example}, got {item!r}")
        if not name or not separator:
            raise mistake
        try:
            pairs[name] = convert(value)
        except ValueError:
            raise mistake from None
    return pairs


def _read(variable: _Variable, text: str) -> Any:
    try:
        return variable.convert(text)
    except ValueError:
        kind = "a whole number" if variable.convert is int else "a non-negative number of seconds"
        raise ValueError(f"{variable.name} must be {kind}, such as {variable.example}, got {text!r:.100}") from None


def _read_pairs(variable: _Variable, text: str) -> dict[str, Any]:
    """Parses a JSON object, or NAME=VALUE items that are separated by commas."""
    if not text.startswith("{"):
        items = ["=".join(part.strip() for part in item.split("=", 1)) for item in text.split(",") if item.strip()]
        return parse_pairs(variable.name, items, variable.convert, variable.example)
    try:
        found = json.loads(text, parse_int=str, parse_float=str)
        if not all(isinstance(value, str) for value in found.values()):
            raise ValueError("each value must be a string or a number")
        return {name: variable.convert(value) for name, value in found.items()}
    except (ValueError, RecursionError) as error:
        raise ValueError(
            f"{variable.name} must be a JSON object or items such as {variable.example}, got {text!r:.100} ({error})"
        ) from None
