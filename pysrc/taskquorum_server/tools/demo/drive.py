"""Runs the demo: starts a cluster, submits the job, kills processes, waits for recovery and checks the results.

`Course` records its observations in `Findings`, which `screen.py` displays and `report.py` writes to the report.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import signal
import tempfile
import time
from collections.abc import Awaitable, Mapping
from pathlib import Path
from typing import Any, TypeVar

from taskquorum.cli.output import print_json, say
from taskquorum.client.async_client import AsyncClient
from taskquorum.client.task import Submitted
from taskquorum.demo.model import PARTS
from taskquorum.errors import ConflictError, ProblemError, ServerUnreachableError, TaskquorumError
from taskquorum_server.tools.demo.board import Board
from taskquorum_server.tools.demo.corpus import choose, default_folder
from taskquorum_server.tools.demo.findings import Findings
from taskquorum_server.tools.demo.options import DemoOptions
from taskquorum_server.tools.demo.plan import Plan, canonical
from taskquorum_server.tools.demo.probe import Probe
from taskquorum_server.tools.demo.provider import Hold, Provider
from taskquorum_server.tools.demo.report import render, write_report
from taskquorum_server.tools.demo.screen import Screen
from taskquorum_server.tools.dev_cluster import AgentSpec, Fleet
from taskquorum_server.tools.plural import counted

T = TypeVar("T")

NODES = 3
_ABLE = {
    "reader-1": {"read": 0.9, "language": 0.6, "write": 0.5},
    "reader-2": {"read": 0.9, "language": 0.6},
    "reader-3": {"read": 0.6, "language": 0.9},
    "linguist": {"read": 0.5, "language": 0.9, "aggregate": 0.6},
    "analyst": {"aggregate": 0.9, "compare": 0.8},
    "author": {"compare": 0.6, "write": 0.9},
}
AGENTS = tuple(AgentSpec(name, "taskquorum.demo.work:agent", able, slots=1, niceness=5) for name, able in _ABLE.items())
"""The demo's agents. At least two have each capability, so any one of them can be killed.

Each has one slot, because CPU-bound functions in the same process would only compete for the GIL.
"""
JOB_S = 600.0
"""Time limit for the whole job."""
RECOVERY_S = 60.0
LEADER_S = 0.2
"""Interval between requests for the current leader."""
FETCH_AT_ONCE = 16
PROBE_S, KILLS_PROBE_S = 0.1, 0.02
"""Interval between the probe's writes, without and with faults. It is the resolution of the measured recovery time."""


class DemoFailed(TaskquorumError):
    """Raised when the demo cannot continue, because something did not behave as expected."""


def drive(options: DemoOptions) -> int:
    """Runs the demo and returns its exit code. SIGTERM and Ctrl-C stop all child processes."""
    directory = options.data_dir or Path(tempfile.mkdtemp(prefix="taskquorum-demo-"))
    directory.mkdir(parents=True, exist_ok=True)
    keep = options.keep or options.data_dir is not None
    try:
        return asyncio.run(_guarded(options, directory))
    except (ServerUnreachableError, DemoFailed) as error:
        keep = True
        say(f"taskquorum demo: {error}")
        return 1
    except asyncio.CancelledError:
        return 130
    finally:
        if keep:
            say(f"data and logs are kept in {directory}")
        else:
            shutil.rmtree(directory, ignore_errors=True)


async def _guarded(options: DemoOptions, directory: Path) -> int:
    course = asyncio.create_task(Course(options, Fleet(directory, nodes=NODES)).run())
    loop = asyncio.get_running_loop()
    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, course.cancel)
    return await course


