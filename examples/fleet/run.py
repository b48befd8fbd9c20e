"""Has a fleet of agents port a temporary copy of the folder `shop` from Python 2 to Python 3: `python examples/fleet/run.py`.

It needs `taskquorum[openai]`, but no API key. The scripted model's first plan has a cycle, and one of its drafts has a bug.
A real model makes its own mistakes, and the code that it writes runs on this machine without a sandbox.

| Variable | Effect |
|---|---|
| FLEET_MODEL | Uses this real model, with OPENAI_API_KEY and OPENAI_BASE_URL, instead of the scripted one. |
| FLEET_CHEAP_MODEL | The real model of the cheap coder. The default is FLEET_MODEL. |
| FLEET_PRICE | The price of a million input and output tokens, such as `0.5,2`, for models without a known price. |
| FLEET_BUDGET | The most that the job may cost. The default is `0.50 USD`. |
"""

import argparse
import importlib.util
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, closing, suppress
from datetime import UTC, datetime
from pathlib import Path

from processes import Fleet
from scripted_model import scripted_model
from story import TASKS_MAX, Story, dollars, model_calls

from taskquorum import Client, Task
from taskquorum.testing import LocalCluster

SHOP = Path(__file__).resolve().parent / "shop"
GOAL = "Port every file from Python 2 to Python 3."
VICTIM = "cheap-1"
POLL_S = 0.2
CHECK_TIMEOUT_S = 60


def check_setup() -> None:
    if not all(importlib.util.find_spec(name) for name in ("openai", "genai_prices")):
        sys.exit("The example needs the OpenAI client. Run: pip install 'taskquorum[openai]'")
    if os.environ.get("FLEET_MODEL") and not os.environ.get("OPENAI_API_KEY"):
        sys.exit("FLEET_MODEL needs OPENAI_API_KEY too. For a local server, set it to any text, and set OPENAI_BASE_URL.")
    price = os.environ.get("FLEET_PRICE")
    if price and not re.fullmatch(r"\d*\.?\d+, ?\d*\.?\d+", price):
        sys.exit(f"FLEET_PRICE must be the prices of a million input and output tokens, such as 0.5,2, got {price!r}.")


def start_agents(client: Client, fleet: Fleet) -> None:
    """Starts the agents, and returns when all have registered."""
    fleet.start("planner", "planner.py")
    fleet.start(VICTIM, "coder.py", "cheap", "--hang")
    fleet.start("expert", "coder.py", "expert")
    fleet.start("reviewer", "reviewer.py")
    while len(client.agents().items) < len(fleet.processes):
        fleet.check_alive()
        time.sleep(POLL_S)


def has_paid(client: Client, agent_id: str) -> bool:
    """Returns whether the agent holds a task that has recorded a model call."""
    return any(model_calls(client, held["task_id"]) for held in client.agent(agent_id)["held"])


def migrate(client: Client, fleet: Fleet) -> str:
    """Runs the job, kills a coder in the middle of it, and returns the job's id when it has ended."""
    story = Story(client)
    job = client.submit(Task("migrate", GOAL, max_cost=os.environ.get("FLEET_BUDGET") or "0.50 USD"))
    while not client.get(job.id).ended:
        fleet.check_alive()
        is_time_to_kill = VICTIM in fleet.processes and has_paid(client, VICTIM)
        story.print_news()
        if is_time_to_kill:
            pid = fleet.kill(VICTIM)
            story.print_line(
                datetime.now(UTC), "run.py", f"killed {VICTIM} (process {pid}) with SIGKILL, to be replaced by cheap-2"
            )
            fleet.start("cheap-2", "coder.py", "cheap")
        time.sleep(POLL_S)
    story.print_news()
    return job.id


def report(client: Client, job_id: str) -> bool:
    """Prints the job's outcome and cost, and returns whether it succeeded."""
    job = client.get(job_id)
    budget = client.cost(job_id)["max_cost"]["money"]
    calls = sum(len(model_calls(client, task["id"])) for task in client.list(limit=TASKS_MAX).items)
    print(f"\nThe job's status is {job.status}.")
    print(f"It spent {dollars(budget['spent'])} of {dollars(budget['limit'])} on {calls} model calls.")
    if job.error:
        print(f"{job.error['code']}: {job.error['message']}")
    return job.succeeded


def check(folder: Path, moment: str) -> bool:
    """Runs the shop's tests on the code in the folder, prints their summary line, and returns whether they passed."""
    command = [sys.executable, "-B", "-m", "unittest", "checks"]
    tests = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=CHECK_TIMEOUT_S, check=False)
    verdict = tests.stderr.strip().rpartition("\n")[2]
    print(f"The shop's tests {moment} the migration: {verdict}", flush=True)
    return tests.returncode == 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keep", action="store_true", help="keep the cluster and its dashboard running until Ctrl+C")
    options = parser.parse_args()
    check_setup()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    is_migrated = False
    with suppress(KeyboardInterrupt), ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="shop-")))
        shutil.copytree(SHOP, folder, dirs_exist_ok=True)
        check(folder, "before")
        cluster = stack.enter_context(LocalCluster())
        environment = os.environ | {"TASKQUORUM_SERVER": cluster.url}
        if not os.environ.get("FLEET_MODEL"):
            environment |= stack.enter_context(scripted_model())
        fleet = stack.enter_context(closing(Fleet(folder, environment)))
        start_agents(cluster.client, fleet)
        print(f"The dashboard is at {cluster.url}/ui/\n", flush=True)
        job_id = migrate(cluster.client, fleet)
        has_succeeded = report(cluster.client, job_id)
        is_migrated = check(folder, "after") and has_succeeded
        if options.keep:
            print(
                f"The job is at {cluster.url}/ui/#/tasks/{job_id}, and the files are in {folder}. Stop with Ctrl+C.", flush=True
            )
            signal.pause()
    return 0 if is_migrated else 1


if __name__ == "__main__":
    sys.exit(main())
