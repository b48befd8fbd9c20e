"""Names each execution of a node, so that its steps are not confused with those of the node's other executions."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from itertools import accumulate
from typing import Any

from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.runnables.config import ensure_config
from langchain_core.tracers.context import register_configure_hook


class Places(BaseCallbackHandler):
    """Gives each execution of a graph node a name that is the same in every attempt.

    In `tools@4.1`, `tools` is the node, 4 is the number of LangGraph's superstep (round of execution), and 1 is the node's
    position in that round. LangGraph's own ids are not used, because they change if an attempt stops before its newest checkpoint
    is saved.
    """

    run_inline = True

    def __init__(self, run: str, before_call: Callable[[], None]) -> None:
        """`before_call` runs whenever the graph makes a durable call, in the node that makes it."""
        self._run = run
        self._before_call = before_call
        self._names: dict[str, str] = {}

    def __call__(self) -> str:
        """Returns the name of the node that the caller runs in, preceded by the nodes that contain it."""
        self._before_call()
        namespace = ensure_config()["metadata"].get("langgraph_checkpoint_ns")
        parts = namespace.split("|") if namespace else []
        prefixes = accumulate(parts, "{}|{}".format)
        return "/".join([self._run, *(self._names.get(prefix, part) for prefix, part in zip(prefixes, parts, strict=True))])

    def on_chain_start(self, *_: Any, metadata: dict[str, Any] | None = None, **__: Any) -> None:
        if metadata and (namespace := metadata.get("langgraph_checkpoint_ns")) and namespace not in self._names:
            numbers = [metadata["langgraph_step"], *_indexes(metadata["langgraph_path"])]
            self._names[namespace] = f"{metadata['langgraph_node']}@{'.'.join(map(str, numbers))}"


def _indexes(path: Any) -> list[int]:
    """Returns the integers in a node's LangGraph path. They distinguish nodes that run in parallel, such as `Send` targets."""
    if isinstance(path, tuple | list):
        return [index for part in path for index in _indexes(part)]
    return [path] if type(path) is int else []


observer: ContextVar[Places | None] = ContextVar("taskquorum_graph_places", default=None)
"""The current `Places` callback handler.

LangChain adds the handler in this variable to every run, so the callbacks in the caller's config need not be changed.
"""
register_configure_hook(observer, inheritable=True)
