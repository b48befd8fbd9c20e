"""Runs the commands and programs on the manual's concepts, operations, reference and internals pages against real nodes.

The getting-started pages and the guides are tested in tests/manual.
"""

import os
import re
import runpy
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from pathlib import Path

import pytest

from taskquorum import Client
from taskquorum.testing import LocalCluster
from taskquorum_server.alerts.webhook import signature
from tests.support.archives import unpack
from tests.support.cluster import Cluster
from tests.support.process import Process
from tests.support.replaying import Site
from tests.support.waiting import until

pytestmark = pytest.mark.cluster
SHARED_NODES = 3

DOCS = Path(__file__).parents[3] / "docs"
CHANGELOG = DOCS.parent / "CHANGELOG.md"
SECTIONS = ("concepts", "operations", "reference", "internals")
NOT_RUN_HERE = {
    "reference/chat.md",  # tests/manual runs it.
    "concepts/choosing.md",  # tests/manual runs it.
    "reference/model-calls.md",  # tests/manual runs it.
    "operations/containers.md",  # tests/docker runs it.
    "operations/sign-in.md",  # It needs an identity provider.
    "operations/mirror.md",  # It needs PostgreSQL. tests/mirror covers its options and queries.
    "operations/blob-storage.md",  # It needs a bucket.
    "reference/performance.md",  # test_targets.py runs Locust with a token.
    "reference/api.md",  # The remaining pages are generated from the code.
    "reference/cli.md",
    "reference/configuration.md",
    "reference/errors.md",
    "reference/python.md",
    "reference/typescript.md",
}


def save_program(name: str, folder: Path, containing: str = "") -> str:
    """Writes the only Python block of a page that has the text `containing` to a file, as printed, and returns its path."""
    blocks = re.findall(r"^```python\n(.*?)^```", (DOCS / name).read_text(), re.M | re.S)
    (program,) = (block for block in blocks if containing in block)
    path = folder / "program.py"
    path.write_text(program)
    return str(path)


def run_page(name: str, cluster: Cluster, folder: Path, instead: Mapping[str, str] | None = None, *, before: str = "") -> str:
    """Runs the shell blocks of a page as one script, and returns its standard output.

    `instead` maps placeholders on the page to their replacements. `pip install` lines are skipped. If the page starts a node, the
    script waits until the node is ready and stops it at the end. `before` is a heading at which to stop.
    """
    text = (DOCS / name).read_text()
    if before:
        text = text[: text.index(before)]
    commands = "\n".join(re.findall(r"^```sh\n(.*?)^```", text, re.M | re.S)).replace("\\\n", " ")
    for old, new in (instead or {}).items():
        assert old in commands, old
        commands = commands.replace(old, new)
    assert not re.search(r"(--address |://)10\.", commands), "the page's commands would contact another machine"
    commands = re.sub(r"^pip install .*$", "", commands, flags=re.M)
    commands = re.sub(
        r"^(.*\btaskquorum serve [^#\n]*).*$", r"exec 3< <(exec env \1)\nnode=$!\nread -r ready <&3", commands, flags=re.M
    )
    commands = f"trap 'test -z \"$node\" || kill $node' EXIT\n{commands}"
    http, raft = cluster.take_ports(2)
    environment = {
        **os.environ,
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        "TASKQUORUM_SERVER": cluster.servers,
        "TASKQUORUM_HTTP": f"127.0.0.1:{http}",
        "TASKQUORUM_RAFT": f"127.0.0.1:{raft}",
    }
    ended = subprocess.run(
        ["bash", "-e", "-o", "pipefail"], input=commands, cwd=folder, env=environment, capture_output=True, text=True, timeout=300
    )
    assert commands and ended.returncode == 0, ended.stdout[-1000:] + ended.stderr
    return ended.stdout


@pytest.fixture(scope="module", autouse=True)
def agent(shared: Cluster) -> Iterator[None]:
    """Runs the demo agent that `taskquorum dev` would start."""
    command = [sys.executable, "-m", "taskquorum", "agent", "taskquorum.demo.basic:agent", "--id", "agent-1", "--slots", "8"]
    with Process([*command, "--server", shared.servers]):
        until(lambda: shared.leader().call("GET", "/agents/agent-1").status == 200, "the agent is registered")
        yield


