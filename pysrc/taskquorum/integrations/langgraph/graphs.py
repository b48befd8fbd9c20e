"""Runs a graph inside a task, continuing from its last checkpoint and resuming its interrupts with a person's answers."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import AsyncIterator, Iterator
from typing import Any, Final, cast

from langchain_core.messages import BaseMessage
from langchain_core.runnables import RunnableConfig
from langchain_core.runnables.config import ensure_config
from langgraph.checkpoint.base import BaseCheckpointSaver
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.pregel import Pregel
from langgraph.store.memory import InMemoryStore
from langgraph.types import Command

from taskquorum import Context, TaskFailed, current, current_or_none
from taskquorum.agent.for_adapters import before_graph, caution, digest_of
from taskquorum.integrations.langgraph.checkpointer import (
    Run,
    TaskCheckpointer,
    blocking_context,
    new_run_id,
    open_store,
    open_store_sync,
    running,
)
from taskquorum.integrations.langgraph.places import Places, observer
from taskquorum.integrations.langgraph.questions import ask_all, ask_all_sync
from taskquorum.integrations.langgraph.scratchpads import save_answers, separate_steps

_INTERRUPT: Final = "__interrupt__"
_END: Final = object()


def durable[G: Pregel[Any, Any, Any, Any]](graph: G) -> G:
    """Returns a copy of a graph that stores its checkpoints in the current task, and turns its interrupts into questions.

    When the task resumes, a call of the graph continues from its last checkpoint. Outside a task, the copy works like the
    original, with the original's checkpointer.

    Args:
        graph: A compiled graph, an `entrypoint` function, or an agent from `create_agent`.

    Returns:
        The copy, which has all methods of the original.

    Raises:
        TypeError: `graph` has not been compiled.
    """
    if not isinstance(cast(object, graph), Pregel):
        raise TypeError(f"durable takes a compiled graph, got {type(graph).__name__}. Write durable(builder.compile()).")
    result: G = object.__new__(type(graph) if isinstance(graph, _Durable) else _durable_class(type(graph)))
    vars(result).update(vars(graph))
    return result


def is_durable(graph: object) -> bool:
    return isinstance(graph, _Durable)


class _Durable:
    """Overrides the two methods through which every call of a graph goes. It is mixed into the graph's class."""

    @property
    def checkpointer(self) -> Any:
        own = vars(self)["checkpointer"]
        if isinstance(own, bool) or current_or_none() is None:
            return own
        return TaskCheckpointer(serde=own.serde if isinstance(own, BaseCheckpointSaver) else None)

    @checkpointer.setter
    def checkpointer(self, value: Any) -> None:
        vars(self)["checkpointer"] = value

    def stream(self, input: Any, config: RunnableConfig | None = None, **options: Any) -> Iterator[Any]:
        graph = cast(Any, super())
        if not _is_root_in_task(config):
            yield from graph.stream(input, config, **options)
            return
        ctx = blocking_context()
        store = open_store_sync()
        _check_supported(self, options)
        before_graph(ctx)
        call = _Call(ctx, Run(ctx.step("graph", new_run_id, _identity(input)), store), self, config, options.get("context"))
        is_resumed = store.has_checkpoint(call.run.id)
        while True:
            if is_resumed:
                with call.inside():
                    interrupts = graph.get_state(call.newest).interrupts
                    input = call.resume(ask_all_sync(ctx, interrupts)) if interrupts else None
                cast(Any, store.log).rewind(call.place)
            chunks = graph.stream(input, call.newest if is_resumed else call.first, **options | {"durability": "sync"})
            try:
                while True:
                    with call.inside():
                        chunk = next(chunks, _END)
                    if chunk is _END:
                        break
                    if not _shows_interrupt(chunk, options):
                        yield chunk
            finally:
                with call.inside():
                    chunks.close()
            with call.inside():
                if not graph.get_state(call.newest).interrupts:
                    return
            is_resumed = True

    async def astream(self, input: Any, config: RunnableConfig | None = None, **options: Any) -> AsyncIterator[Any]:
        graph = cast(Any, super())
        if not _is_root_in_task(config):
            async with contextlib.aclosing(graph.astream(input, config, **options)) as chunks:
                async for chunk in chunks:
                    yield chunk
            return
        ctx = current()
        store = await open_store()
        _check_supported(self, options)
        before_graph(ctx)
        call = _Call(ctx, Run(await ctx.step("graph", new_run_id, _identity(input)), store), self, config, options.get("context"))
        is_resumed = store.has_checkpoint(call.run.id)
        while True:
            if is_resumed:
                with call.inside():
                    interrupts = (await graph.aget_state(call.newest)).interrupts
                    input = call.resume(await ask_all(ctx, interrupts)) if interrupts else None
                await store.log.rewind(call.place)
            chunks = graph.astream(input, call.newest if is_resumed else call.first, **options | {"durability": "sync"})
            try:
                while True:
                    with call.inside():
                        chunk = await anext(chunks, _END)
                    if chunk is _END:
                        break
                    if not _shows_interrupt(chunk, options):
                        yield chunk
            finally:
                with call.inside():
                    await chunks.aclose()
            with call.inside():
                if not (await graph.aget_state(call.newest)).interrupts:
                    return
            is_resumed = True


