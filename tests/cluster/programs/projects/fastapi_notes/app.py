"""A small FastAPI project with an SQLite database, whose agent runs in the web server's process."""

import asyncio
import logging
import os
import sqlite3
from contextlib import asynccontextmanager, closing

from fastapi import FastAPI, Request

from taskquorum import Agent, AsyncClient, Task

logging.basicConfig(filename="root.log", level="WARNING", format="%(message)s")
log = logging.getLogger("notes")
log.setLevel("INFO")
agent = Agent(strict_replay=True, task_logs="DEBUG")


def query(statement, *values):
    with closing(sqlite3.connect("notes.sqlite3")) as database, database:
        return database.execute(statement, values).fetchall()


@agent.task(os.environ["PREFIX"] + "save")
async def save(ctx, text):
    await ctx.step("insert", query, "insert into notes values (?)", text)
    log.info("saved %s", text)
    logging.getLogger("sql").debug("one row")


@asynccontextmanager
async def lifespan(app):
    query("create table notes(text)")
    stop = asyncio.Event()
    async with AsyncClient() as client, asyncio.TaskGroup() as group:
        group.create_task(agent.serve(stop))
        yield {"tasks": client}
        stop.set()
    log.info("stopped")


app = FastAPI(lifespan=lifespan)


@app.get("/save/{text}")
async def create(text: str, request: Request):
    log.info("request for %s", text)
    task = await request.state.tasks.submit(Task(os.environ["PREFIX"] + "save", text), wait=True, timeout_s=30)
    return {"id": task.id, "notes": query("select text from notes")}