def test_every_page_with_examples_is_run() -> None:
    pages = {str(path.relative_to(DOCS)): path.read_text() for section in SECTIONS for path in (DOCS / section).glob("*.md")}
    for language, helper in (("sh", "run_page"), ("python", "save_program")):
        with_examples = {name for name, text in pages.items() if f"```{language}\n" in text}
        tested = set(re.findall(rf'{helper}\("([\w/-]+\.md)"', Path(__file__).read_text()))
        assert with_examples - NOT_RUN_HERE == tested


def test_scheduling(shared: Cluster, tmp_path: Path) -> None:
    node = shared.follower()
    task = node.call("POST", "/tasks/distributed", {"task_type": "nobody-does-this"}).body["id"]
    url = "http://127.0.0.1:8080"
    agent = {"agents/ID": "agents/agent-1", "reset ID": "reset agent-1"}
    instead = {**agent, "tasks/ID": f"tasks/{task}", "explain ID": f"explain {task}", url: node.url}
    assert "nobody-does-this" in run_page("concepts/scheduling.md", shared, tmp_path, instead)


def test_the_recipe_for_prices_prefers_the_small_model(shared: Cluster, tmp_path: Path, serving, monkeypatch) -> None:
    monkeypatch.setenv("TASKQUORUM_SERVER", shared.servers)
    recipe = runpy.run_path(save_program("concepts/scheduling.md", tmp_path, "fixed.cheap"))
    for name in ("large_model", "small_model"):
        recipe[name].add("review", lambda ctx, data, name=name: name)
    with serving(recipe["large_model"]), serving(recipe["small_model"]), Client(shared.servers) as client:
        until(lambda: client.plan(recipe["task"])["tasks"][0]["agents"] == 2, "both agents have registered")
        assert [client.submit(recipe["task"], wait=True).result for _ in range(5)] == ["small_model"] * 5


def test_backup(shared: Cluster, tmp_path: Path) -> None:
    instead = {"http://127.0.0.1:8080": shared.follower().url, "/data/node-1": str(tmp_path / "node-1")}
    instead["http://10.0.0.3:8080"] = shared.follower().url
    run_page("operations/backup.md", shared, tmp_path, instead)
    assert (tmp_path / "node-1").is_dir()


def test_troubleshooting(shared: Cluster, tmp_path: Path) -> None:
    """The page inspects a stopped node, so the test unpacks a data directory from the golden files."""
    unpack(Path(__file__).parents[2] / "golden" / "v0.1.0" / "clean.tar.gz", tmp_path)
    subprocess.run([sys.executable, "-m", "taskquorum", "certs", "init", tmp_path / "certs", "--node", "node-1"], check=True)
    instead = {"transfer node-2": f"transfer {shared.follower().name}", "/var/lib/taskquorum": str(tmp_path / "node-1")}
    assert "log.last_index" in run_page("operations/troubleshooting.md", shared, tmp_path, instead)


@pytest.mark.slow
def test_deploy(tmp_path: Path) -> None:
    """Runs three local nodes with the page's settings. They start once the page's commands have created the certificates."""
    block = (DOCS / "operations" / "deploy.md").read_text().partition("```ini\n")[2].partition("```")[0]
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
        instead = {"tasks.example.org:8080": f"localhost:{port}"}
        # tests/cluster/recipes runs the later commands.
        printed = run_page("operations/deploy.md", cluster, tmp_path, instead, before="## Upgrade")
    finally:
        cluster.stop()
    assert "tokens" in printed and printed.splitlines()[-1].startswith("tq_")


@pytest.mark.slow
def test_autoscaling(cluster: Cluster, tmp_path: Path) -> None:
    """The page leaves tasks waiting, so the test uses its own cluster."""
    printed = run_page("operations/autoscaling.md", cluster, tmp_path, {"http://127.0.0.1:8080": cluster.follower().url})
    response = (DOCS / "operations" / "autoscaling.md").read_text().partition("```json\n")[2].partition("\n")[0]
    assert response in printed
    assert "The pool 'gpu' cannot start agents: the image train:7 was not found" in printed


def test_alerts(shared: Cluster, tmp_path: Path) -> None:
    (tmp_path / "secret").write_text("s3cret")
    (port,) = shared.take_ports(1)
    run_page("operations/alerts.md", shared, tmp_path, {"https://example.org": f"http://127.0.0.1:{port}"})


