"""The commands of the documentation, page by page, against real nodes.

Elsewhere run: what deploy.md does with containers (tests/docker), mirror.md (tests/mirror has its options and a database), and
what only calls `make`.
"""

import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import taskquorum
from taskquorum import Agent, Client, Task
from testkit.cluster import Cluster, until
from testkit.ports import free_ports
from testkit.process import Process

pytestmark = pytest.mark.cluster

Serving = Callable[[Agent], AbstractContextManager[None]]

DOCS = Path(__file__).parents[2] / "docs"
ELSEWHERE = {"deploy.md", "mirror.md", "blob-storage.md", "failpoints.md", "mutants.md"}
WORKFLOW = {
    "name": "small",
    "workflow": {
        "specification": {"tasks": [{"name": "one", "id": "1", "parents": [], "children": ["2"]},
                                    {"name": "two", "id": "2", "parents": ["1"], "children": []}]},
        "execution": {"tasks": [{"id": "1", "runtimeInSeconds": 2}, {"id": "2", "runtimeInSeconds": 3}]},
    },
}  # fmt: skip


def run_python(name: str, **names: Any) -> dict[str, Any]:
    """Runs the Python blocks of a page as one program that has `taskquorum` imported and knows `names`; all names it has then."""
    program = "\n".join(re.findall(r"^```python\n(.*?)^```", (DOCS / name).read_text(), re.M | re.S))
    known = {public: getattr(taskquorum, public) for public in taskquorum.__all__} | names
    exec(compile(program, name, "exec"), known)
    return known


def run_page(name: str, cluster: Cluster, folder: Path, instead: Mapping[str, str] | None = None, before: str = "") -> str:
    """Runs the shell blocks of a page, those `before` a heading, as one script with some texts replaced; what it printed.

    A node that the page starts is waited for until it is ready, and ends with the script. What a page installs is there.
    """
    text = (DOCS / name).read_text()
    text = text[: text.index(before)] if before else text
    commands = "\n".join(re.findall(r"^```sh\n(.*?)^```", text, re.M | re.S)).replace("\\\n", " ")
    for old, new in (instead or {}).items():
        assert old in commands, old
        commands = commands.replace(old, new)
    commands = re.sub(r"^pip install .*$", "", commands, flags=re.M)
    commands = re.sub(
        r"^(.*\btaskquorum serve [^#\n]*).*$", r"exec 3< <(exec env \1)\nnode=$!\nread -r ready <&3", commands, flags=re.M
    )
    commands = f"trap 'test -z \"$node\" || kill $node' EXIT\n{commands}"
    http, raft = free_ports(2)
    environment = {
        **os.environ,
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        "TASKQUORUM_SERVER": cluster.servers,
        "TASKQUORUM_HTTP": f"127.0.0.1:{http}",
        "TASKQUORUM_RAFT": f"127.0.0.1:{raft}",
    }
    ended = subprocess.run(
        ["bash", "-e", "-o", "pipefail"], input=commands, cwd=folder, env=environment, capture_output=True, text=True
    )
    assert commands and ended.returncode == 0, ended.stdout[-1000:] + ended.stderr
    return ended.stdout


@pytest.fixture(scope="module", autouse=True)
def agent(shared: Cluster) -> Iterator[None]:
    """One of those that `taskquorum dev` starts."""
    command = [sys.executable, "-m", "taskquorum", "agent", "taskquorum.demo.basic:agent", "--id", "agent-1", "--slots", "8"]
    with Process([*command, "--server", shared.servers]):
        until(lambda: shared.leader().call("GET", "/agents/agent-1").status == 200, "the agent is registered")
        yield


def test_every_page_with_commands_is_run() -> None:
    pages = {path.name for path in DOCS.glob("*.md") if "```sh" in path.read_text()}
    tested = set(re.findall(r'run_page\("([\w-]+\.md)"', Path(__file__).read_text()))
    assert pages == tested | ELSEWHERE


def test_quick_start(shared: Cluster, tmp_path: Path) -> None:
    run_page("quickstart.md", shared, tmp_path)
    tasks = shared.leader().call("GET", "/tasks/distributed?status=completed").body["items"]
    assert {"echo", "count_words"} <= {task["task_type"] for task in tasks}


def test_graphs(shared: Cluster, tmp_path: Path) -> None:
    (tmp_path / "montage.json").write_text(json.dumps(WORKFLOW))
    run_page("graphs.md", shared, tmp_path)


