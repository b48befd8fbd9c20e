"""A PostgreSQL server of our own for tests and benches: Debian's package, a temporary directory, a Unix socket alone.

What always holds: it runs as an unprivileged user, ends with this process, and is ended by its own process id.
"""

import os
import pwd
import shutil
import signal
import subprocess
from pathlib import Path

from taskquorum.common.process import end_with_parent
from testkit.cluster import disk_directory, until

START_S = 30.0


def programs() -> Path | None:
    """Where the newest installed version has its programs; None when Debian's package `postgresql` is not installed."""
    found = [path.parent for path in Path("/usr/lib/postgresql").glob("*/bin/initdb")]
    return max(found, key=lambda path: int(path.parent.name), default=None)


class Postgres:
    """One server; use it as a context manager."""

    def __init__(self) -> None:
        found = programs()
        assert found is not None, "install Debian's package postgresql"
        self._programs = found
        self.directory = disk_directory("taskquorum-postgres-")
        self.dsn = f"postgresql:///postgres?host={self.directory}&user=postgres"
        self._process: subprocess.Popen[bytes] | None = None
        # The server refuses to run as root.
        self._user = "postgres" if os.geteuid() == 0 else None
        if self._user is not None:
            shutil.chown(self.directory, self._user, pwd.getpwnam(self._user).pw_gid)

    def _run(self, name: str, *arguments: object, log: str) -> "subprocess.Popen[bytes]":
        command = [str(self._programs / name), "-D", str(self.directory / "data"), *map(str, arguments)]
        with (self.directory / log).open("ab") as output:
            return subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                cwd=self.directory,
                user=self._user,
                group=None if self._user is None else pwd.getpwnam(self._user).pw_gid,
                extra_groups=None if self._user is None else [],
                preexec_fn=end_with_parent,
            )

    def __enter__(self) -> "Postgres":
        made = self._run("initdb", "-A", "trust", "-U", "postgres", "-E", "UTF8", "--locale=C", "--no-sync", log="initdb.log")
        if made.wait(60):
            raise RuntimeError((self.directory / "initdb.log").read_text())
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill(signal.SIGQUIT)
        shutil.rmtree(self.directory, ignore_errors=True)

    def start(self) -> None:
        """Starts it and waits until it takes connections. After a kill, once its old processes have gone.

        The server ends with the thread that calls this.
        """
        until(self._started, "PostgreSQL takes connections", START_S)

    def _started(self) -> bool:
        if self._process is None or self._process.poll() is not None:
            self._process = self._run("postgres", "-k", self.directory, "-c", "listen_addresses=", log="server.log")
        ready = [str(self._programs / "pg_isready"), "-q", "-h", str(self.directory)]
        return subprocess.run(ready, check=False).returncode == 0 and self._process.poll() is None

    def kill(self, number: int = signal.SIGKILL) -> None:
        """Kills the server and waits for its end."""
        assert self._process is not None
        self._process.send_signal(number)
        self._process.wait(30)
