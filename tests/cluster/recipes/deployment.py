"""Deploys the cluster of docs/operations/deploy.md, with TLS, tokens and the default timers, on loopback addresses.

Tests name a machine by its address in the manual. The machine `10.0.X.Y` listens on `127.0.X.1Y`.
"""

import contextlib
import os
import re
import secrets
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Self

from taskquorum.common.tls import trusting
from tests.cluster.recipes import manual
from tests.support.cluster import READY_S, Node, disk_directory
from tests.support.ports import held_ports
from tests.support.process import stop_all
from tests.support.waiting import until

TASKQUORUM = [sys.executable, "-m", "taskquorum"]
MACHINES = {"node-1": "10.0.0.1", "node-2": "10.0.0.2", "node-3": "10.0.0.3"}
SPARE_MACHINE = {"node-4": "10.0.0.4"}
NEW_MACHINES = {"node-1": "10.0.1.1", "node-2": "10.0.1.2", "node-3": "10.0.1.3"}
COMMAND_S = 150


class Deployment:
    """The nodes and the operator's working directory. Use it as a context manager.

    Attributes:
        ca: The CA file of the operator, the clients and the agents. Each node has its own copy.
        machines: The machine of each node, from which `configure` writes `TASKQUORUM_CLUSTER`.
    """

    def __init__(self) -> None:
        self.directory = disk_directory("taskquorum-recipe-")
        self.ca = self.directory / "ca.pem"
        self.admin_token = secrets.token_hex(32)
        self.machines = dict(MACHINES)
        self.nodes: dict[str, Node] = {}
        self._held = contextlib.ExitStack()
        # All machines use the same two ports, as in the manual, so the ports are reserved on every address.
        self.http_port, self.raft_port = self._held.enter_context(held_ports(2, host="0.0.0.0"))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        stop_all(self.nodes.values())
        self._held.close()
        shutil.rmtree(self.directory, ignore_errors=True)

    def localize(self, text: str) -> str:
        """Replaces the manual's addresses and paths."""
        hosts = " ".join(f"--host {host}" for host in [*MACHINES.values(), *SPARE_MACHINE.values(), *NEW_MACHINES.values()])
        text = text.replace("--host tasks.example.org", hosts)
        text = text.replace("http://", "https://")
        text = re.sub(r"\b10\.0\.(\d)\.(\d)\b", r"127.0.\1.1\2", text)
        text = re.sub(r":5000\b", f":{self.raft_port}", text)
        text = re.sub(r":8080\b", f":{self.http_port}", text)
        return text.replace(" /data/", f" {self.directory}/data/")

    def urls(self, machines: Iterable[str]) -> str:
        """Returns the machines' URLs in the format of `--server`."""
        return ",".join(self.localize(f"https://{machine}:8080") for machine in machines)

    @property
    def servers(self) -> str:
        return self.urls(self.machines.values())

    def run(self, command: str) -> str:
        """Runs a command of the manual as the administrator, and returns its output. The command must succeed."""
        _, *arguments = shlex.split(self.localize(command), comments=True)
        environment = os.environ | {"TASKQUORUM_SERVER": self.servers, "TASKQUORUM_TOKEN": self.admin_token}
        if self.ca.exists():
            environment["TASKQUORUM_CA"] = str(self.ca)
        done = subprocess.run(
            [*TASKQUORUM, *arguments],
            cwd=self.directory,
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=COMMAND_S,
            check=False,
        )
        assert done.returncode == 0, f"`{command}` failed:\n{done.stdout}{done.stderr}\n{self.log_tails()}"
        return done.stdout

    def log_tails(self) -> str:
        return "\n".join(f"--- {node.name}\n{node.log_tail()}" for node in self.nodes.values())

    def create_secrets(self) -> None:
        [create_certificates] = manual.commands("deploy.md", "Create the secrets")
        self.run(create_certificates)
        shutil.copy(self.directory / "certs/ca.pem", self.ca)

    def create_token(self) -> str:
        """Returns a new token with which a client submits tasks and an agent works."""
        [create_token] = manual.commands("deploy.md", "Configure and start the nodes")
        [token] = re.findall(r"tq_\S+", self.run(create_token))
        return token

    def data(self, name: str) -> Path:
        return self.directory / "data" / name

    def etc(self, name: str) -> Path:
        """Returns the directory that replaces a node's /etc/taskquorum."""
        return self.directory / "etc" / name

    def copy_certificate(self, name: str, folder: str = "certs") -> None:
        for file in (f"{name}.pem", f"{name}.key"):
            shutil.copy(self.directory / folder / file, self.etc(name))

    def configure(self, name: str) -> Node:
        """Gives a new or stopped node its secrets and the manual's environment file, and returns it without starting it."""
        self.etc(name).mkdir(parents=True, exist_ok=True)
        (self.etc(name) / "admin-token").write_text(self.admin_token)
        shutil.copy(self.ca, self.etc(name))
        self.copy_certificate(name)

        machine = self.machines[name]
        node = Node(name, self.http_port, [*TASKQUORUM, "serve"], self.directory / f"{name}.log", self.localize(machine))
        node.url = self.urls([machine])
        node.token = self.admin_token
        node.tls = trusting(self.ca)
        for variable, printed in manual.node_settings().items():
            value = self.localize(printed.replace("0.0.0.0", machine))
            if variable != "TASKQUORUM_CLUSTER":
                value = value.replace("node-1", name)
            value = value.replace("/etc/taskquorum", str(self.etc(name)))
            node.environment[variable] = value.replace("/var/lib/taskquorum", str(self.data(name)))
        if self.machines != MACHINES:
            members = ",".join(f"{member}={address}:5000" for member, address in self.machines.items())
            node.environment["TASKQUORUM_CLUSTER"] = self.localize(members)
        self.nodes[name] = node
        return node

    def start_all(self) -> None:
        for name in self.machines:
            self.configure(name).start()
        self.wait_ready()

    def wait_ready(self, *names: str) -> None:
        """Waits until each node's own `/readyz` responds with 200."""
        for name in names or self.machines:
            try:
                until(self.nodes[name].ready, f"{name} is ready", READY_S)
            except TimeoutError as error:
                raise TimeoutError(f"{error}\n{self.log_tails()}") from None

    def restart(self, name: str) -> None:
        """Does what `systemctl restart` does, and waits until the node is ready."""
        node = self.nodes[name]
        node.stop()
        assert node.wait_ended() == 0, node.log_tail()
        node.start()
        self.wait_ready(name)

    def lose(self, name: str) -> None:
        """Kills a node and deletes its data."""
        self.nodes[name].kill()
        shutil.rmtree(self.data(name))

    def alerts(self, node: Node) -> list[str]:
        return [alert["name"] for alert in node.call("GET", "/cluster/status").body["alerts"]]

    def wait_settled(self) -> None:
        """Waits until every node reports `machines` as the voters and their addresses, and has no alert about a move."""
        expected = {name: self.localize(f"{machine}:5000") for name, machine in self.machines.items()}

        def is_settled(node: Node) -> bool:
            status = node.call("GET", "/cluster/status").body
            addresses = {member["node_id"]: member["address"] for member in status["nodes"]}
            voters = set(status["membership"]["voters"])
            return addresses == expected and voters == set(expected) and "cluster_moved" not in self.alerts(node)

        self.wait_ready()
        until(lambda: all(is_settled(self.nodes[name]) for name in expected), f"the voters are {expected}")
