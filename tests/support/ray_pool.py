"""Runs a real Ray head node for a pool.

Ray's head node contacts cloud metadata addresses by itself, so it starts only in a network namespace that has only loopback.
"""

import contextlib
import json
import secrets
import shutil
import socket
import sys
import tempfile
import urllib.request
from pathlib import Path
from typing import Any, Self

import psutil

from taskquorum.common.process import PARENT_VARIABLE
from tests.support.ports import free_ports
from tests.support.process import Process
from tests.support.waiting import until

START_S = 180.0
_RAY = "from taskquorum.common.process import end_with_parent; end_with_parent(); from ray.scripts.scripts import main; main()"


class RaySite:
    """A Ray cluster of one node with two CPUs. Use it as a context manager. `section` goes into the pool file."""

    engine = "ray"

    def __init__(self, directory: Path, **section: str) -> None:
        self._section = section
        self._token = secrets.token_hex(32)
        self.environment = {"RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN": self._token}
        self._home = directory / "ray"
        self._log = directory / "ray.log"
        self._http = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def __enter__(self) -> Self:
        if [name for _, name in socket.if_nameindex()] != ["lo"]:
            raise RuntimeError("Ray must run in a network namespace that has only loopback. Use `isolated`.")
        self._home.mkdir(parents=True)
        # With this file, Ray does not try to find out on which cloud it runs.
        (self._home / "ray_bootstrap_config.yaml").write_text("provider: {type: local}\n")
        # Ray's Unix sockets need a short path.
        self.files = Path(tempfile.mkdtemp(prefix="ray-", dir="/tmp"))
        port, dashboard, agent = free_ports(3)
        self.address = f"http://127.0.0.1:{dashboard}"
        command = [sys.executable, "-c", _RAY, "start", "--head", "--block", "--disable-usage-stats", f"--temp-dir={self.files}"]
        command += ["--node-ip-address=127.0.0.1", f"--port={port}", f"--dashboard-port={dashboard}", "--num-cpus=2"]
        command += [f"--dashboard-agent-listen-port={agent}", "--object-store-memory=100000000", "--num-gpus=0"]
        environment = {
            **self.environment,
            "HOME": str(self._home),
            "PATH": f"{Path(sys.executable).parent}:/usr/bin:/bin",
            "RAY_USAGE_STATS_ENABLED": "0",
            "RAY_USAGE_STATS_REPORT_URL": "http://127.0.0.1:1/",
            # Other processes on the machine must not make Ray kill workers.
            "RAY_memory_monitor_refresh_ms": "0",
            PARENT_VARIABLE: "",
        }
        self.head = Process(command, self._log, environment)
        self.head.start()
        try:
            until(self._is_ready, "Ray accepts jobs", START_S)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        started = psutil.Process(self.head.pid).children(recursive=True) if self.head.alive else []
        if self.head.alive:
            self.head.kill()
        for process in started:
            with contextlib.suppress(psutil.Error):
                process.kill()
        shutil.rmtree(self.files, ignore_errors=True)

    def settings(self) -> dict[str, Any]:
        """Returns the keys that a pool file needs here."""
        return {"ray": {"address": self.address, **self._section}}

    def jobs(self) -> list[dict[str, Any]]:
        """Returns the submitted jobs, as Ray's API shows them."""
        request = urllib.request.Request(f"{self.address}/api/jobs/", headers={"Authorization": f"Bearer {self._token}"})
        with self._http.open(request, timeout=60) as response:
            return [job for job in json.load(response) if job["submission_id"]]

    def leftovers(self, pool: str = "") -> list[str]:
        """Returns the jobs that exist in any state, for one pool or for all."""
        return [job["submission_id"] for job in self.jobs() if job["submission_id"].startswith(f"{pool}-" if pool else "")]

    def _is_ready(self) -> bool:
        if not self.head.alive:
            raise RuntimeError(f"Ray has exited:\n{self.head.log_tail()}")
        if "Ray runtime started" not in self._log.read_text(errors="replace"):
            return False
        with contextlib.suppress(OSError):
            return self.jobs() == []
        return False