class _Call:
    """One call of a graph in a task. Creating it restores the checkpoints that earlier attempts saved for the call.

    Attributes:
        first: The caller's config. A call without a thread gets a thread of its own.
        newest: The config that continues from the thread's newest checkpoint.
        place: Returns the name of the current execution of a node.
    """

    def __init__(self, ctx: Context, run: Run, graph: Any, config: RunnableConfig | None, context: Any) -> None:
        self._ctx = ctx
        self.run = run
        thread = (graph.config or {}).get("configurable", {}).get("thread_id", run.id)
        named = {"thread_id": thread, **(config or {}).get("configurable", {})}
        run.store.reach(run.id, named["thread_id"])
        if named["thread_id"] != run.id:
            _check_own_threads(ctx, vars(graph)["checkpointer"], named["thread_id"])
        if (recorded := run.store.name_of(named["thread_id"])) != str(named["thread_id"]):
            named["thread_id"] = recorded
        self.first: RunnableConfig = {**(config or {}), "configurable": named}
        self.newest: RunnableConfig = {**self.first, "configurable": {k: v for k, v in named.items() if k != "checkpoint_id"}}
        self.place = Places(run.id, functools.partial(separate_steps, ctx, run))
        values = {
            "context": context,
            "config": [one for one in named.values() if type(one) in (list, dict, set)],
            "InMemoryStore": graph.store if isinstance(graph.store, InMemoryStore) else None,
        }
        self._values = {name: (one, digest_of(ctx, one)) for name, one in values.items()}
        self._checked_after: object = None

    def resume(self, answers: dict[str, Any]) -> Command[Any]:
        """Returns the input that continues the graph with these answers, which are given by the ids of their interrupts."""
        save_answers(self.run, answers)
        return Command(resume=answers)

    @contextlib.contextmanager
    def inside(self) -> Iterator[None]:
        """Sets the context variables that the graph needs, for the duration of a `with` block.

        Do not `yield` inside the block, because the caller's code would then run with these variables set.
        """
        outer = running.get()
        outer_place = observer.get()
        running.set(self.run)
        observer.set(self.place)
        try:
            with self.run.store.log.skippable(self.place), self._ctx.enforce_budget():
                yield
        finally:
            running.set(outer)
            observer.set(outer_place)
            self._check_values()

    def _check_values(self) -> None:
        """Warns if a node has changed something that the checkpoints do not hold."""
        if (change := self.run.store.reach(self.run.id)) is self._checked_after:
            return
        self._checked_after = change
        for name, (value, digest) in list(self._values.items()):
            if digest_of(self._ctx, value) != digest:
                del self._values[name]
                self._ctx.warn_of_lost_state(
                    f"a node or tool has changed the graph's {name}. A resumed graph skips finished nodes, so that change is "
                    "lost. Keep the value in the graph's state or in a database."
                )


@functools.cache
def _durable_class(kind: type) -> type[Any]:
    return type(kind.__name__, (_Durable, kind), {})


def _is_root_in_task(config: RunnableConfig | None) -> bool:
    """Returns False outside a task, and for a subgraph, whose checkpoints and interrupts belong to its parent."""
    return current_or_none() is not None and "langgraph_node" not in ensure_config(config)["metadata"]


def _identity(value: Any) -> Any:
    """Returns a graph's input without message ids, so that a replay can compare it with the recorded input.

    The ids differ between attempts, because LangGraph writes random ids into the caller's message objects.
    """
    if isinstance(value, BaseMessage):
        return value.type, value.content
    if isinstance(value, dict):
        return {key: _identity(item) for key, item in value.items()}
    return [_identity(item) for item in value] if isinstance(value, list | tuple) else value


def _check_own_threads(ctx: Context, own: object, thread: Any) -> None:
    """Warns if the caller may expect to continue a thread of the checkpointer that the graph was compiled with."""
    if any(own.storage.get(thread, {}).values()) if isinstance(own, InMemorySaver) else isinstance(own, BaseCheckpointSaver):
        caution(
            ctx,
            "change_lost",
            f"inside a task, the graph neither reads nor writes the threads of its {type(own).__name__}. Pass the earlier "
            "messages as the graph's input, and leave out thread_id or the checkpointer.",
        )


def _check_supported(graph: Any, options: dict[str, Any]) -> None:
    """Rejects a graph that uses `interrupt_before` or `interrupt_after`.

    Checkpoints do not record these breakpoints, so a resumed task would run past them without stopping.
    """
    graphs = [graph, *(subgraph for _, subgraph in graph.get_subgraphs(recurse=True))]
    for kind in ("interrupt_before", "interrupt_after"):
        if nodes := options.get(kind) or next(filter(None, (getattr(one, f"{kind}_nodes", None) for one in graphs)), None):
            raise TaskFailed(
                "static_interrupt",
                f"{kind}={nodes!r} cannot be used inside a task. Call interrupt() in the node instead, which asks a question.",
                retryable=False,
            )


def _shows_interrupt(chunk: Any, options: dict[str, Any]) -> bool:
    """Returns whether a stream chunk reports an interrupt.

    Such chunks are hidden from the caller, because the task asks a person and then resumes the graph by itself.
    """
    if options.get("version") == "v2":
        return bool(chunk.get("interrupts")) or (isinstance(chunk["data"], dict) and _INTERRUPT in chunk["data"])
    payload = chunk[-1] if isinstance(chunk, tuple) and chunk else chunk
    return isinstance(payload, dict) and _INTERRUPT in payload
