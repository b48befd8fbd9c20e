"""Measures the MCP endpoint: `python -m bench.mcp_figures [failover] [guide]`.

`failover` sends 1,000 calls to three nodes and kills the leader. `guide` times the first steps of docs/integrations/mcp.md. Both
use the official `mcp` client, so the program runs in a network namespace that has only loopback. The exit code is 1 if a
key did not create exactly one task, or a task did not complete.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any, Final

from taskquorum import Client
from tests.manual.pages import ROOT, Command, matches, read_blocks
from tests.support.cluster import PRODUCT_TIMERS, Cluster, Node
from tests.support.process import Process
from tests.support.seaweedfs import is_isolated, isolated
from tests.support.waiting import until

Figures = dict[str, Any]
CALLS: Final = 1_000
CALLERS: Final = 24
ATTEMPTS_MAX: Final = 60
TIMEOUT_S: Final = 300.0
GUIDE: Final = ROOT / "docs" / "integrations" / "mcp.md"


# ---- calls while the leader is killed ----


class _Calls:
    """Makes each call on one node, and retries it under its key on the next node until it has the task's result."""

    def __init__(self, cluster: Cluster, count: int) -> None:
        self._nodes = list(cluster.nodes.values())
        self._cluster = cluster
        self._count = count
        self._numbers = iter(range(count))
        self.ids: dict[int, set[str]] = {number: set() for number in range(count)}
        self.results: dict[int, Any] = {}
        self.served: Counter[str] = Counter()
        self.retries = 0
        self.slowest_s = 0.0

    async def run(self) -> None:
        async with asyncio.timeout(TIMEOUT_S), asyncio.TaskGroup() as group:
            group.create_task(self._kill_leader())
            for caller in range(CALLERS):
                group.create_task(self._caller("legacy" if caller % 2 else "auto"))

    async def _kill_leader(self) -> None:
        while len(self.results) < self._count // 3:
            await asyncio.sleep(0.005)
        (await asyncio.to_thread(self._cluster.leader)).kill()

    async def _caller(self, mode: str) -> None:
        import mcp

        async with AsyncExitStack() as stack:
            clients = [
                await stack.enter_async_context(mcp.Client(f"{node.url}/mcp", mode=mode, keep_open_on_network_error=True))
                for node in self._nodes
            ]
            for number in self._numbers:
                began = time.monotonic()
                for attempt in range(ATTEMPTS_MAX):
                    at = (number + attempt) % len(clients)
                    if await self._try(clients[at], number):
                        self.served[self._nodes[at].name] += 1
                        break
                    self.retries += 1
                    await asyncio.sleep(0.05 * attempt)
                self.slowest_s = max(self.slowest_s, time.monotonic() - began)

    async def _try(self, client: Any, number: int) -> bool:
        import mcp

        try:
            called = await client.call_tool("run_task", {"task_type": "echo", "data": number, "key": f"call-{number}"})
        except mcp.MCPError:
            return False
        task = called.structured_content
        assert not called.is_error, task
        self.ids[number].add(task["id"])
        if task["status"] == "completed":
            self.results[number] = task["result"]
        return number in self.results


def failover(count: int = CALLS) -> Figures:
    with Cluster(3, timers=PRODUCT_TIMERS) as cluster:
        agent = [sys.executable, "-m", "taskquorum", "agent", "taskquorum.demo.basic:agent", "--id", "agent-1", "--slots", "32"]
        with Process([*agent, "--server", cluster.servers], cluster.directory / "agent.log"):
            until(lambda: cluster.alive[0].call("GET", "/agents/agent-1").status == 200, "the agent is registered", TIMEOUT_S)
            calls, began = _Calls(cluster, count), time.monotonic()
            asyncio.run(calls.run())
            seconds = time.monotonic() - began
        with Client(cluster.servers) as client:
            page = client.list(limit=1_000)
            tasks = list(page.items)
            while page.next_cursor is not None:
                page = client.list(limit=1_000, cursor=page.next_cursor)
                tasks += page.items
        killed = len(cluster.nodes) - len(cluster.alive)
    stored = Counter(task["task_data"] for task in tasks)
    once = sum(stored[number] == len(ids) == 1 for number, ids in calls.ids.items())
    completed = sum(task["status"] == "completed" and calls.results.get(task["task_data"]) == task["task_data"] for task in tasks)
    return {
        "calls": count,
        "leaders_killed": killed,
        "retries": calls.retries,
        "results_by_node": dict(sorted(calls.served.items())),
        "tasks": len(tasks),
        "keys_with_exactly_one_task": once,
        "completed_with_the_right_result": completed,
        "seconds": round(seconds, 1),
        "slowest_call_s": round(calls.slowest_s, 1),
        "passed": killed == 1 and once == completed == len(tasks) == count,
    }


# ---- the guide ----


async def _run_sum(server: dict[str, Any], path: str) -> Any:
    """Does what a desktop client does with an entry of its configuration."""
    import mcp

    target = server.get("url") or mcp.StdioServerParameters(command=server["command"], args=server["args"], env={"PATH": path})
    async with asyncio.timeout(TIMEOUT_S), mcp.Client(target) as client:
        assert "run_task" in [tool.name for tool in (await client.list_tools()).tools]
        return (await client.call_tool("run_task", {"task_type": "sum", "data": [1, 2, 3]})).structured_content.get("result")


def guide() -> Figures:
    """Follows the guide's first section as printed, in an empty directory. It needs the default ports to be free."""
    start, over_http, over_stdio, program, output = read_blocks(GUIDE)[:5]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("TASKQUORUM_")}
    environment["PATH"] = path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    first_node = Node("node-1", 8080, [], Path(os.devnull))

    def has_agents() -> bool:
        answer = first_node.try_call("GET", "/agents")
        return answer is not None and answer.status == 200 and bool(answer.body["items"])

    with tempfile.TemporaryDirectory() as name:
        folder, began = Path(name), time.monotonic()
        dev = Command(shlex.split(start.code), folder, environment, folder / "dev")
        try:
            until(lambda: dev.process.poll() is not None or has_agents(), "the cluster has agents", TIMEOUT_S)
            assert dev.process.poll() is None, dev.describe()
            figures: Figures = {"cluster_ready_s": round(time.monotonic() - began, 1)}
            printed = subprocess.run(
                ["python", "-c", program.code], env=environment, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT_S, check=True
            ).stdout
            figures["first_result_s"] = round(time.monotonic() - began, 1)
            servers = [json.loads(block.code)["mcpServers"]["taskquorum"] for block in (over_http, over_stdio)]
            results = [asyncio.run(_run_sum(server, path)) for server in servers]
            figures["with_both_configurations_s"] = round(time.monotonic() - began, 1)
        finally:
            dev.process.send_signal(signal.SIGINT)
            dev.wait()
    return figures | {"passed": matches(output.code, printed) and results == [6, 6]}


def main() -> int:
    parts = {"failover": failover, "guide": guide}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="failover|guide")
    chosen = parser.parse_args().parts or list(parts)
    if unknown := set(chosen) - parts.keys():
        parser.error(f"choose failover or guide, got {', '.join(unknown)}")
    if not is_isolated():
        environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
        command = isolated([sys.executable, "-m", "bench.mcp_figures", *chosen])
        return subprocess.run(command, env=environment, check=False).returncode
    figures = {name: parts[name]() for name in chosen}
    print(json.dumps(figures, indent=2))
    return 0 if all(part["passed"] for part in figures.values()) else 1


if __name__ == "__main__":
    sys.exit(main())
