"""Tests that the SDK's copies of names and limits match the state machine. The SDK cannot import them from the server."""

import re
from pathlib import Path

import taskquorum_server
from taskquorum.common import protocol
from taskquorum_server import _native


def test_statuses_are_numbered_as_in_the_state_machine() -> None:
    assert tuple(status.name.lower() for status in _native.TaskStatus) == protocol.STATUSES
    assert set(protocol.AGENT_STATUSES) == {status.name.lower() for status in _native.AgentStatus} | {"cordoned"}


def test_the_sdks_limits_match_the_state_machine() -> None:
    same = {
        "PAYLOAD_BYTES_MAX": "KEY_VALUE_BYTES_MAX",
        "KEY_BYTES_MAX": "KEY_BYTES_MAX",
        "TENANT_BYTES_MAX": "NAME_BYTES_MAX",
        "READS_MAX": "READS_MAX",
        "DAG_TASKS_MAX": "CHILDREN_MAX",
        "HELD_MAX": "HELD_MAX",
        "LIST_LIMIT_MAX": "PAGE_ITEMS_MAX",
    }
    assert {name: getattr(protocol, name) for name in same} == {name: getattr(_native, there) for name, there in same.items()}


def test_the_dashboard_filters_by_every_status() -> None:
    page = Path(taskquorum_server.__file__).parent / "features" / "dashboard" / "ui" / "search" / "filter.js"
    lists = dict(re.findall(r"const (\w+) = \[(.*?)\]", page.read_text(), re.DOTALL))
    listed = lists["STATUSES"].replace("...UNFINISHED", lists["UNFINISHED"])
    assert sorted(re.findall(r'"(\w+)"', listed)) == sorted(protocol.STATUSES)


def test_the_dashboard_knows_which_statuses_are_final() -> None:
    page = Path(taskquorum_server.__file__).parent / "features" / "dashboard" / "ui" / "parts.js"
    listed = re.search(r"const ENDED = new Set\(\[(.*?)\]", page.read_text())
    assert listed is not None and set(re.findall(r'"(\w+)"', listed[1])) == protocol.END_STATUSES
