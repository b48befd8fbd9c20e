"""Submits the demo's job from inside a container. The job is a graph over the files of the image's standard library.

Prints one line of JSON with the number of tasks, the duration, and the results that are missing or differ from a local
computation.
"""

import json
import os
import sys
import time

from taskquorum import Client
from taskquorum.errors import ProblemError
from taskquorum_server.tools.demo.corpus import choose, default_folder
from taskquorum_server.tools.demo.plan import Plan, canonical

JOB_S = 150.0


def main(files: int) -> None:
    plan = Plan(choose(default_folder(), files))
    results = {}
    with Client(os.environ["TASKQUORUM_SERVER"], timeout_s=JOB_S) as client:
        began = time.monotonic()
        submitted = client.submit(plan.dag("docker"))
        state = client.wait(submitted.id, timeout_s=JOB_S)
        seconds = time.monotonic() - began
        for name, task_id in submitted.tasks.items():
            try:
                results[name] = client.result(task_id)
            except ProblemError as problem:
                print(f"{name}: {problem}", file=sys.stderr)
    expected = plan.compute()
    different = [name for name, result in results.items() if canonical(result) != canonical(expected[name])]
    missing = len(expected) - len(results)
    said = {
        "status": state.status,
        "tasks": len(expected),
        "seconds": round(seconds, 1),
        "missing": missing,
        "different": different,
    }
    print(json.dumps(said))


main(int(sys.argv[1]))
