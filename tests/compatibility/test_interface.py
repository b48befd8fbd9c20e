"""Tests that the public interface of the previous release still exists and has no new required arguments."""

import contextlib
import json
from pathlib import Path
from typing import Any

import pytest

from tests.compatibility.interface import describe, metrics, node_that_has_worked
from tests.support.waiting import until

RECORD = Path(__file__).with_name("0.8.0.json")


@pytest.fixture(scope="module")
def today() -> dict[str, Any]:
    return json.loads(json.dumps(describe()))


@pytest.fixture(scope="module")
def earlier() -> dict[str, Any]:
    return json.loads(RECORD.read_text())


def _calls(earlier: list[list[Any]] | None, now: list[list[Any]] | None) -> list[str]:
    """Returns the signature changes that would break a call that was valid in the earlier version."""
    if earlier is None or now is None:
        return []
    known, wrong = {name: (kind, optional) for name, kind, optional in now}, []
    anything = any(kind == "VAR_KEYWORD" for _, kind, _ in now)
    for name, kind, optional in earlier:
        if kind.startswith("VAR_"):
            continue
        if name not in known:
            wrong += [] if anything else [f"{name} is gone"]
        elif kind == "POSITIONAL_OR_KEYWORD" and known[name][0] != kind:
            wrong.append(f"{name} can be passed in fewer ways")
        elif optional and not known[name][1]:
            wrong.append(f"{name} is now required")
    names = {name for name, _, _ in earlier}
    wrong += [
        f"{name} is new and required" for name, kind, optional in now if name not in names and not optional and "VAR" not in kind
    ]
    by_position = [name for name, kind, _ in earlier if kind == "POSITIONAL_OR_KEYWORD"]
    if [name for name, kind, _ in now if kind == "POSITIONAL_OR_KEYWORD"][: len(by_position)] != by_position:
        wrong.append("the order of the positional parameters has changed")
    return wrong


def test_python_names(earlier: dict[str, Any], today: dict[str, Any]) -> None:
    missing = []
    for name, members in earlier["python"].items():
        now = today["python"].get(name)
        if now is None:
            missing.append(name)
            continue
        for member, parameters in members.items():
            if member not in now:
                missing.append(f"{name}.{member}")
            else:
                missing += [f"{name}.{member}: {what}" for what in _calls(parameters, now[member])]
    assert missing == []


def test_exported_functions(earlier: dict[str, Any], today: dict[str, Any]) -> None:
    missing = []
    for name, parameters in earlier["functions"].items():
        if name not in today["functions"]:
            missing.append(name)
        else:
            missing += [f"{name}: {what}" for what in _calls(parameters, today["functions"][name])]
    assert missing == []


def test_commands_and_options(earlier: dict[str, Any], today: dict[str, Any]) -> None:
    missing = [
        f"{command} {option}"
        for command, options in earlier["commands"].items()
        for option in options
        if option not in today["commands"].get(command, ())
    ]
    assert missing == []
    assert earlier["commands"].keys() <= today["commands"].keys()


def test_routes_and_fields(earlier: dict[str, Any], today: dict[str, Any]) -> None:
    missing = []
    for route, was in earlier["routes"].items():
        now = today["routes"].get(route)
        if now is None:
            missing.append(route)
            continue
        missing += [f"{route}: {name}" for name in was["parameters"] if name not in now["parameters"]]
        missing += [f"{route}: body {name}" for name in was["body"] or () if name not in (now["body"] or ())]
        for status, (kind, fields) in was["answers"].items():
            if status not in now["answers"] or now["answers"][status][0] != kind:
                missing.append(f"{route}: {status} {kind}")
            else:
                missing += [f"{route}: {status} {name}" for name in fields if name not in now["answers"][status][1]]
    assert missing == []


def test_settings(earlier: dict[str, Any], today: dict[str, Any]) -> None:
    assert set(earlier["settings"]) <= set(today["settings"])


@pytest.mark.cluster
def test_metrics(earlier: dict[str, Any]) -> None:
    recorded = earlier["metrics"].items()
    assert recorded
    with node_that_has_worked() as node:

        def changed() -> list[str]:
            now = metrics(node)
            return [name for name, shape in recorded if not set(shape) <= set(now.get(name, ()))]

        # The scheduler publishes its counters a moment after its decision.
        with contextlib.suppress(TimeoutError):
            until(lambda: not changed(), "every metric is there")
        assert changed() == []
