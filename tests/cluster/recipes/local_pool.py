"""A pool whose jobs are local processes: `python -m tests.cluster.recipes.local_pool FILE`.

It runs the loop and the client of `taskquorum pool`, whose own engines need a Ray or Kubernetes cluster.
"""

import os
import sys
import uuid
from dataclasses import replace
from pathlib import Path

from taskquorum import Client
from taskquorum.cli.pool import CLIENT_TIMEOUT_S
from taskquorum.common import logs
from taskquorum.common.process import end_with_parent
from taskquorum.pools.engine import Job, Launch
from taskquorum.pools.loop import PoolLoop
from taskquorum.pools.pool_file import PoolFile
from tests.support.process import Process


class LocalEngine:
    """Runs each job as a child process, which inherits the pool's token and exits with the pool."""

    place = "this machine"

    def __init__(self, pool: PoolFile) -> None:
        self._command = list(pool.command)
        self._jobs: dict[str, Job] = {}
        self._processes: dict[str, Process] = {}

    def jobs(self) -> list[Job]:
        for name, process in self._processes.items():
            if not process.alive:
                self._jobs[name] = replace(self._jobs[name], state="failed" if process.wait_ended() else "succeeded")
        return list(self._jobs.values())

    def create(self, launch: Launch) -> bool:
        if launch.name in self._jobs:
            return False
        self._jobs[launch.name] = Job(launch.name, uuid.uuid4().hex, "running", launch.tags)
        self._processes[launch.name] = Process(self._command, environment=launch.environment)
        self._processes[launch.name].start()
        return True

    def stop(self, job: Job) -> None:
        self._processes[job.name].stop()

    def delete(self, job: Job) -> None:
        del self._jobs[job.name]
        del self._processes[job.name]

    def close(self) -> None:
        pass


if __name__ == "__main__":
    end_with_parent()
    logs.set_up("warning", "text")
    servers = os.environ["TASKQUORUM_SERVER"]
    with Client(servers, timeout_s=CLIENT_TIMEOUT_S) as client:
        PoolLoop(Path(sys.argv[1]), "ray", LocalEngine, client, servers).run()
