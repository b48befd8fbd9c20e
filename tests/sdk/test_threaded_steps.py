"""Replay of waits inside steps that a task function starts from its own threads."""

import contextvars
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from taskquorum import Task
from taskquorum.testing import InputRequired, TaskEnvironment


def test_a_thread_that_is_late_does_not_count_as_a_diverged_replay():
    """In the second attempt, the task suspends for the question before the other thread has started its step."""

    def work(ctx, data):
        has_asked = threading.Event()

        def approve():
            try:
                return ctx.step("approve", lambda: ctx.ask("Go?", schema={}), key="call-1")
            finally:
                has_asked.set()

        def research():
            if ctx.attempt == 2:
                assert has_asked.wait(60)
            return ctx.step("research", lambda: ctx.call(Task("research")), key="call-2")

        with ThreadPoolExecutor(2) as pool:
            tools = [pool.submit(contextvars.copy_context().run, tool) for tool in (research, approve)]
            return [tool.result() for tool in tools]

    task = TaskEnvironment(strict_replay=True, children={"research": "found"})
    with pytest.raises(InputRequired):
        task.run(work, None)
    task.answer("yes")
    assert task.run(work, None) == ["found", "yes"]
