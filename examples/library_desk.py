"""Indexes Python's docstrings and answers a question about them. A second run pays only for the documents that have changed.

Start a cluster with `taskquorum dev`, and then run this twice:

    python examples/library_desk.py [SERVER]
    python examples/library_desk.py [SERVER] --edit 10

It needs NumPy, but no key and no download. The embedder is a fake that counts words, and charges a token for each.
"""

from __future__ import annotations

import argparse
import ast
import asyncio
import itertools
import re
import sysconfig
import zlib
from collections.abc import Iterator
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from taskquorum import Agent, AsyncClient, Context, Task

RECIPE = "words-v1"
"""Change this together with `embed`."""
DOCUMENTS = 2_000
DIMENSIONS = 1_024
QUESTION = "How do I pop the smallest item off a heap?"

type Vector = NDArray[np.float32]


async def embed(ctx: Context, text: str) -> Vector:
    words = re.findall(r"\w+", text.lower())
    ctx.add_cost(tokens=len(words))
    vector = np.zeros(DIMENSIONS, np.float32)
    vector[[zlib.crc32(word.encode()) % DIMENSIONS for word in words]] = 1
    return vector / np.float32(max(np.linalg.norm(vector), 1))


async def search(ctx: Context, documents: dict[str, str]) -> str:
    """Returns the name of the document that answers the question best."""
    texts = [QUESTION, *documents.values()]
    question, *vectors = await ctx.gather((Task("embed", text, reuse=RECIPE) for text in texts), returns=np.ndarray)
    return list(documents)[int(np.argmax(np.stack(vectors) @ question))]


def docstrings() -> Iterator[tuple[str, str]]:
    """Yields the names and docstrings of the standard library's functions, beginning with `heapq`."""
    for path in sorted(Path(sysconfig.get_path("stdlib")).glob("*.py"), key=lambda path: (path.stem != "heapq", path)):
        for node in ast.walk(ast.parse(path.read_bytes())):
            if isinstance(node, ast.FunctionDef) and (text := ast.get_docstring(node)):
                name = f"{path.stem}.{node.name}, line {node.lineno}"
                yield name, f"{name}: {text}"


async def main(server: str | None, edits: int) -> None:
    documents = dict(itertools.islice(docstrings(), DOCUMENTS))
    for name in itertools.islice(reversed(documents), edits):
        documents[name] += " This text has been edited."
    agent = Agent(server, slots=64, typed=True)
    agent.task(embed)
    agent.task(search)
    stop = asyncio.Event()
    serving = asyncio.create_task(agent.serve(stop))
    try:
        async with AsyncClient(server) as client:
            job = await client.submit(Task("search", documents), wait=True)
            cost = await client.cost(job.id)
    finally:
        stop.set()
        await serving
    reused = cost.get("reused", 0)
    print(QUESTION, "See", job.result_as(str))
    print(f"{len(documents) + 1 - reused:,} texts were embedded for {cost['total'].get('tokens', 0):,} tokens.")
    print(f"{reused:,} were reused, which saved {cost.get('saved', {}).get('tokens', 0):,} tokens.")


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("server", nargs="?")
    parser.add_argument("--edit", type=int, default=0, metavar="COUNT", help="Change this many documents first.")
    options = parser.parse_args()
    asyncio.run(main(options.server, options.edit))
