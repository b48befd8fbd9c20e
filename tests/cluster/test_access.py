"""Three nodes that ask for tokens and speak TLS, as one would run them for several tenants."""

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
from taskquorum_server.tools.certificates import init
from testkit.cluster import Cluster, Node, until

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
    """A client with its own token."""
    urls = [node.url for node in guarded.nodes.values()]
    ca = next(iter(guarded.nodes.values())).environment["TASKQUORUM_TLS_CA"]
    return lambda token, **more: Client(urls, token=token, ca=ca, **more)


def make(client: Callable[..., Client], *scopes: str, tenant: str = "default") -> str:
    with client(ADMIN) as admin:
        return str(admin.create_token(scopes, tenant=tenant)["token"])


def test_two_tenants_work_side_by_side_and_see_nothing_of_each_other(
    guarded: Cluster, client: Callable[..., Client], serving: Callable[[Agent], AbstractContextManager[None]]
) -> None:
    """Each has an agent of its own, and ten tasks of one type: none comes to the other's agent."""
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
            assert [(task.result, task["epoch"]) for task in ended] == [(name, 1)] * 10, "the first agent was the right one"
            assert {item["id"] for item in who.list().items} == set(submitted[name])
            assert [item["agent_id"] for item in who.agents().items] == [f"{name}-agent"]
        with pytest.raises(NotFoundError):
            red.get(submitted["blue"][0])
        with pytest.raises(ForbiddenError, match="scope operate"):
            red.reschedule(submitted["red"][0])
    assert {tenant: set(taken) for tenant, taken in seen.items()} == {"red": {"red"}, "blue": {"blue"}}


def test_a_tenants_task_waits_beside_another_tenants_agent(
    guarded: Cluster, client: Callable[..., Client], serving: Callable[[Agent], AbstractContextManager[None]]
) -> None:
    urls, ca = [node.url for node in guarded.nodes.values()], guarded.leader().environment["TASKQUORUM_TLS_CA"]
    agent = Agent(urls, id="green-agent", token=make(client, "work", tenant="green"), ca=ca)
    agent.add("dig", lambda ctx, data: None)
    with serving(agent), client(make(client, "submit", "read", tenant="grey")) as grey:
        until(lambda: guarded.leader().call("GET", "/agents/green-agent").status == 200, "the agent is registered")
        task = grey.submit(Task("dig"))
        told = grey.explain(task.id)
        assert "1 × works for another tenant" in told["why"]
        assert (told["status"], grey.get(task.id)["epoch"]) == ("ready", 0)


def test_a_revoked_token_stops_everywhere_within_a_second(guarded: Cluster, client: Callable[..., Client]) -> None:
    """A long poll waits at each node; the token is revoked at one → all end with 401 within a second."""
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
    until(lambda: all(_waiting(node) for node in guarded.nodes.values()), "all nodes have a caller that waits")
    began = time.monotonic()
    with client(ADMIN) as admin:
        admin.revoke_token(token.split("_")[1])
    for thread in threads:
        thread.join(10)
    assert [status for status, _ in ended] == [401] * 3
    assert max(moment for _, moment in ended) - began < 1.0
    with client(token) as caller, pytest.raises(UnauthorizedError):
        caller.get(task_id)


def _waiting(node: Any) -> bool:
    """Whether somebody is connected there, beside this very call."""
    return int(node.call("GET", "/coordination/stats").body["http"]["connections_open"]) > 1


def test_a_follower_asks_the_leader_in_the_callers_name(guarded: Cluster, client: Callable[..., Client]) -> None:
    """`explain` is the leader's to answer, over TLS; the record of a hand-over says who had it made."""
    follower = guarded.follower()
    with client(make(client, "submit")) as caller:
        task_id = caller.submit(Task("nobody-does-this")).id
    answer = follower.call("GET", f"/tasks/{task_id}/explain")
    assert answer.status == 200 and answer.body["agents"] is not None
    token = make(client, "operate", tenant="*")
    assert follower.call("POST", "/cluster/transfer-leader", {}, Authorization=f"Bearer {token}").status == 200
    records = until(lambda: follower.call("GET", f"/audit?by={token.split('_')[1]}").body["items"], "the record")
    assert [record["action"] for record in records] == ["POST /cluster/transfer-leader"]


def test_the_command_line_shows_its_token(guarded: Cluster, tmp_path: Path) -> None:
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
    assert refused.returncode == 1 and "a token is needed" in refused.stderr
    assert "cli" in run("token", "list", TASKQUORUM_TOKEN=ADMIN).stdout


def test_tokens_and_certificates_are_changed_while_nodes_serve(tmp_path: Path) -> None:
    """The new administrator's token stands under the old one → both count; the old line is taken out → it is refused. All nodes
    get certificates of another authority → one that starts anew with them is let in by one that has been running."""
    cluster, old, new = Cluster(2), tmp_path / "old", tmp_path / "new"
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
        """Has the nodes look at their files, and waits until the two tokens count so."""
        for node in cluster.nodes.values():
            os.kill(node.pid, signal.SIGHUP)

            def seen(node: Node = node) -> bool:
                found = []
                for node.token in (ADMIN, other):
                    answer = node.try_call("GET", "/cluster/nodes")
                    found.append(answer is not None and answer.status == 200)
                return found == counts

            until(seen, f"{node.name} takes the changed files")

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


def test_a_blob_belongs_to_its_tenant_whoever_knows_its_hash(
    guarded: Cluster, client: Callable[..., Client], serving: Callable[[Agent], AbstractContextManager[None]]
) -> None:
    """One agent works for all tenants, and may read the blobs of each: it reads for a task those of that task's tenant."""
    urls, ca = [node.url for node in guarded.nodes.values()], guarded.leader().environment["TASKQUORUM_TLS_CA"]
    agent = Agent(urls, token=make(client, "work", tenant="*"), ca=ca)
    agent.add("peek", lambda ctx, data: ctx.read_blob(Blob(data, tenant="red")).decode() * (1 << 20))
    once = {"max_attempts": 1}
    tokens = {tenant: make(client, "submit", "read", tenant=tenant) for tenant in ("red", "blue")}
    with serving(agent), client(tokens["red"]) as red, client(tokens["blue"]) as blue, client(ADMIN) as admin:
        secret = red.upload_blob(b"secret")
        done = red.submit(Task("peek", secret.sha256), wait=True)
        assert done.result == admin.result(done.id) == "secret" * (1 << 20)
        assert "has no blob" in blue.submit(Task("peek", secret.sha256, retry=once), wait=True).error["message"]
        with pytest.raises(ForbiddenError):
            blue.read_blob(secret)
        with pytest.raises(NotFoundError):
            blue.read_blob(Blob(secret.sha256))
        with pytest.raises(InvalidError, match="unknown_blob"):
            blue.kv_put("stolen", secret)
        begun = guarded.leader().call("POST", "/blobs?tenant=blue", {"sha256": secret.sha256, "bytes": 6}).body
        assert (begun["status"], begun["received"]) == ("uploading", 0), "nor does it learn that another has these bytes"
        assert [blob["status"] for blob in blue.blobs().items] == ["uploading"]
        admin.put_document("tenants", "blue", {"max_blob_bytes": 10})
        full = guarded.leader().call("POST", "/blobs?tenant=blue", {"sha256": "0" * 64, "bytes": 5})
        assert (full.status, full.body["code"]) == (429, "tenant_limit") and red.upload_blob(b"no limit for red").size == 16
    with client(make(client, "read", tenant="red")) as reader, pytest.raises(ForbiddenError):
        assert reader.read_blob(secret) == b"secret"
        reader.upload_blob(b"more")
