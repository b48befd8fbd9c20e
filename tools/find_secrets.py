"""Prints the tasks in which an SDK of release 0.7.0 or older may have stored a secret in clear (see CHANGELOG.md).

For a child task, it prints the topmost parent, because a child is deleted only with its parent. The list can include harmless
tasks. Set TASKQUORUM_SERVER and TASKQUORUM_TOKEN as for any other client.
"""

import argparse
import contextlib
import json
import re
from typing import Final

from taskquorum import Client, NotFoundError, TaskState

_URL: Final = r"://[^/\s:]*:[^\s\"]*@|[?&]\w*(key|token|secret|password)=(?!\*\*\*)"
_IN_ERROR: Final = re.compile(rf"{_URL}|\"(config|options|spawnargs|cmd)\":|Command (failed|')", re.IGNORECASE)
_IN_VARIABLE: Final = re.compile(
    rf"{_URL}|token|secret|pass|key|auth|cookie|credential|jwt|bearer|userinfo|netloc", re.IGNORECASE
)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("tenant", nargs="?", default="default", help="the tenant whose tasks are searched (default: default)")
    options = parser.parse_args()
    printed: set[str] = set()
    with Client(tenant=options.tenant) as client:
        for task in client.search():
            if _is_affected(client, task) and (root_id := _topmost_id(client, task)) not in printed:
                printed.add(root_id)
                print(root_id)


def _is_affected(client: Client, task: TaskState) -> bool:
    journal = client.history(task.id).journal
    errors: list[object] = [task.error, journal.get("notes")]  # The notes hold the error of a step that has failed the task.
    for row in journal["items"]:
        errors.append(row.get("error"))
        changes = json.dumps(row.get("result")) if row["name"] == "changes" else ""
        if "context variable" in changes and _IN_VARIABLE.search(changes):
            return True
    for attempt in range(1, task["attempts"] + 1):
        with contextlib.suppress(NotFoundError):  # The attempt has no log.
            errors += [line["text"] for line in client.logs(task.id, attempt=attempt) if line["level"] == "error"]
    return _IN_ERROR.search(json.dumps(errors)) is not None


def _topmost_id(client: Client, task: TaskState) -> str:
    while task["parent_task_id"] is not None:
        task = client.get(task["parent_task_id"])
    return task.id


if __name__ == "__main__":
    main()
