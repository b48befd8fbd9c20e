"""Kills an agent at random moments of a long tool loop, and checks what was repeated and what was paid.

    python -m tests.integrations.kills NAME [--seed 1] [--kills 20] [--turns 20] [--nodes 3]

NAME is a module in `tests/integrations/programs`. The command enters a network namespace that has only loopback. The leader is
killed once as well. The exit code is 1 if a recorded call was repeated, a call ran twice between two kills, or the cost is wrong.

The cluster parks a task that loses its agent three times without recording a step in between, and random kills cause that now and
then. The command retries the task, and fails if it was parked in any other situation.
"""

import argparse
import importlib
import json
import logging
import multiprocessing
import os
import random
import sys
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from taskquorum import Agent, Client, Task
from taskquorum.client.task import TaskState
from tests.integrations import fake_provider, programs
from tests.integrations.fake_provider import FakeProvider, Reply, Request
from tests.support.cluster import PRODUCT_TIMERS, Cluster
from tests.support.seaweedfs import is_isolated, isolated
from tests.support.waiting import until

MODEL_S = 0.08
WAIT_S = 180.0
LOSSES_MAX = 3


def serve(name: str, servers: str, environment: dict[str, str]) -> None:
    os.environ.update(environment)
    logging.basicConfig(level=logging.ERROR)  # Every process would report that it waits for its predecessor's lease.
    agent = Agent(servers, id="killed", strict_replay=True)
    agent.add("run", importlib.import_module(f"{programs.__name__}.{name}").run)
    agent.run()


class Campaign:
    """One task, and the agent processes that work on it one after another."""

    def __init__(self, options: argparse.Namespace, cluster: Cluster, client: Client, provider: FakeProvider) -> None:
        self.options, self.cluster, self.client, self.provider = options, cluster, client, provider
        self.tool_log = cluster.directory / "tools.log"
        self.tool_log.touch()
        self.may_finish = threading.Event()
        self.approvals = self.retries = 0
        self.lives: list[tuple[int, int]] = []
        """For each agent process, the numbers of model requests and tool runs before it started."""
        self.recorded: list[int] = []
        """For each agent process, the number of steps that had been recorded before it started."""
        provider.script = self._reply
        # Forking from a process that has imported the frameworks saves seconds for each restart.
        self._processes = multiprocessing.get_context("forkserver")
        library = (
            ["anthropic.resources"] if options.name == "anthropic" else ["openai.resources.chat", "openai.resources.responses"]
        )
        modules = ["tests.support.cluster", "taskquorum.agent.agent", "httpcore2", "anyio._backends._asyncio", *library]
        self._processes.set_forkserver_preload([*modules, f"{programs.__name__}.{options.name}"])

    def run(self) -> TaskState:
        options, chance = self.options, random.Random(self.options.seed)
        self.client.put_quota(programs.QUOTA, requests_per_minute=6_000, concurrency=4)
        self.client.put_budget("run", {"money": 100_000_000})
        spec = Task("run", f"Plan a trip. [turns={options.turns}]", budget="run", cost_estimate={"money": 1})
        self.task_id = self.client.submit(spec).id
        turns = sorted(chance.randrange(options.turns - 1) for _ in range(options.kills))
        leader_kill = chance.randrange(options.kills) if options.nodes > 2 and options.kills else None
        agent = self._start_agent()
        try:
            for number, turn in enumerate(turns):
                if number == leader_kill:
                    self._wait_for_turn(turn)
                    (leader := self.cluster.leader()).kill()
                    self.cluster.leader(WAIT_S)
                    self.cluster.restart(leader)
                self._wait_for_turn(turn)
                time.sleep(chance.uniform(0, MODEL_S + 2 * programs.TOOL_S))
                agent.kill()
                agent.join()
                agent = self._start_agent()
            self.may_finish.set()
            until(lambda: self._attend().ended, "the task finishes", WAIT_S)
            return self._attend()
        finally:
            self.may_finish.set()
            agent.kill()
            agent.join()

    def tool_runs(self) -> list[list[str]]:
        return [line.split() for line in self.tool_log.read_text().splitlines()]

    def _reply(self, request: Request) -> Reply:
        reply = fake_provider.default_script(request)
        if request.turn >= self.options.turns - 1:
            self.may_finish.wait(WAIT_S)  # The task must not finish before its last kill.
        return reply

    def _start_agent(self) -> Any:
        self.lives.append((len(self.provider.requests), len(self.tool_runs())))
        self.recorded.append(sum(step["status"] == "completed" for step in self.client.steps(self.task_id)))
        environment = {**self.provider.environment, programs.TOOL_LOG_VARIABLE: str(self.tool_log)}
        agent = self._processes.Process(target=serve, args=(self.options.name, self.cluster.servers, environment), daemon=True)
        agent.start()
        return agent

    def _wait_for_turn(self, turn: int) -> None:
        """Waits until the conversation has reached the turn, and the current agent has done some work."""
        requests, attended = self.provider.requests, time.monotonic()

        def has_reached() -> bool:
            nonlocal attended
            if time.monotonic() > attended + 0.3:
                attended = time.monotonic()
                if (task := self._attend()).ended:
                    raise SystemExit(f"The task ended early as {task.status}: {task.error or task.result}")
            return bool(requests) and requests[-1].turn >= turn and (len(requests), len(self.tool_runs())) != self.lives[-1]

        until(has_reached, f"turn {turn}", WAIT_S)

    def _attend(self) -> TaskState:
        if (task := self.client.get(self.task_id)).status == "input_required":
            self.client.give_input(self.task_id, True)
            self.approvals += 1
        elif task.status == "parked":
            if len(self.recorded) <= LOSSES_MAX or self.recorded[-LOSSES_MAX] != self.recorded[-1]:
                raise SystemExit(f"The task was parked although it had made progress. Steps before each process: {self.recorded}")
            self.client.retry(self.task_id)
            self.retries += 1
            return self.client.get(self.task_id)
        return task


