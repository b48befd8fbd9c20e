"""Tests access control on a three-node cluster that requires tokens, uses TLS and serves several tenants."""

import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

import pytest

from taskquorum import Agent, Blob, Client, Task
from taskquorum.common.tls import trusting
from taskquorum.errors import ForbiddenError, InvalidError, NotFoundError, UnauthorizedError
from taskquorum_server.auth.authenticator import FRESH_S
from taskquorum_server.tools.certificates import init
from tests.support.cluster import QUICK_ELECTIONS, Cluster, Node
from tests.support.waiting import until

ADMIN = "0123456789abcdef" * 4


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(3)
    certs = tmp_path_factory.mktemp("certs")
    init(certs, list(cluster.nodes))
    for name, node in cluster.nodes.items():
        node.environment = {
            "TASKQUORUM_ADMIN_TOKEN": ADMIN,
            "TASKQUORUM_TLS_CERT": str(certs / f"{name}.pem"),
            "TASKQUORUM_TLS_KEY": str(certs / f"{name}.key"),
            "TASKQUORUM_TLS_CA": str(certs / "ca.pem"),
        }
        node.token, node.tls, node.url = ADMIN, trusting(certs / "ca.pem"), node.url.replace("http:", "https:")
    with cluster:
        yield cluster


@pytest.fixture
def client(guarded: Cluster) -> Callable[..., Client]:
    """Returns a function that creates a client for the cluster from a token."""
    urls = [node.url for node in guarded.nodes.values()]
    ca = next(iter(guarded.nodes.values())).environment["TASKQUORUM_TLS_CA"]
    return lambda token, **more: Client(urls, token=token, ca=ca, **more)


def make(client: Callable[..., Client], *scopes: str, tenant: str = "default") -> str:
    with client(ADMIN) as admin:
        return str(admin.create_token(scopes, tenant=tenant)["token"])


def test_two_tenants_work_side_by_side_and_cannot_see_each_other(
    guarded: Cluster, client: Callable[..., Client], serving: Callable[[Agent], AbstractContextManager[None]]
) -> None:
    """Each tenant runs its own agent and submits ten tasks of the same type. No task reaches the other tenant's agent."""
    agents, seen = [], {}
    for tenant in ("red", "blue"):
        urls, ca = [node.url for node in guarded.nodes.values()], guarded.leader().environment["TASKQUORUM_TLS_CA"]
        agent = Agent(urls, id=f"{tenant}-agent", slots=4, token=make(client, "work", tenant=tenant), ca=ca)
        seen[tenant] = taken = []  # type: list[str]
        agent.add("paint", lambda ctx, data, taken=taken: taken.append(data["by"]) or data["by"])
        agents.append(agent)
    tokens = {tenant: make(client, "submit", "read", tenant=tenant) for tenant in ("red", "blue")}
    with serving(agents[0]), serving(agents[1]), client(tokens["red"]) as red, client(tokens["blue"]) as blue:
        submitted = {
            name: [who.submit(Task("paint", {"by": name})).id for _ in range(10)] for name, who in (("red", red), ("blue", blue))
        }
        for name, who in (("red", red), ("blue", blue)):
            ended = [who.wait(task_id, timeout_s=30) for task_id in submitted[name]]
            assert [(task.result, task["epoch"]) for task in ended] == [(name, 1)] * 10, (
                "each task must go to the right agent on its first assignment"
            )
            assert {item["id"] for item in who.list().items} == set(submitted[name])
            assert [item["agent_id"] for item in who.agents().items] == [f"{name}-agent"]
        with pytest.raises(NotFoundError):
            red.get(submitted["blue"][0])
        with pytest.raises(ForbiddenError, match="scope operate"):
            red.reschedule(submitted["red"][0])
    assert {tenant: set(taken) for tenant, taken in seen.items()} == {"red": {"red"}, "blue": {"blue"}}


