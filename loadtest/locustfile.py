"""A Locust test for any cluster (docs/reference/performance.md). It prints its rate and latency beside their targets.

    TASKQUORUM_TOKEN=... locust -f loadtest/locustfile.py --headless -u 24 -r 24 -t 30s -H https://node-1:8080,https://node-2:8080

It deletes its tasks when it stops. The exit code is 1 if a target is missed or a request fails, and 2 if it cannot run.
"""

import dataclasses
import json
import os
import signal
import sys
import time
import uuid
from pathlib import Path
from typing import Any

import gevent
from locust import events
from locust.env import Environment
from locust.exception import StopTest
from locust.runners import LocalRunner

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from loadtest.summary import Summary
from loadtest.target import Target, UnusableCluster, servers_in
from loadtest.users import SINGLE, Run
from loadtest.users import MixedClient as MixedClient
from loadtest.users import Submitter as Submitter
from loadtest.users import Watcher as Watcher
from loadtest.users import Worker as Worker

DEFAULT_SERVER = "http://127.0.0.1:8080"


@events.init_command_line_parser.add_listener
def add_options(parser: Any) -> None:
    parser.add_argument("--keep-tasks", action="store_true", help="Do not delete the run's tasks.")
    parser.add_argument("--summary-file", default="", help="Write the rate and the latency to this file as JSON.")


@events.init.add_listener
def stop_cleanly_on_interrupt(**_: Any) -> None:
    """Treats Ctrl-C like SIGTERM. A KeyboardInterrupt would kill whichever user or cleanup is running at that moment."""
    is_stopping = False

    def interrupt(*_: Any) -> None:
        nonlocal is_stopping
        if is_stopping:
            print("The run is still cleaning up. Ctrl-\\ ends it at once, and leaves its tasks behind.", file=sys.stderr)
            return
        is_stopping = True
        os.kill(os.getpid(), signal.SIGTERM)

    signal.signal(signal.SIGINT, interrupt)


@events.test_start.add_listener
def start(environment: Environment, **_: Any) -> None:
    given = environment.host or os.environ.get("TASKQUORUM_SERVERS") or os.environ.get("TASKQUORUM_SERVER") or DEFAULT_SERVER
    target = Target(servers_in(given), uuid.uuid4().hex[:12])
    environment.process_exit_code = 2  # It stays if the check below does not pass.
    try:
        if not isinstance(environment.runner, LocalRunner):
            raise UnusableCluster("it runs in one process. For more load, start it several times")
        if not environment.parsed_options.keep_tasks:
            target.check()
    except UnusableCluster as error:
        print(f"The load test cannot start, because {error}", file=sys.stderr)
        raise StopTest from None
    except gevent.GreenletExit:
        print("The load test measured nothing, because it ended before the cluster had responded", file=sys.stderr)
        raise
    environment.process_exit_code = None
    environment.run = Run(target)


@events.test_stop.add_listener
def stop(environment: Environment, **_: Any) -> None:
    run: Run | None = vars(environment).pop("run", None)
    if run is None:
        return
    submits = environment.stats.get(SINGLE, "POST")
    summary = environment.summary = Summary(
        tasks_per_minute=60 * run.completed / (time.monotonic() - run.started_at),
        submit_p99_ms=submits.get_response_time_percentile(0.99) if submits.num_requests > submits.num_failures else None,
        failed_requests=environment.stats.total.num_failures,
    )
    environment.process_exit_code = 0 if summary.is_met else 1
    if path := environment.parsed_options.summary_file:
        Path(path).write_text(json.dumps(dataclasses.asdict(summary)))
    if not environment.parsed_options.keep_tasks:
        print(f"Deleting the tasks of the type {run.target.task_type}.", flush=True)
        try:
            print(f"Deleted {run.target.delete_tasks():,} tasks.")
        except UnusableCluster as error:
            print(f"Some of the run's tasks remain, because {error}", file=sys.stderr)
            environment.process_exit_code = 2


@events.init.add_listener
def print_summary_at_exit(environment: Environment, **_: Any) -> None:
    @events.quit.add_listener
    def print_summary(**_: Any) -> None:
        if summary := getattr(environment, "summary", None):
            print(*summary.lines(), sep="\n")
