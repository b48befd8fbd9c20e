"""A process that runs functions for an agent (`process_isolation.py` is the other end).

It calls them as the agent does (`executor.py`), with the same `ctx`. A function's reports and output go to the agent, which sends
them on; its requests to the cluster (locks, keys, children) go to the servers from here."""

from __future__ import annotations

import os
import socket
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from taskquorum.agent.attempt import Ended
    from taskquorum.agent.executor import Attempt, Executor
    from taskquorum.agent.journal import Report

_is_importing = False


def is_importing() -> bool:
    """Whether this process imports a program for its functions only: its `agent.run()` must not start an agent."""
    return _is_importing


def main(descriptor: int) -> None:
    """Runs until the agent closes the socket."""
    import asyncio

    from taskquorum.common.process import end_with_parent

    end_with_parent()
    asyncio.run(_serve(socket.socket(fileno=descriptor)))


async def _serve(connection: socket.socket) -> None:
    import asyncio
    import pickle

    from taskquorum.agent.process_isolation import FRAME
    from taskquorum.common.blob import MEMBER_BYTES

    reader, writer = await asyncio.open_connection(sock=connection)
    child: _Child | None = None
    try:
        while True:
            (size,) = FRAME.unpack(await reader.readexactly(FRAME.size))
            kind, more = pickle.loads(await reader.readexactly(size))
            if child is None:
                child = _Child(writer, **more)
                writer.write(MEMBER_BYTES)
            else:
                getattr(child, kind)(**more)
    except (asyncio.IncompleteReadError, ConnectionError):
        os._exit(1)  # The agent has ended, and its attempts with it.


class _Child:
    """The functions of one agent here; each message of the agent calls the method of its name."""

    def __init__(self, writer: Any, config: Any, preparation: dict[str, Any], clock: int, log_level: int) -> None:
        import asyncio
        import mmap

        from taskquorum.agent.attempt_calls import Calls
        from taskquorum.agent.child_output import ChildOutput
        from taskquorum.agent.exit_guard import guard
        from taskquorum.agent.process_isolation import UNTIL
        from taskquorum.client.transport import Credentials, Link
        from taskquorum.common.lease import Key, Lease, LeaseState

        shared = mmap.mmap(clock, mmap.PAGESIZE)
        os.close(clock)

        class SharedLease(Lease):
            """The agent's lease, read from memory that both processes share."""

            def state(self, key: Key, now: float) -> LeaseState:
                return LeaseState.HELD if self.remaining_s(now) else LeaseState.SUSPENDED

            def remaining_s(self, now: float) -> float:
                return max(0.0, float(UNTIL.unpack_from(shared, 0)[0]) - now)

        self._writer = writer
        self._loop = asyncio.get_running_loop()
        self._lease = SharedLease()
        self._link = Link(config.servers, credentials=Credentials(config.token, config.ca))
        self._output = ChildOutput(writer, self._send)
        self._calls = Calls(self._link, config.id, self._output.emit, keeps_steps=False)
        self._preparation: dict[str, Any] | None = preparation
        self._executors: dict[tuple[str, bytes], Executor] = {}
        """By task type and pickled function."""
        self._executor: Executor | None = None
        self._reports: dict[int, Report] = {}
        self._attempt: Attempt | None = None
        self._log_level, self._task_logs = log_level, config.task_logs
        guard(self._loop)

    def _load(self, pickled: bytes) -> Any:
        """The function, after what it takes to import it."""
        import logging
        import pickle
        from multiprocessing import spawn

        from taskquorum.agent.task_logs import capture

        global _is_importing
        _is_importing = True
        try:
            if self._preparation is not None:
                spawn.prepare(self._preparation)
                self._preparation = None
            function = pickle.loads(pickled)
        finally:
            _is_importing = False
        if not self._executors:
            # Now, because a program may set up logging itself when it is imported.
            logging.basicConfig(level=self._log_level, format="%(asctime)s %(levelname)s %(message)s")
            capture(self._task_logs)
        return function

    def run(self, function: bytes, assignment: dict[str, Any], inputs: dict[str, Any]) -> None:
        from taskquorum.agent.attempt import ended_by
        from taskquorum.agent.context import Context
        from taskquorum.agent.executor import Attempt, Executor, TaskType
        from taskquorum.agent.outbox import Entry

        context = Context(assignment, inputs, self._lease, self._wake, self._calls)
        assignment = {name: value for name, value in assignment.items() if name not in ("inputs", "run_ms")}
        attempt = Attempt(context.key, assignment, context, Entry(context.key, context.journal), self._loop.time())
        self._attempt = attempt
        self._output.begin(context.key)
        try:
            key = (context.task_type, function)
            if key not in self._executors:
                types = {context.task_type: TaskType(self._load(function))}
                self._executors[key] = Executor(types, self._link, self._never, self._on_end)
        except BaseException as error:  # noqa: BLE001 — importing runs the user's code.
            self._on_end(attempt, ended_by(error))
            return
        self._executor = self._executors[key]
        self._executor.start(attempt)

    async def _never(self, attempt: Attempt) -> Ended:
        raise AssertionError("a child process starts no others")

    def note_over_budget(self) -> None:
        if self._attempt is not None:
            self._attempt.context.note_over_budget()

    def stop(self, stop: str) -> None:
        from taskquorum.agent.attempt import Stop

        attempt, why = self._attempt, Stop(stop)
        if attempt is None:
            return
        if why is Stop.CANCEL:
            attempt.context.ask_to_stop()
        else:
            attempt.context.lose(why.value)
        if self._executor is not None:
            self._executor.interrupt(attempt, why)

    def saved(self, number: int, error: str | None) -> None:
        from taskquorum.agent.exceptions import LeaseLost

        self._reports.pop(number).settle(None if error is None else LeaseLost(error))

    def _wake(self) -> None:
        """From any thread."""
        self._loop.call_soon_threadsafe(self._send_report)

    def _send_report(self) -> None:
        """Sends what the function has reported."""
        report = None if self._attempt is None else self._attempt.context.journal.take()
        if report is None:
            return
        fields = {"progress": report.progress, "message": report.message, "log": report.log, "dropped": report.dropped}
        saves = report.checkpoint is not None
        if report.waiting:
            self._reports[report.sequence] = report
        self._send({"report": report.sequence, "saves": saves, "waits": bool(report.waiting), **fields}, report.checkpoint or b"")

    def _send(self, fields: dict[str, Any], value: bytes = b"") -> None:
        from taskquorum.agent.process_isolation import FRAME
        from taskquorum.common.json_values import encode

        frame = encode(fields, "report") + b"\n" + value
        self._writer.write(FRAME.pack(len(frame)) + frame)

    def _on_end(self, attempt: Attempt, ended: Ended) -> None:
        self._send_report()
        self._output.end()
        context, self._attempt = attempt.context, None
        accounts: dict[str, Any] = {"status": "completed"}
        context.account(accounts)
        fields = {"cost": accounts.get("cost", {}), "reads": accounts.get("read_revisions", {}), "trace": ended.trace}
        # A checkpoint that replaced the steps went to the servers from here.
        fields["checkpoint_is_saved"] = context.saved_checkpoint is not None and not context.journal.has_saved
        self._send({"ended": ended.wire, "is_lost": ended.is_lost, "question": ended.question, **fields}, ended.result or b"")
