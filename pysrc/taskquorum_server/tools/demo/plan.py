"""Defines the demo's job both as a graph of tasks and as a single-process computation.

Both come from the same `Plan`, so each task's result can be compared with the local result of the same name.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import orjson

from taskquorum.client.task import Dag, Task
from taskquorum.demo import model, text
from taskquorum_server.tools.demo.corpus import SourceFile

GROUP_FILES = 16
"""Number of files that one merge task combines."""
SHARES = 8
"""Number of tasks that share the work of comparing all files."""
SUMMARIES_MAX = 24
"""Maximum number of files to summarize. The rest are only indexed, so that a large folder does not take too long."""
NEEDS: dict[str, dict[str, float]] = {
    "summarize": {},
    "extract": {"read": 0.5, "language": 0.5},
    "merge": {"aggregate": 0.5},
    "idf": {"aggregate": 0.5},
    "similar": {"compare": 0.5},
    "report": {"write": 0.5},
}
"""The minimum capability levels that each stage requires."""


@dataclass(frozen=True, slots=True)
class Plan:
    """The input files, and how the work on them is divided into tasks."""

    files: Sequence[SourceFile]
    provider: str | None = None
    """The URL of the model provider. Without it, the job has no summaries."""

    @property
    def summaries(self) -> dict[str, SourceFile]:
        """The file of each `summarize` task, by task name. The files are evenly spaced over the input."""
        count = min(len(self.files), SUMMARIES_MAX) if self.provider else 0
        return {f"summarize-{number:02}": self.files[number * len(self.files) // count] for number in range(count)}

    @property
    def groups(self) -> list[Sequence[int]]:
        """The indexes of the files in each merge group."""
        positions = range(len(self.files))
        return [positions[at : at + GROUP_FILES] for at in range(0, len(positions), GROUP_FILES)]

    @property
    def shares(self) -> list[list[str]]:
        """For each `similar` task, the names of the files that it compares with all other files."""
        names = [file.name for file in self.files]
        shares = [names[at::SHARES] for at in range(SHARES)]
        return [share for share in shares if share]

    def dag(self, label: str) -> Dag:
        """Returns the job's graph: the summaries, and the index stages extract, merge, idf, similar and report."""
        dag = Dag(labels={"demo": label})

        def add(name: str, data: Any, after: Sequence[str]) -> None:
            kind = name.split("-")[0]
            dag.add(Task(kind, data, NEEDS[kind], name=name, labels={"demo": label}), after=after)

        for name, file in self.summaries.items():
            add(name, {"file": file.name, "path": file.path, "sha256": file.sha256, "provider": self.provider}, [])
        merges = [f"merge-{number:03}" for number in range(len(self.groups))]
        similars = [f"similar-{number:02}" for number in range(len(self.shares))]
        for group, members in enumerate(self.groups):
            for position in members:
                file = self.files[position]
                add(f"extract-{position:04}", {"file": file.name, "path": file.path, "sha256": file.sha256}, [])
            add(merges[group], {}, [f"extract-{position:04}" for position in members])
        add("idf", {}, merges)
        for name, share in zip(similars, self.shares, strict=True):
            add(name, {"files": share}, ["idf", *merges])
        add("report", {}, ["idf", *merges, *similars])
        return dag

    def compute(self, on_result: Callable[[int], None] = lambda done: None) -> dict[str, Any]:
        """Computes all results sequentially in this process, and returns them by task name."""
        results: dict[str, Any] = {}

        def keep(name: str, result: Any) -> Any:
            results[name] = result
            on_result(len(results))
            return result

        for name, file in self.summaries.items():
            keep(name, model.summarize(file.name, Path(file.path).read_bytes()))
        groups = []
        for number, members in enumerate(self.groups):
            parts = []
            for position in members:
                file = self.files[position]
                raw = Path(file.path).read_bytes()
                parts.append(keep(f"extract-{position:04}", text.extract(file.name, raw, file.sha256)))
            groups.append(keep(f"merge-{number:03}", text.merge(parts)))
        idf = keep("idf", text.inverse_frequency(groups))
        shares = [keep(f"similar-{number:02}", text.similar(groups, idf, share)) for number, share in enumerate(self.shares)]
        keep("report", text.report(groups, idf, shares))
        return results


def canonical(value: Any) -> bytes:
    """Encodes a result with sorted keys, so that equal results have equal bytes."""
    return orjson.dumps(value, option=orjson.OPT_SORT_KEYS)
