"""The web server of the chat example. It keeps no state, so it can be restarted in the middle of a reply.

Install `fastapi` and `uvicorn`, start agent.py, run `uvicorn app:app` in this folder, and open http://127.0.0.1:8000.
Anyone who knows a reply's id can read and approve it. A real application must check who is asking.
"""

from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from typing import Annotated, Literal
from uuid import UUID

from fastapi import Body, FastAPI, Header, Request
from fastapi.responses import FileResponse, JSONResponse, StreamingResponse
from pydantic import BaseModel

from taskquorum import AsyncClient, ProblemError, Task


class Message(BaseModel):
    role: Literal["user", "assistant"]
    content: str


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[dict]:
    async with AsyncClient() as client:
        yield {"tasks": client}


app = FastAPI(lifespan=lifespan)


@app.exception_handler(ProblemError)
async def pass_on(request: Request, error: ProblemError) -> JSONResponse:
    return JSONResponse({"detail": str(error)}, error.status)


@app.get("/")
async def page() -> FileResponse:
    return FileResponse(Path(__file__).with_name("index.html"))


@app.post("/replies", status_code=202)
async def start_reply(history: list[Message], request: Request) -> dict:
    task = await request.state.tasks.submit(Task("chat", history, max_cost="0.50 USD"))
    return {"id": task.id}


@app.get("/replies/{task_id}/events")
async def follow_reply(
    task_id: UUID, request: Request, last_event_id: Annotated[str | None, Header()] = None
) -> StreamingResponse:
    await request.state.tasks.get(str(task_id))  # An unknown id must fail before the response has started.

    async def events() -> AsyncIterator[str]:
        async with aclosing(request.state.tasks.follow(str(task_id), after=last_event_id)) as stream:
            async for event in stream:
                yield event.as_sse()

    return StreamingResponse(events(), media_type="text/event-stream", headers={"X-Accel-Buffering": "no"})


@app.post("/replies/{task_id}/questions/{question}", status_code=204)
async def answer(task_id: UUID, question: int, approved: Annotated[bool, Body(embed=True)], request: Request) -> None:
    await request.state.tasks.give_input(str(task_id), approved, question=question)
