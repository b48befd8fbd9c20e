"""Runs docker/compose.yaml unchanged, under a unique project name."""

import json
import os
import subprocess
from pathlib import Path
from typing import Any

from tests.fault_suites.docker import docker

from .containers import BIND, FIRST_PORT, IMAGE, TAG, Containers, Published, run

FILE = Path(__file__).resolve().parents[2] / "docker" / "compose.yaml"
NODES = ("node-1", "node-2", "node-3")
SERVERS = ",".join(f"http://{name}:8080" for name in NODES)
# Both agents have every capability that the job needs, so that the job survives the loss of either.
ABLE = ("read", "language", "aggregate", "compare", "write")
JOB = Path(__file__).with_name("job.py")
# Low CPU priority for the containers that only compute, so that they do not starve the nodes.
BEHIND = ["--cpu-shares", "128", "--no-healthcheck"]


def _compose() -> list[str]:
    plugin = subprocess.run(["docker", "compose", "version"], capture_output=True, timeout=120).returncode == 0
    return ["docker", "compose"] if plugin else ["docker-compose"]


class Composed(Containers):
    """The three nodes and the agent of compose.yaml, plus two agents for the demo's job."""

    def compose(self, *arguments: str) -> str:
        command = [*_compose(), "--project-name", TAG, "--file", str(FILE), *arguments]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, env=os.environ | {"BIND": BIND})
        if done.returncode:
            raise RuntimeError(f"{' '.join(command)}: {done.stderr.strip()}")
        return done.stdout.strip()

    def start(self) -> None:
        self.network = f"{TAG}_default"
        self.compose("up", "--detach")
        for number, name in enumerate(NODES):
            container = self.compose("ps", "--quiet", name)
            self.nodes[name] = Published(name, container, FIRST_PORT + number)
        self.wait_ready()

    def add_agent(self, name: str) -> str:
        """Starts an agent for the demo's job and returns its container id."""
        able = [part for dimension in ABLE for part in ("--capability", f"{dimension}=0.9")]
        network = ["--network", self.network, "--env", f"TASKQUORUM_SERVER={SERVERS}"]
        return run(name, *network, *BEHIND, IMAGE, "agent", "taskquorum.demo.work:agent", "--id", name, "--slots", "4", *able)

    def begin_job(self, files: int) -> subprocess.Popen[str]:
        """Starts job.py in a container."""
        options = ["--network", self.network, "--env", f"TASKQUORUM_SERVER={SERVERS}", "--label", TAG, *BEHIND]
        command = ["docker", "run", "--rm", "--interactive", *options, "--entrypoint", "python", IMAGE, "-", str(files)]
        with JOB.open() as program:
            return subprocess.Popen(command, stdin=program, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def end_job(job: subprocess.Popen[str], timeout_s: float) -> dict[str, Any]:
    """Waits for job.py and returns its summary. Raises AssertionError if its results differ from a single process's."""
    printed, said = job.communicate(timeout=timeout_s)
    assert job.returncode == 0, f"the job exited with code {job.returncode}: {said[-2000:]}"
    found: dict[str, Any] = json.loads(printed)
    assert (found["status"], found["missing"], found["different"]) == ("completed", 0, []), f"{found}\n{said[-2000:]}"
    return found


def health(node: Published) -> str:
    return docker("inspect", "--format", "{{.State.Health.Status}}", node.container)
