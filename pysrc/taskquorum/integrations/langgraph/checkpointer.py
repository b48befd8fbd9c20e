"""Implements LangGraph's checkpointer interface on the store of the current task."""

from __future__ import annotations

import uuid
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextvars import ContextVar
from functools import partial
from typing import Any, NamedTuple, cast

from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import (
    WRITES_IDX_MAP,
    BaseCheckpointSaver,
    ChannelVersions,
    Checkpoint,
    CheckpointMetadata,
    CheckpointTuple,
    get_checkpoint_id,
    get_checkpoint_metadata,
)
from langgraph.checkpoint.serde.base import SerializerProtocol

from taskquorum import SyncContext, current
from taskquorum.agent.for_adapters import bookkeeping
from taskquorum.integrations.langgraph.store import LOG, Address, Change, Saved, Store


class Run(NamedTuple):
    """One invocation of a graph. The id is recorded as the result of a step, so the invocation gets the same id in a replay."""

    id: str
    store: Store


running: ContextVar[Run | None] = ContextVar("taskquorum_graph_run", default=None)


class TaskCheckpointer(BaseCheckpointSaver[int]):
    """The checkpointer that a graph from `durable` uses inside a task. It keeps the checkpoints in the task's journal.

    Only the task's current attempt can write checkpoints, and they are deleted together with the task. LangGraph threads are not
    shared between tasks. Deleting or pruning checkpoints hides them, but does not free their space before the task is deleted.

    Do not pass this class to `compile`. Wrap the graph with `durable` instead. Otherwise a resumed task would give the graph its
    input a second time instead of continuing from the last checkpoint.
    """

    def __init__(self, *, serde: SerializerProtocol | None = None) -> None:
        super().__init__(serde=serde)
        # Look up the current run now. LangGraph later saves writes from callbacks of futures, where the task's context variables
        # are not available.
        self._run = running.get()

    def get_tuple(self, config: RunnableConfig) -> CheckpointTuple | None:
        """Returns the checkpoint that the config names, or the newest one of its thread."""
        return self._get(self._store_sync(), config)

    async def aget_tuple(self, config: RunnableConfig) -> CheckpointTuple | None:
        """Works like `get_tuple` in an async function."""
        return self._get(await self._store(), config)

    def list(
        self,
        config: RunnableConfig | None,
        *,
        filter: dict[str, Any] | None = None,
        before: RunnableConfig | None = None,
        limit: int | None = None,
    ) -> Iterator[CheckpointTuple]:
        """Yields the matching checkpoints of the task, newest first."""
        yield from self._list(self._store_sync(), config, filter or {}, before, limit)

    async def alist(
        self,
        config: RunnableConfig | None,
        *,
        filter: dict[str, Any] | None = None,
        before: RunnableConfig | None = None,
        limit: int | None = None,
    ) -> AsyncIterator[CheckpointTuple]:
        """Works like `list` in an async function."""
        for found in self._list(await self._store(), config, filter or {}, before, limit):
            yield found

    def put(
        self, config: RunnableConfig, checkpoint: Checkpoint, metadata: CheckpointMetadata, new_versions: ChannelVersions
    ) -> RunnableConfig:
        """Saves a checkpoint, and returns the config that names it."""
        return _config(*self._change_sync(partial(self._put, config, checkpoint, metadata, new_versions), config)["at"])

    async def aput(
        self, config: RunnableConfig, checkpoint: Checkpoint, metadata: CheckpointMetadata, new_versions: ChannelVersions
    ) -> RunnableConfig:
        """Works like `put` in an async function."""
        return _config(*(await self._change(partial(self._put, config, checkpoint, metadata, new_versions), config))["at"])

    def put_writes(self, config: RunnableConfig, writes: Sequence[tuple[str, Any]], task_id: str, task_path: str = "") -> None:
        """Saves a graph node's output, so that the node does not run again if the task stops before the next checkpoint."""
        self._change_sync(partial(self._write, config, writes, task_id, task_path), config)

    async def aput_writes(
        self, config: RunnableConfig, writes: Sequence[tuple[str, Any]], task_id: str, task_path: str = ""
    ) -> None:
        """Works like `put_writes` in an async function."""
        await self._change(partial(self._write, config, writes, task_id, task_path), config)

    def delete_thread(self, thread_id: str) -> None:
        """Deletes all checkpoints of a thread."""
        self.prune([thread_id], strategy="delete")

    async def adelete_thread(self, thread_id: str) -> None:
        """Works like `delete_thread` in an async function."""
        await self.aprune([thread_id], strategy="delete")

    def delete_for_runs(self, run_ids: Sequence[str]) -> None:
        """Deletes the checkpoints that have one of these values as `run_id` in their metadata."""
        self._change_sync(partial(self._delete_runs, run_ids))

    async def adelete_for_runs(self, run_ids: Sequence[str]) -> None:
        """Works like `delete_for_runs` in an async function."""
        await self._change(partial(self._delete_runs, run_ids))

    def copy_thread(self, source_thread_id: str, target_thread_id: str) -> None:
        """Copies all checkpoints of a thread to another thread of the task."""
        self._change_sync(partial(_copy, source_thread_id, target_thread_id))

    async def acopy_thread(self, source_thread_id: str, target_thread_id: str) -> None:
        """Works like `copy_thread` in an async function."""
        await self._change(partial(_copy, source_thread_id, target_thread_id))

    def prune(self, thread_ids: Sequence[str], *, strategy: str = "keep_latest") -> None:
        """Deletes the older checkpoints of these threads, or all of them if `strategy` is `"delete"`."""
        self._change_sync(partial(self._prune, thread_ids, strategy))

    async def aprune(self, thread_ids: Sequence[str], *, strategy: str = "keep_latest") -> None:
        """Works like `prune` in an async function."""
        await self._change(partial(self._prune, thread_ids, strategy))

    # ---- reading --------------------------------------------------------------------------------

    async def _store(self) -> Store:
        return self._run.store if self._run else await open_store()

    def _store_sync(self) -> Store:
        return self._run.store if self._run else open_store_sync()

    def _get(self, store: Store, config: RunnableConfig) -> CheckpointTuple | None:
        name, space = _thread_of(store, config)
        with store.lock:
            if not (identity := get_checkpoint_id(config)):
                return next((self._load(store, at, saved) for at, saved in store.newest_first(name, space)), None)
            saved = store.threads[name].checkpoints.get((space, identity)) if name in store.threads else None
            return None if saved is None else self._load(store, (name, space, identity), saved)

    def _list(
        self,
        store: Store,
        config: RunnableConfig | None,
        wanted: dict[str, Any],
        before: RunnableConfig | None,
        limit: int | None,
    ) -> Iterator[CheckpointTuple]:
        named = (config or {}).get("configurable", {})
        with store.lock:
            found = [
                *store.newest_first(
                    store.name_of(named["thread_id"]) if "thread_id" in named else None, named.get("checkpoint_ns")
                )
            ]
        if before and (end := get_checkpoint_id(before)):
            index = next((index for index, (at, _) in enumerate(found) if at[2] == end), None)
            found = [one for one in found if one[0][2] < end] if index is None else found[index + 1 :]
        if named.get("checkpoint_id"):
            found = [one for one in found if one[0][2] == named["checkpoint_id"]]
        for key, value in wanted.items():
            found = [one for one in found if self._metadata(store, one[1]).get(key) == value]
        for at, saved in found if limit is None else found[: max(0, limit)]:
            yield self._load(store, at, saved)

    def _load(self, store: Store, at: Address, saved: Saved) -> CheckpointTuple:
        name, space, identity = at
        get = partial(store.values.get, serde=self.serde)
        with store.lock:
            writes = store.threads[name].writes.get((space, identity), {}) if name in store.threads else {}
            ordered = sorted((path, task, index, channel, value) for (task, index), (path, channel, value) in writes.items())
        return CheckpointTuple(
            _config(*at),
            get(saved.header) | {"channel_values": {channel: get(value) for channel, value in saved.channels.items()}},
            get(saved.metadata),
            None if saved.parent is None else _config(name, space, saved.parent),
            [(task, channel, get(value)) for _, task, _, channel, value in ordered],
        )

    def _metadata(self, store: Store, saved: Saved) -> dict[str, Any]:
        return cast(dict[str, Any], store.values.get(saved.metadata, self.serde))

    # ---- changes --------------------------------------------------------------------------------

    async def _change(self, describe: Callable[[Store], Change], config: RunnableConfig | None = None) -> Change:
        """Applies a change to the checkpoints, and waits until it is saved.

        A change that is made outside a graph invocation gets a recorded id of its own, so that a replay does not make it twice.
        """
        identity, store = self._run or Run(await current().step("graph state", new_run_id), await open_store())
        change = (None if self._run else store.reach(identity, _given_thread(config))) or store.change(identity, describe)
        await store.log.save()
        return change

    def _change_sync(self, describe: Callable[[Store], Change], config: RunnableConfig | None = None) -> Change:
        identity, store = self._run or Run(blocking_context().step("graph state", new_run_id), open_store_sync())
        change = (None if self._run else store.reach(identity, _given_thread(config))) or store.change(identity, describe)
        cast(Any, store.log).save()
        return change

    def _put(
        self, config: RunnableConfig, checkpoint: Checkpoint, metadata: CheckpointMetadata, changed: ChannelVersions, store: Store
    ) -> Change:
        (name, space), parent, values = _thread_of(store, config), get_checkpoint_id(config), store.values
        earlier = store.threads[name].checkpoints.get((space, parent or "")) if name in store.threads else None
        kept = {} if earlier is None else {key: value for key, value in earlier.channels.items() if key not in changed}
        channels = [[key, kept.get(key) or values.add(value, self.serde)] for key, value in checkpoint["channel_values"].items()]
        return {
            "do": "put",
            "at": [name, space, checkpoint["id"]],
            "parent": parent,
            "header": values.add_whole({key: value for key, value in checkpoint.items() if key != "channel_values"}, self.serde),
            "metadata": values.add_whole(get_checkpoint_metadata(config, metadata), self.serde),
            "channels": channels,
        }

    def _write(self, config: RunnableConfig, writes: Sequence[tuple[str, Any]], task: str, path: str, store: Store) -> Change:
        stored = [
            [WRITES_IDX_MAP.get(channel, index), channel, store.values.add(value, self.serde)]
            for index, (channel, value) in enumerate(writes)
        ]
        return {
            "do": "write",
            "at": [*_thread_of(store, config), get_checkpoint_id(config)],
            "task": task,
            "path": path,
            "writes": stored,
        }

    def _delete_runs(self, run_ids: Sequence[str], store: Store) -> Change:
        found = [[*at] for at, saved in store.newest_first(None, None) if self._metadata(store, saved).get("run_id") in run_ids]
        return {"do": "delete", "threads": [], "checkpoints": found}

    def _prune(self, thread_ids: Sequence[str], strategy: str, store: Store) -> Change:
        if strategy == "delete":
            return {"do": "delete", "threads": [*map(store.name_of, thread_ids)], "checkpoints": []}
        if strategy != "keep_latest":
            raise ValueError(f"strategy must be 'keep_latest' or 'delete', got {strategy!r}")
        older = []
        needed: dict[tuple[str, str], str | None] = {}
        for at, saved in (
            one for name in dict.fromkeys(map(store.name_of, thread_ids)) for one in store.newest_first(name, None)
        ):
            if needed.setdefault(at[:2], at[2]) != at[2]:
                older.append([*at])
            elif self._metadata(store, saved).get("counters_since_delta_snapshot"):
                # Keep the parent too, because LangGraph rebuilds a `DeltaChannel` from all checkpoints since its last full
                # snapshot.
                needed[at[:2]] = saved.parent
        return {"do": "delete", "threads": [], "checkpoints": older}


