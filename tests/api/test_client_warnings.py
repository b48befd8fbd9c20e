"""Tests that a client waiting for a task warns immediately if no agent can run it."""

from typing import Any

import pytest

from taskquorum import AsyncClient, Dag, Task

from .fake import Api
from .fake_native import COMPLETED


async def test_waiting_for_a_task_without_an_agent_logs_a_warning(api: Api, caplog: pytest.LogCaptureFixture) -> None:
    api.native.kinds["ecko"] = {"agents": 0, "at_once": 0, "runs": []}
    api.native.agent_types = [["echo"]]
    async with AsyncClient(f"http://127.0.0.1:{api.port}") as client:
        submitted = await client.submit(Task("ecko"))
        assert [warning["code"] for warning in submitted.warnings] == ["no_agent"] and not caplog.text
        api.native.put_task(submitted.id, 3)
        with pytest.raises(TimeoutError):
            await client.submit(Task("ecko", id=submitted.id), wait=True, timeout_s=0.1)
    assert "no running agent handles tasks of type 'ecko': did you mean 'echo'?" in caplog.text


async def test_a_task_type_without_an_agent_is_logged_once_per_wait(api: Api, caplog: pytest.LogCaptureFixture) -> None:
    def decide(name: str, fields: dict[str, Any]) -> dict[str, Any]:
        api.native.put_task(fields["tasks"][0]["id"], COMPLETED)
        return {}

    api.native.decide = decide
    api.native.kinds["ecko"] = {"agents": 0, "at_once": 0, "runs": []}
    graph = Dag([Task("ecko", name=f"t{number}") for number in range(5)] + [Task("t", name="last")])
    async with AsyncClient(f"http://127.0.0.1:{api.port}") as client:
        assert len((await client.submit(graph)).warnings) == 5
        await client.submit(graph, wait=True)
        await client.submit_many([graph, Task("ecko")], wait=True)
    line = (
        "no running agent can run t0 (ecko). Start an agent that handles this type and meets its requirements "
        "(this also applies to other tasks of this type)"
    )
    assert [record.message for record in caplog.records if record.name == "taskquorum.client"] == [line, line]
