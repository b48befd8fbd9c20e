"""A small fake server for SDK tests. It follows the HTTP API, but runs in one process without consensus.

It assigns each ready task to any agent that supports the task's type. Tests can make it misbehave: with `down` it responds to
every request with 503, and with `mute_beats` heartbeats do not extend leases.
"""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any
from uuid import uuid4

from aiohttp import web

from .fake_agents import FakeAgentRoutes, problem
from .fake_cluster import ENDED, REFUSED, FakeCluster


class FakeServer(FakeAgentRoutes):
    """One HTTP server of the fake cluster."""

    def __init__(self, cluster: FakeCluster) -> None:
        self.cluster = cluster
        self.down = False
        self.token = ""
        self.drop_submits = 0
        self.drop_expansions = 0
        self.waits_singly = False
        """If true, behaves like a server of commit `eb07f9e`, which can only wait for one task per request."""
        self.requests: list[str] = []
        self.url = ""
        self._runner: web.AppRunner | None = None

    async def start(self, port: int = 0) -> None:
        app = web.Application(middlewares=[self._gate], client_max_size=16 << 20)
        prefix = "/api/v1"
        app.router.add_post(f"{prefix}/tasks/distributed", self.submit)
        app.router.add_get(f"{prefix}/tasks/distributed", self.list_tasks)
        app.router.add_get(f"{prefix}/tasks/distributed/{{id}}", self.get)
        app.router.add_get(f"{prefix}/tasks/{{id}}/result", self.result)
        app.router.add_post(f"{prefix}/tasks/{{id}}/cancel", self.cancel)
        app.router.add_post(f"{prefix}/tasks/wait", self.wait_many)
        app.router.add_get(f"{prefix}/watch", self.watch)
        app.router.add_post(f"{prefix}/agents", self.register)
        app.router.add_get(f"{prefix}/agents", self.agents)
        app.router.add_get(f"{prefix}/readyz", self.ready)
        app.router.add_get("/readyz", self.ready)
        app.router.add_post(f"{prefix}/tasks/{{id}}/complete", self.complete)
        app.router.add_post(f"{prefix}/tasks/{{id}}/expand", self.expand)
        app.router.add_post(f"{prefix}/tasks/{{id}}/spend", self.spend)
        app.router.add_route("*", f"{prefix}/budgets/{{id}}", self.budget)
        app.router.add_post(f"{prefix}/tasks/{{id}}/progress", self.tell)
        app.router.add_post(f"{prefix}/tasks/{{id}}/start", self.start_one)
        app.router.add_post(f"{prefix}/tasks/{{id}}/suspend", self.suspend)
        app.router.add_post(f"{prefix}/tasks/{{id}}/input", self.give_input)
        app.router.add_post(f"{prefix}/agents/{{id}}/poll", self.poll)
        if not self.cluster.is_old:
            app.router.add_post(f"{prefix}/agents/{{id}}/stream", self.stream)
            app.router.add_post(f"{prefix}/agents/{{id}}/report", self.report)
        app.router.add_post(f"{prefix}/agents/{{id}}/heartbeat", self.beat)
        app.router.add_post(f"{prefix}/agents/{{id}}/drain", self.drain)
        app.router.add_delete(f"{prefix}/agents/{{id}}", self.leave)
        app.router.add_route("*", f"{prefix}/state/{{key:.*}}", self.state)
        app.router.add_post(f"{prefix}/txn", self.txn)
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
        if self.down:
            return problem(503, "no_leader")
        if self.token and request.headers.get("Authorization") != f"Bearer {self.token}":
            return problem(401, "invalid_token")
        # Like a node of commit `eb07f9e`, this server has no routes for journals or blobs. Its 404 needs a problem document, or
        # the SDK would assume that it came from a proxy.
        if request.match_info.http_exception is not None and request.match_info.http_exception.status == 404:
            return problem(404, "not_found")
        response: web.StreamResponse = await handler(request)
        return response

    async def submit(self, request: web.Request) -> web.StreamResponse:
        lines = request.content_type == "application/x-ndjson"
        body = [json.loads(line) for line in (await request.text()).splitlines()] if lines else await request.json()
        key = request.headers.get("Idempotency-Key")
        answer = self.cluster.idempotent.get(key or "")
        if answer is None:
            if request.query.get("dry_run") == "true":
                return web.json_response(self._plan(body["tasks"]))
            if isinstance(body, list):
                answer = {"items": [await self._submit_one(item) for item in body]}
            else:
                answer = await self._submit_one(body)
                if "error" in answer:
                    error = answer["error"]
                    return problem(error["status"], error["code"], field=error["field"])
            if key:
                self.cluster.idempotent[key] = answer
        if self.drop_submits:
            self.drop_submits -= 1
            assert request.transport is not None
            request.transport.close()
        if "wait_ms" in request.query and (task := await self._waited(answer["id"], request))["status"] in ENDED | {"parked"}:
            return web.json_response(task)
        return web.json_response({**answer, "revision": self.cluster.revision}, status=202)

    def _plan(self, tasks: list[dict[str, Any]]) -> dict[str, Any]:
        """Returns the response to a dry run, assuming that all tasks run one after another on one slot."""
        work = sum(task.get("expected_ms", 0) for task in tasks)
        shown = [
            {"name": task["name"], "task_type": task["task_type"], "source": "submit", "agents": 1, "ends_ms": work}
            | {"expected_ms": task.get("expected_ms", 0)}
            for task in tasks
        ]
        whole = {"width": 1, "depth": len(tasks), "slots": 1, "work_ms": work, "critical_path_ms": work, "makespan_ms": work}
        warning = {"code": "no_agent", "field": "/tasks/0/requirements", "detail": "nobody can"}
        path = [task["name"] for task in tasks]
        return {"dry_run": True, "tasks": shown, "critical_path": path, "cost": {}, "warnings": [warning], **whole}

    async def _submit_one(self, body: dict[str, Any]) -> dict[str, Any]:
        if "tasks" in body:
            parent: dict[str, Any] = {"id": str(uuid4()), "task_type": "dag", "dependencies": [], "epoch": 0}
            parent["parent_task_id"] = None
            self.cluster.tasks[parent["id"]] = parent
            await self.cluster.touch(parent, "waiting")
            names: dict[str, str] = {}
            for wire in body["tasks"]:
                names[wire["name"]] = (await self.cluster.add(wire, parent["id"], names))["id"]
            return {"id": parent["id"], "tasks": [{"name": name, "id": task_id} for name, task_id in names.items()]}
        if body.get("task_type") is None:
            return {"error": {"status": 422, "code": "invalid", "detail": "task_type is missing", "field": "/task_type"}}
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
        return {key: value for key, value in task.items() if key not in ("names", "finished")}

    async def wait_many(self, request: web.Request) -> web.StreamResponse:
        if self.waits_singly:
            return problem(404, "not_found")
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

    async def expand(self, request: web.Request) -> web.StreamResponse:
        """Adds child tasks. Joins are not simulated, so the parent's outcome does not depend on its children."""
        body, parent = await request.json(), request.match_info["id"]
        task = self.cluster.tasks[parent]
        if (task["assigned_agent_id"], task["epoch"]) != (body["agent_id"], body["epoch"]):
            return problem(409, "stale_epoch")
        key = request.headers["Idempotency-Key"]
        if key not in self.cluster.idempotent:
            names: dict[str, str] = {}
            for wire in body["tasks"]:
                names[wire["name"]] = (await self.cluster.add(wire, parent, names))["id"]
            self.cluster.idempotent[key] = [{"name": name, "id": task_id} for name, task_id in names.items()]
        if self.drop_expansions:
            self.drop_expansions -= 1
            assert request.transport is not None
            request.transport.close()
        shown = {"id": parent, "status": task["status"], "tasks": self.cluster.idempotent[key]}
        return web.json_response({**shown, "revision": self.cluster.revision})

    async def spend(self, request: web.Request) -> web.StreamResponse:
        """Charges tokens to a single budget that all tasks share."""
        body, key = await request.json(), request.headers["Idempotency-Key"]
        if key not in self.cluster.idempotent:
            if body["cost"]["tokens"] > self.cluster.tokens_left:
                return problem(409, "budget_exhausted")
            self.cluster.tokens_left -= body["cost"]["tokens"]
            self.cluster.idempotent[key] = {}
        return web.json_response({"id": request.match_info["id"]})

    async def budget(self, request: web.Request) -> web.StreamResponse:
        name = request.match_info["id"]
        if request.method == "PUT":
            self.cluster.budgets[name] = await request.json()
        if name not in self.cluster.budgets:
            return problem(404, "not_found")
        return web.json_response({"id": name, **self.cluster.budgets[name]})

    async def tell(self, request: web.Request) -> web.StreamResponse:
        body = await request.json()
        if body.get("checkpoint") == REFUSED:
            return problem(422, "invalid")
        self.cluster.tell({"task_id": request.match_info["id"], **body})
        return web.json_response({})

    async def suspend(self, request: web.Request) -> web.StreamResponse:
        task, body = self.cluster.tasks[request.match_info["id"]], await request.json()
        if (task["assigned_agent_id"], task["epoch"]) != (body.pop("agent_id"), body.pop("epoch")):
            return problem(409, "stale_epoch")
        task["epoch"] += 1
        task["assigned_agent_id"], task["checkpoint"] = None, body.pop("checkpoint", None)
        task["waits_for"] = body
        await self.cluster.touch(task, "input_required")
        return web.json_response({"id": task["id"], "status": task["status"]})

    async def give_input(self, request: web.Request) -> web.StreamResponse:
        task = self.cluster.tasks[request.match_info["id"]]
        answer = {"name": task["waits_for"]["name"], "from": "input", "value": await request.json()}
        task["answers"] = [*task.get("answers", []), answer]
        await self.cluster.touch(task, "ready")
        return web.json_response({"id": task["id"], "status": task["status"]})

    async def list_tasks(self, request: web.Request) -> web.StreamResponse:
        status = request.query.get("status")
        found = [task for task in self.cluster.tasks.values() if status in (None, task["status"])][::-1]
        items = [{key: task.get(key) for key in ("id", "task_type", "status")} for task in found]
        return web.json_response({"items": items, "next_cursor": None, "revision": self.cluster.revision, "count": len(items)})

    async def result(self, request: web.Request) -> web.StreamResponse:
        return web.json_response(self.cluster.tasks[request.match_info["id"]]["result"])

    async def cancel(self, request: web.Request) -> web.StreamResponse:
        task = self.cluster.tasks[request.match_info["id"]]
        self.cluster.commands.append({"kind": "cancel", "task_id": task["id"], "epoch": task["epoch"], "reason": "asked"})
        await self.cluster.touch(task, "cancelling")
        return web.json_response({"id": task["id"], "status": task["status"]})

    async def watch(self, request: web.Request) -> web.StreamResponse:
        start = request.query.get("from_revision")
        last = int(request.headers.get("Last-Event-ID") or (self.cluster.revision if start is None else int(start) - 1))
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await response.prepare(request)
        if last >= self.cluster.revision:
            await response.write(f'id: {last}\ndata: {{"revision": {last}, "events": []}}\n\n'.encode())
            await self.cluster.nudge()
        while not self.down:
            known = len(self.cluster.events)
            for event in [event for event in self.cluster.events if event["revision"] > last]:
                last = event["revision"]
                data = json.dumps({"revision": last, "events": [event]})
                await response.write(f": hello\nid: {last}\ndata: {data}\n\n".encode())
            await self.cluster.until(lambda known=known: self.down or len(self.cluster.events) > known, 3600)
        return response

    async def agents(self, request: web.Request) -> web.StreamResponse:
        items = [{"agent_id": name, "status": "up"} for name in self.cluster.agents]
        return web.json_response({"items": items, "next_cursor": None, "revision": self.cluster.revision})

    async def ready(self, request: web.Request) -> web.StreamResponse:
        return web.json_response({"status": "ready"})

    async def complete(self, request: web.Request) -> web.StreamResponse:
        body = await request.json()
        item = {"task_id": request.match_info["id"], "epoch": body["epoch"], "status": "completed", "result": body["result"]}
        answer = await self.cluster.result(body["agent_id"], item)
        return web.json_response(answer) if answer.get("accepted") else problem(409, "stale_epoch")

    async def drain(self, request: web.Request) -> web.StreamResponse:
        await self.cluster.nudge()
        return web.json_response({}, status=202)

    async def leave(self, request: web.Request) -> web.StreamResponse:
        self.cluster.left.append(request.match_info["id"])
        self.cluster.agents.pop(request.match_info["id"], None)
        await self.cluster.nudge()
        return web.json_response({})

    async def state(self, request: web.Request) -> web.StreamResponse:
        key = request.match_info["key"]
        found = self.cluster.keys.get(key)
        if request.method == "PUT":
            found = self.cluster.write("put", {"key": key, **await request.json()}, found)
        if found is None:
            return problem(404, "not_found")
        return web.json_response(found, headers={"Taskquorum-Revision": str(self.cluster.revision)})

    async def txn(self, request: web.Request) -> web.StreamResponse:
        """Handles a transaction with a single put or delete. Only that operation's own `if_revision` condition is supported."""
        idempotency_key, [operation] = request.headers["Idempotency-Key"], (await request.json())["then"]
        if idempotency_key not in self.cluster.idempotent:
            [(verb, step)] = operation.items()
            found = self.cluster.keys.get(step["key"])
            if "if_revision" in step and step["if_revision"] != (found["revision"] if found else 0):
                return problem(412, "precondition_failed", field=f"/then/0/{verb}/if_revision", index=0)
            if found is None and verb == "delete":
                return problem(404, "not_found", field="/then/0/delete/key", index=0)
            self.cluster.idempotent[idempotency_key] = self.cluster.write(verb, step, found)
        if self.drop_submits:
            self.drop_submits -= 1
            assert request.transport is not None
            request.transport.close()
        results = [self.cluster.idempotent[idempotency_key]]
        return web.json_response({"succeeded": True, "results": results, "revision": self.cluster.revision})

    async def status(self, request: web.Request) -> web.StreamResponse:
        quorum = {"voters": 1, "healthy": 1, "has_quorum": not self.cluster.mute_beats}
        leader = self.cluster.leader
        node = {"node_id": "fake-1", "node_role": "leader", "status": "healthy"}
        return web.json_response({"leader": leader, "term": 1, "quorum": quorum, "nodes": [node]})


@asynccontextmanager
async def fake_servers(count: int = 1, *, is_old: bool = False) -> AsyncIterator[tuple[FakeCluster, list[FakeServer]]]:
    """Starts a fake cluster with `count` servers. With `is_old`, agents can only poll, because the stream routes are missing."""
    cluster = FakeCluster(is_old)
    servers = [FakeServer(cluster) for _ in range(count)]
    for server in servers:
        await server.start()
    try:
        yield cluster, servers
    finally:
        for server in servers:
            await server.stop()
