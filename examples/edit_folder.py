"""Two agents edit the same files at the same time without losing an edit.

An edit reads a file, pauses and writes the file back, so two concurrent edits would overwrite each other. Each task therefore
declares the files that it writes, and the cluster never runs two tasks that write the same file together. The task that writes
`notes:*` claims all files, so it runs alone. A task also keeps its files while it waits for a retry.

Start a cluster with `taskquorum dev`, then run `python examples/edit_folder.py http://127.0.0.1:8080 /tmp/notes`.
"""

import asyncio
import sys
from pathlib import Path
from typing import Any

from taskquorum import Agent, AsyncClient, Context, Task

FILES = ("intro.txt", "plan.txt")
EDITS = 6
"""Number of edits to each file."""


def editor(server: str, name: str, folder: Path) -> Agent:
    """Returns an agent that slowly appends a line to files."""
    agent = Agent(server, id=name, slots=4)

    @agent.task("edit")
    def edit(ctx: Context, data: Any) -> list[str]:
        before = {file: (folder / file).read_text() for file in data["files"]}
        ctx.wait(0.05)
        for file, text in before.items():
            ctx.check()  # Raises if this agent has lost the task, because another agent may now be writing the file.
            (folder / file).write_text(f"{text}{data['line']}\n")
        return data["files"]

    return agent


async def main(server: str, folder: Path) -> None:
    """Submits all edits without waiting in between, and prints a summary when they have finished."""
    folder.mkdir(parents=True, exist_ok=True)
    for file in FILES:
        (folder / file).write_text("")
    edits = [
        Task("edit", {"files": [file], "line": f"edit {number}"}, writes=[f"notes:{file}"])
        for number in range(EDITS)
        for file in FILES
    ]
    edits.insert(EDITS, Task("edit", {"files": list(FILES), "line": "a heading for all"}, writes=["notes:*"]))
    stop = asyncio.Event()
    async with AsyncClient(server) as client, asyncio.TaskGroup() as agents:
        for name in ("editor-1", "editor-2"):
            agents.create_task(editor(server, name, folder).serve(stop))
        submitted = [await client.submit(edit) for edit in edits]
        ended = [await client.wait(task.id, timeout_s=60) for task in submitted]
        conflicts = await client.conflicts(kind="resource", limit=1000)
        stop.set()
    waited = sum(any(party["task_id"] == task.id for party in one["parties"][:1]) for one in conflicts.items for task in ended)
    lines = sum(len((folder / file).read_text().splitlines()) for file in FILES)
    print(f"{sum(task.succeeded for task in ended)} edits done, {waited} waited for another, {lines} lines written")


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], Path(sys.argv[2])))
