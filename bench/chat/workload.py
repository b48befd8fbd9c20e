"""Defines the reply that every system streams. As a program, it is the provider."""

from __future__ import annotations

import asyncio
import json
import os
import random
import ssl
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any, Final, NamedTuple

import uvloop
from aiohttp import web
from openai import AsyncOpenAI

from taskquorum_server.tools.certificates import init

TOKENS: Final = 300
PAUSE_S: Final = 0.02
PROMPT_WORDS: Final = 50
EARLIER_TURNS: Final = 10
PORT: Final = 9099
CERTIFICATE: Final = "BENCH_CERTIFICATE"
"""The variable that holds the path of the provider's certificate, if it uses TLS. The key is beside it."""
STAMP_MS: Final = 1 << 20
"""Each token is the time at which the provider sent it, in hexadecimal milliseconds modulo this number."""
MODEL: Final = "gpt-4o-mini"
WORDS: Final = [f"{first}{vowel}{last} " for first in "bcdfghklmnprst" for vowel in "aeiou" for last in "dlmnrst"]


class System(NamedTuple):
    reply: Callable[[int], AsyncIterator[str | None]]
    """Sends a message as the user with this number, and yields the reply's text. None withdraws the text so far."""
    processes: dict[str, list[int]]


def environment(certificates: Path | None) -> dict[str, str]:
    """Returns the variables of the provider and its clients. With a folder for certificates, they use TLS."""
    scheme = "http" if certificates is None else "https"
    variables = {"OPENAI_BASE_URL": f"{scheme}://127.0.0.1:{PORT}/v1", "OPENAI_API_KEY": "none", "no_proxy": "*"}
    if certificates is None:
        return variables
    init(certificates, ["provider"], [])
    ca = str(certificates / "ca.pem")
    return variables | {CERTIFICATE: str(certificates / "provider.pem"), "SSL_CERT_FILE": ca, "NODE_EXTRA_CA_CERTS": ca}


def stamp() -> int:
    return int(1000 * time.monotonic()) % STAMP_MS


def delays_ms(piece: str) -> list[int]:
    """Returns how long ago the provider sent each token of a piece of text."""
    now = stamp()
    return [(now - int(token, 16)) % STAMP_MS for token in piece.split()]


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
    token = _event([{"index": 0, "delta": {"content": "%x "}}])
    usage = {"prompt_tokens": 3500, "completion_tokens": TOKENS, "total_tokens": 3500 + TOKENS}
    end = _event([{"index": 0, "delta": {}, "finish_reason": "stop"}]) + _event([], usage=usage) + b"data: [DONE]\n\n"

    async def complete(asked: web.Request) -> web.StreamResponse:
        await asked.read()
        response = web.StreamResponse(headers={"content-type": "text/event-stream"})
        await response.prepare(asked)
        for _ in range(TOKENS):
            await response.write(token % stamp())
            await asyncio.sleep(PAUSE_S)
        await response.write(end)
        return response

    app = web.Application()
    app.router.add_post("/v1/chat/completions", complete)
    tls = None
    if certificate := os.environ.get(CERTIFICATE):
        tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        tls.load_cert_chain(certificate, Path(certificate).with_suffix(".key"))
    web.run_app(app, host="127.0.0.1", port=PORT, ssl_context=tls, print=None, loop=uvloop.new_event_loop())


if __name__ == "__main__":
    main()