def count_repeats(runs: Sequence[Sequence[str]], journal: str, starts: Sequence[int]) -> tuple[int, int, int]:
    """Counts the runs that repeat a recorded call, the runs that were cut off, and the most runs of one call in one process.

    Each run is a pair of the call's name and a result that no other run has. `starts` holds the first run of each process.
    """
    recorded: defaultdict[str, bool] = defaultdict(bool)
    repeated, in_one_process = 0, Counter[tuple[str, int]]()
    for number, (call, result) in enumerate(runs):
        repeated += recorded[call]
        recorded[call] |= result in journal
        in_one_process[call, sum(start <= number for start in starts)] += 1
    return repeated, sum(result not in journal for _, result in runs), max(in_one_process.values(), default=0)


def report(campaign: Campaign, task: TaskState) -> bool:
    options, requests, tools = campaign.options, campaign.provider.requests, campaign.tool_runs()
    journal = json.dumps([step.get("result") for step in campaign.client.steps(task.id)])
    print(f"{options.name}, seed {options.seed}: {task.status} after {options.kills} kills on {options.nodes} nodes")
    print(f"  approvals: {campaign.approvals}, retries after parking: {campaign.retries}, result: {task.error or task.result}")
    is_right = task.result == fake_provider.TEXT and campaign.approvals == 1
    kinds = (("model", [(str(one.turn), one.id) for one in requests], options.turns), ("tool", tools, 2 * (options.turns - 1)))
    for at, (kind, runs, expected) in enumerate(kinds):
        repeated, cut_off, most = count_repeats(runs, journal, [life[at] for life in campaign.lives])
        print(
            f"  {kind} calls: {len(runs) - cut_off} recorded, {repeated} repeated after being recorded, {cut_off} cut off, "
            f"at most {most} run of a call between two kills"
        )
        is_right &= (len(runs) - cut_off, repeated, most) == (expected, 0, 1)
    steps = campaign.client.get(task.id)["steps"]
    unrecorded = (steps.get("cost_unrecorded") or {}).get("money", 0)
    settled, charged = steps["cost"]["money"] - unrecorded, sum(one.money for one in requests if one.id in journal)
    print(f"  recorded calls, in millionths: {settled} settled, {charged} charged by the provider")
    lost = campaign.provider.charged["money"] - charged
    print(f"  calls that were cut off: {unrecorded} settled at their estimates, {lost} charged by the provider")
    spent = campaign.client.budget("run")["units"]["money"]["spent"]
    print(f"  the budget shows {spent} as spent")
    return is_right and settled == charged


def main() -> int:
    if not is_isolated():
        command = isolated([sys.executable, "-m", __spec__.name, *sys.argv[1:]])
        os.execvp(command[0], command)
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("name", choices=[path.stem for path in Path(programs.__file__).parent.glob("[a-z]*.py")])
    for option, default in (("--seed", 1), ("--kills", 20), ("--turns", 20), ("--nodes", 3)):
        parser.add_argument(option, type=int, default=default)
    options = parser.parse_args()
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        del os.environ[name]
    with (
        FakeProvider(delay_s=MODEL_S) as provider,
        Cluster(options.nodes, timers=PRODUCT_TIMERS) as cluster,
        Client(cluster.servers) as client,
    ):
        os.environ.update(provider.environment, OPENAI_AGENTS_DISABLE_TRACING="1")
        campaign = Campaign(options, cluster, client, provider)
        is_right = report(campaign, campaign.run())
    print("PASSED" if is_right else "FAILED")
    return int(not is_right)


if __name__ == "__main__":
    sys.exit(main())
