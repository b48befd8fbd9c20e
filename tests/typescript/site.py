"""Runs three nodes, an agent and a web server until standard input is closed. The first line of output has their addresses.

The web server has the Python versions of the chat functions, and routes that kill the agent or nodes.
"""

import asyncio
import json
import sys
from contextlib import ExitStack, aclosing

from aiohttp import web

from taskquorum import AsyncClient, ProblemError
from taskquorum.client.follow import TaskEvent
from taskquorum.integrations.ai_sdk import CHAT_HEADERS, answer_chat, chat_messages, chat_stream, submit_chat
from taskquorum_server.tools.certificates import init
from tests.support.cluster import Cluster
from tests.support.process import Process

TOKEN = "5" * 64


class Scripted:
    """A fake client whose `follow` yields the given events for any task."""

    def __init__(self, events):
        self.events = events

    async def get(self, task_id):
        return None

    async def follow(self, task_id, descendants):
        for event in self.events:
            yield TaskEvent("", event["type"], event, "")


def application(cluster: Cluster, agent: Process, client: AsyncClient, stack: ExitStack) -> web.Application:
    routes = web.RouteTableDef()

    @web.middleware
    async def problems(request, handler):
        try:
            return await handler(request)
        except ProblemError as error:
            return web.Response(status=error.status, text=str(error))

    @routes.post("/stream/{id}")
    async def stream(request):
        events = await request.json()
        body = await chat_stream(client if events is None else Scripted(events), request.match_info["id"])
        response = web.StreamResponse(headers=CHAT_HEADERS)
        await response.prepare(request)
        async with aclosing(body):
            async for text in body:
                await response.write(text.encode())
        return response

    @routes.post("/answer/{id}")
    async def answer(request):
        await answer_chat(client, request.match_info["id"], *await request.json())
        return web.json_response(None)

    @routes.post("/submit/{type}")
    async def submit(request):
        body, options = await request.json()
        return web.json_response(await submit_chat(client, request.match_info["type"], body, **options))

    @routes.post("/messages")
    async def messages(request):
        return web.json_response(await chat_messages(client, **await request.json()))

    @routes.post("/history/{id}")
    async def history(request):
        return web.Response(body=(await client.history(request.match_info["id"])).to_json())

    @routes.post("/kill/agent")
    async def kill_agent(request):
        agent.kill()
        agent.start()
        return web.json_response(None)

    @routes.post("/kill/leader")
    async def kill_leader(request):
        (leader := cluster.leader()).kill()
        await asyncio.to_thread(cluster.leader, 60)
        await asyncio.to_thread(cluster.restart, leader)
        return web.json_response(None)

    @routes.post("/kill/cluster")
    async def kill_cluster(request):
        cluster.kill_all()
        await asyncio.sleep(5)  # This is longer than an agent's lease.
        await asyncio.to_thread(cluster.start)
        return web.json_response(None)

    @routes.post("/guarded")
    async def start_guarded_node(request):
        guarded = Cluster(1)
        stack.callback(guarded.stop)
        init(folder := guarded.directory / "certs", ["node-1"])
        (folder / "token").write_text(TOKEN)
        (node,) = guarded.nodes.values()
        node.command += ["--admin-token-file", str(folder / "token"), "--tls-ca", str(folder / "ca.pem")]
        node.command += ["--tls-cert", str(folder / "node-1.pem"), "--tls-key", str(folder / "node-1.key")]
        node.start()
        return web.json_response({"url": f"https://127.0.0.1:{node.http_port}", "token": TOKEN, "ca": str(folder / "ca.pem")})

    app = web.Application(middlewares=[problems], client_max_size=64 << 20)
    app.add_routes(routes)
    return app


async def main() -> None:
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster(timers={}))
        command, log = [sys.executable, "-m", "tests.typescript.agent"], cluster.directory / "agent.log"
        agent = stack.enter_context(Process(command, log, {"TASKQUORUM_SERVER": cluster.servers}))
        async with AsyncClient(cluster.servers) as client:
            runner = web.AppRunner(application(cluster, agent, client, stack), handler_cancellation=True, shutdown_timeout=0.1)
            await runner.setup()
            await web.TCPSite(runner, "127.0.0.1", 0).start()
            print(json.dumps({"servers": cluster.servers, "web": f"http://127.0.0.1:{runner.addresses[0][1]}"}), flush=True)
            await asyncio.to_thread(sys.stdin.read)
            await runner.cleanup()


if __name__ == "__main__":
    asyncio.run(main())
