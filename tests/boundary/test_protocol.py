"""The SDK is installed without the server: its copy of names and bounds is that of the state machine."""

import re
from pathlib import Path

import taskquorum_server
from taskquorum.common import protocol
from taskquorum_server import _native


def test_statuses_are_numbered_as_in_the_state_machine() -> None:
    assert tuple(status.name.lower() for status in _native.TaskStatus) == protocol.STATUSES
    assert set(protocol.AGENT_STATUSES) == {status.name.lower() for status in _native.AgentStatus} | {"cordoned"}


def test_bounds_are_those_of_the_state_machine() -> None:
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


def test_the_live_page_filters_by_every_status() -> None:
    page = Path(taskquorum_server.__file__).parent / "features" / "dashboard" / "ui" / "views" / "tasks.js"
    listed = re.search(r"const STATUSES = \[(.*?)\]", page.read_text(), re.DOTALL)
    assert listed is not None and tuple(re.findall(r'"(\w+)"', listed[1])) == protocol.STATUSES


def test_the_live_page_knows_which_statuses_end_a_task() -> None:
    page = Path(taskquorum_server.__file__).parent / "features" / "dashboard" / "ui" / "parts.js"
    listed = re.search(r"const ENDED = new Set\(\[(.*?)\]", page.read_text())
    assert listed is not None and set(re.findall(r'"(\w+)"', listed[1])) == protocol.END_STATUSES
