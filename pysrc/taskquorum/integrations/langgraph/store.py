"""Holds the checkpoints of one task in memory, and describes every change as a record of the task's state log."""

from __future__ import annotations

import threading
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from taskquorum import StateLog, TaskFailed
from taskquorum.integrations.langgraph.values import Reference, Values

LOG: Final = "langgraph"
VERSION: Final = 1
"""The version of the format of the records."""

Change = dict[str, Any]
"""A change to the checkpoints, as JSON. The field `do` names the operation. See `Store._apply` for the other fields."""
Address = tuple[str, str, str]
"""The thread, the namespace and the id of a checkpoint."""


@dataclass(slots=True)
class Saved:
    """A stored checkpoint. It holds references to its values, which are kept in the `Values` table."""

    parent: str | None
    header: Reference
    metadata: Reference
    channels: dict[str, Reference]


@dataclass(slots=True)
class Thread:
    """The checkpoints and writes of one thread, by namespace and checkpoint id.

    Checkpoints are kept in the order in which they were written. Their ids come from the clocks of different agents, so the
    highest id is not always the newest.
    """

    checkpoints: dict[tuple[str, str], Saved] = field(default_factory=dict)
    writes: dict[tuple[str, str], dict[tuple[str, int], tuple[str, str, Reference]]] = field(default_factory=dict)


class Store:
    """The LangGraph checkpoints that one execution of a task function can see. Hold `lock` to read them.

    Every change belongs to a *run*, which is one invocation of a graph or one direct update of its state. In a replay, the saved
    changes of a run are applied only when the function reaches that run again. Otherwise the function would see state that a
    later invocation wrote.
    """

    def __init__(self, log: StateLog) -> None:
        self.log = log
        self.lock = threading.RLock()
        self.values = Values()
        self.threads: dict[str, Thread] = {}
        self._unreached: defaultdict[str, list[Change]] = defaultdict(list)
        self._last: dict[str, Change] = {}
        self._started: set[str] = set()
        self._tables: dict[tuple[str, str], dict[str, Any]] = {}
        self._aliases: dict[str, str] = {}
        self._recorded_threads: set[str] = set()
        for record in log.earlier:
            if record["version"] != VERSION:
                reason = f"the task's checkpoints have the format {record['version']}, but this agent reads only {VERSION}"
                raise TaskFailed("checkpoint_format", f"{reason}. Upgrade this agent.")
            self.values.nodes.update(record["values"])
            self._unreached[record["run"]].append(record["change"])
            self._recorded_threads.update(record["change"].get("at", ())[:1])

    @classmethod
    def of(cls, log: StateLog) -> Store:
        """Returns the store that all graphs of the task share."""
        store: Store = log.shared.get("store") or log.shared.setdefault("store", cls(log))
        return store

    def reach(self, run: str, thread: object = None) -> Change | None:
        """Applies the changes that earlier attempts made in this run, and returns the run's last change, if there is one.

        If no earlier attempt has used `thread`, as with a random id, it becomes another name of the run's recorded thread.
        """
        with self.lock:
            recorded = next((one["at"][0] for one in self._unreached.get(run, ()) if "at" in one), None)
            if thread is not None and recorded is not None and str(thread) not in self._recorded_threads:
                self._aliases.setdefault(str(thread), recorded)
            for change in self._unreached.pop(run, ()):
                self._apply(run, change)
            return self._last.get(run)

    def name_of(self, thread: object) -> str:
        """Returns the name under which the checkpoints of a thread are stored."""
        return self._aliases.get(str(thread), str(thread))

    def has_checkpoint(self, run: str) -> bool:
        """Returns whether the run has saved a checkpoint, which then includes its input."""
        return run in self._started

    def change(self, run: str, describe: Callable[[Store], Change]) -> Change:
        """Makes a change and appends it to the log. It is durable after `log.save`."""
        with self.lock:
            change = describe(self)
            values, self.values.unsaved = self.values.unsaved, {}
            record = {"version": VERSION, "run": run, "values": values, "change": change}
            self.log.append(record, is_progress=change["do"] == "put")
            self._apply(run, change)
            return change

    def table(self, run: str, name: str) -> Mapping[str, Any]:
        """Returns a table of JSON values that the run keeps beside its checkpoints."""
        return self._tables.get((run, name), {})

    def note(self, run: str, table: str, key: str, value: Any) -> None:
        """Sets a value in a table. It is durable no later than the run's next checkpoint or write."""
        self.change(run, lambda _: {"do": "note", "table": table, "key": key, "value": value})

    def newest_first(self, thread: str | None, namespace: str | None) -> Iterator[tuple[Address, Saved]]:
        """Yields the checkpoints of a thread and a namespace. None stands for all of them."""
        for name in self.threads if thread is None else [thread] if thread in self.threads else []:
            for (space, identity), saved in reversed(self.threads[name].checkpoints.items()):
                if namespace in (None, space):
                    yield (name, space, identity), saved

    def _apply(self, run: str, change: Change) -> None:
        self._last[run] = change
        match change:
            case {"do": "put", "at": [name, space, identity]}:
                self._started.add(run)
                saved = Saved(change["parent"], change["header"], change["metadata"], dict(change["channels"]))
                self.threads.setdefault(name, Thread()).checkpoints[space, identity] = saved
            case {"do": "write", "at": [name, space, identity], "task": task, "path": path}:
                writes = self.threads.setdefault(name, Thread()).writes.setdefault((space, identity), {})
                for index, channel, value in change["writes"]:
                    # LangGraph gives negative indexes to errors, interrupts and resume values. These writes replace an earlier
                    # write with the same index. For all other writes, the first value is kept.
                    if index < 0 or (task, index) not in writes:
                        writes[task, index] = path, channel, value
            case {"do": "note", "table": table, "key": key, "value": value}:
                self._tables.setdefault((run, table), {})[key] = value
            case {"do": "delete", "threads": names, "checkpoints": addresses}:
                for name in names:
                    self.threads.pop(name, None)
                for name, space, identity in addresses:
                    if (thread := self.threads.get(name)) is not None:
                        thread.checkpoints.pop((space, identity), None)
                        thread.writes.pop((space, identity), None)
            case {"do": "copy", "source": source, "target": target} if source in self.threads:
                original = self.threads[source]
                copy = self.threads.setdefault(target, Thread())
                copy.checkpoints.update(original.checkpoints)
                copy.writes.update({at: dict(writes) for at, writes in original.writes.items()})