def test_blobs(shared: Cluster, tmp_path: Path) -> None:
    (tmp_path / "report.pdf").write_bytes(content := os.urandom(100))
    sha256 = hashlib.sha256(content).hexdigest()
    assert run_page("blobs.md", shared, tmp_path, {"SHA256": sha256}).count(sha256) >= 2
    assert (tmp_path / "copy.pdf").read_bytes() == content


def test_task_that_adds_tasks(shared: Cluster, serving: Serving) -> None:
    agent = Agent(shared.follower().url)

    async def find_pages(url: str) -> list[dict[str, str]]:
        return [{"path": f"{url}/{name}"} for name in ("a", "b")]

    run_python("graphs.md", agent=agent, find_pages=find_pages)
    agent.task("read")(lambda ctx, page: page["path"])
    with serving(agent), Client(shared.follower().url) as client:
        result = client.submit(Task("crawl", {"url": "x"}), wait=True, timeout_s=60).result
        assert result == {"x/a": "x/a", "x/b": "x/b"}


def test_keys(shared: Cluster, tmp_path: Path) -> None:
    assert "workers/w1 up" in run_page("keys.md", shared, tmp_path)


def test_transactions(shared: Cluster, tmp_path: Path) -> None:
    assert '"succeeded":true' in run_page("transactions.md", shared, tmp_path).replace(" ", "")
    with Client(shared.follower().url) as client:
        names = run_python("transactions.md", client=client)
        assert client.kv_get("stock").value == 39
    assert shared.leader().call("GET", f"/tasks/distributed/{names['task_id']}").body["task_type"] == "ship"


def test_locks(shared: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "report.sh").write_text("#!/bin/sh\necho done > report\n")
    (tmp_path / "report.sh").chmod(0o755)
    run_page("locks.md", shared, tmp_path)
    assert (tmp_path / "report").exists()
    monkeypatch.chdir(tmp_path)
    printed: list[bool] = []
    names = run_python("locks.md", server=shared.follower().url, print_page=lambda: printed.append(True))
    assert printed and names["fence"].highest == names["lock"].token


def test_conflicts(shared: Cluster, tmp_path: Path) -> None:
    assert "doc:42" in run_page("conflicts.md", shared, tmp_path)
    assert shared.leader().call("GET", "/settings").body["conflicts"]["task_types"] == {"deploy": "reject"}


def test_budgets(shared: Cluster, tmp_path: Path, serving: Serving) -> None:
    run_page("budgets.md", shared, tmp_path)
    url = shared.follower().url

    async def ask_model(quota: str, question: str) -> SimpleNamespace:
        return SimpleNamespace(tokens=1200, price=500, text=f"{quota}: {question}")

    agent = Agent(url)
    with Client(url) as client:
        names = run_python("budgets.md", client=client, agent=agent, ask_model=ask_model)
        with serving(agent):
            assert client.wait(names["task"].id, timeout_s=60).result == "openai: Why?"
    spent = {name: shared.leader().call("GET", f"/budgets/{name}").body for name in ("survey", "research")}
    assert spent["survey"]["parent"] == "research"


def test_people(shared: Cluster, tmp_path: Path, serving: Serving) -> None:
    node, paid = shared.follower(), []

    async def transfer(invoice: dict[str, int], fence: int) -> None:
        paid.append(invoice["amount"])

    agent = Agent(node.url)
    run_python("people.md", agent=agent, transfer=transfer)
    with serving(agent), Client(node.url) as client:
        task = client.submit(Task("pay", {"amount": 120}))
        until(lambda: client.get(task.id).status == "input_required", "the task asks")
        assert task.id[:8] in run_page("people.md", shared, tmp_path, {"input ID": f"input {task.id}"})
        assert client.wait(task.id, timeout_s=60).result is True
    assert paid == [120]


def test_negotiation(shared: Cluster, serving: Serving) -> None:
    url = shared.follower().url
    agent = Agent(url, id="translator")
    agent.task("translate")(lambda ctx, data: data["language"])
    with serving(agent), Client(url) as client:
        until(lambda: shared.leader().call("GET", "/agents/translator").status == 200, "the agent is registered")
        soon = datetime.now(UTC) + timedelta(minutes=5)
        names = run_python("negotiation.md", client=client, agent=agent, soon=soon)
        assert client.wait(names["task"].id, timeout_s=60).result == "fr"
        assert client.negotiation(names["task"].id)["bids"][0]["cost"] == 9


def test_scheduling(shared: Cluster, tmp_path: Path) -> None:
    node = shared.follower()
    task = node.call("POST", "/tasks/distributed", {"task_type": "nobody-does-this"}).body["id"]
    url = "http://127.0.0.1:8080"
    agent = {"agents/ID": "agents/agent-1", "reset ID": "reset agent-1"}
    instead = {**agent, "tasks/ID": f"tasks/{task}", "explain ID": f"explain {task}", url: node.url}
    assert "nobody-does-this" in run_page("scheduling.md", shared, tmp_path, instead)


