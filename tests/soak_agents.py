"""Soak test that keeps agents under load with task functions that misbehave in all the ways that `scripted.py` offers.

    python -m tests.soak_agents --minutes 60 --agents 4

It starts a local cluster unless `--server` is given, and prints these counts every 30 seconds and at the end:

* tasks: tasks that were submitted.
* attempts: attempts that started, as recorded by the task functions themselves.
* agents ended: agent processes that exited unexpectedly.
* uncounted: attempts that started but that the cluster did not count.
* without an end: tasks that did not finish within a minute.
* wrong ends: tasks whose outcome differs from their script.

The exit status is 0 if the last four counts are all 0.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import random
import sys
import tempfile
import time
from collections import Counter
from typing import Any, TextIO, cast

from taskquorum import Agent, AsyncClient, Task
from taskquorum.common.process import child_environment
from tests.sdk import scripted
from tests.support.ports import held_ports

OPEN_MAX = 200
"""Maximum number of tasks in flight at once."""
STILL_S = 60.0
"""A task that has not finished after this many seconds is counted as stuck."""
SAY_S = 30.0


def serve(server: str, own_process: bool) -> None:
    """Runs one of the soak test's agents."""
    agent = Agent(server, slots=8, isolation="process" if own_process else "thread")
    agent.add("awaited", scripted.awaited)
    agent.add("plain", scripted.plain)
    if own_process:
        agent.add("crashing", scripted.plain)
    agent.run()


def script(dice: random.Random, *, crashes: bool) -> scripted.Script:
    """Returns a random script of a few steps and an ending, with strings and values of many kinds."""

    def text() -> str:
        return "".join(chr(dice.choice([*range(32, 127), 0x20AC, 0x1F600])) for _ in range(dice.randrange(12)))

    def value() -> Any:
        plain = (None, 1, -2.5, text(), [text()], {"a": text()})
        return {"odd": dice.choice(sorted(scripted.VALUES))} if dice.random() < 0.3 else dice.choice(plain)

    steps: scripted.Script = []
    for _ in range(dice.randrange(5)):
        name = dice.choice(["log", "progress", "save", "sleep"])
        steps.append([name, {"log": text, "progress": dice.random, "save": value, "sleep": lambda: dice.random() ** 4}[name]()])
    end = dice.choice(["return"] * 6 + ["raise", "exit in a task"] + ["crash"] * crashes)
    ends = {"return": value, "raise": lambda: dice.choice(sorted(scripted.ERRORS)), "exit in a task": lambda: None}
    steps.append([end, ends.get(end, lambda: dice.choice(sorted(scripted.CRASHES)))()])
    return steps


class Soak:
    """Runs the agents and the load, and counts the outcomes."""

    def __init__(self, server: str, begins: TextIO, seed: int) -> None:
        self._server = server
        self._begins = begins
        self._begun: dict[str, set[str]] = {}
        self._dice = random.Random(seed)
        self.tasks = self.without_end = self.agents_ended = self.uncounted = self.attempts = self.wrong = 0
        self.ends: Counter[str] = Counter()

    async def keep_agent(self, own_process: bool) -> None:
        """Runs an agent process and restarts it whenever it exits, like a supervisor."""
        command = [sys.executable, "-m", "tests.soak_agents", "--serve", self._server, *(["--isolated"] if own_process else [])]
        environment = {**child_environment(), "SCRIPTED_BEGINS": self._begins.name}
        while True:
            process = await asyncio.create_subprocess_exec(*command, env=environment, stderr=asyncio.subprocess.DEVNULL)
            try:
                await process.wait()
                self.agents_ended += 1
                await asyncio.sleep(1)
            finally:
                if process.returncode is None:
                    process.terminate()
                    with contextlib.suppress(TimeoutError):
                        await asyncio.wait_for(process.wait(), 20)

    async def work(self, client: AsyncClient, until: float) -> None:
        """Submits tasks one at a time and checks their outcomes, until the monotonic time `until`."""
        while time.monotonic() < until:
            kind = self._dice.choice(["awaited", "plain", "plain", "crashing"])
            steps = script(self._dice, crashes=kind == "crashing")
            submitted = await client.submit(Task(kind, steps))
            self.tasks += 1
            try:
                state = await client.wait(submitted.id, timeout_s=STILL_S)
            except TimeoutError:
                self.without_end += 1
                print(f"no end: {submitted.id} {steps}", flush=True)
                continue
            self.ends[state.status] += 1
            end = scripted.expected(steps)
            if (state.status == "completed") != end.completed or (end.completed and state.result != end.result):
                self.wrong += 1
                print(f"wrong end: {submitted.id} {state.status} {state.error} {steps}", flush=True)
            begun = self._begun_of(submitted.id)
            self.attempts += begun
            self.uncounted += max(0, begun - int(state.raw["attempts"]))

    def _begun_of(self, task_id: str) -> int:
        """Returns the number of attempts of a task that started, counted from the lines that they wrote."""
        for line in self._begins:
            named, _, epoch = line.partition(" ")
            self._begun.setdefault(named, set()).add(epoch)
        return len(self._begun.pop(task_id, ()))

    def counts(self) -> str:
        ends = ", ".join(f"{status} {count}" for status, count in sorted(self.ends.items()))
        return (
            f"tasks {self.tasks}, attempts {self.attempts}, agents ended {self.agents_ended}, uncounted {self.uncounted}, "
            f"without an end {self.without_end}, wrong ends {self.wrong} ({ends})"
        )


async def main(options: argparse.Namespace) -> int:
    with tempfile.NamedTemporaryFile("r") as begins, contextlib.ExitStack() as stack:
        cluster = None
        if not options.server:
            [port] = stack.enter_context(held_ports(1))
            options.server = f"http://127.0.0.1:{port}"
            command = [sys.executable, "-m", "taskquorum", "dev", "--nodes", "1", "--agents", "0", "--http-port", str(port)]
            cluster = await asyncio.create_subprocess_exec(*command, env=child_environment(), stdout=asyncio.subprocess.DEVNULL)
        soak, until = Soak(options.server, cast(TextIO, begins), options.seed), time.monotonic() + options.minutes * 60
        async with AsyncClient(options.server) as client:
            agents = [asyncio.create_task(soak.keep_agent(number % 2 == 1)) for number in range(options.agents)]
            at_once = min(OPEN_MAX, options.at_once or options.agents * 12)
            work = [asyncio.create_task(soak.work(client, until)) for _ in range(at_once)]
            while any(not one.done() for one in work):
                await asyncio.wait(work, timeout=SAY_S)
                print(soak.counts(), flush=True)
            await asyncio.gather(*work)
            for agent in agents:
                agent.cancel()
            await asyncio.gather(*agents, return_exceptions=True)
        if cluster is not None:
            cluster.terminate()
            await cluster.wait()
    return int(bool(soak.agents_ended or soak.uncounted or soak.without_end or soak.wrong))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=1.0)
    parser.add_argument("--agents", type=int, default=4, help="number of agents; every second agent uses process isolation")
    parser.add_argument("--at-once", type=int, help="number of tasks in flight; lower it to reduce the load on the machine")
    parser.add_argument("--server", default=os.environ.get("TASKQUORUM_SERVER", ""))
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--serve", metavar="URL", help=argparse.SUPPRESS)
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.serve:
        serve(given.serve, given.isolated)
    else:
        sys.exit(asyncio.run(main(given)))
