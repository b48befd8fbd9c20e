"""Tests that the agent's log and the command line explain why an agent is cordoned and how to reset it."""

import json

import pytest

from taskquorum.agent.config import AgentConfig
from taskquorum.agent.worker.registration import Registration
from taskquorum.client.transport import Link

from .fake import Api
from .test_submit_files import run

AGENT = {
    "agent_id": "a", "status": "cordoned", "node_id": "node-1", "held": [], "resources": {"slots": 4}, "completed": 3,
    "failed": 1, "leases_lost": 7, "cordoned_ms": 290_000,
}  # fmt: skip
TOLD = "agent a gets no new tasks for 5 min because it repeatedly lost its lease while running tasks."


async def test_a_cordoned_agent_logs_that_it_gets_no_work(
    api: Api, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    shown = [AGENT | {"cordoned_ms": None}, AGENT]
    monkeypatch.setattr(api.native, "agent", lambda agent_id: (9, json.dumps(shown.pop(0)).encode()))
    link = Link(f"http://127.0.0.1:{api.port}")
    for _ in range(2):
        assert not caplog.messages
        await Registration(AgentConfig(id="a"), {}, link).warn_if_cordoned()
    await link.close()
    (line,) = caplog.messages
    assert line.startswith(TOLD) and line.endswith("run `taskquorum agents reset a` to give it tasks again immediately.")


async def test_the_command_line_lists_agents_and_resets_a_cordoned_agent(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    """The list has two pages, with a cordoned agent on the first and a healthy agent on the second."""
    pages = {None: ([AGENT], "next"), "next": ([AGENT | {"agent_id": "b", "status": "up", "cordoned_ms": None}], None)}

    def agents(query: bytes) -> tuple[int, bytes, str | None, int | None]:
        items, following = pages[json.loads(query).get("cursor")]
        return 9, json.dumps(items).encode(), following, None

    monkeypatch.setattr(api.native, "agents", agents)
    code, out, err = await run(api, "agents")
    assert (code, out) == (0, "a\tcordoned\tnode-1\t0\t4\t3\t1\t7\nb\tup\tnode-1\t0\t4\t3\t1\t7\n")
    assert err.startswith(TOLD) and err.count("\n") == 1
    code, out, err = await run(api, "agents", "reset", "a")
    assert (code, out, err) == (0, "", "")
    assert api.native.proposed[-1] == ("reset_agent", {"agent_id": "a"})
