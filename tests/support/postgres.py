"""Runs a private PostgreSQL server for tests and benchmarks, in a temporary directory and on a Unix socket only.

The server comes from Debian's package. It runs as an unprivileged user, exits with this process, and is stopped by its process
id.
"""

import os
import pwd
import shutil
import signal
import subprocess
from collections.abc import Sequence
from pathlib import Path

from taskquorum.common.process import end_with_parent
from tests.support.cluster import disk_directory
from tests.support.waiting import until

START_S = 30.0


def programs() -> Path | None:
    """Returns the program directory of the newest installed version, or None if Debian's `postgresql` is not installed."""
    found = [path.parent for path in Path("/usr/lib/postgresql").glob("*/bin/initdb")]
    return max(found, key=lambda path: int(path.parent.name), default=None)


class Postgres:
    """One server; use it as a context manager.

    Args:
        settings: Server settings, each in the form `name=value`.
        primary: A running server. If it is given, this server is a streaming standby of it.
    """

    def __init__(self, settings: Sequence[str] = (), primary: Postgres | None = None) -> None:
        self._options = [f"--{setting}" for setting in ("listen_addresses=", *settings)]
        self._primary = primary
        found = programs()
        assert found is not None, "PostgreSQL is missing. Run `apt-get install postgresql`."
        self._programs = found
        self.directory = disk_directory("taskquorum-postgres-")
        self.dsn = f"postgresql:///postgres?host={self.directory}&user=postgres"
        self._process: subprocess.Popen[bytes] | None = None
        # The server refuses to run as root.
        self._user = "postgres" if os.geteuid() == 0 else None
        if self._user is not None:
            shutil.chown(self.directory, self._user, pwd.getpwnam(self._user).pw_gid)

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    def _run(self, name: str, *arguments: object, log: str) -> subprocess.Popen[bytes]:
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

    def __enter__(self) -> Postgres:
        if self._primary is None:
            command = ["initdb", "-A", "trust", "-U", "postgres", "-E", "UTF8", "--locale=C"]
        else:
            command = ["pg_basebackup", "-d", self._primary.dsn, "--write-recovery-conf", "--checkpoint=fast"]
        made = self._run(*command, "--no-sync", log="initdb.log")
        if made.wait(60):
            raise RuntimeError((self.directory / "initdb.log").read_text())
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill(signal.SIGQUIT)
        shutil.rmtree(self.directory, ignore_errors=True)

    def start(self) -> None:
        """Starts the server and waits until it accepts connections. After a kill, this retries until the old processes are gone.

        The server exits when the calling thread does.
        """
        until(self._started, "PostgreSQL accepts connections", START_S)

    def _started(self) -> bool:
        if self._process is None or self._process.poll() is not None:
            self._process = self._run("postgres", "-k", self.directory, *self._options, log="server.log")
        ready = [str(self._programs / "pg_isready"), "-q", "-h", str(self.directory)]
        return subprocess.run(ready, check=False, timeout=120).returncode == 0 and self._process.poll() is None

    def kill(self, number: int = signal.SIGKILL) -> None:
        """Sends a signal to the server and waits for it to exit."""
        assert self._process is not None
        self._process.send_signal(number)
        self._process.wait(30)
