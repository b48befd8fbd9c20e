"""What users type, in empty environments outside the checkout: `make test-install`. It needs a package index."""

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

from build_backend.wheel import cargo_environment
from taskquorum import Client, Task, __version__
from testkit.cluster import Cluster
from testkit.process import Process

pytestmark = [pytest.mark.install, pytest.mark.timeout(2400)]
ROOT = Path(__file__).parents[2]
CLIENT_BYTES_MAX = 15_000_000


class Environment:
    """A virtual environment with nothing in it, and without the variables that make sets."""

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


def test_from_git_to_the_demo(empty):
    started = time.monotonic()
    empty.pip("install", "--no-compile", f"git+{ROOT.as_uri()}")
    installed = time.monotonic()
    assert json.loads(empty.run("taskquorum", "demo", "--json"))["failures"] == []
    print(f"\npip install git+file://: {installed - started:.0f} s; taskquorum demo: {time.monotonic() - installed:.0f} s")


def test_from_a_folder_with_the_lowest_dependencies(empty, tmp_path):
    subprocess.run(["git", "clone", "--quiet", ROOT, clone := tmp_path / "a checkout"], check=True)
    bounds = tomllib.loads((clone / "pyproject.toml").read_text())["project"]["dependencies"]
    # Later interpreters have no wheels of some of them.
    lowest = [bound.replace(">=", "==") for bound in bounds] if sys.version_info[:2] == (3, 11) else []
    empty.pip("install", "--no-compile", clone, *lowest, "pytest", "pytest-asyncio", "pytest-timeout")
    left = subprocess.check_output(["git", "status", "--porcelain", "--ignored"], cwd=clone, text=True).splitlines()
    assert set(left) <= {"!! build_backend/__pycache__/"}  # Python writes that one before the backend runs.
    empty.run("python", "-c", "from taskquorum_server.scheduling import warmup; warmup.use_machine_code()")
    empty.variables["TASKQUORUM_SMALL"] = "1"  # Or each node would start to compile the kernels.
    empty.run(
        "python", "-m", "pytest", "-x", "tests/cluster/test_endpoints.py", "tests/test_jwt.py", "tests/test_tls.py", cwd=clone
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
