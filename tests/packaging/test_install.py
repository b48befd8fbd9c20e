"""Runs the install commands in empty environments outside the checkout. Needs a package index; see `make test-install`."""

import json
import os
import shutil
import subprocess
import sys
import time
import tomllib
import zipfile
from pathlib import Path

import pytest

from taskquorum import Client, Task, __version__
from tests.scheduling.test_compiled_kernels import COMPILE
from tests.support.cluster import Cluster
from tests.support.process import Process
from tools.build_backend.wheel import cargo_environment

pytestmark = [pytest.mark.install, pytest.mark.timeout(2400)]
ROOT = Path(__file__).parents[2]
CLIENT_BYTES_MAX = 17_000_000


class Environment:
    """An empty virtual environment whose commands run without the environment variables that the Makefile sets."""

    def __init__(self, folder):
        self.folder = folder
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", folder], check=True)
        hidden = {"PYTHONPATH", *cargo_environment()}
        self.variables = {name: value for name, value in os.environ.items() if name not in hidden}

    def run(self, program, *arguments, code=0, cwd=None):
        command = [self.folder / "bin" / program, *arguments]
        done = subprocess.run(command, cwd=cwd or self.folder, env=self.variables, capture_output=True, text=True)
        assert done.returncode == code, done.stdout[-4000:] + done.stderr[-4000:]
        return done.stderr if code else done.stdout

    def pip(self, *arguments, code=0):
        return self.run(sys.executable, "-m", "pip", "--python", self.folder / "bin/python", *arguments, code=code)

    def size(self):
        return sum(path.stat().st_size for path in (self.folder / "lib").rglob("*") if path.is_file())


@pytest.fixture
def empty(tmp_path):
    yield Environment(tmp_path / "venv")
    shutil.rmtree(tmp_path / "venv")


def test_an_install_from_git_runs_the_demo(empty):
    started = time.monotonic()
    empty.pip("install", "--no-compile", f"git+{ROOT.as_uri()}")
    installed = time.monotonic()
    assert json.loads(empty.run("taskquorum", "demo", "--json"))["failures"] == []
    print(f"\npip install git+file://: {installed - started:.0f} s; taskquorum demo: {time.monotonic() - installed:.0f} s")


def test_an_install_from_a_folder_works_with_the_lowest_dependency_versions(empty, tmp_path):
    subprocess.run(["git", "clone", "--quiet", ROOT, clone := tmp_path / "a checkout"], check=True)
    bounds = tomllib.loads((clone / "pyproject.toml").read_text())["project"]["dependencies"]
    lowest = [bound.replace(">=", "==") for bound in bounds]
    empty.pip("install", "--no-compile", clone, *lowest, "pytest", "pytest-asyncio", "pytest-timeout")
    left = subprocess.check_output(["git", "status", "--porcelain", "--ignored"], cwd=clone, text=True).splitlines()
    # Python writes these folders before the backend runs.
    assert set(left) <= {"!! tools/__pycache__/", "!! tools/build_backend/__pycache__/"}
    # The lowest version of numba must be able to compile kernels that run without it.
    empty.run("python", "-c", COMPILE, tmp_path)
    empty.variables["TASKQUORUM_SMALL"] = "1"  # Otherwise each node would start compiling the kernels.
    empty.run(
        "python",
        "-m",
        "pytest",
        "-x",
        "tests/cluster/tasks/test_endpoints.py",
        "tests/server/test_jwt.py",
        "tests/server/test_tls.py",
        cwd=clone,
    )


def test_the_client_is_small_and_runs_an_agent(empty):
    empty.pip("install", "--no-compile", f"git+{ROOT.as_uri()}#subdirectory=client")
    print(f"\ntaskquorum-client with its dependencies, without bytecode: {empty.size() / 1e6:.1f} MB")
    assert empty.size() <= CLIENT_BYTES_MAX
    command = [empty.folder / "bin/taskquorum", "agent", "taskquorum.demo.basic:agent", "--server"]
    with Cluster(1) as cluster, Process([*command, cluster.servers]), Client(cluster.servers) as client:
        assert client.submit(Task("sum", [1, 2]), wait=True, timeout_s=60).result == 3
    empty.run("python", "-m", "compileall", "-q", "lib")
    print(f"with bytecode: {empty.size() / 1e6:.1f} MB")


def test_release_wheels_share_no_file(empty):
    (client,), (server,) = (ROOT.glob(name) for name in ("dist/release/taskquorum_client-*.whl", "build/server-wheel/*.whl"))
    with zipfile.ZipFile(client) as one, zipfile.ZipFile(server) as other:
        assert not set(one.namelist()) & set(other.namelist())
    empty.pip("install", "--no-compile", server, client)
    assert "--node-id" in empty.run("taskquorum", "serve", "--help")
    needed = empty.run("python", "-c", "from importlib.metadata import requires; print(*requires('taskquorum'))")
    assert f"taskquorum-client=={__version__}" in needed.split()
    empty.pip("uninstall", "--yes", "taskquorum")
    empty.run("python", "-c", "from taskquorum import *")
    assert "needs the server" in empty.run("taskquorum", "serve", code=1)
