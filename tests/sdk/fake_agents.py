"""The fake server's routes for agents: registration, heartbeats, streams, reports, and polls."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from aiohttp import web

from .fake_cluster import REFUSED, FakeCluster
from .proxy import document, problem


class FakeAgentRoutes:
    """Request handlers for the routes under `/agents`."""

    cluster: FakeCluster

    async def register(self, request: web.Request) -> web.StreamResponse:
        body, agents = await request.json(), self.cluster.agents
        known = agents.get(body["id"], {})
        epoch = known.get("epoch", 0) + (known.get("request") != body["request"])
        agents[body["id"]] = {**body, "epoch": epoch}
        await self.cluster.nudge()
        answer = {
            "agent_id": body["id"],
            "agent_epoch": epoch,
            "lease_ms": self.cluster.lease_ms,
            "heartbeat_ms": self.cluster.heartbeat_ms,
            "machine_version": self.cluster.machine_version,
        }
        return web.json_response(answer, status=201)

    def _agent(self, request: web.Request, body: dict[str, Any]) -> web.Response | str:
        agent_id = request.match_info["id"]
        agent = self.cluster.agents.get(agent_id)
        if agent is None:
            return problem(404, "unknown_agent")
        return agent_id if agent["epoch"] == body["agent_epoch"] else problem(409, "stale_agent")

    async def stream(self, request: web.Request) -> web.StreamResponse:
        body, cluster = await request.json(), self.cluster
        agent_id = self._agent(request, body)
        if not isinstance(agent_id, str):
            return agent_id
        cluster.streams.append(body)
        response = web.StreamResponse(headers={"Content-Type": "application/x-ndjson"})
        await response.prepare(request)
        held, told = list(body["held"]), set[str]()

        async def say(**line: Any) -> None:
            await response.write(json.dumps(line).encode() + b"\n")

        async def news() -> None:
            if agent_id in cluster.agents:
                cluster.assign(agent_id)
            for assignment in cluster.assignments(agent_id, held):
                held.append({"task_id": assignment["task_id"], "epoch": assignment["epoch"]})
                await say(assign=assignment)
            for kind, items in (("call", cluster.calls), ("command", cluster.commands)):
                for item in items:
                    if (text := json.dumps(item)) not in told:
                        told.add(text)
                        await say(**{kind: item})

        with suppress(ConnectionResetError):
            await say(ping=1)
            await self._say_news(agent_id, body["agent_epoch"], news)
            await say(end="stale_agent" if agent_id in cluster.agents else "unknown_agent")
        return response

    async def _say_news(self, agent_id: str, epoch: int, news: Callable[[], Awaitable[None]]) -> None:
        cluster = self.cluster
        while cluster.agents.get(agent_id, {}).get("epoch") == epoch:
            async with cluster.changed:
                await news()
                with suppress(TimeoutError):
                    await asyncio.wait_for(cluster.changed.wait(), 5)

    async def report(self, request: web.Request) -> web.StreamResponse:
        body, cluster = await request.json(), self.cluster
        agent_id = self._agent(request, body)
        if not isinstance(agent_id, str):
            return agent_id
        cluster.polls.append(body)
        answer: dict[str, list[dict[str, Any]]] = {"begun": [], "progress": [], "results": []}
        stale = {"accepted": False, "problem": document(409, "stale_epoch")}
        for item in body.get("begun", []):
            answer["begun"].append({**item, "accepted": True} if await cluster.start(agent_id, item) else {**item, **stale})
        for item in body.get("progress", []):
            key = {"task_id": item["task_id"], "epoch": item["epoch"]}
            if REFUSED in (item.get("message"), item.get("checkpoint")):
                answer["progress"].append({**key, "accepted": False, "problem": document(422, "invalid")})
                continue
            cluster.tell(item)
            answer["progress"].append({**key, "accepted": True})
        for item in body.get("results", []):
            key = {"task_id": item["task_id"], "epoch": item["epoch"]}
            if item.get("result") == REFUSED:
                answer["results"].append({**key, "accepted": False, "problem": document(422, "invalid")})
            else:
                answer["results"].append(await cluster.result(agent_id, item))
        cluster.bids += body.get("bids", [])
        await cluster.nudge()
        return web.json_response(answer)

    async def poll(self, request: web.Request) -> web.StreamResponse:
        body = await request.json()
        agent_id = self._agent(request, body)
        if not isinstance(agent_id, str):
            return agent_id
        cluster = self.cluster
        cluster.polls.append(body)
        await cluster.nudge()
        for at, item in enumerate(body.get("results", [])):
            if item.get("result") == REFUSED:
                return problem(422, "invalid", field=f"/results/{at}/result")
        for at, item in enumerate(body.get("progress", [])):
            if "sequence" in item or REFUSED in (item.get("message"), item.get("checkpoint")):
                return problem(422, "invalid", field=f"/progress/{at}")
        known = body["held"] + body.get("ahead", [])
        for item in body.get("progress", []):
            cluster.tell(item)
        cluster.bids += body.get("bids", [])
        results = [await cluster.result(agent_id, item) for item in body.get("results", [])]
        for item in body["held"]:
            await cluster.start(agent_id, item)
        answer: dict[str, Any] = {"results": results, "lease_ms": self.cluster.lease_ms, "commands": [], "calls": cluster.calls}

        def work() -> bool:
            if agent_id in cluster.agents:
                cluster.assign(agent_id)
            return bool(cluster.assignments(agent_id, known)) or agent_id not in cluster.agents

        with suppress(TimeoutError):
            await cluster.until(work, 0.001 if results else body["wait_ms"] / 1000 + 0.001)
        answer["assignments"] = cluster.assignments(agent_id, known)
        return web.json_response(answer)

    async def start_one(self, request: web.Request) -> web.StreamResponse:
        body = await request.json()
        known = await self.cluster.start(body["agent_id"], {"task_id": request.match_info["id"], "epoch": body["epoch"]})
        return web.json_response({}) if known else problem(409, "stale_epoch")

    async def beat(self, request: web.Request) -> web.StreamResponse:
        body = await request.json()
        agent_id = self._agent(request, body)
        if not isinstance(agent_id, str):
            return agent_id
        cluster = self.cluster
        held = [
            item
            for item in body["held"]
            if not cluster.withhold_held
            and (task := cluster.tasks[item["task_id"]])["epoch"] == item["epoch"]
            and task["assigned_agent_id"] == agent_id
        ]
        for item in body["held"]:
            await cluster.start(agent_id, item)
        commands, cluster.commands = cluster.commands, []
        lease_ms = 0 if cluster.mute_beats else self.cluster.lease_ms
        return web.json_response(
            {"held": held, "commands": commands, "lease_ms": lease_ms, "machine_version": cluster.machine_version}
        )