class Course:
    """One run of the demo."""

    def __init__(self, options: DemoOptions, fleet: Fleet) -> None:
        self.options = options
        self.fleet = fleet
        self.client = AsyncClient(self.fleet.servers, timeout_s=RECOVERY_S)
        self.findings = Findings()
        self.provider = Provider(self.findings.ledger)
        self._helpers: list[asyncio.Task[None]] = []
        self.screen = Screen(self.findings, quiet=options.json)
        self.probe = Probe(list(self.fleet.urls.values()), KILLS_PROBE_S if options.faults else PROBE_S)

    async def run(self) -> int:
        folder = self.options.folder or default_folder()
        files = await asyncio.to_thread(choose, folder, self.options.files)
        self.findings.folder = str(folder)
        self.findings.files = len(files)
        self.findings.bytes = sum(file.bytes for file in files)
        helpers = self._helpers
        with self.screen:
            try:
                plan = Plan(files, await self.provider.start())
                self._introduce(plan)
                helpers.append(asyncio.create_task(self.screen.run()))
                await self._start()
                helpers += [asyncio.create_task(self._follow_leader()), asyncio.create_task(self.probe.run())]
                submitted = await self._play(plan)
                await self._zombie()
                results = await self._fetch(submitted)
                await self._settle()
            finally:
                for helper in helpers:
                    helper.cancel()
                await asyncio.gather(*helpers, return_exceptions=True)
                await self.client.close()
                await self.provider.stop()
                await self.fleet.stop()
            await self._compare(plan, results)
        return self._finish()

    def _introduce(self, plan: Plan) -> None:
        self.findings.calls_needed = len(plan.summaries) * PARTS
        self.screen.write(
            "taskquorum runs tasks on AI agents, and resumes them from their recorded steps when a process dies.",
            f"In this demo, agents index {len(plan.files)} files and summarize {len(plan.summaries)} of them. Each summary "
            f"takes {PARTS} paid model calls, one per step.",
            "The model provider is a local fake, so you need no account and pay nothing.",
            "",
        )

    async def _start(self) -> None:
        self.findings.note(f"starting {NODES} coordinator nodes and {len(AGENTS)} agents")
        started = time.monotonic()
        await self.fleet.start_nodes()
        for spec in AGENTS:
            self.fleet.add_agent(spec)
            self.findings.agents[spec.name] = dict(spec.capabilities)
        await self.fleet.start_agents()
        while True:
            up = [agent for agent in (await self.client.agents()).items if agent.get("status") in ("up", None)]
            if len(up) >= len(AGENTS):
                break
            for child in self.fleet.agents.values():
                if not child.running:
                    raise DemoFailed(f"{child.name} exited; last lines of {child.log}:\n{child.log_tail()}")
            if time.monotonic() - started > RECOVERY_S:
                raise DemoFailed(f"only {len(up)} of {len(AGENTS)} agents registered; see {self.fleet.directory}/logs")
            await asyncio.sleep(0.05)

    async def _submit(self, plan: Plan) -> Submitted:
        dag = plan.dag(str(os.getpid()))
        self.findings.started_at = time.monotonic()
        submitted = await self.client.submit(dag)
        ids = {task_id: name for name, task_id in submitted.tasks.items()}
        self.findings.board = Board({submitted.id: "job", **ids})
        self.findings.tasks = len(dag.tasks)
        self.findings.note(f"submitted {len(dag.tasks)} tasks")
        return submitted

    # ---- following ------------------------------------------------------------------------------

    async def _follow_job(self, from_revision: int) -> None:
        async for event in self.client.watch(kinds=["task"], from_revision=from_revision):
            self.findings.board.apply(event, time.monotonic())
            self.findings.changed()

    async def _follow_end(self, job_id: str) -> None:
        state = await self.client.wait(job_id)
        if not state.succeeded:
            raise DemoFailed(
                f"the job did not complete (status {state.status}): {state.error}. See the logs in {self.fleet.directory}/logs"
            )
        self.findings.ended_at = time.monotonic()
        self.findings.changed()

    async def _follow_leader(self) -> None:
        while True:
            with contextlib.suppress(TaskquorumError):
                leader = (await self.client.cluster_status()).get("leader")
                self.findings.leader = leader["node_id"] if isinstance(leader, dict) else leader
                self.findings.changed()
            await asyncio.sleep(LEADER_S)

    # ---- killing the leader and an agent --------------------------------------------------------

    async def _play(self, plan: Plan) -> Submitted:
        """Submits the job, kills the leader and an agent if faults are enabled, and waits for the job to finish."""
        findings = self.findings
        holds = []
        if self.options.faults:
            holds.append(self.provider.hold(calls_min=findings.calls_needed // 5))
            # The agent is killed late in a task, so that the task has recorded steps to resume from.
            holds.append(self.provider.hold(calls_min=findings.calls_needed // 2, part_min=PARTS - 1))
        submitted = await self._submit(plan)
        self._helpers.append(asyncio.create_task(self._follow_job(submitted.revision)))
        self._helpers.append(asyncio.create_task(self._follow_end(submitted.id)))
        if holds:
            killed = await self._kill_leader(holds[0])
            await self.fleet.nodes[killed].start()
            await self._kill_agent(holds[1])
        board = findings.board
        await self._wait(findings.until(lambda: findings.ended_at and board.completed >= board.total), "the job to finish")
        findings.note("all tasks are done")
        return submitted

    async def _wait(self, awaited: Awaitable[T], what: str, timeout_s: float = JOB_S) -> T:
        """Waits for a result. Raises the error of any background task that fails meanwhile, or DemoFailed on timeout."""
        waiting = asyncio.ensure_future(awaited)
        pending: set[asyncio.Future[Any]] = {waiting, *self._helpers}
        try:
            while waiting in pending:
                done, pending = await asyncio.wait(pending, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
                if not done:
                    raise DemoFailed(
                        f"timed out after {timeout_s:.0f} s while waiting for {what}. See the logs in {self.fleet.directory}/logs"
                    )
                for ended in done:
                    ended.result()
            return waiting.result()
        finally:
            waiting.cancel()

    async def _kill_leader(self, hold: Hold) -> str:
        await self._wait(hold.call, "a model call")
        leader = await self._wait(self.findings.until(lambda: self.findings.leader), "a leader", RECOVERY_S)
        killed_at = self.fleet.nodes[leader].kill()
        hold.released.set()
        self.findings.mark(f"{leader} (leader) killed", killed_at)
        self.findings.note(f"SIGKILL to the leader {leader}, with {counted(self.provider.in_flight, 'model call')} in flight")
        accepted_at = await self.probe.first_after(killed_at, RECOVERY_S)
        if accepted_at is None:
            raise DemoFailed(
                f"no write was accepted within {RECOVERY_S:.0f} s after the leader was killed. See the logs in "
                f"{self.fleet.directory}/logs"
            )
        self.findings.leader_recovery_s = accepted_at - killed_at
        self.findings.mark("writes accepted", accepted_at)
        self.findings.note(f"a new leader accepted writes after {self.findings.leader_recovery_s:.2f} s; restarting {leader}")
        return leader

    async def _kill_agent(self, hold: Hold) -> None:
        findings = self.findings
        board = self.findings.board
        call = await self._wait(hold.call, "a model call")
        name = await self._wait(findings.until(lambda: board.holder(call.task_id)), "the calling agent", RECOVERY_S)
        killed_at = self.fleet.agents[name].kill()
        hold.released.set()
        board.killed(name)
        findings.killed_agent = name
        findings.calls_before_kill = [sent for sent in findings.ledger.requests if sent.task_id == call.task_id]
        findings.mark(f"{name} killed", killed_at)
        findings.note(f"SIGKILL to the agent {name}, while it waits for call {call.part} of {PARTS}, which is already charged")
        await self._wait(findings.until(lambda: board.victims_left() == 0), "another agent to take over", RECOVERY_S)
        moved = [victim.elsewhere_at for victim in board.victims.values() if victim.elsewhere_at is not None]
        if not moved:
            raise DemoFailed(
                f"the task of the killed agent {name} finished without another attempt, so no recovery was shown. Run the "
                "demo again"
            )
        findings.agent_recovery_s = max(moved) - killed_at
        findings.mark("its task runs elsewhere", max(moved))
        recorded = counted(call.part - 1, "recorded step")
        findings.note(f"the agent {board.victims[call.task_id].by} took over after {findings.agent_recovery_s:.2f} s")
        findings.note(f"it replays {recorded} without calling the model, and continues with call {call.part}")

    async def _zombie(self) -> None:
        """Sends a late result on behalf of the killed agent, as if it were still alive. The cluster must reject it."""
        agent = self.findings.killed_agent
        for victim in self.findings.board.victims.values():
            if victim.finished_before:
                continue
            body = {"agent_id": agent, "epoch": victim.epoch, "result": {"from": "the dead"}}
            try:
                await self.client.link.call("POST", f"/tasks/{victim.task_id}/complete", json=body, safe=True)
            except ConflictError:
                self.findings.duplicates_refused += 1
            except ProblemError as error:
                raise DemoFailed(
                    f"the killed agent's late result should have been rejected with 409, but got {error}. Please report "
                    "this as a bug"
                ) from error
            else:
                self.findings.duplicates_accepted += 1

    # ---- checking the results -------------------------------------------------------------------

    async def _fetch(self, submitted: Submitted) -> Mapping[str, Any]:
        """Returns the result of every task by name, and counts a task without a result as lost."""
        limit = asyncio.Semaphore(FETCH_AT_ONCE)
        results: dict[str, Any] = {}

        async def fetch(name: str, task_id: str) -> None:
            async with limit:
                try:
                    results[name] = await self.client.result(task_id)
                except ProblemError:
                    self.findings.lost += 1

        await asyncio.gather(*(fetch(name, task_id) for name, task_id in submitted.tasks.items()))
        return results

    async def _settle(self) -> None:
        """Waits for the restarted node to catch up, and records the nodes' state hashes."""
        started = time.monotonic()
        for name in self.fleet.nodes:
            await self.fleet.ready(name)
        status = await self.client.cluster_status()
        self.findings.state_hash = dict(status["state_hash"])
        self.findings.rejoined_s = time.monotonic() - started
        self.findings.write_latencies = list(self.probe.latencies)

    async def _compare(self, plan: Plan, results: Mapping[str, Any]) -> None:
        findings = self.findings
        started = time.monotonic()
        expected = await asyncio.to_thread(plan.compute)
        findings.local_s = time.monotonic() - started
        findings.different = sorted(
            name for name in expected if name not in results or canonical(results[name]) != canonical(expected[name])
        )
        findings.result = results.get("report") or {}
        findings.summaries = {
            file.name: results[name][-1] for name, file in plan.summaries.items() if name not in findings.different
        }

    def _finish(self) -> int:
        findings = self.findings
        report = write_report(self.options.report, render(findings))
        if self.options.json:
            print_json({**findings.summary(), "report": str(report)})
        else:
            self.screen.write(*findings.lines())
            self.screen.write(f"{findings.verdict()}.", style="bold green" if findings.passed() else "bold red")
            self.screen.write(f"report: {report.resolve()}")
        return 0 if findings.passed() else 1
