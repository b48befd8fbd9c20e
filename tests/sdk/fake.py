"""A scripted server for the SDK tests that a real node cannot serve. All other tests use the fixtures in conftest.py.

Use it only to imitate a proxy that lacks some routes, to send responses that a real node does not send on demand (such as
unreadable data, a duplicate assignment or a lease that is not renewed), or to count calls exactly. It is no model of the node: it
has no journal, blobs, dependencies or retries, it ignores slots, and it assigns each ready task to any agent that supports the
task's type.
"""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

from aiohttp import web

from .fake_agents import FakeAgentRoutes
from .fake_cluster import ENDED, REFUSED, FakeCluster
from .proxy import problem


class FakeServer(FakeAgentRoutes):
    """One HTTP server of the fake cluster."""

    def __init__(self, cluster: FakeCluster, *, has_streams: bool = True) -> None:
        self.cluster = cluster
        self._has_streams = has_streams
        self.token = ""
        self.requests: list[str] = []
        self.url = ""
        self._runner: web.AppRunner | None = None

    async def start(self, port: int = 0) -> None:
        app = web.Application(middlewares=[self._gate], client_max_size=16 << 20)
        prefix = "/api/v1"
        app.router.add_post(f"{prefix}/tasks/distributed", self.submit)
        app.router.add_get(f"{prefix}/tasks/distributed/{{id}}", self.get)
        app.router.add_post(f"{prefix}/tasks/wait", self.wait_many)
        app.router.add_post(f"{prefix}/agents", self.register)
        app.router.add_get(f"{prefix}/agents", self.agents)
        app.router.add_post(f"{prefix}/tasks/{{id}}/progress", self.tell)
        app.router.add_post(f"{prefix}/tasks/{{id}}/start", self.start_one)
        app.router.add_post(f"{prefix}/agents/{{id}}/poll", self.poll)
        if self._has_streams:
            app.router.add_post(f"{prefix}/agents/{{id}}/stream", self.stream)
            app.router.add_post(f"{prefix}/agents/{{id}}/report", self.report)
        app.router.add_post(f"{prefix}/agents/{{id}}/heartbeat", self.beat)
        app.router.add_post(f"{prefix}/agents/{{id}}/drain", self.drain)
        app.router.add_delete(f"{prefix}/agents/{{id}}", self.leave)
        app.router.add_get(f"{prefix}/cluster/status", self.status)
        self._runner = web.AppRunner(app, shutdown_timeout=0.1)
        await self._runner.setup()
        site = web.TCPSite(self._runner, "127.0.0.1", port, reuse_address=True)
        await site.start()
        self.url = f"http://127.0.0.1:{self._runner.addresses[0][1]}"

    async def stop(self) -> None:
        if self._runner is not None:
            await self._runner.cleanup()
            self._runner = None

    @web.middleware
    async def _gate(self, request: web.Request, handler: Any) -> web.StreamResponse:
        self.requests.append(f"{request.method} {request.path}")
        await self.cluster.nudge()
        if self.token and request.headers.get("Authorization") != f"Bearer {self.token}":
            return problem(401, "invalid_token")
        # This server has no routes for journals or blobs. Its 404 needs a problem document, or the SDK would assume that it
        # came from a proxy.
        if request.match_info.http_exception is not None and request.match_info.http_exception.status == 404:
            return problem(404, "not_found")
        response: web.StreamResponse = await handler(request)
        return response

    async def submit(self, request: web.Request) -> web.StreamResponse:
        lines = request.content_type == "application/x-ndjson"
        body = [json.loads(line) for line in (await request.text()).splitlines()] if lines else await request.json()
        if isinstance(body, list):
            answer = {"items": [await self._submit_one(item) for item in body]}
        else:
            answer = await self._submit_one(body)
        if "wait_ms" in request.query and (task := await self._waited(answer["id"], request))["status"] in ENDED | {"parked"}:
            return web.json_response(task)
        return web.json_response({**answer, "revision": self.cluster.revision}, status=202)

    async def _submit_one(self, body: dict[str, Any]) -> dict[str, Any]:
        if body.get("task_type") is None:
            return {"error": {"status": 422, "code": "invalid", "detail": "task_type is missing"}}
        task = await self.cluster.add(body)
        return {"id": task["id"], "status": task["status"]}

    async def get(self, request: web.Request) -> web.StreamResponse:
        if request.match_info["id"] not in self.cluster.tasks:
            return problem(404, "not_found")
        return web.json_response(await self._waited(request.match_info["id"], request))

    async def _waited(self, task_id: str, request: web.Request) -> dict[str, Any]:
        """Returns the task once it has reached the status that the request waits for, or `wait_ms` has passed."""
        task = self.cluster.tasks[task_id]
        wanted = ENDED | {"parked", request.query.get("until", "")}
        wait_s = int(request.query.get("wait_ms", "0")) / 1000
        if wait_s and task["status"] not in wanted:
            with suppress(TimeoutError):
                await self.cluster.until(lambda: task["status"] in wanted, wait_s)
        return {key: value for key, value in task.items() if key != "finished"}

    async def wait_many(self, request: web.Request) -> web.StreamResponse:
        body, tasks, settled = await request.json(), self.cluster.tasks, ENDED | {"parked"}
        known = [task_id for task_id in body["ids"] if task_id in tasks]
        with suppress(TimeoutError):
            await self.cluster.until(
                lambda: all(tasks[one]["status"] in settled for one in known), body["wait_ms"] / 1000 + 0.001
            )
        shown = ("id", "status", "result", "error")
        items = [{key: tasks[one].get(key) for key in shown} for one in known if tasks[one]["status"] in settled]
        unknown = [task_id for task_id in body["ids"] if task_id not in tasks]
        left = len(known) - len(items)
        return web.json_response({"items": items, "unknown": unknown, "left": left, "revision": self.cluster.revision})

    async def tell(self, request: web.Request) -> web.StreamResponse:
        body = await request.json()
        if body.get("checkpoint") == REFUSED:
            return problem(422, "invalid")
        self.cluster.tell({"task_id": request.match_info["id"], **body})
        return web.json_response({})

    async def agents(self, request: web.Request) -> web.StreamResponse:
        items = [{"agent_id": name, "status": "up"} for name in self.cluster.agents]
        return web.json_response({"items": items, "next_cursor": None, "revision": self.cluster.revision})

    async def drain(self, request: web.Request) -> web.StreamResponse:
        await self.cluster.nudge()
        return web.json_response({}, status=202)

    async def leave(self, request: web.Request) -> web.StreamResponse:
        self.cluster.agents.pop(request.match_info["id"], None)
        await self.cluster.nudge()
        return web.json_response({})

    async def status(self, request: web.Request) -> web.StreamResponse:
        """Shows a cluster that has lost its quorum."""
        quorum = {"voters": 3, "healthy": 1, "has_quorum": False}
        return web.json_response({"leader": None, "term": 1, "quorum": quorum, "nodes": []})


@asynccontextmanager
async def fake_servers(count: int = 1, *, has_streams: bool = True) -> AsyncIterator[tuple[FakeCluster, list[FakeServer]]]:
    """Starts a fake cluster with `count` servers. Without `has_streams`, agents can only poll."""
    cluster = FakeCluster()
    servers = [FakeServer(cluster, has_streams=has_streams) for _ in range(count)]
    for server in servers:
        await server.start()
    try:
        yield cluster, servers
    finally:
        for server in servers:
            await server.stop()
