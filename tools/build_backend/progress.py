"""Prints the progress of a build and measures the CPU time of its parts."""

import contextlib
import os
import subprocess
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path


class Progress:
    """Prints progress messages and runs build commands. Thread-safe."""

    def __init__(self, terminal: bool = False) -> None:
        """With `terminal`, messages also go to the controlling terminal, because pip hides a backend's output without `-v`."""
        self._terminal = terminal and not sys.stderr.isatty()
        self._started = time.monotonic()
        self._lock = threading.Lock()
        self._cpu_s: defaultdict[str, float] = defaultdict(float)

    def say(self, text: str) -> None:
        minutes, seconds = divmod(int(time.monotonic() - self._started), 60)
        line = f"taskquorum [{minutes}:{seconds:02}] {text}\n"
        with self._lock:
            print(line, end="", file=sys.stderr, flush=True)
            if self._terminal:
                with contextlib.suppress(OSError), open("/dev/tty", "w") as terminal:
                    terminal.write(f"\r\x1b[K  {line}")  # Overwrite the line with pip's spinner.

    def run(
        self,
        part: str,
        command: Sequence[str | Path],
        directory: Path,
        environment: Mapping[str, str] | None = None,
        on_line: Callable[[str], None] | None = None,
    ) -> None:
        """Runs a command and adds its CPU time to `part`. If the command fails, prints its output and exits."""
        variables, lines = {**os.environ, **(environment or {})}, []
        with subprocess.Popen(
            command, cwd=directory, env=variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, errors="replace"
        ) as process:
            assert process.stdout is not None
            for line in process.stdout:
                lines.append(line)
                if on_line is not None:
                    on_line(line)
            _, status, usage = os.wait4(process.pid, 0)
            process.returncode = os.waitstatus_to_exitcode(status)
        with self._lock:
            self._cpu_s[part] += usage.ru_utime + usage.ru_stime
        if process.returncode != 0:
            sys.stderr.writelines(lines)
            raise SystemExit(
                f"taskquorum: compiling {part} failed: {Path(command[0]).name} exited with code {process.returncode}. See "
                "its output above."
            )

    def core_minutes(self) -> str:
        return ", ".join(f"{part} {seconds / 60:.1f}" for part, seconds in self._cpu_s.items())
