"""The child process that runs isolated task functions. The agent's side is in parent.py.

The child calls functions in the same way as the agent (runner/executor.py) and gives them the same `ctx`. Reports and output
are sent through the agent. Requests for locks, keys and child tasks go directly from the child to the servers.
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from taskquorum.agent.attempt.progress import Report
    from taskquorum.agent.runner.executor import Executor
    from taskquorum.agent.runner.outcome import Ended
    from taskquorum.agent.runner.running_attempt import Attempt

_is_importing = False


@contextlib.contextmanager
def importing() -> Iterator[None]:
    """Marks a block that imports the user's program only to load its task functions."""
    global _is_importing
    _is_importing = True
    try:
        yield
    finally:
        _is_importing = False


def is_importing() -> bool:
    """Returns whether this process is importing the user's program only to load its task functions.

    During that import, `agent.run()` must not start an agent.
    """
    return _is_importing


def _fix_during_imports(variables: dict[str, str]) -> None:
    """Keeps the program's import from changing these variables. It may start CUDA, which reads its variable only once."""
    from taskquorum.common.patches import Patch

    environment_class = type(os.environ)
    set_variable = environment_class.__setitem__
    delete_variable = environment_class.__delitem__

    def set_unless_fixed(environment: Any, name: str, value: str) -> None:
        set_variable(environment, name, variables.get(name, value) if is_importing() else value)

    def delete_unless_fixed(environment: Any, name: str) -> None:
        delete_variable(environment, name)
        if is_importing() and name in variables:
            os.putenv(name, variables[name])  # The name must leave the mapping, or its `clear` would never end.

    Patch.DEVICES.replace(environment_class, "__setitem__", set_unless_fixed)
    Patch.DEVICES.replace(environment_class, "__delitem__", delete_unless_fixed)


def main(descriptor: int) -> None:
    """Runs the child process until the agent closes the socket."""
    import asyncio
    import signal

    from taskquorum.common.greenlets import keep_loops_apart
    from taskquorum.common.process import end_with_parent

    keep_loops_apart()
    end_with_parent(signal.SIGKILL)
    # systemd and Ray send SIGTERM to all processes of a service, but only the agent knows when the grace period ends. Unlike
    # SIG_IGN, a handler is not passed on to the programs that the function starts.
    signal.signal(signal.SIGTERM, lambda *_: None)
    os.register_at_fork(after_in_child=lambda: signal.signal(signal.SIGTERM, signal.SIG_DFL))
    asyncio.run(_serve(socket.socket(fileno=descriptor)))


async def _serve(connection: socket.socket) -> None:
    import asyncio
    import pickle

    from taskquorum.agent.isolation.parent import FRAME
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
    except asyncio.IncompleteReadError, ConnectionError:
        os._exit(1)  # The agent has exited, so its attempts are over.


