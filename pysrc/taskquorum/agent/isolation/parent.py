"""Runs task functions in child processes (`isolation="process"`). The child's side is in child.py.

With isolation, a crash in C code, running out of memory or holding the GIL affects one attempt instead of the whole agent. A
child runs one attempt at a time and is reused for the next. The two sides exchange length-prefixed frames over a socket. The
agent sends pickles, and the child sends a line of JSON followed by the bytes of a value.

A child gets an attempt only after it has imported the function, and `run_ms` counts from then. If the attempt ends before, the
import goes on for the next one.

A process keeps a device's memory until it exits. An idle child therefore still counts as holding the share of its attempts, and
is ended before another attempt starts that needs the room, even one that is not isolated.

CUDA reads `CUDA_VISIBLE_DEVICES` only once. If the agent sets that variable, a child therefore has one value for its whole life,
and is reused only for attempts with the same devices.

No child outlives the agent, and no program that a child has started outlives the child. Each child leads a process group, and has
a watchdog that kills the group when the child exits or the agent dies.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
import mmap
import os
import pickle
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Collection, Mapping
from multiprocessing import spawn
from typing import Any, NamedTuple

import orjson

from taskquorum.agent.attempt.output import OutputSender
from taskquorum.agent.config import AgentConfig
from taskquorum.agent.devices import CUDA_VARIABLE, CudaDevices, Shares, shares_of
from taskquorum.agent.runner.executor import TaskType, Untimed
from taskquorum.agent.runner.outcome import Ended, Stop, ended_by, failure, timed_out
from taskquorum.agent.runner.running_attempt import Attempt
from taskquorum.agent.runtime.callers import run_in_thread
from taskquorum.agent.runtime.callers import spawn as spawn_task
from taskquorum.client.cluster_pin import ClusterPin
from taskquorum.common import greenlets
from taskquorum.common.blob import MEMBER_BYTES
from taskquorum.common.lease import Key, Lease
from taskquorum.common.output import Event
from taskquorum.common.process import watchdog_command

KILL_AFTER_S = 5.0
"""Seconds that a function gets to clean up after a timeout or a lost lease before its process is killed."""
IMPORT_S_MAX = 3_600.0
"""Seconds after which a process that is still importing a function is killed as hung. The import may download a large model."""
FRAME = struct.Struct("!I")
UNTIL = struct.Struct("d")
EFFECTS = struct.Struct("2048s")
"""The labels of a child's effect threads that are still running, one per line. They follow `UNTIL` in the shared memory."""
EFFECTS_POLL_S = 0.05
_HUNG_IMPORT = "the process was still importing the task function after an hour. Move the slow work into the function."
_CHILD = "import sys; sys.path[:] = sys.argv[2:]; {}from taskquorum.agent.isolation.child import main; main(int(sys.argv[1]))"
_PATCH = "import gevent.monkey; gevent.monkey.patch_all(); "
"""Code that applies gevent's patches before the child starts its event loop.

Otherwise, importing the user's program would apply them while the loop is running, and the loop would hang.
"""

log = logging.getLogger("taskquorum.agent")


