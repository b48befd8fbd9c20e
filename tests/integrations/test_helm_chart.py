"""Checks the Helm chart, compares it with the plain manifests, and installs it into the real control plane."""

import base64
import json
import subprocess

import kubernetes_validate
import pytest
import yaml

from taskquorum import Agent, Client, Task
from taskquorum_server.settings.config import load_config
from taskquorum_server.tools import certificates
from tests.manual.pages import ROOT, read_blocks
from tests.support.browser import Watched, browser
from tests.support.fleet import agent_in_thread
from tests.support.kubernetes_cluster import MANIFESTS, KubernetesCluster, program
from tests.support.kubernetes_kubelet import Image
from tests.support.oidc_provider import CLIENT_ID, DANA, SECRET, FakeOidc
from tests.support.skip import Skip
from tests.support.waiting import until
from tools import manifests

pytestmark = [pytest.mark.external, pytest.mark.timeout(600), pytest.mark.usefixtures("only_loopback", "has_helm")]
CHART = MANIFESTS / "helm"
(MANUAL,) = (block.code for block in read_blocks(ROOT / "docs/operations/containers.md") if block.language == "yaml")


@pytest.fixture(scope="module")
def has_helm():
    try:
        program("helm")
    except Skip as reason:
        pytest.skip(str(reason))


def helm(*arguments, values=None):
    given = [] if values is None else ["--values", "-"]
    command = [program("helm"), *map(str, arguments), *given]
    return subprocess.run(command, input=json.dumps(values), capture_output=True, text=True, timeout=120, check=False)


def render(values, name="taskquorum"):
    done = helm("template", name, CHART, values=values)
    assert done.returncode == 0, done.stderr
    return {(item["kind"], item["metadata"]["name"]): item for item in yaml.safe_load_all(done.stdout) if item}


def test_the_plain_manifests_are_the_rendered_chart():
    for name in manifests.FILES:
        assert (MANIFESTS / "kubernetes" / name).read_text() == manifests.rendered(program("helm"), name), "run `make manifests`"


def test_the_tls_overlay_gives_the_same_pods_as_the_chart():
    def pod(objects):
        spec = objects["StatefulSet", "taskquorum"]["spec"]["template"]["spec"]
        for name in ("env", "volumeMounts"):
            spec["containers"][0][name].sort(key=lambda item: item["name"])
        spec["volumes"].sort(key=lambda item: item["name"])
        return spec

    text = subprocess.check_output([program("kubectl"), "kustomize", MANIFESTS / "kubernetes-tls"])
    overlay = {(item["kind"], item["metadata"]["name"]): item for item in yaml.safe_load_all(text)}
    values = {"image": "task-coordinator:latest", "tlsSecret": "taskquorum-tls"}
    assert pod(overlay) == pod(render(values))


def test_the_chart_passes_lint_and_the_official_schemas_with_every_value():
    values = yaml.safe_load(MANUAL) | {
        "imagePullSecrets": [{"name": "pull"}],
        "config": '[alerts]\ndisk_free = 0.2 # "é" {{ x }}\n',
        "extraEnv": [{"name": "SSL_CERT_FILE", "value": "/ca/ca.pem"}],
        "extraVolumes": [{"name": "ca", "configMap": {"name": "ca"}}],
        "extraVolumeMounts": [{"name": "ca", "mountPath": "/ca"}],
        "storage": {"className": "fast"},
        "nodeSelector": {"disk": "ssd"},
        "tolerations": [{"operator": "Exists"}],
        "podAnnotations": {"prometheus.io/scrape": "true"},
    }
    linted = helm("lint", "--strict", CHART, values=values)
    assert linted.returncode == 0, linted.stdout
    objects = render(values, "second")
    for item in objects.values():
        kubernetes_validate.validate(item, "1.30", strict=True)
    assert {name for _, name in objects} == {"second", "second-api", "second-access", "second-peers"}
    assert '"app.kubernetes.io/name": "taskquorum"' not in json.dumps(list(objects.values()))
    assert objects["ConfigMap", "second"]["data"]["node.toml"] == values["config"]


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"insecure": True, "tokenSecret": "mine"}, "Remove insecure"),
        ({"insecure": True, "name": "My.Tasks"}, "name"),
        ({"insecure": True, "enabled": False}, "condition: taskquorum.enabled"),
        ({"insecure": True, "config": 'allowed_hosts = ["tasks.example.org"]'}, "allowedHosts"),
        ({"insecure": "false"}, "insecure"),
        ({"insecure": True, "replica": 5}, "replica"),
        ({"insecure": True, "replicas": 1}, "less than clusterSize"),
        ({"insecure": True, "replicas": 12, "clusterSize": 12}, "clusterSize"),
        ({"insecure": True, "oidc": {"redirectUrl": "https://tasks.example.org/"}}, "/ui/"),
        ({"insecure": True, "oidc": {"issuer": "http://keycloak.auth:8080"}}, "https://"),
        ({"insecure": True, "oidc": {"clientId": "taskquorum"}}, "sign-in needs oidc.issuer"),
        ({"insecure": True, "oidc": {"roles": {"support": {"scopes": ["read"]}}}}, "tenant"),
    ],
)
def test_values_that_cannot_work_are_refused(values, message):
    done = helm("template", "taskquorum", CHART, values=values)
    assert (done.returncode, message in done.stderr) == (1, True), done.stderr