class _Child:
    """Runs an agent's task functions in the child process. Each message from the agent calls the method with the same name."""

    def __init__(self, writer: Any, config: Any, preparation: dict[str, Any], clock: int, log_level: int) -> None:
        import asyncio
        import mmap

        from taskquorum.agent.attempt.requests import AgentRequests
        from taskquorum.agent.devices import CUDA_VARIABLE
        from taskquorum.agent.isolation.output import ChildOutput
        from taskquorum.agent.isolation.parent import UNTIL
        from taskquorum.agent.runner.task_factory import guard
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
        self._shared = shared
        self._publishing: asyncio.Task[None] | None = None
        self._loop = asyncio.get_running_loop()
        self._lease = SharedLease()
        self._link = Link(config.servers, credentials=Credentials(config.token, config.ca))
        self._output = ChildOutput(writer, self._send)
        self._requests = AgentRequests(self._link, config.id, self._output.emit, keeps_steps=False)
        self._preparation: dict[str, Any] | None = preparation
        self._functions: dict[bytes, Any] = {}
        """Maps the pickled bytes that the agent sends to the imported task function and its `TypeDefaults`."""
        self._executors: dict[tuple[str, bytes], Executor] = {}
        """Executors keyed by task type and pickled function."""
        self._executor: Executor | None = None
        self._reports: dict[int, Report] = {}
        self._attempt: Attempt | None = None
        self._log_level = log_level
        self._strict_replay: bool | None = config.strict_replay
        self._apply_settings = config.apply_to
        self._fixed_variables = {CUDA_VARIABLE: os.environ[CUDA_VARIABLE]} if config.set_cuda_visible_devices else {}
        """The variables that are restored for each attempt, because an earlier task may change them."""
        if self._fixed_variables:
            _fix_during_imports(self._fixed_variables)
        guard(self._loop)

    def load(self, function: bytes) -> None:
        from taskquorum.agent.runner.outcome import ended_by

        try:
            self._functions[function] = self._unpickle(function)
        except BaseException as error:  # noqa: BLE001 — importing runs the user's code.
            ended = ended_by(error)
            self._send({"ended": ended.wire, "trace": ended.trace})
        else:
            self._send({"loaded": True})

    def _unpickle(self, pickled: bytes) -> Any:
        """Unpickles the task function and its defaults, importing the user's program first if necessary."""
        import logging
        import pickle
        from multiprocessing import spawn

        from taskquorum.agent.runner.agent_logs import show_warnings
        from taskquorum.common.logs import TextLines

        with importing():
            if self._preparation is not None:
                spawn.prepare(self._preparation)
                self._preparation = None
            loaded = pickle.loads(pickled)
        if not self._functions:
            # Configure logging only after the import, because the program may configure it itself.
            handler = logging.StreamHandler()
            handler.setFormatter(TextLines())
            logging.basicConfig(level=self._log_level, handlers=[handler])
            show_warnings()
        return loaded

    def run(
        self,
        function: bytes,
        assignment: dict[str, Any],
        inputs: dict[str, Any],
        has_free_slot: bool,
        machine_version: int,
        announced: list[int],
        is_over_budget: bool,
    ) -> None:
        from taskquorum.agent.attempt.outbox import OutboxItem
        from taskquorum.agent.context import Context
        from taskquorum.agent.runner.executor import Executor, TaskType
        from taskquorum.agent.runner.running_attempt import Attempt

        self._requests.has_free_slot = lambda: has_free_slot
        self._requests.machine_version = machine_version
        context = Context(assignment, inputs, self._lease, self._wake, self._requests, self._strict_replay)
        self._apply_settings(context)
        key = context._state.key
        context._state.times_out_at = assignment["times_out_at"]
        assignment = {name: value for name, value in assignment.items() if name not in ("inputs", "run_ms")}
        attempt = Attempt(key, assignment, context, OutboxItem(key, context._state.progress), self._loop.time())
        self._attempt = attempt
        self._output.begin(key)
        self._publish_effects()
        kind = (context.task_type, function)
        if kind not in self._executors:
            loaded, defaults = self._functions[function]
            types = {context.task_type: TaskType(loaded, defaults=defaults)}
            self._executors[kind] = Executor(types, self._link, self._never, self._on_end, keeps_functions=False)
        os.environ.update(self._fixed_variables)
        self._executor = self._executors[kind]
        self._executor.start(attempt)
        for last_number in announced:
            self.announce(last_number)
        if is_over_budget:
            self.note_over_budget()

    async def _never(self, attempt: Attempt, untimed: object) -> Ended:
        raise AssertionError(
            "internal error: an isolated process tried to start another isolated process. Please report this bug."
        )

    def use_cluster(self, cluster_id: str) -> None:
        self._link.pin.cluster_id = cluster_id

    def announce(self, last_number: int) -> None:
        if self._attempt is not None:
            self._attempt.context._state.announce(last_number)

    def note_over_budget(self) -> None:
        if self._attempt is not None:
            self._attempt.context._state.is_over_budget = True

    def stop(self, stop: str) -> None:
        from taskquorum.agent.runner.outcome import Stop

        attempt = self._attempt
        why = Stop(stop)
        if attempt is None:
            return
        if why is not Stop.CANCEL:
            attempt.context._state.lose(why.value)
        if self._executor is not None:
            self._executor.interrupt(attempt, why)

    def saved(self, number: int, error: str | None) -> None:
        from taskquorum.agent.exceptions import LeaseLost

        self._reports.pop(number).settle(None if error is None else LeaseLost(error))

    def _wake(self) -> None:
        """Schedules the pending report to be sent. Thread-safe."""
        self._loop.call_soon_threadsafe(self._send_report)

    def _send_report(self) -> None:
        """Sends the function's pending progress, log lines and checkpoint to the agent."""
        report = None if self._attempt is None else self._attempt.context._state.progress.take()
        if report is None:
            return
        fields: dict[str, Any] = {
            "progress": report.progress,
            "message": report.message,
            "log": report.log,
            "dropped": report.dropped,
        }
        saves = report.checkpoint is not None
        fields["reads"] = report.reads or {}
        if report.waiting:
            self._reports[report.sequence] = report
        self._send({"report": report.sequence, "saves": saves, "waits": bool(report.waiting), **fields}, report.checkpoint or b"")

    def _send(self, fields: dict[str, Any], value: bytes = b"") -> None:
        from taskquorum.agent.isolation.parent import FRAME
        from taskquorum.common.json_values import encode

        frame = encode(fields, "report") + b"\n" + value
        self._writer.write(FRAME.pack(len(frame)) + frame)

    def _on_end(self, attempt: Attempt, ended: Ended) -> None:
        self._send_report()
        self._output.end()
        state = attempt.context._state
        self._attempt = None
        accounts: dict[str, Any] = {"status": "completed"}
        state.account(accounts)
        fields = {"cost": accounts.get("cost", {}), "reads": accounts.get("read_revisions", {}), "trace": ended.trace}
        # `forget_steps` saves its checkpoint directly on the servers, bypassing the agent. The flag stops the agent from
        # overwriting it with an older checkpoint.
        fields["checkpoint_is_saved"] = state.checkpoints.saved is not None and not state.progress.has_saved
        fields |= {"ended": ended.wire, "is_lost": ended.is_lost, "question": ended.question}
        fields["session"] = ended.session and ended.session.decode()
        # The agent may kill this process as soon as it has the outcome, so the effects are published first.
        self._publish_effects()
        self._loop.call_soon(self._send, fields, ended.result or b"")

    def _publish_effects(self) -> None:
        """Copies the labels of running effect threads to the shared memory, from the loop's next iteration until it is idle."""
        import asyncio
        import contextvars

        from taskquorum.agent.isolation.parent import EFFECTS, EFFECTS_POLL_S, UNTIL
        from taskquorum.agent.replay import effect_threads

        async def publish() -> None:
            while True:
                running = await effect_threads.outlast_agent(self._requests.agent_id, 0)
                # `pack_into` clears its target first, which the agent could read as an empty list.
                self._shared[UNTIL.size : UNTIL.size + EFFECTS.size] = EFFECTS.pack("\n".join(running).encode())
                if not running and self._attempt is None:
                    return
                await asyncio.sleep(EFFECTS_POLL_S)

        if self._publishing is not None:
            self._publishing.cancel()
        self._publishing = asyncio.Task(publish(), loop=self._loop, context=contextvars.Context())