class Processes:
    """The child processes of one agent."""

    def __init__(
        self, config: AgentConfig, types: Mapping[str, TaskType], lease: Lease, output: OutputSender, pin: ClusterPin
    ) -> None:
        """Raises ValueError if an isolated function cannot be imported by a child process, or if the agent lacks GPUs."""
        self._config = config
        self._pin = pin
        self._lease = lease
        self._output = output
        self._functions = {name: _pickled(name, kind) for name, kind in types.items() if kind.isolated}
        self._needs_main = any(b"__main__" in function for function in self._functions.values())
        self._cuda = CudaDevices(config.resources) if config.set_cuda_visible_devices else None
        self._children: set[ChildProcess] = set()
        self._idle: list[ChildProcess] = []
        self._unisolated: dict[Key, Shares] = {}
        """The shares of the attempts that run in the agent's own process."""
        self._is_grace_over = False
        self._freeing_devices = asyncio.Lock()

    async def run(self, attempt: Attempt, untimed: Untimed) -> Ended:
        """Runs the attempt in an idle child process, or in a new one if no suitable one is idle."""
        visible_devices = None if self._cuda is None else self._cuda.visible_to(attempt.assignment)
        function = self._functions[attempt.context.task_type]
        shares = shares_of(attempt.assignment, self._config.resources)
        child = self._take_idle(function, visible_devices, shares) or ChildProcess(self._lease, self._output, visible_devices)
        child.shares = shares
        self._children.add(child)
        try:
            if shares:
                await self._free_devices(shares)
            if not child.is_alive:
                await self._end_surplus()
                child.start(self._config, self._needs_main)
            ended = await child.run(attempt, function, self._pin, untimed)
            if not child.is_alive:
                child.cancel_kill()
                attempt.interrupt = lambda _: None  # Otherwise the executor would cancel this wait when the attempt is revoked.
                await self._outlast([child], self._config.drain_grace_s)
                attempt.interrupt = None
        except BaseException:
            await self._end(child)
            raise
        if child.is_alive:
            self._idle.append(child)
        else:
            await self._end(child)
        return ended

    def _take_idle(self, function: bytes, visible_devices: str | None, shares: Shares) -> ChildProcess | None:
        """Prefers a child that has imported the function, then one that is importing it, then one that is importing nothing."""
        alike = (child for child in reversed(self._idle) if child.is_alive and child.visible_devices == visible_devices)
        # With one slot, no other process can need what this one keeps from earlier attempts.
        usable = [child for child in alike if self._config.slots == 1 or child.holds_at_most(shares)]
        ready = (child for child in usable if child.importing is None and function in child.imported)
        loading = (child for child in usable if child.importing is not None and child.importing.function == function)
        free = (child for child in usable if child.importing is None)
        if (chosen := next(itertools.chain(ready, loading, free), None)) is not None:
            self._idle.remove(chosen)
        return chosen

    def reserve(self, key: Key, assignment: Mapping[str, Any]) -> bool:
        """Counts the shares of an attempt that is not isolated. Returns False if it must first wait for `make_room`."""
        shares = self._unisolated[key] = shares_of(assignment, self._config.resources)
        return not self._freeing_devices.locked() and self._find_holder(shares) is None

    async def make_room(self, key: Key) -> None:
        await self._free_devices(self._unisolated[key])

    def release(self, key: Key) -> None:
        self._unisolated.pop(key, None)

    async def _free_devices(self, shares: Shares) -> None:
        """Ends idle children, the longest idle first, until none of these devices is held by more than fit on it."""
        async with self._freeing_devices:  # Another attempt must not start while a child that it relies on is still exiting.
            while (holder := self._find_holder(shares)) is not None:
                await self._outlast([holder], self._config.drain_grace_s)
                if holder in self._idle:
                    self._idle.remove(holder)
                    await self._end(holder)

    def _find_holder(self, shares: Shares) -> ChildProcess | None:
        held = [*(child.shares for child in self._children), *self._unisolated.values()]
        overfull = [device for device in shares if sum(one.get(device, 0) for one in held) > 1]
        return next((child for child in self._idle if not child.shares.keys().isdisjoint(overfull)), None)

    async def _end_surplus(self) -> None:
        """Ends idle children that have died, and the longest idle ones while there are more children than slots."""
        while (child := self._find_surplus()) is not None:
            self._idle.remove(child)
            await self._end(child)

    def _find_surplus(self) -> ChildProcess | None:
        surplus = [child for child in self._idle if not child.is_alive]
        if len(self._children) > self._config.slots:
            surplus += [child for child in self._idle if not child.effects]
        return surplus[0] if surplus else None

    async def outlast_effects(self, timeout_s: float) -> list[str]:
        """Waits up to `timeout_s` for effect threads as the agent leaves. Returns a label for each that is still running."""
        running = await self._outlast(self._children, timeout_s)
        self._is_grace_over = True
        return running

    async def _outlast(self, children: Collection[ChildProcess], timeout_s: float) -> list[str]:
        until = time.monotonic() + timeout_s
        while True:
            running = [label for child in children if child.is_running for label in child.effects]
            if not running or self._is_grace_over or time.monotonic() >= until:
                return running
            await asyncio.sleep(EFFECTS_POLL_S)

    async def _end(self, child: ChildProcess) -> None:
        if child in self._children and not self._is_grace_over and (running := child.effects):
            log.warning(
                "an isolated process is ending while effects are still running: %s. Check whether they took effect.",
                ", ".join(running),
            )
        self._children.discard(child)
        await child.close()

    async def close(self) -> None:
        """Kills all remaining child processes."""
        self._idle.clear()
        await asyncio.gather(*(self._end(child) for child in list(self._children)))


