"""Tests the Kubernetes engine against the real control plane, with only the permissions of docker/kubernetes-pool."""

import contextlib
import itertools
import json
import logging
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import yaml

from taskquorum.pools.engine import Engine, EngineError, Job, Launch
from taskquorum.pools.pool_file import read_pool_file
from taskquorum.pools.yaml_section import PoolFileError
from tests.support.kubernetes_api import Item, RefusedError
from tests.support.kubernetes_kubelet import Container
from tests.support.kubernetes_pool import IMAGE, NAMESPACE, POOL_MANIFESTS, KubernetesSite
from tests.support.ports import held_ports
from tests.support.skip import Skip
from tests.support.waiting import until

pytestmark = [pytest.mark.external, pytest.mark.timeout(400)]
WAIT_S = 120.0
RULES = next(each for each in yaml.safe_load_all((POOL_MANIFESTS / "access.yaml").read_text()) if each["kind"] == "Role")["rules"]
GRANTED = [(verb, resource) for rule in RULES for resource in rule["resources"] for verb in rule["verbs"]]
HEAD = f"name: lines\ntask_types: [a]\ncommand: work\nmaximum: 1\nimage: {IMAGE}\n"
"""The first five lines of a pool file."""
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def site(only_loopback: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[KubernetesSite]:
    try:
        with KubernetesSite(tmp_path_factory.mktemp("site")) as started:
            yield started
    except Skip as reason:
        pytest.skip(str(reason))


class Pools:
    """Creates engines for pools with names of their own, and removes their jobs after the test."""

    def __init__(self, site: KubernetesSite, directory: Path) -> None:
        self.site = site
        self.api = site.cluster.api
        self.name = f"pool{next(NUMBERS)}"
        self.directory = directory
        self.engines: list[Engine] = []

    def read(self, text: str) -> Engine:
        from taskquorum.integrations.kubernetes import KubernetesEngine

        (self.directory / "pool.yaml").write_text(text)
        self.engines.append(KubernetesEngine(read_pool_file(self.directory / "pool.yaml", "kubernetes")))
        return self.engines[-1]

    def engine(
        self, script: str = "exec sleep 600", spec: Item | None = None, section: Item | None = None, **keys: Any
    ) -> Engine:
        """Returns an engine whose jobs run a shell script. `spec` is added to the pod, and `section` to `kubernetes`."""
        settings = {"name": self.name, "task_types": ["a"], "maximum": 4, "command": ["sh", "-c", script], **self.site.settings()}
        settings["kubernetes"]["pod"]["spec"] |= spec or {}
        settings["kubernetes"] |= section or {}
        return self.read(yaml.safe_dump(settings | keys))

    def launch(self, number: int = 0, **environment: str) -> Launch:
        return Launch(f"{self.name}-{number}", environment, {"agent": "agent-1"})

    def started(self, *arguments: Any, **keys: Any) -> Engine:
        engine = self.engine(*arguments, **keys)
        assert engine.create(self.launch())
        return engine

    def container(self) -> Container:
        def find() -> Container | None:
            running = self.site.cluster.kubelet.running()
            return next((each for each in running if each.pod["metadata"]["labels"]["taskquorum/pool"] == self.name), None)

        return until(find, "a container runs", WAIT_S)

    def pod(self) -> Item:
        return until(lambda: self.api.items(f"pods?labelSelector=taskquorum/pool={self.name}", NAMESPACE), "a pod", WAIT_S)[0]

    def secret(self, name: str, **values: str) -> None:
        self.api.call("POST", "secrets", NAMESPACE, {"metadata": {"name": name}, "stringData": values})


@pytest.fixture
def pools(site: KubernetesSite, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Pools]:
    monkeypatch.setenv("KUBECONFIG", site.environment["KUBECONFIG"])
    monkeypatch.setattr("taskquorum.integrations.kubernetes.engine.EVENTS_DELAY_S", 0.1)
    made = Pools(site, tmp_path)
    yield made
    for engine in made.engines:
        engine.close()
    made.api.call("DELETE", "jobs", NAMESPACE, {"propagationPolicy": "Background"})


def job_that(engine: Engine, condition: Callable[[Job], object], what: str) -> Job:
    seen: list[Job] = []

    def find() -> Job | None:
        seen[:] = engine.jobs()
        return next(filter(condition, seen), None)

    try:
        return until(find, what, WAIT_S)
    except TimeoutError as error:
        raise AssertionError(f"{error}. The jobs are {seen}") from None


def in_state(engine: Engine, state: str) -> Job:
    return job_that(engine, lambda job: job.state == state, f"a job is {state}")


def with_problem(engine: Engine, text: str) -> Job:
    return job_that(engine, lambda job: text in job.problem, f"a job's problem has {text!r}")


def wait_until_given_up(pools: Pools, job: Job) -> None:
    def has_failed() -> bool:
        status = pools.api.call("GET", f"jobs/{job.name}", NAMESPACE)["status"]
        return "Failed" in [each["type"] for each in status.get("conditions", ())]

    until(has_failed, "the job controller gives up", WAIT_S)


def remove(pools: Pools, engine: Engine, job: Job) -> None:
    (engine.delete if job.state in ("succeeded", "failed") else engine.stop)(job)
    until(lambda: not engine.jobs(), "the job is gone", WAIT_S)
    assert pools.site.leftovers(pools.name) == []


def test_a_job_gets_its_variables_secrets_and_resources(pools: Pools, tmp_path: Path) -> None:
    pools.secret("access", TASKQUORUM_TOKEN="only-in-the-secret")
    pools.secret("tls", **{"ca.pem": "the CA", "node.key": "a private key"})
    script = f'echo "$TEXT|$TASKQUORUM_TOKEN|$(cat $TASKQUORUM_CA)|$(ls ${{TASKQUORUM_CA%/*}})" > {tmp_path}/seen'
    secrets = {"token_secret": "access", "ca_secret": "tls"}
    engine = pools.engine(script, section=secrets, resources={"cpu": 0.5, "memory": "1Gi"}, agent={"grace": 100})
    assert engine.create(pools.launch(FIRST="1", TEXT="$(FIRST) costs $$5"))

    job = in_state(engine, "succeeded")
    assert (job.name, job.tags, job.problem) == (f"{pools.name}-0", {"agent": "agent-1"}, "")
    assert (tmp_path / "seen").read_text() == "$(FIRST) costs $$5|only-in-the-secret|the CA|ca.pem\n"
    pod = pools.pod()
    assert "only-in-the-secret" not in json.dumps(pod)
    assert pod["spec"]["containers"][0]["resources"] == {
        "requests": {"cpu": "500m", "memory": "1Gi"},
        "limits": {"memory": "1Gi"},
    }
    assert pod["spec"]["terminationGracePeriodSeconds"] > 100
    assert [volume["name"] for volume in pod["spec"]["volumes"]] == ["taskquorum-ca"]
    assert pools.engine(name=f"{pools.name}-0").jobs() == []
    remove(pools, engine, job)


def test_a_bad_image_is_explained(pools: Pools) -> None:
    engine = pools.started(image="registry.example.org/wrok:1")
    job = with_problem(engine, "ImagePullBackOff")
    assert job.state == "pending" and job.problem.startswith("cannot pull the image registry.example.org/wrok:1")
    remove(pools, engine, job)


def test_missing_capacity_is_explained(pools: Pools) -> None:
    engine = pools.started(resources={"gpu": 1})
    job = with_problem(engine, "Unschedulable")
    assert job.state == "pending" and "Insufficient nvidia.com/gpu" in job.problem
    remove(pools, engine, job)


def test_a_quota_is_explained_and_the_job_starts_when_it_is_lifted(pools: Pools) -> None:
    spec = pools.site.settings()["kubernetes"]["pod"]["spec"]
    spec["containers"][0] |= {"image": IMAGE, "resources": {"requests": {"cpu": "2"}}}

    def is_in_force() -> bool:
        try:
            pools.api.call("POST", "pods?dryRun=All", NAMESPACE, {"metadata": {"name": "trial"}, "spec": spec})
        except RefusedError as error:
            return "exceeded quota" in str(error)
        return False

    pools.api.call("POST", "resourcequotas", NAMESPACE, {"metadata": {"name": "small"}, "spec": {"hard": {"cpu": "1"}}})
    try:
        until(is_in_force, "the quota is in force", WAIT_S)
        engine = pools.started(resources={"cpu": 2})
        job = with_problem(engine, "exceeded quota: small")
        assert job.state == "pending" and pools.site.leftovers(pools.name) == [f"jobs/{job.name}"]
    finally:
        pools.api.call("DELETE", "resourcequotas/small", NAMESPACE)
    assert in_state(engine, "running").problem == ""


def test_a_refusal_by_admission_is_announced_and_explained(pools: Pools, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.WARNING):
        engine = pools.started(section={"pod": None})
    assert 'would violate PodSecurity "restricted:latest"' in caplog.text
    remove(pools, engine, with_problem(engine, "violates PodSecurity"))


@pytest.mark.parametrize("setting", ["token_secret", "ca_secret"])
def test_a_missing_secret_is_explained_and_the_job_starts_when_it_exists(pools: Pools, setting: str) -> None:
    engine = pools.started(section={setting: pools.name})
    assert with_problem(engine, f'secret "{pools.name}" not found').state == "pending"
    pools.secret(pools.name, **{"TASKQUORUM_TOKEN": "token", "ca.pem": "the CA"})
    assert in_state(engine, "running").problem == ""


def test_a_crash_at_import_is_explained_and_not_restarted(pools: Pools, tmp_path: Path) -> None:
    (tmp_path / "work.py").write_text("print('loading ' * 1000)\nraise RuntimeError('the model file is missing')\n")
    engine = pools.started(f"cd {tmp_path} && exec taskquorum agent work:agent")
    job = in_state(engine, "failed")
    assert job.problem.startswith("the agent exited with code 1") and job.problem.endswith("the model file is missing")

    wait_until_given_up(pools, job)
    assert engine.jobs() == [job] and len(pools.site.leftovers(pools.name)) == 2
    remove(pools, engine, job)


def test_running_out_of_memory_is_explained(pools: Pools) -> None:
    engine = pools.started()
    pools.site.cluster.kubelet.kill(pools.container(), "OOMKilled")
    assert "OOMKilled). Raise resources.memory" in in_state(engine, "failed").problem


def test_a_deleted_pod_fails_its_job_and_is_not_replaced(pools: Pools) -> None:
    engine = pools.started()
    in_state(engine, "running")
    pools.api.call("DELETE", f"pods/{pools.pod()['metadata']['name']}", NAMESPACE)
    job = with_problem(engine, "deleted or evicted")
    wait_until_given_up(pools, job)
    until(lambda: pools.site.leftovers(pools.name) == [f"jobs/{job.name}"], "the pod is gone", WAIT_S)
    assert job.state == "failed" and engine.jobs() == [job]


def slow_to_stop(pools: Pools, folder: Path) -> tuple[Engine, Job]:
    """Starts a job that creates the file `stopping` on SIGTERM, and exits once the file `exit` exists."""
    wait = "for _ in $(seq 6000); do test -e exit && exit; sleep 0.05; done"
    engine = pools.started(f"cd {folder}; trap 'touch stopping' TERM; touch ready; {wait}", agent={"grace": 300})
    until((folder / "ready").exists, "the job handles SIGTERM", WAIT_S)
    return engine, in_state(engine, "running")


def test_a_name_stays_taken_until_its_pod_has_ended(pools: Pools, tmp_path: Path) -> None:
    engine, job = slow_to_stop(pools, tmp_path)
    other = pools.engine()
    engine.stop(job)
    until((tmp_path / "stopping").exists, "the job gets SIGTERM", WAIT_S)
    assert [each.state for each in other.jobs()] == ["stopping"]
    assert not other.create(pools.launch())

    (tmp_path / "exit").touch()
    until(lambda: other.create(pools.launch()), "the name is free", WAIT_S)
    newer = in_state(other, "running")
    # The first process still knows only the earlier job.
    engine.delete(job)
    assert other.jobs() == [newer] and newer.uid != job.uid
    remove(pools, other, newer)
    other.delete(newer)


def test_a_pod_that_outlives_its_job_still_counts(pools: Pools, tmp_path: Path) -> None:
    engine, job = slow_to_stop(pools, tmp_path)
    pools.site.cluster.kubectl("delete", "job", job.name, f"--namespace={NAMESPACE}")
    assert engine.jobs() == [Job(job.name, job.uid, "stopping", job.tags)]
    (tmp_path / "exit").touch()
    until(lambda: not engine.jobs(), "the pod has ended", WAIT_S)


def test_only_one_of_several_processes_creates_each_job(pools: Pools) -> None:
    engines, start = [pools.engine() for _ in range(4)], threading.Barrier(4)

    def create_all(engine: Engine) -> int:
        start.wait(WAIT_S)
        return sum(engine.create(pools.launch(number)) for number in range(3))

    with ThreadPoolExecutor(4) as threads:
        assert sum(threads.map(create_all, engines)) == 3


def test_a_job_of_another_program_is_reported_and_left_alone(pools: Pools) -> None:
    pools.site.cluster.kubectl("create", "job", f"{pools.name}-0", "--image=other", "--namespace=default")
    pools.site.cluster.kubectl("create", "job", f"{pools.name}-0-debug", "--image=other", "--namespace=default")
    pools.site.cluster.kubectl("label", "job", f"{pools.name}-0-debug", f"taskquorum/pool={pools.name}", "--namespace=default")
    engine = pools.engine(section={"namespace": "default", "kubeconfig": str(pools.site.cluster.kubeconfig)})
    assert engine.jobs() == []
    with pytest.raises(EngineError, match=f"the Job {pools.name}-0 .* does not belong to this pool"):
        engine.create(pools.launch())


@pytest.mark.parametrize(("verb", "resource"), GRANTED)
def test_each_granted_permission_is_needed(pools: Pools, verb: str, resource: str) -> None:
    account, others = f"no-{verb}-{resource}", [each for each in GRANTED if each != (verb, resource)]
    rules = [
        {"apiGroups": ["batch" if name == "jobs" else ""], "resources": [name], "verbs": [action]} for action, name in others
    ]
    binding = {"roleRef": {"kind": "Role", "name": account}, "subjects": [{"kind": "ServiceAccount", "name": account}]}
    for kind, body in {"serviceaccounts": {}, "roles": {"rules": rules}, "rolebindings": binding}.items():
        pools.api.call("POST", kind, NAMESPACE, {"metadata": {"name": account}, **body})
    until(lambda: pools.site.is_allowed(account, *others[0]), "the role is in force", WAIT_S)
    kubeconfig = pools.site.cluster.kubeconfig_of(account, NAMESPACE)

    try:
        engine = pools.started(section={"kubeconfig": str(kubeconfig), "pod": None})
        job = job_that(engine, lambda job: job.problem, "the job has a problem")
        engine.stop(job)
        message = job.problem
    except EngineError as error:
        message = str(error)
    assert f"cannot {verb} {resource} in the Kubernetes namespace {NAMESPACE}" in message and "Grant the pool" in message


@pytest.mark.parametrize(
    ("rest", "line", "expected"),
    [
        ("kubernetes:\n  namespcae: a\n", 7, "Did you mean namespace?"),
        ("kubernetes:\n  namespace: a/b\n", 7, "must be the name of a namespace"),
        ("kubernetes:\n  context: other\n", 7, "has no context 'other'. Set kubernetes.context to one of: test"),
        ("kubernetes:\n  kubeconfig: missing\n", 7, "the file does not exist"),
        ("kubernetes:\n  token_key: token\n", 7, "needs kubernetes.token_secret"),
        ("resources:\n  cpu: 1\n  gpu: 0.5\n", 8, "must be a whole number"),
        ("resources:\n  fpga: 1\n", 7, "example.com/fpga"),
        ("kubernetes:\n  pod:\n    nodeSelector: {a: b}\n", 8, "The keys are: metadata, spec"),
        ("kubernetes:\n  pod:\n    metadata:\n      labels: {a: 1}\n", 9, "Put it in quotes"),
        ("kubernetes:\n  pod:\n    metadata:\n      labels: {a: b c}\n", 9, "a valid label must"),
        ("kubernetes:\n  pod:\n    spec:\n      restartPolicy: Always\n", 9, "must be Never"),
        (
            "kubernetes:\n  pod:\n    spec:\n      hostname: a\n      nodeSelecter: {}\n",
            10,
            'unknown field "pod.spec.nodeSelecter"',
        ),
        ("kubernetes:\n  pod:\n    spec:\n      hostname: a\n      nodeSelector: [a]\n", 10, "cannot unmarshal array"),
        ("kubernetes:\n  pod:\n    spec:\n      containers: {name: agent}\n", 9, "must be a list"),
        ("kubernetes:\n  pod:\n    spec:\n      containers:\n        - name: main\n", 10, "name it agent"),
        ("kubernetes:\n  pod:\n    spec:\n      containers:\n        - name: agent\n          args: [a]\n", 11, "set command at"),
        (
            "kubernetes:\n  pod:\n    spec:\n      containers:\n        - name: agent\n          env:\n"
            "            - {name: TASKQUORUM_TOKEN, value: a}\n",
            12,
            "kubernetes.token_secret",
        ),
        (
            "kubernetes:\n  pod:\n    spec:\n      containers:\n        - {name: proxy, image: a}\n        - name: agent\n"
            "          imagePullPolicy: Sometimes\n",
            12,
            'Unsupported value: "Sometimes"',
        ),
    ],
)
def test_a_mistake_is_refused_with_its_line(pools: Pools, rest: str, line: int, expected: str) -> None:
    with pytest.raises(PoolFileError, match=f"pool.yaml, line {line}: ") as refusal:
        pools.read(HEAD + rest)
    assert expected in str(refusal.value)


def test_the_image_is_required(pools: Pools) -> None:
    with pytest.raises(PoolFileError, match="image is required on Kubernetes"):
        pools.read(HEAD.rpartition("image")[0])


@pytest.mark.parametrize(
    "text",
    ["", "[]", "users: [{token: private, name: test", "contexts: [{name: test}]", '{"users": "private"}', "\0", "AT FAULT"],
)
def test_a_malformed_kubeconfig_is_refused_without_its_credentials(pools: Pools, tmp_path: Path, text: str) -> None:
    config = json.loads(pools.site.cluster.kubeconfig.read_text()) | {"users": [{"name": "test", "token": "private"}]}
    (tmp_path / "config").write_text(text.replace("AT FAULT", json.dumps(config)))
    with pytest.raises(PoolFileError, match="cannot read the kubeconfig") as refusal:
        pools.engine(section={"kubeconfig": "config"})
    assert "private" not in str(refusal.value).replace(str(tmp_path), "")


def test_the_first_kubeconfig_chooses_the_context(pools: Pools, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    context = {"name": "other", "context": {"cluster": "test", "user": "test", "namespace": "other"}}
    (tmp_path / "second").write_text(json.dumps({"current-context": "other", "contexts": [context]}))
    monkeypatch.setenv("KUBECONFIG", f"{pools.site.environment['KUBECONFIG']}:{tmp_path / 'second'}")
    assert f"namespace {NAMESPACE} " in pools.engine().place
    assert "namespace other " in pools.engine(section={"context": "other"}).place


def test_no_cluster_is_guessed(pools: Pools, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("KUBECONFIG")
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    with pytest.raises(PoolFileError, match="no Kubernetes cluster is configured"):
        pools.engine()


def test_renewed_credentials_are_picked_up(pools: Pools, tmp_path: Path) -> None:
    valid = Path(pools.site.environment["KUBECONFIG"]).read_text()
    (tmp_path / "config").write_text(json.dumps(json.loads(valid) | {"users": [{"name": "test", "user": {"token": "expired"}}]}))
    engine = pools.engine(section={"kubeconfig": "config"})
    with pytest.raises(EngineError, match=r"Unauthorized\. Renew the credentials"):
        engine.jobs()
    (tmp_path / "config").write_text(valid)
    # The file is read again after a request has been refused.
    with contextlib.suppress(EngineError):
        engine.jobs()
    assert engine.jobs() == []


def test_an_unreachable_server_does_not_prevent_the_start(pools: Pools, tmp_path: Path) -> None:
    with held_ports(1) as (port,):
        valid = Path(pools.site.environment["KUBECONFIG"]).read_text()
        (tmp_path / "config").write_text(valid.replace(f"127.0.0.1:{pools.api.port}", f"127.0.0.1:{port}"))
        engine = pools.engine(section={"kubeconfig": "config"})
        with pytest.raises(EngineError, match=f"cannot reach the Kubernetes API server at https://127.0.0.1:{port}: .*refused"):
            engine.jobs()
