"""Measures the wrapped `openai` client against a fake provider: `python -m bench.model_calls rate|overhead|storage|chat`.

* `rate`: twenty agents share a quota of 60 requests a minute, and the provider notes when each request arrives.
* `overhead`: the time that the wrapper adds to a call with a quota and a budget, compared with one durable write.
* `storage`: the size of the journal after a tool loop of 50 turns and of 500 turns.
* `chat`: the growth of the Raft log for a turn of Pydantic AI's `chat_turn` with 20 earlier turns and 2,200 bytes of new text.

The command enters a network namespace that has only loopback. `python -m tests.integrations.kills` measures crashes.
"""

import argparse
import asyncio
import contextlib
import itertools
import json
import os
import random
import statistics
import sys
import time
import urllib.request
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

from bench.figures.results import publish
from taskquorum import Agent, AsyncClient, Context, Task, TaskState
from tests.integrations.fake_provider import OPENAI_MODEL, FakeProvider
from tests.integrations.wire_formats import Reply
from tests.support.cluster import QUICK_ELECTIONS, Cluster
from tests.support.seaweedfs import is_isolated, isolated

AGENTS, REQUESTS_PER_MINUTE = 20, 60
TIMEOUT_S = 900
CHAT_TURNS = 20
PROMPT_BYTES = 200
REPLY_BYTES = 2_000
QUESTION: Any = {"model": OPENAI_MODEL, "messages": [{"role": "user", "content": "Why do bees dance?"}]}


