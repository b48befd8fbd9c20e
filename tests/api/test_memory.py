"""Tests how a node finds its memory limit, and when the memory that it measures makes it refuse submits."""

import json
import os
from types import SimpleNamespace

import pytest

from taskquorum.common import cgroups
from taskquorum.common.ids import uuid_bytes
from taskquorum.common.protocol import STATUSES
from taskquorum.errors import ConfigError, UnavailableError
from taskquorum_server.backlog.account import Admission, Request, may_go_on
from taskquorum_server.backlog.capacity import Capacity
from taskquorum_server.backlog.reading import Reading
from taskquorum_server.features.cluster.first_readiness import FirstReadiness
from taskquorum_server.process import memory
from taskquorum_server.settings.config import load_config

from .fake import serve_api

MIB = 1 << 20
NOW_US = 60_000_000
MACHINE_BYTES = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


@pytest.fixture
def resize(tmp_path, monkeypatch):
    """Replaces the node's cgroup with sample files. Returns a function that writes them and lets a few seconds pass."""
    clock = SimpleNamespace(now_s=0, monotonic=lambda: clock.now_s)
    monkeypatch.setattr(cgroups, "time", clock)
    monkeypatch.setattr(memory, "CGROUPS", tmp_path)
    monkeypatch.setattr(memory, "OWN_CGROUPS", tmp_path / "own")

    def write(files):
        for name, value in files.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(f"{value}\n")
        clock.now_s += 4

    return write


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({"own": "0::/", "memory.max": 512 * MIB}, 512 * MIB),
        ({"own": "0::/pod/one", "pod/memory.max": 600 * MIB, "pod/one/memory.max": "max", "pod/one/cgroup.procs": 1}, 600 * MIB),
        ({"own": "0::/", "memory.max": "max"}, MACHINE_BYTES),
        ({"own": "0::/", "memory.max": 2 * MACHINE_BYTES}, MACHINE_BYTES),
        ({"own": "4:memory:/docker/1234", "memory/memory.limit_in_bytes": 512 * MIB}, 512 * MIB),
        ({"own": "4:memory:/", "memory/memory.limit_in_bytes": 9223372036854771712}, MACHINE_BYTES),
        ({"own": "0::/", "memory.max": 600 * MIB, "memory.high": 512 * MIB}, 512 * MIB),
        ({"own": "0::/", "memory.max": 512 * MIB, "memory.high": 600 * MIB}, 512 * MIB),
        (
            {"own": "0::/pod/one", "pod/memory.high": 512 * MIB, "pod/one/memory.max": 600 * MIB, "pod/one/cgroup.procs": 1},
            512 * MIB,
        ),
        ({"own": "4:memory:/ecs/a", "memory/memory.stat": f"hierarchical_memory_limit {512 * MIB}"}, 512 * MIB),
        ({"own": "4:memory:/", "memory/memory.stat": "hierarchical_memory_limit 9223372036854771712"}, MACHINE_BYTES),
        ({}, MACHINE_BYTES),
    ],
)
def test_the_default_limit_is_the_lowest_of_the_container_and_the_machine(resize, files, expected):
    resize(files)
    assert memory.Limit(None).read() == expected


def test_a_configured_limit_ignores_the_container(resize):
    limit = memory.Limit(1024 * MIB)
    for container_mib in (512, 2048):
        resize({"memory.max": container_mib * MIB})
        assert limit.read() == 1024 * MIB


async def test_refusals_follow_a_resize(resize, monkeypatch):
    monkeypatch.setattr(memory, "used_bytes", lambda: 400 * MIB)
    monkeypatch.setattr("taskquorum_server.backlog.capacity.MEASURED_S", 0)
    monkeypatch.setattr("taskquorum_server._native.free_memory_at_once", lambda is_tight: None)
    resize({"memory.max": 1024 * MIB})
    async with serve_api() as api:
        api.native.waiting = (1_000, 300 * MIB, None)
        for limit_mib, status in [(1024, 202), (512, 507), (1024, 202)]:
            resize({"memory.max": limit_mib * MIB})
            api.assembly.capacity.check()
            assert (await api.call("POST", "/tasks/distributed", {"task_type": "t"})).status == status
            assert api.assembly.capacity.read().limit == limit_mib * MIB


@pytest.mark.parametrize("value", ["512", "2Gi", "-1"])
def test_a_limit_that_is_no_number_of_bytes_is_refused(value):
    with pytest.raises(ConfigError, match="--memory-bytes: must be a whole number from 167772160"):
        load_config({}, {"TASKQUORUM_MEMORY_BYTES": value})


class Process:
    """A node with a limit of 1 GiB by default, whose memory and backlog a test sets."""

    def __init__(self, api, memory_bytes=1024 * MIB):
        self.api = api
        self.now = 0
        self.capacity = Capacity(api.node, memory.Limit(memory_bytes), lambda: self.now, lambda function: None)

    def is_full(self, used_mib, backlog_mib, tasks=0):
        self.now += 1
        self.api.native.waiting = (tasks, backlog_mib * MIB, None)
        self.capacity.used_bytes = lambda: used_mib * MIB
        reading = self.capacity.read()
        return reading.backlog >= reading.capacity


async def test_memory_that_the_process_has_kept_is_used_again(api):
    process = Process(api)
    assert not process.is_full(used_mib=600, backlog_mib=400)
    assert process.is_full(used_mib=720, backlog_mib=520)
    assert process.is_full(used_mib=720, backlog_mib=500)
    assert not process.is_full(used_mib=720, backlog_mib=300)
    assert process.is_full(used_mib=980, backlog_mib=300)


