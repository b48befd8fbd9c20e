"""A remote agent on loopback that is served by the real `a2a-sdk`.

The first message decides what it does:

* `fail` fails the task.
* `work` keeps working until the test sets `may_finish`.
* `silent` reports nothing until the test sets `may_finish`.
* `status`, `data`, `file` and `reply` put a result into the final status message, a data part, a file part and a direct reply.
* `nothing` completes without a result.
* Any other text asks each of `QUESTIONS`, and returns all messages of the task as its artifact.
"""

import asyncio
import socket
import threading
from typing import Self

import uvicorn
from a2a import types
from a2a.helpers import new_data_part, new_task_from_user_message, new_text_message
from a2a.server.agent_execution import AgentExecutor, RequestContext
from a2a.server.context import ServerCallContext
from a2a.server.events import EventQueue
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from starlette.applications import Starlette

from tests.support.waiting import until

QUESTIONS = ["Which language?", "Formal or casual?"]
ARTIFACTS = {
    "data": [types.Part(text="In French:"), new_data_part({"greeting": "Bonne journée"})],
    "file": [types.Part(url="https://example.org/bonjour.pdf")],
    "nothing": [types.Part(text=""), types.Part(text="")],
}
TIMEOUT_S = 60
ANSWER_DELAY_S = 0.75
"""After an answer, the task requires input for this long with the old question, and then for as long without a question."""


class RemoteAgent(AgentExecutor):
    """The agent and its server. Use it as a context manager.

    Attributes:
        messages: The text of each message that has arrived.
        may_finish: Ends the tasks `work` and `silent`.
        may_respond: While it is cleared, a message starts its task, but gets no response.
        task_ids: The id of each task that the agent has started to work on.
    """

    def __init__(self, version: str = "1.0") -> None:
        self.messages: list[str] = []
        self.task_ids: list[str] = []
        self.may_finish, self.may_respond = threading.Event(), threading.Event()
        self.may_respond.set()
        self._socket = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._socket.getsockname()[1]}"
        card = types.AgentCard(
            name="Translator",
            description="Translates a text.",
            version="1",
            capabilities=types.AgentCapabilities(),
            supported_interfaces=[types.AgentInterface(url=self.url, protocol_binding="JSONRPC", protocol_version=version)],
            default_input_modes=["text/plain"],
            default_output_modes=["text/plain"],
            skills=[types.AgentSkill(id="translate", name="Translate", description="Translates a text.", tags=["text"])],
        )
        self._store = InMemoryTaskStore()
        handler = _Handler(agent_executor=self, task_store=self._store, agent_card=card)
        routes = create_jsonrpc_routes(handler, "/", enable_v0_3_compat=version == "0.3")
        app = Starlette(routes=[*create_agent_card_routes(card), *routes])
        self._server = uvicorn.Server(uvicorn.Config(app, log_config=None, timeout_graceful_shutdown=5))
        self._thread = threading.Thread(target=lambda: asyncio.run(self._serve()), daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        until(lambda: self._server.started, "the remote agent listens", TIMEOUT_S)
        return self

    def __exit__(self, *_: object) -> None:
        self.may_finish.set()
        self.may_respond.set()
        self._server.should_exit = True
        self._thread.join(TIMEOUT_S)

    def states(self) -> list[str]:
        """Returns the state of each task, such as `WORKING`."""
        listing = self._store.list(types.ListTasksRequest(), ServerCallContext())
        tasks = asyncio.run_coroutine_threadsafe(listing, self._loop).result(TIMEOUT_S).tasks
        return [types.TaskState.Name(task.status.state).removeprefix("TASK_STATE_") for task in tasks]

    async def execute(self, context: RequestContext, event_queue: EventQueue) -> None:
        task = TaskUpdater(event_queue, context.task_id, context.context_id)
        text = context.get_user_input()
        if text == "reply":
            return await event_queue.enqueue_event(new_text_message("Bonjour"))
        if context.current_task:
            await asyncio.sleep(ANSWER_DELAY_S)
            await task.add_artifact([types.Part(text="A draft")], artifact_id="translation")
            await asyncio.sleep(ANSWER_DELAY_S)
        else:
            self.task_ids.append(context.task_id)
            if text == "silent":
                await asyncio.to_thread(self.may_finish.wait, TIMEOUT_S)
            await event_queue.enqueue_event(new_task_from_user_message(context.message))
        await task.start_work()
        if text in ARTIFACTS:
            await task.add_artifact(ARTIFACTS[text])
            return await task.complete()
        if text == "status":
            return await task.complete(task.new_agent_message([types.Part(text="Bonjour")]))
        if text == "fail":
            return await task.failed(task.new_agent_message([types.Part(text="The dictionary is missing.")]))
        if text in ("work", "silent"):
            await asyncio.to_thread(self.may_finish.wait, TIMEOUT_S)
        elif len(self.messages) <= len(QUESTIONS):
            return await task.requires_input(task.new_agent_message([types.Part(text=QUESTIONS[len(self.messages) - 1])]))
        await task.add_artifact([types.Part(text=", ".join(self.messages))], artifact_id="translation")
        return await task.complete()

    async def cancel(self, context: RequestContext, event_queue: EventQueue) -> None:
        await TaskUpdater(event_queue, context.task_id, context.context_id).cancel()

    async def _serve(self) -> None:
        self._loop = asyncio.get_running_loop()
        await self._server.serve([self._socket])


class _Handler(DefaultRequestHandler):
    """Logs messages before the SDK can reject a duplicate, and controls when they get their response."""

    async def on_message_send(self, params, context):
        self.agent_executor.messages.append(params.message.parts[0].text)
        self._sending = asyncio.ensure_future(super().on_message_send(params, context))
        if params.message.task_id:
            # The SDK would wait for the next status, but the protocol allows a response before it.
            response = await self.on_get_task(types.GetTaskRequest(id=params.message.task_id), context)
        else:
            response = await self._sending
        await asyncio.to_thread(self.agent_executor.may_respond.wait, TIMEOUT_S)
        return response
