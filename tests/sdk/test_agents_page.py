"""The examples of docs/agents.md run as they stand there."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

from taskquorum import Agent, AsyncClient, Task

from .fake import fake_servers
from .test_agent import running

PAGE = Path(__file__).parents[2] / "docs" / "agents.md"


async def test_the_pages_examples_run() -> None:
    async def ask_model(page: str) -> str:
        return page.upper()

    async def fetch(number: int) -> int:
        return number

    names: dict[str, Any] = {"ask_model": ask_model, "fetch": fetch, "ModelBusy": ConnectionError}
    for example in re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL):
        exec(example, names)
    agent: Agent = names["agent"]
    async with fake_servers() as (cluster, servers), AsyncClient(servers[0].url) as client:
        agent.config.servers = servers[0].url
        async with running(agent):
            for task_type, data, result in [
                ("summarize", {"pages": ["a", "b"]}, ["A", "B"]),
                ("crawl", {"pages": 3}, [0, 1, 2]),
                ("render", {"frames": 2}, None),
            ]:
                submitted = await client.submit(Task(task_type, data), wait=True, timeout_s=10)
                assert submitted.result == result
                assert cluster.tasks[submitted.id].get("checkpoint") == (result if task_type == "summarize" else None)
