"""Runs a small Django project and a FastAPI one, each with its own web server, logging and database."""

import contextlib
import os
import shutil
import subprocess
import sys
import uuid
from pathlib import Path

import httpx
import pytest

from taskquorum import NotFoundError
from taskquorum.common.process import held_ports
from tests.support.replaying import result_of
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


class Project:
    def __init__(self, site, folder, port, stack):
        self.folder, self.port, self._stack = folder, port, stack
        variables = {"TASKQUORUM_SERVER": site.cluster.url, "PREFIX": site.prefix, "DJANGO_SETTINGS_MODULE": "settings"}
        self._environment = os.environ | variables

    def copy(self, name):
        shutil.copytree(Path(__file__).parent / "projects" / name, self.folder, dirs_exist_ok=True)

    def start(self, *arguments):
        process = self._stack.enter_context(
            subprocess.Popen([sys.executable, *arguments], cwd=self.folder, env=self._environment)
        )
        self._stack.callback(process.terminate)
        return process

    def get(self, path, **params):
        def response():
            with contextlib.suppress(httpx.ConnectError):
                return httpx.get(f"http://127.0.0.1:{self.port}/{path}", params=params, timeout=60, trust_env=False)

        return until(response, "the web server")

    def lines(self, name):
        return (self.folder / name).read_text().splitlines()


@pytest.fixture
def project(site, tmp_path):
    with held_ports(1) as [port], contextlib.ExitStack() as stack:
        yield Project(site, tmp_path, port, stack)


def test_a_django_project_keeps_its_transactions_and_its_logging(site, project):
    project.copy("django_shop")
    assert project.start("-m", "django", "migrate", "--run-syncdb").wait(60) == 0
    project.start("-m", "django", "runserver", "--noreload", str(project.port))
    project.start("agent.py")
    for pk, kind in enumerate(("plain", "awaiting", "isolated"), 1):
        task_id = str(uuid.uuid4())
        assert project.get(f"place/{kind}", type=kind, id=task_id).json() == {"order": pk}
        task = site.finish(task_id)
        assert result_of(task) is None and task["attempts"] == 2
        assert project.get(f"show/{kind}").json() == {"shipments": 1}
        assert [line["text"] for line in site.client.logs(task_id)] == [f"shop.orders: shipped {pk}", "carrier: label printed"]
    assert project.lines("shop.log") == ["shipped 1", "shipped 2", "shipped 3"]
    assert "label printed" not in project.lines("root.log")

    task_id = str(uuid.uuid4())
    assert project.get("place/invalid", type="plain", id=task_id).status_code == 500
    with pytest.raises(NotFoundError):
        site.client.get(task_id)


def test_a_fastapi_project_runs_an_agent_beside_its_requests(site, project):
    project.copy("fastapi_notes")
    server = project.start("-m", "uvicorn", "app:app", "--port", str(project.port))
    saved = project.get("save/bees").json()
    assert saved["notes"] == [["bees"]] and result_of(site.client.get(saved["id"])) is None
    assert [line["text"] for line in site.client.logs(saved["id"])] == ["notes: saved bees", "sql: one row"]
    server.terminate()
    server.wait(60)
    own = [line for line in project.lines("root.log") if "agent" not in line]
    assert own == ["request for bees", "saved bees", "stopped"]
