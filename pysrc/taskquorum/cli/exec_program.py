"""The task function of `taskquorum exec`, which runs a program once for each attempt (see docs/guides/programs.md).

A task's data reaches the program only through files. It is never part of the command line or the environment.
"""

from __future__ import annotations

import codecs
import os
import selectors
import signal
import tempfile
import threading
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import IO, Any, Final, NoReturn

from taskquorum.agent.context import Context
from taskquorum.agent.devices import CUDA_VARIABLE, CudaDevices
from taskquorum.agent.exceptions import Suspended, TaskFailed
from taskquorum.agent.worker import environment
from taskquorum.cli.exec_result import OutputTail, result_in_file, result_in_output
from taskquorum.cli.process_group import BackgroundJob
from taskquorum.common.blob import MEMBER_BYTES
from taskquorum.common.json_values import encode
from taskquorum.common.process import PARENT_VARIABLE
from taskquorum.common.protocol import OFFLOADED_BYTES_MAX

POLL_S: Final = 0.1
"""Seconds between checks of whether the attempt should stop."""
LINGER_S: Final = 1.0
"""Seconds that a process such as `tee` gets to write its last output after the program has exited."""
INTERRUPTIONS_MAX: Final = 100
"""From this attempt on, an interruption counts as a failure, in case the program causes it itself."""
READ_BYTES: Final = 64 << 10
PIPE_BYTES_MAX: Final = 1 << 20
"""The most that a pipe can hold, unless an administrator has raised the system's limit."""
STDERR_BYTES_SHOWN: Final = 1_000


class Program:
    """A task function that runs a command. Each call runs in its own thread."""

    def __init__(
        self,
        command: Sequence[str],
        *,
        slots: int,
        kill_after_s: float,
        no_retry_codes: Collection[int],
        cuda: CudaDevices | None = None,
    ) -> None:
        self._command = command
        self._cuda = cuda
        self._kill_after_s = kill_after_s
        self._no_retry_codes = no_retry_codes
        self._slots = slots
        self._free = threading.Semaphore(slots)
        """Counts the free slots. An agent that has registered again gets tasks while lost programs may still be exiting."""

    def __call__(self, context: Context, data: Any) -> Any:
        with self._free, tempfile.TemporaryDirectory(prefix="taskquorum-exec-", ignore_cleanup_errors=True) as name:
            folder = Path(name).absolute()
            for file, value in (("data", data), ("inputs", dict(context.inputs))):
                (folder / f"{file}.json").write_bytes(encode(value, file).replace(MEMBER_BYTES, b"$blob") + b"\n")
            stdout = OutputTail(OFFLOADED_BYTES_MAX)
            stderr = OutputTail(STDERR_BYTES_SHOWN)
            code = self._run(context, folder, stdout, stderr)
            if code != 0:
                raise self._failure(code, stderr)
            result = folder / "result.json"
            return result_in_file(result) if os.path.lexists(result) else result_in_output(stdout)

    def wait_until_stopped(self) -> None:
        """Waits until no program is running. Call it after the agent has stopped."""
        for _ in range(self._slots):
            self._free.acquire()

    def _run(self, context: Context, folder: Path, stdout: OutputTail, stderr: OutputTail) -> int:
        """Runs the program until its whole group has exited. Returns its exit code, or raises if the attempt was stopped."""
        stopping = context.stopping
        if stopping.is_set():
            context.check()
        variables = _environment(context, folder)
        if self._cuda is not None:
            variables[CUDA_VARIABLE] = self._cuda.visible_to(context._state.assignment)
        job = BackgroundJob(folder)
        try:
            with (folder / "data.json").open("rb") as stdin:
                pipes = job.start_with_pipes(self._command, variables, stdin, self._kill_after_s)
        except OSError as error:
            raise TaskFailed(
                "program_not_started", f"{self._command[0]} could not be started: {error}. Check the agent's machine."
            ) from error
        try:
            reader = _Reader(dict(zip(pipes, (stdout, stderr), strict=True)), context.emit)
            reader.start()
            while (code := job.exit_code(POLL_S)) is None and not stopping.is_set():
                pass
            if code is not None:
                reader.join(LINGER_S)
        finally:
            job.stop(self._kill_after_s)
        reader.finish()
        if code is None:
            context.check()
        assert code is not None, "check() raises once the attempt should stop"
        if job.was_interrupted:  # Even the code 0 may only mean that the program has saved its progress.
            _hand_back(context)
        return code

    def _failure(self, code: int, stderr: OutputTail) -> TaskFailed:
        """Describes a failed program. A negative code is the signal that killed it."""
        how = f"exited with code {code}"
        if code < 0:
            how = f"was killed by {({one.value: one.name for one in signal.Signals}).get(-code, f'signal {-code}')}"
            how += ", which usually means that it ran out of memory" if code == -signal.SIGKILL else ""
            code = 128 - code
        last = stderr.kept.decode(errors="replace").strip()
        shown = f". Its standard error ends with:\n{'…' if stderr.is_cut else ''}{last}" if last else ""
        return TaskFailed(f"exit_{code}", f"{self._command[0]} {how}{shown}", retryable=code not in self._no_retry_codes)


