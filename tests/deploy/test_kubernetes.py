"""Checks the manifests in docker/kubernetes/ against the official schemas, each other and the node's settings."""

from pathlib import Path
from typing import Any

import kubernetes_validate
import pytest
import yaml

from taskquorum.errors import ConfigError
from taskquorum_server.routes import ROUTES
from taskquorum_server.settings import environment
from taskquorum_server.settings.config import VARIABLES, load_config

VERSIONS = ("1.30", kubernetes_validate.latest_version())
SCHEMALESS = "kustomize.config.k8s.io/v1beta1"
FQDN = "taskquorum-{}.taskquorum.taskquorum.svc.cluster.local"
Manifests = dict[str, dict[str, Any]]


@pytest.mark.parametrize("version", VERSIONS)
def test_every_manifest_matches_the_official_schemas(manifests: Manifests, version: str) -> None:
    checked = [item for item in manifests.values() if item["apiVersion"] != SCHEMALESS]
    for item in checked:
        kubernetes_validate.validate(item, version, strict=True)
    assert len(checked) == 8


def test_a_misspelt_field_is_refused(manifests: Manifests) -> None:
    budget = manifests["PodDisruptionBudget/taskquorum"]
    with pytest.raises(kubernetes_validate.ValidationError, match="maxUnavailible"):
        kubernetes_validate.validate(budget | {"spec": budget["spec"] | {"maxUnavailible": 1}}, VERSIONS[0], strict=True)


def test_services_network_policy_and_disruption_budget_select_the_pods(manifests: Manifests) -> None:
    workload = manifests["StatefulSet/taskquorum"]["spec"]
    labels = workload["template"]["metadata"]["labels"]
    ports = {port["name"] for port in workload["template"]["spec"]["containers"][0]["ports"]}
    assert workload["selector"]["matchLabels"] == labels
    for name in ("taskquorum", "taskquorum-api"):
        service = manifests[f"Service/{name}"]["spec"]
        assert service["selector"] == labels
        assert {port["targetPort"] for port in service["ports"]} <= ports
    headless = manifests[f"Service/{workload['serviceName']}"]["spec"]
    assert (headless["clusterIP"], headless["publishNotReadyAddresses"]) == ("None", True)
    assert manifests["PodDisruptionBudget/taskquorum"]["spec"]["selector"]["matchLabels"] == labels
    policy = manifests["NetworkPolicy/taskquorum"]["spec"]
    assert policy["podSelector"]["matchLabels"] == labels
    clients = policy["ingress"][1]["from"][0]["podSelector"]["matchLabels"]
    assert clients == manifests["Job/taskquorum-add-"]["spec"]["template"]["metadata"]["labels"]


def test_each_pod_finds_the_others_by_the_headless_service(
    manifests: Manifests, image_environment: dict[str, str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    workload = manifests["StatefulSet/taskquorum"]["spec"]
    node = workload["template"]["spec"]["containers"][0]
    environment = image_environment | {item["name"]: item["value"] for item in node["env"] if "value" in item}
    (tmp_path / "peer-secret").write_text("p" * 32)
    environment |= {"TASKQUORUM_ADMIN_TOKEN": "a" * 32, "TASKQUORUM_PEER_SECRET_FILE": str(tmp_path / "peer-secret")}
    founders = {f"taskquorum-{number}": f"{FQDN.format(number)}:5000" for number in range(workload["replicas"])}
    for number in range(workload["replicas"] + 1):
        monkeypatch.setattr("socket.getfqdn", lambda number=number: FQDN.format(number))
        config = load_config({}, environment)
        assert config.node_id == f"taskquorum-{number}"
        assert config.cluster == founders | {config.node_id: f"{FQDN.format(number)}:5000"}
    ports = {port["name"]: port["containerPort"] for port in node["ports"]}
    assert ports == {"http": config.http.port, "raft": config.raft.port}
    assert [mount["mountPath"] for mount in node["volumeMounts"]] == [str(config.data_dir), "/peers"]


def test_a_pod_without_its_secrets_does_not_start(manifests: Manifests, image_environment: dict[str, str]) -> None:
    pod = manifests["StatefulSet/taskquorum"]["spec"]["template"]["spec"]
    (node,) = pod["containers"]
    assert node["envFrom"] == [{"secretRef": {"name": "taskquorum-access"}}]
    assert [volume["secret"] for volume in pod["volumes"]] == [{"secretName": "taskquorum-peers", "defaultMode": 0o440}]
    environment = image_environment | {item["name"]: item["value"] for item in node["env"] if "value" in item}
    environment["NODE_ID"] = environment["CLUSTER_NODES"] = "taskquorum-0"
    with pytest.raises(ConfigError, match="/peers/peer-secret cannot be read"):
        load_config({}, environment)
    del environment["TASKQUORUM_PEER_SECRET_FILE"]
    with pytest.raises(ConfigError, match="--insecure"):
        load_config({}, environment | {"TASKQUORUM_ADMIN_TOKEN": ""})


def test_probes_use_existing_routes(manifests: Manifests) -> None:
    node = manifests["StatefulSet/taskquorum"]["spec"]["template"]["spec"]["containers"][0]
    asked = {name: node[f"{name}Probe"]["httpGet"]["path"] for name in ("startup", "liveness", "readiness")}
    assert asked == {"startup": "/healthz", "liveness": "/healthz", "readiness": "/readyz"}
    assert set(asked.values()) <= {route.path for route in ROUTES}


def test_the_secret_turns_access_control_on(manifests: Manifests, image_environment: dict[str, str]) -> None:
    """The key in the secret that jobs use as their token is the same key that nodes read as the admin token."""
    (container,) = manifests["Job/taskquorum-add-"]["spec"]["template"]["spec"]["containers"]
    (key,) = (item["valueFrom"]["secretKeyRef"]["key"] for item in container["env"] if item["name"] == "TASKQUORUM_TOKEN")
    assert load_config({}, image_environment | {key: "0123456789abcdef" * 4}).access == "tokens"


def test_the_tls_overlay_uses_https_probes_and_valid_settings(manifests: Manifests) -> None:
    """Plain HTTP probes would fail against a TLS port, so no pod would become ready and each would be restarted forever."""
    overlay = yaml.safe_load((Path(__file__).parents[2] / "docker/kubernetes-tls/kustomization.yaml").read_text())
    patch = yaml.safe_load(overlay["patches"][0]["patch"])
    changed = patch["spec"]["template"]["spec"]["containers"][0]
    node = manifests["StatefulSet/taskquorum"]["spec"]["template"]["spec"]["containers"][0]
    probes = [name for name in node if name.endswith("Probe")]
    assert [changed[name]["httpGet"]["scheme"] for name in probes] == ["HTTPS"] * 3
    assert (patch["metadata"]["name"], changed["name"]) == (manifests["StatefulSet/taskquorum"]["metadata"]["name"], node["name"])
    assert environment.unknown_variables({item["name"]: item.get("value", "") for item in changed["env"]}, VARIABLES) == {}
