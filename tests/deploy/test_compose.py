"""Tests that docker/compose.yaml configures nodes that find each other and use the documented names and ports."""

from typing import Any

import pytest

from taskquorum.agent.config import AgentConfig
from taskquorum_server.settings.config import load_config

NODES = ("node-1", "node-2", "node-3")


@pytest.mark.parametrize("number", range(3))
def test_each_service_is_a_node_under_its_own_host_name(
    compose: dict[str, Any], image_environment: dict[str, str], number: int
) -> None:
    name, service = NODES[number], compose["services"][NODES[number]]
    config = load_config({}, image_environment | service["environment"])
    assert config.node_id == name
    assert config.cluster == {node: f"{node}:5000" for node in NODES}
    assert service["ports"] == [
        f"${{BIND:-127.0.0.1}}:{8080 + number}:{config.http.port}",
        f"${{BIND:-127.0.0.1}}:{5000 + number}:{config.raft.port}",
    ]
    assert service["volumes"] == [f"{name}:{config.data_dir}"]


def test_agents_and_the_mirror_know_every_node(compose: dict[str, Any]) -> None:
    for name in ("agent", "mirror"):
        servers = compose["services"][name]["environment"]["TASKQUORUM_SERVER"]
        assert servers == ",".join(f"http://{node}:8080" for node in NODES)


def test_nothing_can_be_reached_from_other_machines(compose: dict[str, Any]) -> None:
    ports = [port for service in compose["services"].values() for port in service.get("ports", [])]
    assert len(ports) == 8
    assert all(port.startswith("${BIND:-127.0.0.1}:") for port in ports)


def test_an_agent_is_not_killed_while_it_drains(compose):
    grace_s = float(compose["services"]["agent"]["stop_grace_period"].removesuffix("s"))
    assert grace_s >= AgentConfig().drain_grace_s + 5
