"""Tests the devices that task functions and programs get on a real node, and the ratings that they send back."""

import psutil
import pytest

from tests.support.agent_commands import WAIT_S, commands, patient_node  # noqa: F401 — they are fixtures.
from tests.support.waiting import until

pytestmark = pytest.mark.cluster
# ruff: noqa: F811

TWO_GPUS = ["--resource", "gpu_milli=2000", "--resource", "gpu_milli/device=1000"]
TWO_CHIPS = ["--resource", "chip=2", "--resource", "chip/device=1"]
ONE_GPU = {"gpu_milli": 1000}
BOTH_GPUS = {"gpu_milli": 2000}
OPTION = "--set-cuda-visible-devices"
SHOW = ["--", "sh", "-c", 'echo "\\"$TASKQUORUM_DEVICES|${CUDA_VISIBLE_DEVICES-unset}\\""']
JOBS = """
import asyncio, os, pathlib
from taskquorum.agent.replay.waits import KEEP_FROM_ENTRIES

os.environ["CUDA_VISIBLE_DEVICES"] = "GPU-a, GPU-b"
AT_IMPORT = os.environ["CUDA_VISIBLE_DEVICES"]
starts = []

def show(ctx, data):
    visible = os.environ["CUDA_VISIBLE_DEVICES"]
    os.environ["CUDA_VISIBLE_DEVICES"] = "changed by a task"
    return {"devices": ctx.devices, "visible": visible, "at_import": AT_IMPORT, "pid": os.getpid()}

async def moves(ctx, data):
    folder = pathlib.Path(os.environ["FOLDER"])
    if data == "occupy":
        (folder / "occupied").write_text("yes\\n")
        await asyncio.sleep(60)
    starts.append(ctx.task_id)
    outside = ctx.devices if data == "read outside" else None
    look = lambda: [ctx.devices, os.environ["CUDA_VISIBLE_DEVICES"]]
    before = await ctx.step("before", look)
    for number in range(KEEP_FROM_ENTRIES):
        await ctx.step("count", abs, number)
    await ctx.wait_for_signal("go")
    return {"before": before, "after": await ctx.step("after", look), "outside": outside, "starts": len(starts)}

async def meets(ctx, data):
    folder = pathlib.Path(os.environ["FOLDER"])
    (folder / f"{ctx.task_id}.here").touch()
    while len(list(folder.glob("*.here"))) < data:
        await asyncio.sleep(0.02)
    return os.getpid()

async def rates(ctx, data):
    ctx.set_quality(1)
    ctx.set_quality(data)
    await ctx.sleep(1.1)
"""


def start(commands, function, *options, **environment):
    (commands.folder / "jobs.py").write_text(JOBS)
    return commands.start("agent", f"jobs:{function}", *options, **environment)


def move_to_the_other_gpu(commands, data=None):
    """Runs a task whose first GPU is taken while it waits, and returns its result."""
    task_id = commands.submit(data, resources=ONE_GPU)
    commands.client.wait(task_id, until="input_required", timeout_s=WAIT_S)
    occupant = commands.submit("occupy", resources=ONE_GPU)
    commands.wait_for_file("occupied")
    commands.client.signal("go", task_id=task_id)
    result = commands.client.wait(task_id, timeout_s=WAIT_S).result
    commands.client.cancel(occupant)
    return result


def test_a_task_gets_its_gpus_or_else_its_other_devices(commands):
    start(commands, "show", *TWO_GPUS, *TWO_CHIPS)
    assert commands.run().result["devices"] == []
    assert commands.run(resources={"chip": 2}).result["devices"] == [0, 1]
    assert commands.run(resources={"chip": 2, **ONE_GPU}).result["devices"] == [0]


def test_a_function_that_is_kept_in_memory_sees_its_new_device(commands):
    start(commands, "moves", *TWO_GPUS, "--slots", "2")
    result = move_to_the_other_gpu(commands)
    assert (result["before"][0], result["after"][0], result["starts"]) == ([0], [1], 1)


def test_devices_that_were_read_before_a_wait_are_read_again(commands):
    start(commands, "moves", *TWO_GPUS, "--slots", "2")
    assert move_to_the_other_gpu(commands, "read outside")["outside"] == [1]