def _hand_back(context: Context) -> NoReturn:
    """Ends the attempt without a failure, so that the task returns to the queue."""
    context.check()
    reason = "the program was interrupted by a signal that the agent had not sent"
    if context.attempt >= INTERRUPTIONS_MAX:
        raise TaskFailed("exit_143", f"{reason}. Check what sends signals on the agent's machine.")
    context.log(f"{reason}, so it will run again", "warning")
    raise Suspended({"await": {}})


def _environment(context: Context, folder: Path) -> dict[str, str]:
    """Returns the program's environment, without the variables that are meant only for the agent's own process."""
    own = {*environment.NAMES, PARENT_VARIABLE}
    return {name: value for name, value in os.environ.items() if name not in own} | {
        "TASKQUORUM_DATA": str(folder / "data.json"),
        "TASKQUORUM_INPUTS": str(folder / "inputs.json"),
        "TASKQUORUM_RESULT": str(folder / "result.json"),
        "TASKQUORUM_TASK_ID": context.task_id,
        "TASKQUORUM_TASK_TYPE": context.task_type,
        "TASKQUORUM_ATTEMPT": str(context.attempt),
        "TASKQUORUM_FENCE": str(context.fence),
        "TASKQUORUM_DUE_AT": "" if context.due_at is None else context.due_at.isoformat().replace("+00:00", "Z"),
        "TASKQUORUM_DEVICES": ",".join(map(str, context.devices)),
    }


class _Reader(threading.Thread):
    """Copies a program's pipes to the task's output and to their tails, and closes them at the end."""

    def __init__(self, pipes: Mapping[IO[bytes], OutputTail], emit: Callable[[str], None]) -> None:
        super().__init__(name="taskquorum-exec-output", daemon=True)
        self._pipes = pipes
        self._emit = emit
        self._is_finishing = False

    def finish(self) -> None:
        """Reads what the pipes still hold, and stops. A process that has left the group may keep a pipe open for ever."""
        self._is_finishing = True
        self.join()

    def run(self) -> None:
        left = len(self._pipes) * PIPE_BYTES_MAX
        with selectors.DefaultSelector() as selector:
            for pipe, tail in self._pipes.items():
                selector.register(pipe, selectors.EVENT_READ, (tail, codecs.getincrementaldecoder("utf-8")("replace")))
            while selector.get_map() and left > 0:
                was_finishing = self._is_finishing
                ready = selector.select(0 if was_finishing else POLL_S)
                if was_finishing and not ready:
                    break
                for key, _ in ready:
                    chunk, (tail, decoder) = os.read(key.fd, READ_BYTES), key.data
                    left -= len(chunk) if was_finishing else 0
                    tail.add(chunk)
                    if text := decoder.decode(chunk, final=not chunk):
                        self._emit(text)
                    if not chunk:
                        selector.unregister(key.fd)
        for pipe in self._pipes:
            pipe.close()
