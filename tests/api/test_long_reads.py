"""Tests that long reads run off the event loop, and that suggesting a task type takes a bounded amount of work."""

import threading
from difflib import get_close_matches
from typing import Any

import pytest

from taskquorum_server._native import LongRead, PanicException
from taskquorum_server.features.tasks import known_types
from taskquorum_server.features.tasks.known_types import COMPARISONS_MAX, NEIGHBOURS, TaskTypes

from .fake import Api

TASK = "/tasks/distributed/0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506"


@pytest.mark.parametrize("is_long", [False, True])
async def test_a_panic_in_a_read_is_a_500(api: Api, monkeypatch: pytest.MonkeyPatch, is_long: bool) -> None:
    loop_thread, threads = threading.current_thread(), []

    def task(*_: object) -> None:
        threads.append(threading.current_thread())
        raise LongRead if is_long and threads[-1] is loop_thread else PanicException("out of memory")

    monkeypatch.setattr(api.native, "task", task)
    assert (await api.call("GET", TASK)).status == 500
    assert [thread is loop_thread for thread in threads] == [True, False][: 1 + is_long]


def test_suggestions_take_bounded_work_however_many_types_there_are(monkeypatch: pytest.MonkeyPatch) -> None:
    compared: list[int] = []

    def counting(word: str, candidates: Any, count: int) -> list[str]:
        compared.append(len(candidates))
        return get_close_matches(word, candidates, count)

    monkeypatch.setattr(known_types, "get_close_matches", counting)
    names = [*(f"job_{number}_step" for number in range(5_000)), "summarise_document"]
    types = TaskTypes(names)
    assert {types.hint("summarize_document") for _ in range(1_000)} == {"did you mean 'summarise_document'?"}
    assert len(compared) == 1
    assert types.hint("aummarise_document") == "did you mean 'summarise_document'?"
    assert [types.hint(f"other_{number}") for number in range(1_000)][-1].startswith(
        "start an agent for it, or use one of job_0_step, "
    )
    assert sum(compared) <= COMPARISONS_MAX + 4 * NEIGHBOURS