def test_an_isolated_task_sees_its_new_gpu_after_a_wait(commands):
    start(commands, "moves", *TWO_GPUS, "--slots", "2", "--isolation", "process", OPTION)
    result = move_to_the_other_gpu(commands)
    assert (result["before"], result["after"]) == ([[0], "GPU-a"], [[1], "GPU-b"])


def test_a_process_is_reused_only_for_the_same_gpus(commands):
    start(commands, "show", *TWO_GPUS, "--slots", "2", "--isolation", "process", OPTION)
    results = [commands.run(resources=needs).result for needs in (ONE_GPU, BOTH_GPUS, ONE_GPU, {})]
    assert [result["visible"] for result in results] == ["GPU-a", "GPU-a,GPU-b", "GPU-a", ""]
    assert [result["at_import"] for result in results] == ["GPU-a", "GPU-a,GPU-b", "GPU-a", ""]
    one, both, one_again, none = (result["pid"] for result in results)
    assert len({one, both, one_again, none}) == 4
    assert [psutil.pid_exists(pid) for pid in (one, both, one_again)] == [False, False, True]
    assert commands.run(resources=ONE_GPU).result["pid"] == one_again


def test_idle_processes_stay_only_while_their_shares_fit(commands):
    start(commands, "meets", "--resource", "chip=4", "--resource", "chip/device=4", "--slots", "4", "--isolation", "process")
    halves = [commands.submit(2, resources={"chip": 2}) for _ in range(2)]
    pids = {commands.client.wait(task_id, timeout_s=WAIT_S).result for task_id in halves}
    assert commands.run(0, resources={"chip": 2}).result in pids
    assert sum(map(psutil.pid_exists, pids)) == 2
    whole = commands.run(0, resources={"chip": 4}).result
    assert [pid for pid in pids if psutil.pid_exists(pid)] == [whole]
    assert commands.run(0, resources={"chip": 1}).result != whole
    assert not psutil.pid_exists(whole)


def test_the_option_is_refused_where_tasks_share_a_process(commands):
    agent = start(commands, "show", *TWO_GPUS, OPTION)
    assert agent.wait_ended() != 0
    assert "share the agent's process" in agent.log_tail()


@pytest.mark.parametrize(
    ("options", "own", "expected"),
    [
        ([], "4,5", ["0,1|4,5", "0|4,5", "|4,5"]),
        ([OPTION], "4,5", ["0,1|4,5", "0|4", "|"]),
        ([OPTION], None, ["0,1|0,1", "0|0", "|"]),
    ],
)
def test_a_program_gets_its_devices(commands, monkeypatch, options, own, expected):
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    environment = {} if own is None else {"CUDA_VISIBLE_DEVICES": own}
    commands.start("exec", *TWO_GPUS, *options, *SHOW, **environment)
    assert [commands.run(resources=needs).result for needs in (BOTH_GPUS, ONE_GPU, {})] == expected


def test_another_kind_of_device_makes_no_gpu_visible(commands):
    commands.start("exec", *TWO_GPUS, *TWO_CHIPS, OPTION, *SHOW, CUDA_VISIBLE_DEVICES="4,5")
    assert commands.run(resources={"chip": 1}).result == "0|"


def test_an_agent_cannot_offer_more_gpus_than_it_sees(commands):
    agent = commands.start("exec", *TWO_GPUS, OPTION, *SHOW, CUDA_VISIBLE_DEVICES="4")
    assert agent.wait_ended() != 0
    assert "offers 2 devices of gpu_milli, but its CUDA_VISIBLE_DEVICES lists 1" in agent.log_tail()


@pytest.mark.parametrize("isolation", ["thread", "process"])
@pytest.mark.slow_cases
def test_a_poor_rating_lowers_the_agents_learned_level(commands, isolation):
    agent = start(commands, "rates", "--capability", "nlp=0.8", "--isolation", isolation)
    assert commands.run(0, capabilities={"nlp": 0.1}).succeeded
    path = f"/agents/{agent.environment['TASKQUORUM_AGENT_ID']}"
    until(lambda: commands.node.call("GET", path).body["learned"]["capabilities"]["nlp"] < 0.8, "the level falls", WAIT_S)
