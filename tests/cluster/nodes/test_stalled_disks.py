"""Agents and clients of both SDKs leave a follower whose disk has stalled (invariants.md: work-outlasts-a-sick-node).

The disk never recovers, so a task can complete only if its agent and its client have moved to another node. The fault suite
`disk` covers more faults, and measures how long the move takes.
"""

import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from taskquorum import Client
from tests.fault_suites.lossy import binary
from tests.fault_suites.slow_disks import lists_as_lagging, lossy_cluster, refuses_readiness
from tests.fault_suites.work import agent_process, calls_of, paid_task, servers_from
from tests.fault_suites.work_agent import RELEASE
from tests.support.cluster import disk_directory
from tests.support.process import Process
from tests.support.skip import Skip
from tests.support.waiting import TIMEOUT_S, until

pytestmark = [pytest.mark.cluster, pytest.mark.short_leases]

SOURCES = (Path(__file__).resolve().parents[3] / "typescript" / "src").as_uri()
# Longer than any test.
STALL_MS = 600_000
# Longer than the product's lease of 4 s, so that the attempt is lost unless the agent's heartbeats arrive during the stall.
PAST_THE_LEASE_S = 5.0

# This agent follows the conventions of tests/fault_suites/work_agent.py.
TYPESCRIPT_AGENT = f"""
import {{ appendFileSync, existsSync }} from "node:fs";
import {{ setTimeout as delay }} from "node:timers/promises";
import {{ Agent }} from "{SOURCES}/agent/index.ts";

const [servers, id, folder] = process.argv.slice(2);
const agent = new Agent({{ servers, id, drainGraceMs: 0 }});

agent.task(id, (ctx, data: {{ name: string; is_long: boolean }}) =>
  ctx.step("call", async () => {{
    appendFileSync(`${{folder}}/${{id}}.calls`, `${{data.name}}\\n`);
    for (let poll = 0; poll < 6_000; poll++) {{
      if (!data.is_long || existsSync(`${{folder}}/{RELEASE}`)) return data.name;
      await delay(50);
    }}
    throw new Error("the test never let the call return");
  }}),
);

await agent.run();
"""

TYPESCRIPT_CLIENT = f"""
import {{ Client }} from "{SOURCES}/index.ts";

const [servers, taskId] = process.argv.slice(2);
const client = new Client({{ servers }});
console.log((await client.get(taskId)).status);
console.log((await client.wait(taskId)).result);
"""

PYTHON_CLIENT = """
import sys

from taskquorum import Client

servers, task_id = sys.argv[1:]
with Client(servers) as client:
    print(client.get(task_id).status, flush=True)
    print(client.wait(task_id).result, flush=True)
"""


@pytest.fixture
def folder() -> Iterator[Path]:
    try:
        binary()
    except Skip as skip:
        pytest.skip(str(skip))
    directory = disk_directory("taskquorum-stall-test-")
    yield directory
    shutil.rmtree(directory, ignore_errors=True)


@pytest.fixture(params=["python", "typescript"])
def sdk(request: pytest.FixtureRequest) -> str:
    if request.param == "typescript":
        probe = ["node", "--eval", "process.exit(process.features.typescript ? 0 : 1)"]
        if shutil.which("node") is None or subprocess.run(probe, check=False, timeout=TIMEOUT_S).returncode:
            pytest.skip("needs Node.js 26 or newer")
    return str(request.param)


def typescript_process(source: str, path: Path, *arguments: str) -> Process:
    path.write_text(source)
    return Process(["node", "--no-warnings", str(path), *arguments], path.with_suffix(".log"))


def agent_of(sdk: str, servers: str, folder: Path) -> Process:
    """Returns an agent whose id and task type are the SDK's name."""
    if sdk == "python":
        return agent_process(servers, sdk, folder)
    return typescript_process(TYPESCRIPT_AGENT, folder / "agent.mts", servers, sdk, str(folder))


def waiting_client_of(sdk: str, servers: str, task_id: str, folder: Path) -> Process:
    """Returns a client that prints the task's status, waits for the task, and prints its result."""
    if sdk == "python":
        return Process([sys.executable, "-c", PYTHON_CLIENT, servers, task_id], folder / "client.log")
    return typescript_process(TYPESCRIPT_CLIENT, folder / "client.mts", servers, task_id)


@pytest.mark.slow
def test_an_agent_and_a_waiting_client_leave_a_stalled_follower(sdk: str, folder: Path) -> None:
    with ExitStack() as stack:
        cluster, disks = stack.enter_context(lossy_cluster(folder))
        leader = cluster.leader()
        follower = cluster.follower()
        servers = servers_from(cluster, follower)
        agent = stack.enter_context(agent_of(sdk, servers, folder))
        observer = stack.enter_context(Client([node.url for node in cluster.nodes.values() if node is not follower]))
        running = observer.submit(paid_task(sdk, "long", is_long=True))
        until(lambda: calls_of(folder, sdk), "the agent is in its long step")
        client = stack.enter_context(waiting_client_of(sdk, servers, running.id, folder))
        until(client.log_tail, "the client has reached the follower")

        disks[follower.name].rule("sync", f"delay={STALL_MS}")
        stalled_at = time.monotonic()
        short = observer.submit(paid_task(sdk, "short"))
        until(lambda: refuses_readiness(follower), "the follower is not ready")
        until(lambda: lists_as_lagging(leader, follower), "the leader lists the follower as lagging")
        assert observer.wait(short.id, timeout_s=TIMEOUT_S).result == "short", agent.log_tail()
        until(lambda: time.monotonic() > stalled_at + PAST_THE_LEASE_S, "the stall has outlasted a lease")
        (folder / RELEASE).touch()

        assert client.wait_ended(TIMEOUT_S) == 0, client.log_tail()
        assert client.log_tail(1) == "long"
        assert calls_of(folder, sdk) == ["long", "short"]
        assert observer.agent(sdk)["leases_lost"] == 0
        assert refuses_readiness(follower)