def test_a_task_is_not_assigned_to_another_tenants_agent(
    guarded: Cluster, client: Callable[..., Client], serving: Callable[[Agent], AbstractContextManager[None]]
) -> None:
    urls, ca = [node.url for node in guarded.nodes.values()], guarded.leader().environment["TASKQUORUM_TLS_CA"]
    agent = Agent(urls, id="green-agent", token=make(client, "work", tenant="green"), ca=ca)
    agent.add("dig", lambda ctx, data: None)
    with serving(agent), client(make(client, "submit", "read", tenant="grey")) as grey:
        until(lambda: guarded.leader().call("GET", "/agents/green-agent").status == 200, "the agent is registered")
        task = grey.submit(Task("dig"))
        told = grey.explain(task.id)
        assert told["why"] == "no agent is connected. Start an agent that handles this task type"
        with client(ADMIN) as admin:
            assert "1 × works for another tenant" in admin.explain(task.id)["why"]
        assert (told["status"], grey.get(task.id)["epoch"]) == ("ready", 0)


def test_a_revoked_token_is_rejected_by_every_node_within_a_second(guarded: Cluster, client: Callable[..., Client]) -> None:
    """A long poll is open on every node when the token is revoked. All of the polls end with 401.

    The time limit is the promised second plus two seconds for a busy machine, so the promise itself is checked on the constant.
    """
    assert 2 * FRESH_S <= 1, "a token stays cached for FRESH_S, and the next sweep can come as much later"
    token = make(client, "read", "submit")
    with client(token) as caller:
        task_id = caller.submit(Task("nobody-does-this")).id
    ended: list[tuple[int, float]] = []

    def wait(node: Any) -> None:
        answer = node.call("GET", f"/tasks/distributed/{task_id}?wait_ms=20000", timeout_s=30, Authorization=f"Bearer {token}")
        ended.append((answer.status, time.monotonic()))

    threads = [threading.Thread(target=wait, args=(node,)) for node in guarded.nodes.values()]
    for thread in threads:
        thread.start()
    until(lambda: all(_waiting(node) for node in guarded.nodes.values()), "every node has an open long poll")
    with client(ADMIN) as admin:
        admin.revoke_token(token.split("_")[1])
        revoked = time.monotonic()
    for thread in threads:
        thread.join(10)
    assert [status for status, _ in ended] == [401] * 3
    assert max(moment for _, moment in ended) - revoked < 3.0
    with client(token) as caller, pytest.raises(UnauthorizedError):
        caller.get(task_id)


def _waiting(node: Any) -> bool:
    """Returns whether the node has an open connection other than the one used for this request."""
    return int(node.call("GET", "/coordination/stats").body["http"]["connections_open"]) > 1


def test_a_follower_forwards_requests_with_the_callers_identity(guarded: Cluster, client: Callable[..., Client]) -> None:
    """A follower forwards `explain` to the leader over TLS. The audit record of a leader transfer names the original caller."""
    follower = guarded.follower()
    with client(make(client, "submit")) as caller:
        task_id = caller.submit(Task("nobody-does-this")).id
    answer = follower.call("GET", f"/tasks/{task_id}/explain")
    assert answer.status == 200 and answer.body["agents"] is not None
    token = make(client, "operate", tenant="*")
    assert follower.call("POST", "/cluster/transfer-leader", {}, Authorization=f"Bearer {token}").status == 200
    records = until(lambda: follower.call("GET", f"/audit?by={token.split('_')[1]}").body["items"], "the audit record exists")
    assert [record["action"] for record in records] == ["POST /cluster/transfer-leader"]


