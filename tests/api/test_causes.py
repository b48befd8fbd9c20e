"""Tests that the error of a failed graph names the task that caused the failure."""

import json
from typing import Any

from .fake import Api

ROOT, INNER, LEAF = (f"0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f50{number}" for number in range(3))


def failed(task_id: str, code: str, message: str = "", **more: Any) -> dict[str, Any]:
    error = {"code": code, "message": message, "retryable": False}
    return {"id": task_id, "tenant": "default", "task_type": "t", "status": "failed", "name": None, "error": error, **more}


async def test_a_failed_graph_names_the_task_that_failed_first(api: Api) -> None:
    """The root contains an inner graph with three failed tasks: an optional task, a dependent task and the actual cause."""
    children = {
        ROOT: [failed(INNER, "child_failed", name="inner")],
        INNER: [
            failed(ROOT, "other", optional=True),
            failed(ROOT, "dependency_failed"),
            failed(LEAF, "timeout", "no answer in 5 s", name="fetch", task_type="download"),
        ],
    }

    def tasks(query: bytes) -> tuple[int, bytes, str | None, int | None]:
        wanted = json.loads(query)
        return 9, json.dumps(children[wanted["parent"]] if wanted["status"] == "failed" else []).encode(), None, None

    api.native.tasks = tasks  # type: ignore[method-assign]
    message = f"1 children completed, 1 required ones did not; the last, {LEAF}, is completed"
    api.native.shown[bytes.fromhex(ROOT.replace("-", ""))] = json.dumps(failed(ROOT, "child_failed", message)).encode()
    error = (await api.call("GET", f"/tasks/distributed/{ROOT}")).json["error"]
    assert error["message"] == (
        "1 children completed, 1 required ones did not: fetch (download) failed: timeout: no answer in 5 s"
    )
    assert error["cause"] == {
        "task_id": LEAF, "name": "fetch", "task_type": "download", "code": "timeout", "message": "no answer in 5 s",
    }  # fmt: skip
    children[ROOT] = []
    assert (await api.call("GET", f"/tasks/distributed/{ROOT}")).json["error"]["message"] == message
