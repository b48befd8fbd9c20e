"""Functions in processes of their own (`isolation="process"`).

A crash in C code, memory that runs out or a held interpreter lock then ends one attempt, and no agent. A process does one
attempt at a time and is used again for the next; it gets frames (a length, then a pickle) through a socket and sends frames
back (a length, then a line of JSON and the bytes of a value). `child_process.py` is what runs in it.

What always holds: no process outlives the agent. The agent kills them all when it ends; if it cannot, the closed socket ends
them, and on Linux the kernel."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import mmap
import os
import pickle
import signal
import socket
import struct
import sys
import tempfile
from collections.abc import Mapping
from multiprocessing import spawn
from typing import Any

import orjson

from taskquorum.agent.attempt import Ended, Stop, failure
from taskquorum.agent.config import AgentConfig
from taskquorum.agent.executor import Attempt, TaskType
from taskquorum.agent.journal import Saving
from taskquorum.agent.output import OutputSender
from taskquorum.common.blob import MEMBER_BYTES
from taskquorum.common.lease import Lease

KILL_AFTER_S = 5.0
"""After a timeout or a lost lease, so long a function may clean up before its process is killed."""
FRAME = struct.Struct("!I")
UNTIL = struct.Struct("d")
_CHILD = "import sys; sys.path[:] = sys.argv[2:]; from taskquorum.agent.child_process import main; main(int(sys.argv[1]))"

log = logging.getLogger("taskquorum.agent")


class Processes:
    """The child processes of one agent."""

    def __init__(self, config: AgentConfig, types: Mapping[str, TaskType], lease: Lease, output: OutputSender) -> None:
        """Raises ValueError for an isolated function that another process cannot import."""
        self._config = config
        self._lease = lease
        self._output = output
        self._functions = {name: _pickled(name, kind) for name, kind in types.items() if kind.isolated}
        self._children: set[Child] = set()
        self._idle: list[Child] = []

    async def run(self, attempt: Attempt) -> Ended:
        """Does the attempt in a free process, or a new one."""
        child = next((child for child in iter(self._take_idle, None) if child.is_alive), None) or Child(self._lease, self._output)
        self._children.add(child)
        try:
            if not child.is_alive:
                await child.start(self._config, any(b"__main__" in function for function in self._functions.values()))
            ended = await child.run(attempt, self._functions[attempt.context.task_type])
        except BaseException:
            await self._end(child)
            raise
        if child.is_alive:
            self._idle.append(child)
        else:
            await self._end(child)
        return ended

    def _take_idle(self) -> Child | None:
        return self._idle.pop() if self._idle else None

    async def _end(self, child: Child) -> None:
        self._children.discard(child)
        await child.close()

    async def close(self) -> None:
        """Kills what still runs."""
        self._idle.clear()
        await asyncio.gather(*(self._end(child) for child in list(self._children)))


def _pickled(task_type: str, kind: TaskType) -> bytes:
    try:
        return pickle.dumps(kind.function)
    except Exception as error:
        why = "a new process must be able to import its function by name"
        raise ValueError(f"task type {task_type!r}: isolation='process': {why} ({error})") from error


class Child:
    """One process."""

    def __init__(self, lease: Lease, output: OutputSender) -> None:
        self._lease = lease
        self._output = output
        self._loop = asyncio.get_running_loop()
        self._process: asyncio.subprocess.Process | None = None
        self._reader: asyncio.StreamReader | None = None
        self._writer: asyncio.StreamWriter | None = None
        self._clock: mmap.mmap | None = None
        """Shared memory that holds the time until which the attempt may go on: the child reads it even while this process is
        busy."""
        self._blob_member = MEMBER_BYTES
        """What marks references to blobs in its JSON."""
        self._killing: asyncio.TimerHandle | None = None

    @property
    def is_alive(self) -> bool:
        return self._process is not None and self._process.returncode is None and self._killing is None

    async def start(self, config: AgentConfig, needs_main: bool) -> None:
        """`needs_main`: a function is defined in the program itself, which the child then has to import."""
        ours, theirs = socket.socketpair()
        with theirs, tempfile.TemporaryFile() as shared:
            shared.truncate(mmap.PAGESIZE)
            self._clock = mmap.mmap(shared.fileno(), mmap.PAGESIZE)
            self._process = await asyncio.create_subprocess_exec(
                sys.executable,
                "-c",
                _CHILD,
                str(theirs.fileno()),
                *(path or os.getcwd() for path in sys.path),
                stdin=asyncio.subprocess.DEVNULL,
                pass_fds=(theirs.fileno(), shared.fileno()),
                start_new_session=True,  # Ctrl-C reaches the agent alone.
            )
            self._reader, self._writer = await asyncio.open_connection(sock=ours)
            preparation = spawn.get_preparation_data("taskquorum-task")
            if not needs_main:
                preparation = {name: value for name, value in preparation.items() if not name.startswith("init_main")}
            preparation.pop("authkey", None)
            log_level = logging.getLogger().getEffectiveLevel()
            self._send("start", config=config, preparation=preparation, clock=shared.fileno(), log_level=log_level)
            # It has opened the descriptors that it was passed.
            self._blob_member = await self._reader.readexactly(len(MEMBER_BYTES))

    def _send(self, kind: str, **more: Any) -> None:
        if self._writer is not None and not self._writer.is_closing():
            frame = pickle.dumps((kind, more))
            self._writer.write(FRAME.pack(len(frame)) + frame)

    async def run(self, attempt: Attempt, function: bytes) -> Ended:
        """Until the function has ended, or the process has."""
        assert self._reader is not None and self._clock is not None
        clock = self._clock
        attempt.interrupt = self._interrupt
        self._lease.follow(attempt.key, lambda until: UNTIL.pack_into(clock, 0, until))
        try:
            assignment = {name: value for name, value in attempt.assignment.items() if name != "confirm_start"}
            self._send("run", function=function, assignment=assignment, inputs=dict(attempt.context.inputs))
            if attempt.stop is not None:
                self._interrupt(attempt.stop)
            while True:
                (size,) = FRAME.unpack(await self._reader.readexactly(FRAME.size))
                head, _, value = (await self._reader.readexactly(size)).replace(self._blob_member, MEMBER_BYTES).partition(b"\n")
                if (ended := self._take(attempt, orjson.loads(head), value)) is not None:
                    return ended
        except (asyncio.IncompleteReadError, ConnectionError):
            return await self._died(attempt)
        finally:
            attempt.interrupt = None
            self._lease.follow(attempt.key, None)

    def _take(self, attempt: Attempt, message: dict[str, Any], value: bytes) -> Ended | None:
        context = attempt.context
        if "report" in message:
            if message["progress"] is not None or message["message"] is not None:
                context.journal.progress(message["progress"], message["message"])
            if message["log"] or message["dropped"]:
                context.journal.extend(message["log"], message["dropped"])
            if message["saves"]:
                context.saved_checkpoint = value
                context.journal.save(value).on_saved(lambda error: self._saved(message["report"], error))
            elif message["waits"]:
                Saving(context.journal.sync()).on_saved(lambda error: self._saved(message["report"], error))
        elif "output_dropped" in message:
            self._output.append(attempt.key, value, message["output_dropped"])
        elif "ended" in message:
            context.charge(message["cost"], message["reads"])
            if message["checkpoint_is_saved"]:
                context.saved_checkpoint = None
            result = value if message["ended"].get("status") == "completed" else None
            return Ended(message["ended"], result, message["is_lost"], message["question"], message["trace"])
        return None

    def _saved(self, number: int, error: BaseException | None) -> None:
        why = None if error is None else str(error)
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(lambda: self._send("saved", number=number, error=why))

    def _interrupt(self, stop: Stop | None) -> None:
        if stop is None:
            self._send("note_over_budget")
            return
        self._send("stop", stop=stop.value)
        if stop is not Stop.CANCEL and self._killing is None:
            self._killing = self._loop.call_later(KILL_AFTER_S, self._kill)

    def _kill(self) -> None:
        """With all that the function has started."""
        if self._process is not None and self._process.returncode is None:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(self._process.pid, signal.SIGKILL)

    async def _died(self, attempt: Attempt) -> Ended:
        assert self._process is not None
        code = await self._process.wait()
        if attempt.stop is Stop.TIMEOUT:
            return Ended(failure("timeout", "the attempt took longer than run_ms"))
        if code >= 0:
            return Ended(failure("process_died", f"the function's process left with code {code}"))
        name = {number.value: number.name for number in signal.Signals}.get(-code, f"signal {-code}")
        memory = ": the kernel does so when memory runs out" if name == "SIGKILL" else ""
        return Ended(failure("process_died", f"the function's process was ended by {name}{memory}"))

    async def close(self) -> None:
        if self._killing is not None:
            self._killing.cancel()
        self._kill()
        if self._writer is not None:
            self._writer.close()
        if self._process is not None:
            await self._process.wait()
