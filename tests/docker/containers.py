"""Creates and removes the containers of one test run, which are identified by a label."""

import os
import time
from pathlib import Path

from tests.fault_suites.docker import Container, docker
from tests.support.cluster import Cluster, Node
from tests.support.waiting import until

TAG = f"taskquorum-test-{os.getpid()}"
IMAGE = os.environ.get("TASKQUORUM_IMAGE", "task-coordinator:latest")
# A loopback address that is unlikely to conflict with a cluster that the user is running.
BIND = "127.0.0.77"
FIRST_PORT = 8080


class Published(Container):
    """A node whose HTTP port is published on this machine."""

    def __init__(self, name: str, container: str, port: int) -> None:
        Node.__init__(self, name, port, [], Path(f"docker logs {name}"), host=BIND)
        self.container = container

    def pause(self) -> None:
        docker("pause", self.container)

    def unpause(self) -> None:
        docker("unpause", self.container)

    def stop(self) -> float:
        """Runs `docker stop` and returns its duration in seconds. Raises AssertionError if the shutdown was not clean."""
        began = time.monotonic()
        docker("stop", "--time", "20", self.container)
        seconds = time.monotonic() - began
        code = docker("inspect", "--format", "{{.State.ExitCode}}", self.container)
        assert code == "0", f"{self.name} exited with {code} after SIGTERM:\n{self.log_tail()}"
        return seconds


class Containers(Cluster):
    """A cluster of `Published` nodes on one network. Subclasses implement `start`."""

    network: str
    nodes: dict[str, Published]  # type: ignore[assignment]

    def __init__(self) -> None:
        self.nodes = {}

    def disconnect(self, node: Published) -> None:
        docker("network", "disconnect", self.network, node.container)

    def connect(self, node: Published) -> None:
        docker("network", "connect", "--alias", node.name, self.network, node.container)

    def stop(self) -> None:
        remove_all()


def run(name: str, *arguments: str) -> str:
    """Starts a detached container with the same restrictions as compose.yaml and the manifests, and returns its id."""
    rights = ["--read-only", "--cap-drop", "ALL", "--security-opt", "no-new-privileges"]
    return docker("run", "--detach", "--name", f"{TAG}-{name}", "--label", TAG, *rights, *arguments)


def remove_all() -> None:
    """Removes the containers, networks and volumes that this process created, either with `run` or with Compose."""
    kinds = {"container": (["--all"], ["--force", "--volumes"]), "network": ([], []), "volume": ([], ["--force"])}
    for kind, (listing, removing) in kinds.items():
        for label in (TAG, f"com.docker.compose.project={TAG}"):
            found = docker(kind, "ls", "--quiet", "--filter", f"label={label}", *listing).split()
            if found:
                docker(kind, "rm", *removing, *found)


def first_answer() -> tuple[float, float]:
    """Returns the seconds from `docker run` until a single node is ready, and the seconds that its shutdown takes."""
    began = time.monotonic()
    container = run("single", "--publish", f"{BIND}:{FIRST_PORT}:8080", "--env", "TASKQUORUM_INSECURE=1", IMAGE)
    node = Published("node-1", container, FIRST_PORT)
    until(node.ready, "a single node is ready", 30)
    served_s = time.monotonic() - began
    stopped_s = node.stop()
    remove_all()
    return served_s, stopped_s
