"""Emulates the StatefulSet in docker/kubernetes/ with containers that have its command, environment and pod names."""

from pathlib import Path
from typing import Any

import yaml

from tests.fault_suites.docker import docker
from tests.support.cluster import PEER_SECRET

from .containers import BIND, FIRST_PORT, IMAGE, TAG, Containers, Published, run

FOLDER = Path(__file__).resolve().parents[2] / "docker" / "kubernetes"
ADMIN_TOKEN = "0123456789abcdef" * 4
SECRETS = {"TASKQUORUM_ADMIN_TOKEN": ADMIN_TOKEN, "TASKQUORUM_TOKEN": ADMIN_TOKEN, "TASKQUORUM_PEER_SECRET": PEER_SECRET}
"""The variables that take the place of the Kubernetes secrets."""


def _load(file: str) -> dict[str, Any]:
    parsed: dict[str, Any] = yaml.safe_load((FOLDER / file).read_text())
    return parsed


def _run(name: str, template: dict[str, Any], *options: str) -> str:
    """Starts the only container of a pod template and returns its id."""
    (container,) = template["spec"]["containers"]
    values = {item["name"]: item["value"] for item in container["env"] if "value" in item} | SECRETS
    values.pop("TASKQUORUM_PEER_SECRET_FILE", None)
    environment = [part for variable, value in values.items() for part in ("--env", f"{variable}={value}")]
    return run(name, *options, *environment, IMAGE, *container["args"])


class Pods(Containers):
    """The pods of the StatefulSet, and its jobs."""

    def __init__(self) -> None:
        super().__init__()
        self._set = _load("statefulset.yaml")["spec"]

    def start(self) -> None:
        self.network = docker("network", "create", "--label", TAG, f"{TAG}-pods")
        for _ in range(self._set["replicas"]):
            self.scale_up()
        self.wait_ready()

    def scale_up(self) -> Published:
        """Starts the pod with the next number."""
        number, service = len(self.nodes), self._set["serviceName"]
        name, domain = f"taskquorum-{number}", f"{service}.taskquorum.svc.cluster.local"
        aliases = [f"{name}.{domain}", f"{name}.{service}"]
        # The service for clients only routes to pods that are ready, which a newly added pod is not.
        aliases += ["taskquorum-api"] if number < self._set["replicas"] else []
        has_domains = "--domainname" in docker("run", "--help")  # Podman lacks this option.
        options = ["--hostname", name, "--domainname", domain] if has_domains else ["--hostname", f"{name}.{domain}"]
        options += ["--network", self.network]
        options += [part for alias in aliases for part in ("--network-alias", alias)]
        options += ["--publish", f"{BIND}:{FIRST_PORT + number}:8080"]
        node = Published(name, _run(name, self._set["template"], *options), FIRST_PORT + number)
        node.token = ADMIN_TOKEN
        self.nodes[name] = node
        return node

    def job(self, name: str) -> None:
        """Runs a job and waits for it to finish. Raises AssertionError if it fails."""
        template = _load(f"jobs/{name}.yaml")["spec"]["template"]
        container = _run(f"job-{name}", template, "--network", self.network, "--no-healthcheck")
        code = docker("wait", container)
        assert code == "0", f"job {name} exited with {code}: {docker('logs', container)}"
