"""Reads and validates a pool file. docs/guides/pools.md describes its keys."""

from __future__ import annotations

import hashlib
import json
import re
import shlex
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass
from decimal import Decimal
from pathlib import Path
from typing import Final

from taskquorum.agent.config import TASK_TYPE_MAX
from taskquorum.common.protocol import HELD_MAX
from taskquorum.common.urls import parse_servers, without_userinfo
from taskquorum.pools.yaml_section import Section, parse, read_bytes

ENGINES: Final = ("ray", "kubernetes")
JOBS_MAX: Final = 1_000
TASK_TYPES_MAX: Final = 100
ENTRIES_MAX: Final = 60
"""Limit for each of an agent's labels, capabilities and resources. It leaves room for the entries that are added to them."""
DURATION_S_MAX: Final = 604_800

_KEYS: Final = ("name", "task_types", "command", "image", "minimum", "maximum", "resources", "env", "server", "start_timeout")
_NAME: Final = re.compile(r"[a-z0-9]([-a-z0-9]{0,38}[a-z0-9])?")
_VARIABLE: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_MEMORY: Final = re.compile(r"([0-9]{1,15}(?:\.[0-9]{1,9})?) ?(?:([kKMGT])(i?))?B?")
_QUOTED: Final = re.compile(r"""\\.|'[^']*'|"(?:\\.|[^"\\])*\"""", re.DOTALL)
_SHELL_SYNTAX: Final = re.compile(r"&&|\|\||[;&](?:\s|$)|(?:^|\s)(?:[#|<]|[12]?>)|\n(?![\s-])")
"""Matches operators, comments and further commands. A line that is indented or starts with an option continues the command."""


@dataclass(frozen=True, slots=True)
class Resources:
    """The resources that the engine reserves for each job."""

    cpu: float | None
    memory_bytes: int | None
    gpu: float | None
    custom: Mapping[str, float]


@dataclass(frozen=True, slots=True)
class AgentSettings:
    """The settings of the agent in each job."""

    slots: int | None
    capabilities: Mapping[str, float]
    labels: Mapping[str, str]
    resources: Mapping[str, int]
    tasks: int | None
    idle_s: float
    grace_s: float


@dataclass(frozen=True, slots=True)
class PoolFile:
    """The validated content of a pool file."""

    path: Path
    name: str
    task_types: tuple[str, ...]
    command: tuple[str, ...]
    image: str | None
    minimum: int
    maximum: int
    resources: Resources
    env: Mapping[str, str]
    server: str | None
    start_timeout_s: float
    agent: AgentSettings
    root: Section
    section: Section
    """The section of the engine that runs the pool. The engine validates it."""

    def digest(self) -> str:
        """Identifies the settings of a job. It does not change with the pool's size or the file's layout."""
        settings = [self.command, self.image, asdict(self.resources), self.env, self.server, asdict(self.agent)]
        return hashlib.sha256(json.dumps([settings, self.section.plain()], sort_keys=True).encode()).hexdigest()[:12]


def read_pool_file(path: Path, engine: str) -> PoolFile:
    """Reads a pool file for one of `ENGINES`. Raises `PoolFileError`."""
    return parse_pool_file(path, read_bytes(path), engine)


def parse_pool_file(path: Path, raw: bytes, engine: str) -> PoolFile:
    """Like `read_pool_file`, for content that has already been read."""
    root = parse(path, raw)
    root.only(*_KEYS, "agent", *ENGINES)
    name = _required(root, "name", root.text("name"), "gpu")
    if not _NAME.fullmatch(name):
        raise root.wrong("name", "up to 40 lowercase letters and digits, with hyphens between them")
    maximum = _required(root, "maximum", root.integer("maximum", 0, JOBS_MAX), "8")
    minimum = root.integer("minimum", 0, JOBS_MAX) or 0
    if minimum > maximum:
        raise root.error(f"minimum ({minimum}) is above maximum ({maximum}). Lower the minimum or raise the maximum", "minimum")
    image = root.text("image")
    if image is not None and not re.fullmatch(r"\S+", image):
        raise root.wrong("image", "the name of a container image, such as example/worker:1.0")
    return PoolFile(
        path=path,
        name=name,
        task_types=_task_types(root),
        command=_command(root),
        image=image,
        minimum=minimum,
        maximum=maximum,
        resources=_resources(root.section("resources")),
        env=read_variables(root.section("env")),
        server=_server(root),
        start_timeout_s=root.seconds("start_timeout", 1, DURATION_S_MAX) or 600.0,
        agent=_agent(root.section("agent")),
        root=root,
        section=root.section(engine),
    )


def read_variables(section: Section) -> dict[str, str]:
    """Reads environment variables, and refuses the token and the variables that the pool sets."""
    for name in section:
        if not _VARIABLE.fullmatch(name):
            raise section.error(f"{name[:60]!r} is not a variable name. Use letters, digits and underscores", name)
        if name == "TASKQUORUM_TOKEN":
            advice = "Use ray.token_file on Ray, or a Secret on Kubernetes"
            raise section.error(f"{name} cannot be set here, because engines show a job's variables. {advice}", name)
        if name == "TASKQUORUM_SERVER" or name.startswith("TASKQUORUM_AGENT_"):
            key = "server" if name == "TASKQUORUM_SERVER" else "agent"
            raise section.error(f"the pool sets {name} itself. Use the key `{key}` instead", name)
    return {name: section.text(name) or "" for name in section}


def _required[V](root: Section, key: str, value: V | None, example: str) -> V:
    if value is None:
        raise root.error(f"{key} is missing. Add a line such as `{key}: {example}`", key)
    return value


