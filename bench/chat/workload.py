"""Defines the reply that every system streams. As a program, it is the provider."""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import AsyncIterator, Callable
from typing import Any, Final, NamedTuple

import uvloop
from aiohttp import web
from openai import AsyncOpenAI

TOKENS: Final = 300
PAUSE_S: Final = 0.02
PROMPT_WORDS: Final = 50
EARLIER_TURNS: Final = 10
PORT: Final = 9099
ENVIRONMENT: Final = {"OPENAI_BASE_URL": f"http://127.0.0.1:{PORT}/v1", "OPENAI_API_KEY": "none"}
MODEL: Final = "gpt-4o-mini"
WORDS: Final = [f"{first}{vowel}{last} " for first in "bcdfghklmnprst" for vowel in "aeiou" for last in "dlmnrst"]


class System(NamedTuple):
    reply: Callable[[int], AsyncIterator[str | None]]
    """Sends a message as the user with this number, and yields the reply's text. None withdraws the text so far."""
    processes: dict[str, list[int]]


def text(words: int) -> str:
    return "".join(random.choices(WORDS, k=words))


def history() -> list[dict[str, str]]:
    sizes = {"user": PROMPT_WORDS, "assistant": TOKENS}
    return [{"role": role, "content": text(words)} for _ in range(EARLIER_TURNS) for role, words in sizes.items()]


def request(client: AsyncOpenAI, messages: list[Any]) -> Any:
    return client.chat.completions.create(model=MODEL, messages=messages, max_tokens=1000, stream=True)


async def tokens(client: AsyncOpenAI, messages: list[Any]) -> AsyncIterator[str]:
    async for chunk in await request(client, messages):
        if chunk.choices and chunk.choices[0].delta.content:
            yield chunk.choices[0].delta.content


def _event(choices: list[Any], **fields: Any) -> bytes:
    chunk = {"id": "1", "object": "chat.completion.chunk", "created": 1, "model": MODEL, "choices": choices, **fields}
    return f"data: {json.dumps(chunk)}\n\n".encode()


def main() -> None:
    words = [_event([{"index": 0, "delta": {"content": word}}]) for word in WORDS]
    usage = {"prompt_tokens": 3500, "completion_tokens": TOKENS, "total_tokens": 3500 + TOKENS}
    end = _event([{"index": 0, "delta": {}, "finish_reason": "stop"}]) + _event([], usage=usage) + b"data: [DONE]\n\n"

    async def complete(asked: web.Request) -> web.StreamResponse:
        await asked.read()
        response = web.StreamResponse(headers={"content-type": "text/event-stream"})
        await response.prepare(asked)
        for word in random.choices(words, k=TOKENS):
            await response.write(word)
            await asyncio.sleep(PAUSE_S)
        await response.write(end)
        return response

    app = web.Application()
    app.router.add_post("/v1/chat/completions", complete)
    web.run_app(app, host="127.0.0.1", port=PORT, print=None, loop=uvloop.new_event_loop())


if __name__ == "__main__":
    main()
