"""Tests which event loop `Agent.run` chooses, and that programs run on it as they do on asyncio's."""

import asyncio
import subprocess
import sys

import pytest

from taskquorum.agent import event_loops


@pytest.mark.parametrize(
    "setup",
    [
        "",
        "os.environ['TASKQUORUM_UVLOOP'] = '0'",
        "asyncio.set_event_loop_policy(type('Own', (asyncio.DefaultEventLoopPolicy,), {})())",
        "asyncio.BaseEventLoop.create_task = lambda: 0",
        "sys.modules['nest_asyncio'] = os",
    ],
)
def test_uvloop_is_used_unless_the_program_has_its_own_setup(setup):
    program = f"import asyncio, os, sys\n{setup}\nfrom taskquorum.agent.event_loops import *\nprint(loop_factory() is None)"
    assert subprocess.check_output([sys.executable, "-c", program], text=True).strip() == str(bool(setup))


def test_subprocesses_get_pipes_and_the_options_of_asyncio():
    async def run():
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        child = await asyncio.create_subprocess_shell("cat /dev/stdin >/dev/stdout; exit 3", process_group=0, **pipes)
        return len((await child.communicate(b"x" * 1_000_000))[0]), child.returncode

    with asyncio.Runner(loop_factory=event_loops._new_uvloop) as runner:
        assert runner.run(asyncio.wait_for(run(), 30)) == (1_000_000, 3)
