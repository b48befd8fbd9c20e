"""Mounts rust/testing/lossyfs, a file system that can lose unsynced data, fail or slow down on command. Each node gets one."""

import os
import select
import shutil
import socket
import subprocess
from pathlib import Path
from types import TracebackType

from tests.fault_suites.suite import Skip

LOSSES = ("clear", "torn_op", "torn_sequence")
# Timeout of one control command. It is long because simulating a power loss copies the whole disk.
ANSWER_S = 60.0
FUSERMOUNT = shutil.which("fusermount3") or shutil.which("fusermount")


def binary() -> Path:
    """Returns the path of `lossyfs`. Raises `Skip` if it has not been built or FUSE is not available."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "taskquorum"
    path = Path(os.environ.get("TASKQUORUM_LOSSYFS") or cache / "target-lossyfs" / "release" / "lossyfs")
    if not path.exists():
        raise Skip(f"the lossy file system was not found at {path}. Run `make lossyfs`.")
    if not os.access("/dev/fuse", os.R_OK | os.W_OK):
        raise Skip("cannot open /dev/fuse. Run on a kernel with FUSE, as a user who is allowed to mount.")
    if os.geteuid() != 0 and FUSERMOUNT is None:
        raise Skip("fusermount is missing, which a user without root needs. Install fuse3.")
    return path


class LossyDisk:
    """A mounted lossy disk. Use it as a context manager. The file system's process exits when this process does."""

    def __init__(self, directory: Path) -> None:
        """Creates `directory`. The disk is mounted at `directory/mount`."""
        self.root = directory / "mount"
        self.root.mkdir(parents=True)
        self._socket = directory / "control"
        self._binary = binary()
        self._log = directory / "lossyfs.log"
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> LossyDisk:
        command = [str(self._binary), str(self.root), "--control", str(self._socket)]
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log)
        assert self._process.stdout is not None
        readable, _, _ = select.select([self._process.stdout], [], [], ANSWER_S)
        if not readable or self._process.stdout.readline() != b"ready\n":
            self._process.kill()
            self._process.wait(10)
            raise RuntimeError(f"the lossy file system did not mount: {self._log.read_text()}")
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        assert self._process is not None and self._process.stdout is not None
        # Release any operations that are blocked on a frozen disk before unmounting it.
        self.obey("kill")
        self._process.terminate()
        try:
            self._process.wait(10)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait(10)
            unmount = [FUSERMOUNT, "-uz"] if FUSERMOUNT else ["umount", "-l"]
            subprocess.run([*unmount, str(self.root)], check=False, stderr=subprocess.DEVNULL, timeout=120)
        self._process.stdout.close()

    def obey(self, command: str) -> dict[str, int]:
        """Sends a command (rust/testing/lossyfs/src/control.rs) and returns the response's numbers. May raise RuntimeError."""
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(ANSWER_S)
            connection.connect(str(self._socket))
            connection.sendall(command.encode() + b"\n")
            line = connection.makefile().readline()
        kind, _, rest = line.strip().partition(" ")
        if kind != "ok":
            raise RuntimeError(f"lossyfs rejected the command `{command}`: {line.strip() or 'no response'}")
        return {name: int(value) for name, _, value in (word.partition("=") for word in rest.split())}

    def rule(self, operation: str, action: str, path: str = "", skip: int = 0, count: int | None = None) -> None:
        """Adds a fault injection rule (rust/testing/lossyfs/src/rules.rs)."""
        words = ["rule", operation, action, f"skip={skip}"]
        words += [f"path={path}"] if path else []
        words += [f"count={count}"] if count is not None else []
        self.obey(" ".join(words))

    def wait_hits(self, hits: int, timeout_s: float) -> bool:
        """Waits until rules have fired `hits` times since the mount. Returns False on a timeout."""
        return self.obey(f"wait-hits {hits} {round(timeout_s * 1000)}")["hits"] >= hits

    def wait_frozen(self, timeout_s: float) -> bool:
        """Waits until a rule freezes the disk. Returns False on a timeout."""
        return self.obey(f"wait-frozen {round(timeout_s * 1000)}")["frozen"] == 1
