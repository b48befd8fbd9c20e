"""Gives each step in a LangGraph node its own subgraph checkpoints, `@task` results and answers.

LangGraph identifies all three by counting the calls of a node, in the node's *scratchpad*. A recorded step does not run again and
so does not count, and parallel steps count in any order. Either would give one call the result of another.

LangGraph has no public interface to the scratchpad, so this module uses its private names and checks them on every use.
"""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import itertools
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from hashlib import blake2b
from typing import Any, Final

from langchain_core.runnables import RunnableConfig
from langchain_core.runnables.config import ensure_config, var_child_runnable_config
from langgraph.errors import GraphInterrupt

from taskquorum import Context, TaskFailed
from taskquorum.integrations.langgraph.checkpointer import Run

_SCRATCHPAD: Final = "__pregel_scratchpad"
_SEND: Final = "__pregel_send"
_RESUME: Final = "__resume__"
_FIELDS: Final = ("call_counter", "subgraph_counter", "interrupt_counter", "resume", "get_null_resume")
_OF_TOOL: Final = "7001ca11"
"""The start of the id of a tool's interrupt. LangGraph accepts only ids of 32 hexadecimal digits."""
_ANSWERS: Final = "answers"


def separate_steps(ctx: Context, run: Run) -> None:
    """Replaces the counters of the current node, unless that has been done. Call it before the node starts a step."""
    configurable = ensure_config()["configurable"]
    if (scratchpad := _scratchpad(configurable)) is None:
        return
    # The scratchpad is frozen, but it must be changed in place, because every config of the node refers to it.
    with run.store.lock:
        for name in ("call_counter", "subgraph_counter"):
            if not isinstance(counter := getattr(scratchpad, name), _SavedNumbers):
                table = _digest(configurable["checkpoint_ns"], name)
                object.__setattr__(scratchpad, name, _SavedNumbers(ctx, run, table, counter))
        if not isinstance(scratchpad.interrupt_counter, _Interrupts):
            object.__setattr__(scratchpad, "interrupt_counter", _Interrupts(ctx, scratchpad.interrupt_counter))


@contextlib.contextmanager
def own_interrupts(ctx: Context, run: Run, config: RunnableConfig) -> Iterator[None]:
    """Gives the interrupts of the current step, which calls a tool with `config`, their own ids and answers."""
    shared = config.get("configurable", {})
    if (scratchpad := _scratchpad(shared)) is None:
        yield
        return
    saved = run.store.table(run.id, _ANSWERS)
    answers = list[Any]()
    while (next_id := _OF_TOOL + _digest(shared["checkpoint_ns"], ctx.step_identity, len(answers))) in saved:
        answers.append(copy.deepcopy(saved[next_id]))
    count = itertools.count().__next__
    own = {
        _SCRATCHPAD: dataclasses.replace(
            scratchpad, interrupt_counter=_Interrupts(ctx, count), resume=answers, get_null_resume=lambda _: None
        ),
        # LangGraph would save the tool's answers in place of the node's.
        _SEND: lambda writes: shared[_SEND]([write for write in writes if write[0] != _RESUME]),
    }
    config["configurable"] = shared | own
    around = ensure_config()
    var_child_runnable_config.set({**around, "configurable": around["configurable"] | own})
    try:
        yield
    except GraphInterrupt as error:
        if count() <= len(answers):
            raise  # It comes from a subgraph or a `@task`, which has its own ids.
        interrupt = copy.copy(error.args[0][0])
        interrupt.id = next_id
        raise GraphInterrupt((interrupt,)) from None
    finally:
        config["configurable"] = shared


def save_answers(run: Run, answers: Mapping[str, Any]) -> None:
    """Keeps those answers, given by the ids of their interrupts, that `own_interrupts` will pass to tools."""
    for identity, answer in answers.items():
        if identity.startswith(_OF_TOOL):
            run.store.note(run.id, _ANSWERS, identity, answer)


def interrupt_in_step() -> TaskFailed:
    """Returns the error for an interrupt that a step would record as its outcome, so that the step could never continue."""
    advice = "Ask with ctx.ask instead, or move the interrupt out of the step"
    return TaskFailed(
        "interrupt_in_step", f"interrupt() was called inside a step that is not a tool call. {advice}.", retryable=False
    )


class _SavedNumbers:
    """A counter that saves which step has drawn each number, and gives a step the same numbers whenever the node runs again.

    The numbers are those that LangGraph would have used, because a subgraph with `checkpointer=True` finds its memory by them.
    """

    def __init__(self, ctx: Context, run: Run, table: str, count: Callable[[], int]) -> None:
        self._ctx = ctx
        self._run = run
        self._table = table
        self._count = count
        self._drawn: Counter[str | None] = Counter()
        self._taken = set(run.store.table(run.id, table).values())

    def __call__(self) -> int:
        step, (run, store) = self._ctx.step_identity, self._run
        with store.lock:
            key = _digest(step, self._drawn[step])
            self._drawn[step] += 1
            if key not in store.table(run, self._table):
                store.note(run, self._table, key, next(one for one in iter(self._count, None) if one not in self._taken))
            return int(store.table(run, self._table)[key])


class _Interrupts:
    """Counts the interrupts of a node or a tool call, and rejects those of the steps inside it."""

    def __init__(self, ctx: Context, count: Callable[[], int]) -> None:
        self._ctx = ctx
        self._count = count
        self._step = ctx.step_identity

    def __call__(self) -> int:
        if self._ctx.step_identity != self._step:
            raise interrupt_in_step()
        return self._count()


def _scratchpad(configurable: Mapping[str, Any]) -> Any:
    """Returns the scratchpad of the node that a config belongs to, or None outside a node."""
    if not configurable.get("checkpoint_ns") or "checkpoint_map" not in configurable:
        return None
    scratchpad = configurable.get(_SCRATCHPAD)
    if _SEND not in configurable or not all(hasattr(scratchpad, name) for name in _FIELDS):
        reason = "this version of LangGraph numbers the calls of a node in an unknown way, so their results could be swapped"
        raise TaskFailed("langgraph_unsupported", f"{reason}. Upgrade taskquorum, or install LangGraph 1.3.")
    return scratchpad


def _digest(*parts: str | int | None) -> str:
    return blake2b(ascii(parts).encode(), digest_size=12).hexdigest()
