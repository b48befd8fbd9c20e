"""Runs generated workloads against a provider that generates as much as it may, and compares each bill with its `max_cost`.

    python -m tests.integrations.bills [--seed 1] [--workloads 200] [--kills 10]

The command enters a network namespace that has only loopback. The exit code is 1 if a bill exceeds its limit or differs from the
charged amount, or if a response that the budget cut off was returned. The calls that a kill cut off are reported separately.
"""

import argparse
import asyncio
import json
import logging
import multiprocessing
import os
import random
import sys
import threading
from collections import Counter

from taskquorum import Agent, Client, Task
from taskquorum.integrations.openai_agents import make_runs_durable
from taskquorum.testing import LocalCluster
from tests.integrations.fake_provider import FakeProvider, longest_reply
from tests.integrations.one_call import WAYS, ask
from tests.support.seaweedfs import is_isolated, isolated


def workload(seed):
    """Returns a task whose data is a list of rounds. The calls of a round run in parallel, some of them in child tasks."""
    chance = random.Random(seed)

    def call():
        prompt = f"<{seed}> {chance.random()} " + "word " * chance.choice([1, 1, 300, 5_000])
        options = {"way": chance.choice(WAYS), "stream": chance.random() < 0.4, "limit": chance.choice([None, None, 100, 3_000])}
        return {"prompt": prompt, **options}, chance.random() < 0.25

    rounds = [[call() for _ in range(chance.choice([1, 2, 3, 8]))] for _ in range(chance.randint(1, 3))]
    return Task("rounds", rounds, max_cost={"money": int(10 ** chance.uniform(4.9, 6.6))})


async def one(ctx, call):
    text = await ask(**call)
    assert text == "whole" or call["limit"] or "anthropic" in call["way"], "a response that was cut off was returned"


async def rounds(ctx, data):
    for calls in data:
        started = (ctx.call(Task("one", call)) if is_child else one(ctx, call) for call, is_child in calls)
        errors = [error for error in await asyncio.gather(*started, return_exceptions=True) if error]
        if errors:
            raise next((error for error in errors if "budget" not in str(error)), errors[0])


def serve(server, environment):
    os.environ.update(environment)
    logging.basicConfig(level=logging.CRITICAL)
    make_runs_durable()
    agent = Agent(server, id="billed", slots=16, strict_replay=True)
    agent.add("rounds", rounds)
    agent.add("one", one)
    agent.run()


def campaign(server, provider, seeds, kills):
    processes, report, problems = multiprocessing.get_context("forkserver"), Counter(), []
    processes.set_forkserver_preload(["tests.integrations.one_call"])
    arrived, may_respond = threading.Event(), threading.Event()

    def start():
        (process := processes.Process(target=serve, args=(server, provider.environment), daemon=True)).start()
        return process

    def script(request):
        request.is_killed = not may_respond.is_set()
        arrived.set()
        may_respond.wait(60)
        return longest_reply(request)

    provider.script, agent = script, start()
    with Client(server) as client:
        for number, seed in enumerate(seeds):
            arrived.clear()
            may_respond.clear()
            if number >= kills:
                may_respond.set()
            task = client.submit(spec := workload(seed))
            if number < kills and arrived.wait(60):
                agent.kill()
                agent.join()
                agent = start()
            may_respond.set()
            task = client.wait(task.id, timeout_s=120)
            requests = [one for one in provider.requests if f"<{seed}>" in json.dumps(one.body)]
            provider.requests.clear()
            billed, killed = (sum(one.money for one in requests if one.is_killed is flag) for flag in (False, True))
            limit, charged = spec.max_cost["money"], client.cost(task.id)["total"].get("money", 0)
            report.update({task.status: 1, "calls": len(requests), "killed calls": sum(one.is_killed for one in requests)})
            report.update({"over the limit": billed > limit, "over it with killed calls": billed + killed > limit})
            report["unbounded"] += "cost_not_bounded" in str(task.warnings)
            # A task that fails takes its running children along, and their calls are charged by estimate.
            is_cut_short = any(step["status"] == "called" for step in client.steps(task.id))
            report["charged by estimate"] += charged != billed
            if (
                billed > limit
                or (charged != billed and number >= kills and not is_cut_short)
                or not (task.succeeded or "budget" in str(task.error))
            ):
                problems.append(f"seed {seed}: limit {limit}, billed {billed}, charged {charged}, {task.error}")
                problems += [f"  request: {one.status}, {one.money}" for one in requests]
                problems += [f"  step: {step}" for step in client.steps(task.id)]
    agent.kill()
    agent.join()
    return report, problems


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    for name, default in (("seed", 1), ("workloads", 200), ("kills", 10)):
        parser.add_argument(f"--{name}", type=int, default=default)
    options = parser.parse_args()
    if not is_isolated():
        command = isolated([sys.executable, "-m", "tests.integrations.bills", *sys.argv[1:]])
        os.execvpe(command[0], command, {name: one for name, one in os.environ.items() if not name.lower().endswith("_proxy")})
    with LocalCluster() as cluster, FakeProvider(delay_s=0.01) as provider:
        report, problems = campaign(cluster.url, provider, range(options.seed, options.seed + options.workloads), options.kills)
    print(*problems, dict(report), sep="\n")
    return bool(problems)


if __name__ == "__main__":
    sys.exit(main())