def test_the_command_line_sends_its_token(guarded: Cluster, tmp_path: Path) -> None:
    node = guarded.leader()

    def run(*arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
        base = {name: value for name, value in os.environ.items() if not name.startswith("TASKQUORUM_")}
        base |= {"TASKQUORUM_SERVER": node.url, "TASKQUORUM_CA": node.environment["TASKQUORUM_TLS_CA"], **environment}
        return subprocess.run(
            [sys.executable, "-m", "taskquorum", *arguments], env=base, capture_output=True, text=True, timeout=60
        )

    made = run("token", "create", "--scope", "read", "--note", "cli", TASKQUORUM_TOKEN=ADMIN)
    assert made.returncode == 0, made.stderr
    token = made.stdout.strip()
    assert run("--token", token, "list").returncode == 0
    refused = run("list")
    assert refused.returncode == 1 and "needs a token" in refused.stderr
    assert "cli" in run("token", "list", TASKQUORUM_TOKEN=ADMIN).stdout


@pytest.mark.slow
def test_tokens_and_certificates_are_rotated_without_downtime(tmp_path: Path) -> None:
    """Rotates the admin token and then the CA of a running cluster.

    While the token file holds both tokens, both are accepted. After the old token is removed, only the new token is accepted. All
    nodes then get certificates from a new CA, and a restarted node can still connect to a node that kept running.
    """
    cluster, old, new = Cluster(2, timers=QUICK_ELECTIONS), tmp_path / "old", tmp_path / "new"
    names, tokens, other = list(cluster.nodes), tmp_path / "admin-token", ADMIN[::-1]
    init(old, names)
    init(new, names)
    tokens.write_text(ADMIN + "\n")
    for name, node in cluster.nodes.items():
        node.environment = {
            "TASKQUORUM_ADMIN_TOKEN_FILE": str(tokens),
            "TASKQUORUM_TLS_CERT": str(old / f"{name}.pem"),
            "TASKQUORUM_TLS_KEY": str(old / f"{name}.key"),
            "TASKQUORUM_TLS_CA": str(old / "ca.pem"),
        }
        node.token, node.tls = ADMIN, trusting(old / "ca.pem")

    def change(counts: list[bool]) -> None:
        """Makes the nodes reload their files, and waits until the old and the new token are accepted as `counts` specifies."""
        for node in cluster.nodes.values():
            os.kill(node.pid, signal.SIGHUP)

            def seen(node: Node = node) -> bool:
                found = []
                for node.token in (ADMIN, other):
                    answer = node.try_call("GET", "/cluster/nodes")
                    found.append(answer is not None and answer.status == 200)
                return found == counts

            until(seen, f"{node.name} has reloaded the changed files")

    with cluster:
        tokens.write_text(f"{ADMIN}\n{other}\n")
        change([True, True])
        tokens.write_text(f"{other}\n")
        change([False, True])
        for file in new.iterdir():
            shutil.copy(file, old / file.name)
        for node in cluster.nodes.values():
            node.tls = trusting(new / "ca.pem")
        change([False, True])
        first = cluster.nodes[names[0]]
        first.kill(signal.SIGTERM)
        cluster.restart(first)


def test_another_tenant_cannot_read_a_blob_even_with_its_hash(
    guarded: Cluster, client: Callable[..., Client], serving: Callable[[Agent], AbstractContextManager[None]]
) -> None:
    """An agent that serves all tenants may read any blob, but each task can read only the blobs of its own tenant."""
    urls, ca = [node.url for node in guarded.nodes.values()], guarded.leader().environment["TASKQUORUM_TLS_CA"]
    agent = Agent(urls, token=make(client, "work", tenant="*"), ca=ca)
    agent.add("peek", lambda ctx, data: ctx.read_blob(Blob(data, tenant="red")).decode() * (1 << 20))
    once = {"max_attempts": 1}
    tokens = {tenant: make(client, "submit", "read", tenant=tenant) for tenant in ("red", "blue")}
    with serving(agent), client(tokens["red"]) as red, client(tokens["blue"]) as blue, client(ADMIN) as admin:
        secret = red.upload_blob(b"secret")
        done = red.submit(Task("peek", secret.sha256), wait=True)
        assert done.result == admin.result(done.id) == "secret" * (1 << 20)
        assert "was not found" in blue.submit(Task("peek", secret.sha256, retry=once), wait=True).error["message"]
        with pytest.raises(ForbiddenError):
            blue.read_blob(secret)
        with pytest.raises(NotFoundError):
            blue.read_blob(Blob(secret.sha256))
        with pytest.raises(InvalidError, match="unknown_blob"):
            blue.kv_put("stolen", secret)
        begun = guarded.leader().call("POST", "/blobs?tenant=blue", {"sha256": secret.sha256, "bytes": 6}).body
        assert (begun["status"], begun["received"]) == ("uploading", 0), (
            "the response must not reveal that another tenant has this blob"
        )
        assert [blob["status"] for blob in blue.blobs().items] == ["uploading"]
        admin.put_document("tenants", "blue", {"max_blob_bytes": 10})
        full = guarded.leader().call("POST", "/blobs?tenant=blue", {"sha256": "0" * 64, "bytes": 5})
        assert (full.status, full.body["code"]) == (429, "tenant_limit") and red.upload_blob(b"no limit for red").size == 16
    with client(make(client, "read", tenant="red")) as reader, pytest.raises(ForbiddenError):
        assert reader.read_blob(secret) == b"secret"
        reader.upload_blob(b"more")