class Bench:
    def __init__(self, servers: str, provider: FakeProvider, options: argparse.Namespace) -> None:
        from openai import AsyncOpenAI

        from taskquorum.integrations.openai import durable

        self.servers, self.provider, self.options, self.client = servers, provider, options, AsyncClient(servers)
        self.plain = AsyncOpenAI(base_url=provider.openai_url, api_key="none")
        self.wrapped = durable(self.plain, quota="provider", emit_tokens=not options.no_tokens)

    async def measure(self) -> None:
        async with self.client, self.plain:
            await self.client.put_budget("bench", {"money": 10**12})
            await self.client.put_quota("provider", requests_per_minute=1_000_000)
            await getattr(self, self.options.figure)()

    @contextlib.asynccontextmanager
    async def agents(self, function: Callable[[Context, Any], Awaitable[Any]], count: int = 1) -> AsyncIterator[None]:
        stop, serving = asyncio.Event(), []
        for _ in range(count):
            agent = Agent(self.servers, drain_grace_s=0)
            agent.add("bench", function)
            serving.append(asyncio.create_task(agent.serve(stop)))
        try:
            async with asyncio.timeout(TIMEOUT_S):
                while len((await self.client.agents()).items) < count:
                    await asyncio.sleep(0.2)
            yield
        finally:
            stop.set()
            await asyncio.gather(*serving)

    async def run(self, data: Any = None) -> TaskState:
        spec = Task("bench", data, budget="bench", cost_estimate={"money": 1})
        task = await self.client.submit(spec, wait=True, timeout_s=TIMEOUT_S)
        assert task.succeeded, task.error
        return task

    async def rate(self) -> None:
        async def ask(ctx: Context, calls: int) -> None:
            for _ in range(calls):
                await self.wrapped.chat.completions.create(**QUESTION)

        await self.client.put_quota("provider", requests_per_minute=REQUESTS_PER_MINUTE)
        async with self.agents(ask, AGENTS):
            calls = (self.options.minutes + 1) * REQUESTS_PER_MINUTE // AGENTS
            await asyncio.gather(*(self.run(calls) for _ in range(AGENTS)))
        times = sorted(request.at for request in self.provider.requests)
        # The burst is over once the first minute's allowance, and all that has been refilled since, has been used.
        burst = next(n for n, at in enumerate(times, 1) if n > REQUESTS_PER_MINUTE * (1 + (at - times[0]) / 60) - 1)
        steady = times[burst:]
        most = max(sum(start <= at < start + 60 for at in steady) for start in steady)
        print(f"{AGENTS} agents, {len(times)} requests, of which {burst} in a burst of {times[burst - 1] - times[0]:.1f} s")
        print(f"afterwards: at most {most} in any minute, {60 * (len(steady) - 1) / (steady[-1] - steady[0]):.1f} on average")

    async def overhead(self) -> None:
        async def drain(client: Any) -> None:
            async for _ in await client.chat.completions.create(**QUESTION, stream=True):
                pass

        async def compare(ctx: Context, rounds: int) -> dict[str, float]:
            actions: dict[str, Callable[[], Awaitable[Any]]] = {
                "write": lambda: self.client.kv_put("bench", "x" * 500),
                "plain call": lambda: self.plain.chat.completions.create(**QUESTION),
                "wrapped call": lambda: self.wrapped.chat.completions.create(**QUESTION),
                "plain stream": lambda: drain(self.plain),
                "wrapped stream": lambda: drain(self.wrapped),
            }
            times: dict[str, list[float]] = {name: [] for name in actions}
            for _, (name, action) in itertools.product(range(rounds), actions.items()):
                started = time.perf_counter()
                await action()
                times[name].append(1000 * (time.perf_counter() - started))
            return {name: statistics.median(values) for name, values in times.items()}

        async with self.agents(compare):
            ms = (await self.run(self.options.rounds)).result
        print(f"medians on {self.options.nodes} nodes; one durable write of a key: {ms['write']:.2f} ms")
        for kind in ("call", "stream"):
            added = ms[f"wrapped {kind}"] - ms[f"plain {kind}"]
            print(f"{kind}: {ms[f'plain {kind}']:.2f} ms plain, {added:.2f} ms added, which is {added / ms['write']:.1f} writes")

    async def storage(self) -> None:
        async def look_up(call_id: str) -> str:
            return f"The result of {call_id}. " + "It is sunny. " * 15

        async def converse(ctx: Context, turns: int) -> None:
            messages: list[Any] = [{"role": "user", "content": f"Plan a trip. [turns={turns}]"}]
            tools: Any = [{"type": "function", "function": {"name": name}} for name in ("weather", "traffic")]
            for _ in range(turns):
                # `extra_body` skips the client's slow conversion of a long conversation.
                response = await self.wrapped.chat.completions.create(**QUESTION, tools=tools, extra_body={"messages": messages})
                messages.append(response.choices[0].message.to_dict())
                for call in response.choices[0].message.tool_calls or ():
                    messages.append(
                        {"role": "tool", "tool_call_id": call.id, "content": await ctx.step("tool", look_up, call.id)}
                    )
                self.provider.requests.clear()

        async with self.agents(converse):
            for turns in (50, 500):
                steps = await self.client.steps((await self.run(turns)).id)
                size = len(json.dumps(steps, separators=(",", ":")))
                print(f"{turns} turns: {len(steps)} steps, {size:,} bytes as JSON, {size // turns:,} for each turn")

    async def chat(self) -> None:
        import pydantic_ai

        from taskquorum.integrations.ai_sdk import submit_chat
        from taskquorum.integrations.pydantic_ai import TaskquorumDurability, chat_turn

        os.environ.update(self.provider.environment)
        assistant = pydantic_ai.Agent(f"openai-chat:{OPENAI_MODEL}", capabilities=[TaskquorumDurability(stream=True)])
        self.provider.script = lambda _: Reply(random_text(REPLY_BYTES))

        async def reply(ctx: Context, data: Any) -> Any:
            return await chat_turn(ctx, data, assistant)

        async def run_turns(first: int) -> None:
            for number in range(first, first + CHAT_TURNS):
                message = {"id": f"{number:016}", "role": "user", "parts": [{"type": "text", "text": random_text(PROMPT_BYTES)}]}
                turn_id = await submit_chat(self.client, "bench", {"message": message}, session="ann/1", budget="bench")
                turn = await self.client.wait(turn_id, timeout_s=TIMEOUT_S)
                assert len(turn.result["parts"][0]["text"]) == REPLY_BYTES, turn.warnings

        async with self.agents(reply):
            await run_turns(0)
            before = self.logged_bytes()
            await run_turns(CHAT_TURNS)
            each = (self.logged_bytes() - before) / CHAT_TURNS
        publish(log_bytes=each, text_bytes=PROMPT_BYTES + REPLY_BYTES)
        print(f"a turn adds {each:,.0f} bytes to the log, which is {each / (PROMPT_BYTES + REPLY_BYTES):.2f} times its new text")

    def logged_bytes(self) -> float:
        with urllib.request.urlopen(f"{self.servers.split(',')[0]}/api/v1/metrics") as response:
            lines = response.read().decode().splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith("taskquorum_log_batch_bytes_sum"))


def random_text(size: int) -> str:
    return "".join(f" {random.getrandbits(12):03x}" for _ in range(size // 4))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("figure", choices=["rate", "overhead", "storage", "chat"])
    for option, default in (("--nodes", 3), ("--minutes", 3), ("--rounds", 200)):
        parser.add_argument(option, type=int, default=default)
    parser.add_argument("--no-tokens", action="store_true", help="do not stream the generated text to watchers")
    options = parser.parse_args()
    if not is_isolated():
        command = isolated([sys.executable, "-m", __spec__.name, *sys.argv[1:]])
        os.execvp(command[0], command)
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        del os.environ[name]
    with FakeProvider() as provider, Cluster(options.nodes, timers=QUICK_ELECTIONS) as cluster:
        asyncio.run(Bench(cluster.servers, provider, options).measure())


if __name__ == "__main__":
    main()