def provide_volume(kubernetes, claim):
    """Binds a claim by hand, because the control plane has no provisioner."""
    spec = {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "20Gi"}, "hostPath": {"path": "/unused"}}
    kubernetes.api.call("POST", "persistentvolumes", body={"metadata": {"name": claim}, "spec": spec})
    metadata = {"name": claim, "annotations": {"pv.kubernetes.io/bind-completed": "yes"}}
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "20Gi"}}, "volumeName": claim}
    kubernetes.api.call("POST", "persistentvolumeclaims", "taskquorum", {"metadata": metadata, "spec": spec})


def test_a_name_replaces_the_releases_name_everywhere():
    values = yaml.safe_load(MANUAL) | {"config": "small = true", "tokenSecret": "token", "peerSecret": "peers"}
    assert render(values | {"name": "tasks", "enabled": True}, "shop") == render(values, "tasks")


@pytest.mark.cluster
def test_an_upgrade_is_refused_while_a_remaining_pod_is_not_ready(tmp_path):
    """The second pod never starts, because it has no volume."""
    values = {"insecure": True, "name": "tasks", "replicas": 2, "clusterSize": 1}
    with KubernetesCluster(tmp_path / "kubernetes") as kubernetes:
        kubernetes.kubelet.images["task-coordinator"] = Image(tmp_path, ["sh", "-c", "exec sleep 600"])
        kubernetes.kubectl("apply", "--filename", MANIFESTS / "kubernetes" / "namespace.yaml")
        provide_volume(kubernetes, "data-tasks-0")
        release = ("shop", CHART, "--namespace=taskquorum", f"--kubeconfig={kubernetes.kubeconfig}")
        assert helm("install", *release, values=values).returncode == 0
        until(lambda: kubernetes.kubelet.running("StatefulSet"), "the first pod runs", 180)
        kubernetes.kubectl("--namespace=taskquorum", "wait", "--for=condition=Ready", "pod/tasks-0")

        assert "tasks-1 is not ready" in helm("upgrade", *release, values=values).stderr
        assert helm("upgrade", *release, values=values | {"allowUnreadyUpgrade": True}).returncode == 0
        assert helm("upgrade", *release, values=values | {"replicas": 1}).returncode == 0


def stored_secrets(kubernetes):
    """Returns the content of each secret that the chart has created, by the secret's name."""
    items = kubernetes.api.items("secrets?labelSelector=app.kubernetes.io/name=taskquorum", "taskquorum")
    return {item["metadata"]["name"]: base64.b64decode(*item["data"].values()).decode() for item in items}


@pytest.mark.parametrize(
    ("values", "created"),
    [
        ({}, {"taskquorum-access", "taskquorum-peers"}),
        ({"tokenSecret": "mine"}, {"taskquorum-peers"}),
        ({"tokenSecret": "mine", "peerSecret": "mine"}, set()),
        ({"insecure": True}, set()),
    ],
)
def test_the_chart_creates_the_secrets_that_the_values_do_not_name(values, created):
    objects = render(values)
    assert {name for kind, name in objects if kind == "Secret"} == created
    workload = json.dumps(objects["StatefulSet", "taskquorum"])
    assert ("TASKQUORUM_INSECURE" in workload) == ("insecure" in values)
    assert '"optional"' not in workload


def test_nodes_without_access_control_accept_the_names_of_their_service():
    objects = render({"insecure": True, "allowedHosts": ["tasks.example.org"]})
    (node,) = objects["StatefulSet", "taskquorum"]["spec"]["template"]["spec"]["containers"]
    variables = {item["name"]: item["value"] for item in node["env"] if item["name"].startswith("TASKQUORUM_")}
    service = "taskquorum-api.default"
    expected = (service, f"{service}.svc", f"{service}.svc.cluster.local", "tasks.example.org")
    assert load_config({}, variables).allowed_hosts == expected