async def test_a_backlog_that_fitted_a_higher_limit_is_not_assumed_to_fit_again(api, resize):
    resize({"memory.max": 2048 * MIB})
    process = Process(api, memory_bytes=None)
    assert not process.is_full(used_mib=1200, backlog_mib=1000)
    assert not process.is_full(used_mib=300, backlog_mib=100)
    resize({"memory.max": 1024 * MIB})
    process.capacity.check()
    assert process.is_full(used_mib=750, backlog_mib=550)


async def test_a_node_with_almost_no_tasks_is_never_full(api):
    assert not Process(api).is_full(used_mib=2_000, backlog_mib=5)


async def test_a_follower_leaves_room_for_the_scheduler(api):
    api.node.is_leader = True
    assert not Process(api).is_full(used_mib=600, backlog_mib=400, tasks=400_000)
    api.node.is_leader = False
    assert Process(api).is_full(used_mib=600, backlog_mib=400, tasks=400_000)


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/tasks/distributed", {"task_type": "t"}),
        ("/tasks/distributed", [{"task_type": "t"}]),
        ("/txn", {"then": [{"submit": {"task_type": "t"}}]}),
        ("/tasks/0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506/fork", {"from_step": 1}),
        ("/tasks/0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506/retry", {}),
        ("/schedules/nightly/run", {}),
    ],
)
async def test_a_request_that_adds_tasks_is_refused_before_it_is_proposed(api, path, body):
    api.native.waiting = (1_000, 200 * MIB, 100 * MIB)
    refused = await api.call("POST", path, body)
    assert (refused.status, refused.json["code"]) == (507, "memory_full")
    assert api.native.proposed == []


def lineage(name):
    """The task "a1x" is a child of "a1", which is a child of "a"."""
    return tuple((name[:depth], name[:depth]) for depth in range(1, len(name) + 1))


def admitted(name, mib=1, is_slow=True, is_holder=False):
    return Admission(Request(lineage(name), mib * MIB, is_holder), 0 if is_slow else NOW_US)


@pytest.mark.parametrize(
    ("name", "is_holder", "admissions", "over_mib", "expected"),
    [
        ("a", False, [], 500, True),
        ("a", False, [admitted("b", is_slow=False)], 20, False),
        ("b1", False, [admitted("b", is_slow=False), admitted("a", is_slow=False)], 20, True),
        ("b1", False, [admitted("b"), admitted("b2", is_slow=False)], 20, False),
        ("a", False, [admitted("c", 9), admitted("c1", 9)], 20, True),
        ("a", False, [admitted("c", 4), admitted("b", 4)], 20, True),
        ("a", False, [admitted("c", 9), admitted("b", 9)], 20, False),
        ("c1", False, [admitted("c", 40)], 40, False),
        ("a", True, [admitted("c", 20, is_slow=False), admitted("b", 20)], 30, True),
        ("a", True, [admitted("c", is_slow=False, is_holder=True)], 20, False),
        ("a", True, [admitted("c", 60)], 60, False),
    ],
)
def test_jobs_exceed_the_reserve_in_the_order_of_their_admission(name, is_holder, admissions, over_mib, expected):
    reading = Reading(limit=512 * MIB, own_capacity=200 * MIB, backlog=(100 + over_mib) * MIB, capacity=100 * MIB)
    assert may_go_on(Request(lineage(name), MIB, is_holder), admissions, reading, NOW_US) == expected


def test_the_wait_for_another_voter_is_bounded_and_happens_only_once():
    now = [0]
    waiting = FirstReadiness(lambda: now[0])
    with pytest.raises(UnavailableError, match="node-2"):
        waiting.check(["node-2"])
    was_ready = FirstReadiness(lambda: now[0])
    was_ready.check([])
    was_ready.check(["node-2"])
    now[0] = 60
    waiting.check(["node-2"])


@pytest.mark.parametrize(
    ("path", "children"),
    [
        ("expand", {"tasks": [{"name": "next", "task_type": "t"}]}),
        ("steps/call", {"calls": [{"name": "next", "task": {"task_type": "t"}}]}),
    ],
)
async def test_a_lagging_node_does_not_suspend_a_parent_that_has_just_expanded(api, monkeypatch, path, children):
    """The suspension would cancel the first children. Another job has been admitted, so the parent has to wait."""
    older = "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f501"
    parent = "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f502"
    running = STATUSES.index("running")

    def show(task_id, join):
        task = {"id": task_id, "parent_task_id": None, "join": join, "retry": None}
        api.native.shown[uuid_bytes(task_id)] = json.dumps(task).encode()

    def accept(_, fields):
        ids = [uuid_bytes(task["id"]) for task in fields["tasks"]]
        return {"status": running, "ids": ids, "step": (0, "", 0, 1, 1, 0, 0, None, False)}

    def add_children(task_id):
        return api.call("POST", f"/tasks/{task_id}/{path}", {"agent_id": "a", "epoch": 1, **children})

    def apply_the_expansion(timeout_ms):
        show(parent, join={})
        return read_index(timeout_ms)

    api.native.decide = accept
    api.native.waiting = (1_000, 200 * MIB, 100 * MIB)
    monkeypatch.setattr(api.native, "task_status", lambda _: (9, running, 1))
    show(older, join=None)
    show(parent, join=None)
    admission = {"task_id": older, "children_bytes": 1, "last_cluster_us": api.native.cluster_us(), "is_holder": False}
    monkeypatch.setattr(api.native, "memory_admissions", lambda: json.dumps([admission]).encode())
    assert (await add_children(older)).status == 200
    assert "resume_at_cluster_us" in (await add_children(parent)).json

    read_index = api.native.read_index
    monkeypatch.setattr(api.native, "read_index", apply_the_expansion)
    refused = (await add_children(parent)).json
    assert refused["waits_in_slot"] and "resume_at_cluster_us" not in refused