def _pickled(task_type: str, kind: TaskType) -> bytes:
    try:
        return pickle.dumps((kind.function, kind.defaults))
    except Exception as error:
        why = "a child process must be able to import its function, and everything in its retry=, by name"
        raise ValueError(
            f"the task type {task_type!r} uses isolation='process', so {why} ({error}). Define the function at the top "
            "level of a module."
        ) from error


def _wait_for(process: subprocess.Popen[bytes]) -> asyncio.Future[int]:
    """Returns a future of the exit code. asyncio's own subprocesses wait in a call that can block all of gevent's greenlets."""
    return run_in_thread(process.wait, lambda wait: threading.Thread(target=wait, name="taskquorum-wait", daemon=True).start())


class Import(NamedTuple):
    """A child's import of a task function. It can outlast the attempt that waits for it."""

    function: bytes
    failure: asyncio.Task[Ended | None]
    """Finishes with None if the import succeeds. Otherwise it finishes with the error to report for the waiting attempt."""
    started_at: float


class ChildProcess:
    """The agent's handle for one child process."""

    def __init__(self, lease: Lease, output: OutputSender, visible_devices: str | None = None) -> None:
        self.visible_devices = visible_devices
        """The process's `CUDA_VISIBLE_DEVICES`, or None if it inherits the agent's."""
        self.shares: Shares = {}
        """The shares of the latest attempt, whose memory the process may still have."""
        self._lease = lease
        self._output = output
        self._loop = asyncio.get_running_loop()
        self._process: subprocess.Popen[bytes] | None = None
        self._exit_code: asyncio.Future[int] | None = None
        self._reader: asyncio.StreamReader | None = None
        self._writer: asyncio.StreamWriter | None = None
        self._clock: mmap.mmap | None = None
        """Shared memory that holds the expiry time of the attempt's lease. The child can read it even while the agent is busy."""
        self._blob_member = MEMBER_BYTES
        """The marker with which this child process flags blob references in its JSON. The agent replaces it with its own marker.
        """
        self._was_stopped = False
        """True once an attempt in this process has been told to stop. The process is then not reused, because subprocesses that
        the attempt started may still be running.
        """
        self._killing: asyncio.TimerHandle | None = None
        self._watching: asyncio.Task[None] | None = None
        self._connecting: asyncio.Task[None] | None = None
        self._latest_import: Import | None = None
        self.imported: set[bytes] = set()

    @property
    def is_running(self) -> bool:
        return self._process is not None and self._process.returncode is None

    @property
    def is_alive(self) -> bool:
        """Whether the process can take another attempt."""
        return self.is_running and not self._was_stopped

    @property
    def importing(self) -> Import | None:
        """The import that is in progress, if there is one."""
        latest = self._latest_import
        return None if latest is None or latest.failure.done() else latest

    @property
    def effects(self) -> list[str]:
        """The child's latest result of `effect_threads.outlast_agent`, which is readable even if the child is stuck or dead."""
        labels: bytes = b"" if self._clock is None else EFFECTS.unpack_from(self._clock, UNTIL.size)[0]
        return labels.rstrip(b"\0").decode(errors="replace").splitlines()

    def holds_at_most(self, shares: Shares) -> bool:
        return all(share <= shares.get(device, 0) for device, share in self.shares.items())

    def start(self, config: AgentConfig, needs_main: bool) -> None:
        """Starts the process. `needs_main` is true if the child must import the main module, because a task function is defined
        there.
        """
        ours, theirs = socket.socketpair()
        with theirs, tempfile.TemporaryFile() as shared:
            shared.truncate(mmap.PAGESIZE)
            self._clock = mmap.mmap(shared.fileno(), mmap.PAGESIZE)
            code = _CHILD.format(_PATCH if greenlets.is_patched() else "")
            self._process = subprocess.Popen(
                [sys.executable, "-c", code, str(theirs.fileno()), *(path or os.getcwd() for path in sys.path)],
                stdin=subprocess.DEVNULL,
                env=None if self.visible_devices is None else {**os.environ, CUDA_VARIABLE: self.visible_devices},
                pass_fds=(theirs.fileno(), shared.fileno()),
                start_new_session=True,  # Ctrl-C must reach only the agent, not its children.
            )
            self._exit_code = _wait_for(self._process)
            self._start_watchdog(self._process.pid, self._exit_code)
            self._connecting = spawn_task(self._loop, self._connect(ours, config, needs_main, shared.fileno()))

    async def _connect(self, connection: socket.socket, config: AgentConfig, needs_main: bool, clock: int) -> None:
        """`clock` is the number of the shared memory's file descriptor in the child."""
        self._reader, self._writer = await asyncio.open_connection(sock=connection)
        preparation = spawn.get_preparation_data("taskquorum-task")
        if not needs_main:
            preparation = {name: value for name, value in preparation.items() if not name.startswith("init_main")}
        preparation.pop("authkey", None)
        log_level = logging.getLogger().getEffectiveLevel()
        self._send("start", config=config, preparation=preparation, clock=clock, log_level=log_level)
        self._blob_member = await self._reader.readexactly(len(MEMBER_BYTES))

    async def _import(self, function: bytes) -> Ended | None:
        assert self._connecting is not None
        await self._connecting
        self._send("load", function=function)
        message, _ = await self._receive()
        if "ended" in message:
            return Ended(message["ended"], trace=message["trace"])
        self.imported.add(function)
        return None

    def _start_watchdog(self, group: int, exit_code: asyncio.Future[int]) -> None:
        quiet = subprocess.DEVNULL
        watchdog = subprocess.Popen(
            watchdog_command(0), bufsize=0, stdin=subprocess.PIPE, stdout=quiet, stderr=quiet, start_new_session=True
        )
        pipe = watchdog.stdin
        assert pipe is not None
        pipe.write(b"%d\n" % group)

        async def watch() -> None:
            await asyncio.shield(exit_code)
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(group, signal.SIGKILL)
            with contextlib.suppress(BrokenPipeError), pipe:
                pipe.write(b"ended\n")
            await _wait_for(watchdog)

        self._watching = spawn_task(self._loop, watch())

    def _send(self, kind: str, **more: Any) -> None:
        if self._writer is not None and not self._writer.is_closing():
            frame = pickle.dumps((kind, more))
            self._writer.write(FRAME.pack(len(frame)) + frame)

    async def _receive(self) -> tuple[dict[str, Any], bytes]:
        assert self._reader is not None
        (size,) = FRAME.unpack(await self._reader.readexactly(FRAME.size))
        head, _, value = (await self._reader.readexactly(size)).replace(self._blob_member, MEMBER_BYTES).partition(b"\n")
        return orjson.loads(head), value

    async def run(self, attempt: Attempt, function: bytes, pin: ClusterPin, untimed: Untimed) -> Ended:
        """Runs an attempt in the child, and returns when the function finishes or the process dies."""
        announced: list[int] = []
        attempt.announce = announced.append
        try:
            ended = None
            if function not in self.imported:
                with untimed(IMPORT_S_MAX):
                    ended = await self._wait_for_import(attempt, function)
            if ended is not None:
                return ended
            self._hand_over(attempt, function, pin, announced)
            while ended is None:
                ended = self._take(attempt, *await self._receive())
            return ended
        except asyncio.IncompleteReadError, ConnectionError:
            return await self._died(attempt)
        finally:
            attempt.interrupt = attempt.announce = None
            self._lease.follow(attempt.key, None)

    async def _wait_for_import(self, attempt: Attempt, function: bytes) -> Ended | None:
        """Waits until the child has imported the function. Returns None if the attempt can start, and otherwise its failure.

        A lost lease ends the wait, as does a timeout in a cluster of 0.8.0. So does a cancellation, unless the task has recorded
        steps, which the function may have to undo.
        """
        given_up: asyncio.Future[Ended | None] = self._loop.create_future()

        def interrupt(stop: Stop | None) -> None:
            may_clean_up = stop is Stop.CANCEL and attempt.assignment.get("has_steps")
            if stop is not None and not may_clean_up and not given_up.done():
                given_up.set_result(ended_by(asyncio.CancelledError(), stop) if stop is Stop.CANCEL else timed_out())

        attempt.interrupt = interrupt
        current = self.importing or Import(function, spawn_task(self._loop, self._import(function)), time.monotonic())
        self._latest_import = current
        left_s = current.started_at + IMPORT_S_MAX - time.monotonic()
        await asyncio.wait([current.failure, given_up], timeout=left_s, return_when=asyncio.FIRST_COMPLETED)
        if given_up.done():
            return given_up.result()
        if current.failure.done():
            return current.failure.result()
        self._was_stopped = True
        return Ended(failure("timeout", _HUNG_IMPORT))

    def _hand_over(self, attempt: Attempt, function: bytes, pin: ClusterPin, announced: list[int]) -> None:
        """Sends the attempt to the child, with the notices that have arrived for it. The function must not start without them."""
        assert self._clock is not None
        clock = self._clock
        state = attempt.context._state
        is_cancelled = attempt.stop is Stop.CANCEL
        attempt.interrupt = self._interrupt
        attempt.announce = lambda last_number: self._send("announce", last_number=last_number)
        self._lease.follow(attempt.key, lambda until: UNTIL.pack_into(clock, 0, until))
        assignment = {name: value for name, value in attempt.assignment.items() if name != "confirm_start"}
        assignment["times_out_at"] = state.times_out_at
        if is_cancelled:
            assignment["cancel_requested"] = True
        self._send("use_cluster", cluster_id=pin.cluster_id)
        self._send(
            "run",
            function=function,
            assignment=assignment,
            inputs=dict(attempt.context.inputs),
            has_free_slot=state.requests.has_free_slot(),
            machine_version=state.requests.machine_version,
            announced=announced,
            is_over_budget=state.is_over_budget,
        )
        self._was_stopped = is_cancelled

    def _take(self, attempt: Attempt, message: dict[str, Any], value: bytes) -> Ended | None:
        state = attempt.context._state
        if "report" in message:
            if message["progress"] is not None or message["message"] is not None:
                state.progress.update(message["progress"], message["message"])
            if message["log"] or message["dropped"]:
                state.progress.extend(message["log"], message["dropped"])
            if message["saves"]:
                state.hold.reads = dict(message["reads"])
                state.save_checkpoint(value).add_done_callback(lambda saved: self._saved(message["report"], saved.exception()))
            elif message["waits"]:
                state.progress.sync().add_done_callback(lambda saved: self._saved(message["report"], saved.exception()))
        elif "output_dropped" in message:
            item = Event(message["event"], value) if "event" in message else value
            self._output.append(
                attempt.key, item, message["output_dropped"], message.get("step", ""), message.get("begins", False)
            )
        elif "ended" in message:
            state.costs.own = dict(message["cost"])
            state.hold.reads = dict(message["reads"])
            if message["checkpoint_is_saved"]:
                state.checkpoints.saved = None
            result = value if message["ended"].get("status") == "completed" else None
            session = message["session"] and message["session"].encode()
            return Ended(message["ended"], result, message["is_lost"], message["question"], message["trace"], session)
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
        self._was_stopped = True
        if stop is not Stop.CANCEL and self._killing is None:
            self._killing = self._loop.call_later(KILL_AFTER_S, self._kill)

    def _kill(self) -> None:
        """Kills the child and every process that the task function has started."""
        if self._process is not None and self._process.returncode is None:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(self._process.pid, signal.SIGKILL)

    async def _died(self, attempt: Attempt) -> Ended:
        assert self._exit_code is not None
        code = await asyncio.shield(self._exit_code)
        if attempt.stop is Stop.TIMEOUT:
            return timed_out()
        if code >= 0:
            return Ended(
                failure(
                    "process_died",
                    f"the task function's process exited with code {code}. Check the agent's stderr for the cause, and return "
                    "or raise instead of exiting.",
                )
            )
        name = {number.value: number.name for number in signal.Signals}.get(-code, f"signal {-code}")
        memory = ", which usually means that it ran out of memory" if name == "SIGKILL" else ""
        return Ended(
            failure(
                "process_died",
                f"the task function's process was killed by {name}{memory}. Check the agent's stderr and the system log for "
                "the cause.",
            )
        )

    def cancel_kill(self) -> None:
        if self._killing is not None:
            self._killing.cancel()

    async def close(self) -> None:
        self.cancel_kill()
        self._kill()
        if self._latest_import is not None:
            self._latest_import.failure.cancel()
        if self._writer is not None:
            self._writer.close()
        if self._exit_code is not None:
            await asyncio.shield(self._exit_code)
        if self._watching is not None:
            await asyncio.wait([self._watching])
