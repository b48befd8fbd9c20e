"""The agent that tests drafts. It uses plain HTTP and only the standard library (see docs/internals/agent-protocol.md).

To stay short, it exits after a failed request, and finishes a review even if its task is cancelled.
"""

import itertools
import json
import os
import shutil
import subprocess
import sys
import tempfile
import urllib.request
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

Json = dict[str, Any]

POLL_MS = 200
TIMEOUT_S = 30
PROBLEM_LENGTH_MAX = 300


def review(file: str, source: str) -> Json:
    """Runs the file's test in a copy of the working directory that contains the draft."""
    command = [sys.executable, "-m", "unittest", f"checks.Checks.test_{Path(file).stem}"]
    with tempfile.TemporaryDirectory() as copy:
        shutil.copytree(".", copy, dirs_exist_ok=True)
        Path(copy, file).write_text(source)
        try:
            test = subprocess.run(command, cwd=copy, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
        except subprocess.TimeoutExpired:
            return {"passed": False, "problem": f"The test did not end within {TIMEOUT_S} seconds."}
    errors = [line for line in test.stderr.splitlines() if "Error: " in line]
    return {"passed": test.returncode == 0, "problem": " ".join(errors)[:PROBLEM_LENGTH_MAX]}


def post(path: str, body: Json) -> Any:
    url = f"{os.environ['TASKQUORUM_SERVER']}/api/v1{path}"
    request = urllib.request.Request(url, json.dumps(body).encode(), {"Content-Type": "application/json"})
    with urllib.request.urlopen(request, timeout=TIMEOUT_S) as response:
        return json.load(response)


def serve(threads: ThreadPoolExecutor) -> None:
    """Polls for tasks. Reviews run in other threads, because each poll is also the agent's heartbeat."""
    agent = post("/agents", {"id": os.environ["TASKQUORUM_AGENT_ID"], "task_types": ["review"]})
    reviews: dict[tuple[str, int], Future[Json]] = {}
    for number in itertools.count(1):
        held = []
        results = []
        for task_id, epoch in list(reviews):
            attempt = {"task_id": task_id, "epoch": epoch}
            held.append(attempt)
            if reviews[task_id, epoch].done():
                results.append(attempt | {"status": "completed", "result": reviews.pop((task_id, epoch)).result()})
        poll = {"agent_epoch": agent["agent_epoch"], "poll_seq": number, "held": held, "results": results, "wait_ms": POLL_MS}
        for task in post(f"/agents/{agent['agent_id']}/poll", poll)["assignments"]:
            reviews[task["task_id"], task["epoch"]] = threads.submit(review, **task["task_data"])


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        serve(ThreadPoolExecutor())