async def open_store() -> Store:
    """Returns the store of the current task."""
    return Store.of(await current().state_log(LOG))


def open_store_sync() -> Store:
    """Works like `open_store` in a plain function."""
    return Store.of(blocking_context().state_log(LOG))


def blocking_context() -> SyncContext:
    """Returns the context of the current task, after checking that the caller may block."""
    if (ctx := current()).is_on_event_loop:
        raise RuntimeError(
            "a blocking method of a graph cannot be called from an async task function, because it would block the agent's event "
            "loop. Use its async form, such as ainvoke or aget_state, or make the task function a plain function."
        )
    return cast(SyncContext, ctx)


@bookkeeping
def new_run_id(*_identity: Any) -> str:
    """Returns a random id for a graph invocation. The arguments are unused here, but a replay compares them to match the step."""
    return uuid.uuid4().hex[:16]


def _thread_of(store: Store, config: RunnableConfig) -> tuple[str, str]:
    return store.name_of(config["configurable"]["thread_id"]), config["configurable"].get("checkpoint_ns") or ""


def _given_thread(config: RunnableConfig | None) -> object:
    return None if config is None else config["configurable"]["thread_id"]


def _copy(source: str, target: str, store: Store) -> Change:
    return {"do": "copy", "source": store.name_of(source), "target": store.name_of(target)}


def _config(thread: str, namespace: str, identity: str) -> RunnableConfig:
    return {"configurable": {"thread_id": thread, "checkpoint_ns": namespace, "checkpoint_id": identity}}