def test_backup(shared: Cluster, tmp_path: Path) -> None:
    instead = {"http://127.0.0.1:8080": shared.follower().url, "/data/node-1": str(tmp_path / "node-1")}
    run_page("backup.md", shared, tmp_path, instead)
    assert (tmp_path / "node-1").is_dir()


def test_troubleshooting(shared: Cluster, tmp_path: Path) -> None:
    """The data directory is that of a release's golden files."""
    shutil.unpack_archive(Path(__file__).parents[1] / "golden" / "v0.1.0" / "clean.tar.gz", tmp_path, filter="data")
    subprocess.run([sys.executable, "-m", "taskquorum", "certs", "init", tmp_path / "certs", "--node", "node-1"], check=True)
    instead = {"transfer node-2": f"transfer {shared.follower().name}", "/var/lib/taskquorum": str(tmp_path / "node-1")}
    assert "log.last_index" in run_page("troubleshooting.md", shared, tmp_path, instead)


def test_deploy(tmp_path: Path) -> None:
    """Three nodes with the page's settings, on this machine; each starts when the page has made its certificate."""
    block = (DOCS / "deploy.md").read_text().partition("```ini\n")[2].partition("```")[0]
    settings = dict(line.split("=", 1) for line in block.splitlines())
    cluster = Cluster(3)
    for name, node in cluster.nodes.items():
        own = {
            "TASKQUORUM_NODE_ID": name,
            "TASKQUORUM_DATA_DIR": str(cluster.data[name]),
            "TASKQUORUM_CLUSTER": ",".join(f"{peer}={address}" for peer, address in cluster.raft.items()),
            "TASKQUORUM_HTTP": f"127.0.0.1:{node.http_port}",
            "TASKQUORUM_RAFT": cluster.raft[name],
        }
        files = {"/etc/taskquorum/admin-token": str(tmp_path / "admin-token"), "/etc/taskquorum": str(tmp_path / "certs")}
        for key, value in settings.items():
            for old, new in files.items():
                value = value.replace(old, new)
            node.environment[key] = own.get(key, value.replace("node-1", name))
        last = tmp_path / "certs" / "node-3.pem"
        serve = f"until test -s {last}; do sleep 0.1; done; exec {sys.executable} -m taskquorum serve"
        node.command = ["bash", "-c", serve]
        node.start()
    try:
        port = cluster.nodes["node-1"].http_port
        printed = run_page("deploy.md", cluster, tmp_path, {"tasks.example.org:8080": f"localhost:{port}"}, "\n## Docker\n")
    finally:
        cluster.stop()
    assert "tokens" in printed and printed.splitlines()[-1].startswith("tq_")


def test_alerts(shared: Cluster, tmp_path: Path) -> None:
    (tmp_path / "secret").write_text("s3cret")
    run_page("alerts.md", shared, tmp_path)


def test_tracing(shared: Cluster, tmp_path: Path) -> None:
    run_page("tracing.md", shared, tmp_path)


@pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is missing (Debian's package prometheus)")
def test_metrics(shared: Cluster, tmp_path: Path) -> None:
    instead = {"http://127.0.0.1:8080": shared.follower().url, "docker/monitoring": str(DOCS.parent / "docker" / "monitoring")}
    assert "taskquorum_elections_total" in run_page("metrics.md", shared, tmp_path, instead)


def test_access(shared: Cluster, tmp_path: Path) -> None:
    newest = '$(taskquorum token list --json | python3 -c \'import json, sys; print(json.load(sys.stdin)["items"][0]["id"])\')'
    (port,) = free_ports(1)
    instead = {"tasks.example.org": "localhost", "8080": str(port), "3f9c0a1b2c4d": newest}
    assert "research" in run_page("access.md", shared, tmp_path, instead)


def test_testing(shared: Cluster) -> None:
    assert "leader_kill: 1 runs, 0 violations" in run_page("testing.md", shared, DOCS.parent)


def test_operations(shared: Cluster, tmp_path: Path) -> None:
    """The last one, for it leaves pauses behind."""
    run_page("operations.md", shared, tmp_path)
    node = shared.follower()
    assert [item["id"] for item in node.call("GET", "/pauses").body["items"]] == ["night", "stop"]
    nightly = node.call("GET", "/schedules/nightly").body
    assert (nightly["timezone"], nightly["last_at"]) == ("Europe/Berlin", None)