@pytest.mark.slow
def test_the_upgrade_commands_delete_the_tasks_with_a_stored_secret(tmp_path: Path) -> None:
    def sign_in():
        error = ConnectionError("refused")
        error.response = {"config": {"data": "made-up"}}
        raise error

    async def work(ctx, kind):
        if kind == "variable":
            await ctx.step("changes", lambda: {"context variable login": {"access_token": "made-up"}})
        elif kind == "request":
            with suppress(ConnectionError):
                await ctx.step("sign in", sign_in)
        elif kind == "unhandled":
            await ctx.step("sign in", sign_in)
        elif kind == "traceback" and ctx.attempt == 1:
            ctx.log("OSError: no postgres://ann:made-up@db/shop", "error")
            raise OSError("try again")
        elif kind == "parent":
            await ctx.call(site.task(work, "variable"))
        elif kind == "masked":
            raise OSError("no postgres://ann:made-up@db/shop?password=made-up")

    with LocalCluster() as local, closing(Site(local, is_strict=True)) as site:
        site.serve(work)
        tasks = {kind: site.task(work, kind) for kind in ("variable", "request", "unhandled", "traceback", "parent", "masked")}
        ids = {kind: site.finish(site.client.submit(task).id).id for kind, task in tasks.items()}
        (tmp_path / "tools").symlink_to(DOCS.parent / "tools")
        (commands,) = re.findall(r"^```sh\n(python tools/find_secrets.*?)^```", CHANGELOG.read_text(), re.M | re.S)
        path = os.pathsep.join([os.path.dirname(sys.executable), os.environ["PATH"]])
        environment = {**os.environ, "TASKQUORUM_SERVER": local.url, "PATH": path}
        subprocess.run(["bash", "-ec", commands], cwd=tmp_path, env=environment, check=True, timeout=60)
        assert [task.id for task in site.client.search()] == [ids["masked"]]


def test_the_webhook_example_accepts_only_recent_messages_with_the_right_signature(tmp_path: Path) -> None:
    is_valid, now_s = runpy.run_path(save_program("operations/alerts.md", tmp_path))["is_valid"], int(time.time())
    assert is_valid(signature("secret", now_s, b"{}"), b"{}", "secret")
    assert not is_valid(signature("other", now_s, b"{}"), b"{}", "secret")
    assert not is_valid(signature("secret", now_s - 600, b"{}"), b"{}", "secret")


def test_tracing(shared: Cluster, tmp_path: Path) -> None:
    run_page("operations/tracing.md", shared, tmp_path)


def test_the_tracing_example_sets_the_global_provider(tmp_path: Path) -> None:
    """The example runs in its own process because the provider is global. It creates no span, so nothing is sent."""
    pytest.importorskip("opentelemetry.sdk", reason="the extra `otel` is not installed")
    check = "import runpy, sys; n = runpy.run_path(sys.argv[1]); assert n['trace'].get_tracer_provider() is n['provider']"
    subprocess.run([sys.executable, "-c", check, save_program("operations/tracing.md", tmp_path)], check=True, timeout=60)


@pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is missing (Debian's package prometheus)")
def test_metrics(shared: Cluster, tmp_path: Path) -> None:
    instead = {"http://127.0.0.1:8080": shared.follower().url, "docker/monitoring": str(DOCS.parent / "docker" / "monitoring")}
    assert "taskquorum_elections_total" in run_page("reference/metrics.md", shared, tmp_path, instead)


@pytest.mark.slow
def test_access(shared: Cluster, tmp_path: Path) -> None:
    newest = '$(taskquorum token list --json | python3 -c \'import json, sys; print(json.load(sys.stdin)["items"][0]["id"])\')'
    (port,) = shared.take_ports(1)
    instead = {"tasks.example.org": "localhost", "8080": str(port), "3f9c0a1b2c4d": newest}
    assert "research" in run_page("operations/access.md", shared, tmp_path, instead)


@pytest.mark.slow
def test_testing(shared: Cluster) -> None:
    assert "leader_kill: 1 runs, 0 violations" in run_page("internals/testing.md", shared, DOCS.parent)


@pytest.mark.slow
def test_administration(cluster: Cluster, tmp_path: Path) -> None:
    """The page leaves pauses behind, so the test uses its own cluster."""
    run_page("operations/administration.md", cluster, tmp_path)
    node = cluster.follower()
    assert [item["id"] for item in node.call("GET", "/pauses").body["items"]] == ["night", "stop"]