@pytest.mark.cluster
def test_the_secrets_survive_an_upgrade_and_a_new_installation(tmp_path):
    with KubernetesCluster(tmp_path / "kubernetes") as kubernetes:
        kubernetes.kubectl("apply", "--filename", MANIFESTS / "kubernetes" / "namespace.yaml")
        target = ("--namespace=taskquorum", f"--kubeconfig={kubernetes.kubeconfig}")
        installed = helm("install", "taskquorum", CHART, *target)
        assert "get secret taskquorum-access" in installed.stdout, installed.stderr
        created = stored_secrets(kubernetes)
        assert [len(text) for text in set(created.values())] == [64, 64]

        rotated = json.dumps({"stringData": {"peer-secret": "r" * 32}})
        kubernetes.kubectl("--namespace=taskquorum", "patch", "secret", "taskquorum-peers", "--patch", rotated)
        upgrade = ("upgrade", "taskquorum", CHART, "--set=allowUnreadyUpgrade=true")
        for command in (upgrade, ("uninstall", "taskquorum"), ("install", "taskquorum", CHART)):
            done = helm(*command, *target)
            assert done.returncode == 0, done.stderr
            assert stored_secrets(kubernetes) == created | {"taskquorum-peers": "r" * 32}


async def refund(ctx, order):
    return await ctx.ask(f"Refund {order}?", schema={"type": "boolean"})


@pytest.mark.cluster
def test_the_manuals_values_give_a_node_at_which_a_person_signs_in_and_approves(tmp_path):
    """Installs a single node, whose pod runs as a local process with its own host name.

    The test does not use three nodes, because each pod would then need its own network.
    """
    url, ca = "https://localhost:8080", tmp_path / "certs" / "ca.pem"
    certificates.init(ca.parent, ["taskquorum-0"], ["taskquorum-api"])
    (ca.parent / "ca.key").unlink()
    with KubernetesCluster(tmp_path / "kubernetes") as kubernetes, FakeOidc() as provider, browser() as chromium:
        values = yaml.safe_load(MANUAL) | {"replicas": 1, "clusterSize": 1, "config": 'log_format = "json"'}
        values["oidc"] |= {"issuer": provider.issuer, "clientId": CLIENT_ID, "redirectUrl": f"{url}/ui/"}
        entrypoint = ["unshare", "--uts", "sh", "-c", 'hostname taskquorum-0 && exec taskquorum "$@"', "sh"]
        kubernetes.kubelet.images[values["image"]] = Image(tmp_path, entrypoint)
        kubernetes.kubectl("apply", "--filename", MANIFESTS / "kubernetes" / "namespace.yaml")
        create = ("--namespace=taskquorum", "create", "secret", "generic")
        kubernetes.kubectl(*create, "taskquorum-tls", f"--from-file={ca.parent}")
        kubernetes.kubectl(*create, "taskquorum-oidc", f"--from-literal=client-secret={SECRET}")
        provide_volume(kubernetes, "data-taskquorum-0")
        release = ("taskquorum", CHART, "--namespace=taskquorum", f"--kubeconfig={kubernetes.kubeconfig}")
        installed = helm("install", *release, values=values)
        assert (installed.returncode, installed.stderr) == (0, "")

        (container,) = until(lambda: kubernetes.kubelet.running("StatefulSet"), "the pod runs", 180)
        until(lambda: '{"ready":true' in container.log.read_text() or container.process.poll(), "the node is ready", 120)
        assert container.process.poll() is None, container.log.read_text()
        token = stored_secrets(kubernetes)["taskquorum-access"]
        agent = Agent(url, token=token, ca=str(ca), drain_grace_s=0)
        agent.add("refund", refund)
        with agent_in_thread(agent), Client(url, token=token, ca=str(ca)) as client:
            task = client.submit(Task("refund", "order 7"))
            until(lambda: client.get(task.id).status == "input_required", "the task asks its question")
            page = Watched(chromium, url, ignore_https_errors=True).page
            page.goto(f"{url}/ui/#/inbox")
            page.get_by_role("button", name="Sign in").click()
            page.get_by_role("button", name="Yes", exact=True).click()
            assert client.wait(task.id).result is True
            assert client.steps(task.id)[0]["answered_by"]["person"] == DANA["email"]

        assert "clusterSize must stay 1" in helm("upgrade", *release, values=values | {"replicas": 3, "clusterSize": 3}).stderr
        assert helm("upgrade", *release, values=values | {"replicas": 3}).returncode == 0