def _task_types(root: Section) -> tuple[str, ...]:
    names = _required(root, "task_types", root.texts("task_types") or None, "[train]")
    if not root.is_list("task_types") and re.search(r"[,;\s]", names[0]):
        raise root.wrong("task_types", "a list, such as [train, evaluate]")
    if len(names) > TASK_TYPES_MAX:
        raise root.error(f"task_types has {len(names)} items. List at most {TASK_TYPES_MAX}", "task_types")
    for index, name in enumerate(names):
        if not 1 <= len(name) <= TASK_TYPE_MAX:
            raise root.error(f"a task type must have 1 to {TASK_TYPE_MAX} characters, got {name[:60]!r}", "task_types", index)
    return tuple(dict.fromkeys(names))


def _command(root: Section) -> tuple[str, ...]:
    words = root.texts("command") or []
    if words and not root.is_list("command"):
        try:
            words = shlex.split(text := words[0].replace("\\\n", "").strip())
        except ValueError as error:
            raise root.error(f"command cannot be split into arguments ({error}). Check its quotes", "command") from None
        if words and (_SHELL_SYNTAX.search(_QUOTED.sub("x", text)) or _VARIABLE.fullmatch(words[0].rpartition("=")[0])):
            raise root.error('command does not run in a shell. Write it as [sh, -c, "..."], or set variables in env', "command")
    _required(root, "command", words[0] or None if words else None, "taskquorum agent worker:agent")
    if any(word == "--token" or word.startswith("--token=") for word in words):
        advice = "Use ray.token_file on Ray, or a Secret on Kubernetes"
        raise root.error(f"command cannot have --token, because engines show a job's command line. {advice}", "command")
    if any(word == "--id" or word.startswith("--id=") for word in words[: words.index("--") if "--" in words else None]):
        raise root.error("command cannot have --id, because the pool gives each agent its id. Remove the option", "command")
    return tuple(words)


def _server(root: Section) -> str | None:
    given = root.texts("server")
    if given is None:
        return None
    try:
        servers = parse_servers(",".join(given))
    except ValueError as error:
        raise root.error(str(error), "server") from None
    if any(without_userinfo(server) != server for server in servers):
        raise root.error("server cannot have a user or password, because engines show a job's variables. Use a token", "server")
    return ",".join(servers)


def _resources(section: Section) -> Resources:
    for name in section:
        usual = {"cpus": "cpu", "gpus": "gpu", "mem": "memory", "ram": "memory"}.get(name.lower(), name.lower())
        if usual in ("cpu", "gpu", "memory") and usual != name:
            raise section.error(f"unknown key 'resources.{name}'. Did you mean {usual}?", name)

    def amount(name: str) -> float | None:
        is_size = name.startswith(("ephemeral-storage", "hugepages-")) and (section.text(name) or "")[-1:].isalpha()
        if name == "memory" or is_size:
            return _size(section, name)
        milli = re.fullmatch(r"([0-9]{1,9})m", section.text(name) or "") if name == "cpu" else None
        return int(milli[1]) / 1000 if milli else section.number(name, 0, 1e15)

    amounts = _entries(section, amount)
    memory = amounts.pop("memory", None)
    return Resources(amounts.pop("cpu", None), None if memory is None else int(memory), amounts.pop("gpu", None), amounts)


def _size(section: Section, name: str) -> int:
    match = _MEMORY.fullmatch(section.text(name) or "")
    size = (
        0 if match is None else int(Decimal(match[1]) * (1024 if match[3] else 1000) ** " KMGT".index((match[2] or " ").upper()))
    )
    if not 1 << 20 <= size <= 1 << 50:
        raise section.wrong(name, "a size of at least 1Mi with its unit, such as 512Mi or 4Gi")
    return size


def _agent(section: Section) -> AgentSettings:
    section.only("slots", "capabilities", "labels", "resources", "tasks", "idle", "grace")
    capabilities, labels, resources = (section.section(key) for key in ("capabilities", "labels", "resources"))
    for name in labels:
        if name == "taskquorum.pool":
            raise labels.error(f"the pool sets the label {name} itself. Remove it", name)
        if len(labels.text(name) or "") > 255:
            raise labels.wrong(name, "at most 255 characters")
    if "slots" in resources:
        raise resources.error("slots cannot be set here. Use the key agent.slots instead", "slots")
    grace_s = section.seconds("grace", 0, DURATION_S_MAX)
    return AgentSettings(
        slots=section.integer("slots", 1, HELD_MAX - 1),
        capabilities=_entries(capabilities, lambda name: capabilities.number(name, 0, 1)),
        labels=_entries(labels, labels.text),
        resources=_entries(resources, lambda name: resources.integer(name, 0, 1 << 53)),
        tasks=section.integer("tasks", 1, 1_000_000_000),
        idle_s=section.seconds("idle", 1, DURATION_S_MAX) or 60.0,
        grace_s=30.0 if grace_s is None else grace_s,
    )


def _entries[V](section: Section, read: Callable[[str], V | None]) -> dict[str, V]:
    entries: dict[str, V] = {}
    for name in section:
        if len(entries) == ENTRIES_MAX:
            raise section.error(f"there are more than {ENTRIES_MAX} entries. Remove some of them", name)
        if not 1 <= len(name) <= 255:
            raise section.error(f"a name must have 1 to 255 characters, got {name[:60]!r}", name)
        value = read(name)
        if value is None:
            raise section.error(f"{name!r} has no value. Write `name: value`, with a space after the colon", name)
        entries[name] = value
    return entries
