"""Runs the wrapped clients, a planner and the chat example against a real model: `python -m tests.integrations.real_model`.

The first run installs llama.cpp from conda-forge with `micromamba`, and downloads and converts SmolLM2-135M-Instruct. Both are
kept in the project's cache. The checks then run in a network namespace that has only loopback. They compare the settled cost with
the server's own counters. The example needs Node.js 26 or newer on the PATH.
"""

import json
import os
import re
import subprocess
import sys
import urllib.request
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import jsonschema
from anthropic import AsyncAnthropic
from openai import AsyncOpenAI

from taskquorum import Agent, Dag, GraphFailed, Task
from taskquorum.integrations import anthropic, openai
from taskquorum.testing import LocalCluster
from tests.support.process import Process
from tests.support.seaweedfs import is_isolated, isolated
from tests.support.waiting import until

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "taskquorum" / "real-model"
SERVER, MODEL = CACHE / "llama" / "bin" / "llama-server", CACHE / "smollm2.gguf"
PORT = 8099
URL = f"http://127.0.0.1:{PORT}"
EXAMPLE = Path(__file__).parents[2] / "examples" / "chat"
EXAMPLE_PORT = 8098
INSTALL_S = 1_200
QUESTION: Any = [{"role": "user", "content": "What is the capital of France?"}]
GOALS = ("Port a.py.", "Port a.py and b.py.", "Port shop.py, and then review it.")
PLAN_TOKENS_MAX = 400
# Without an example, so small a model adds tasks until it is cut off.
EXAMPLE_GOAL = "Port cart.py, and then review it."
EXAMPLE_PLAN = {
    "tasks": [
        {"task_type": "port", "name": "cart", "data": {"path": "cart.py"}, "dependencies": [], "capabilities": {"code": 0.5}},
        {"task_type": "review", "name": "check", "data_json": "null", "dependencies": ["cart"], "capabilities": {"code": 0.5}},
    ]
}


def prepare() -> None:
    commands: list[list[Any]] = []
    if not SERVER.exists():
        commands.append(["micromamba", "create", "-qy", "-p", CACHE / "llama", "-c", "conda-forge", "llama.cpp=*=cpu*"])
    if not MODEL.exists():
        python = CACHE / "converter" / "bin" / "python"
        commands.append([sys.executable, "-m", "venv", CACHE / "converter"])
        commands.append([python, "-m", "pip", "install", "-q", "--no-compile", "gguf", "huggingface_hub"])
        commands.append([python, "-I", Path(__file__).with_name("convert_model.py"), MODEL])
    # Install the example's packages while there is still a network.
    subprocess.run([sys.executable, "-c", "import run; run.build()"], cwd=EXAMPLE, check=True, timeout=INSTALL_S)
    CACHE.mkdir(parents=True, exist_ok=True)
    for command in commands:
        subprocess.run(command, check=True, timeout=INSTALL_S)


def generated_tokens() -> int | None:
    """Returns the server's count of generated tokens, or None while it is starting."""
    try:
        with urllib.request.urlopen(f"{URL}/metrics", timeout=10) as response:
            return int(re.findall(r"\nllamacpp:tokens_predicted_total (\d+)", response.read().decode())[0])
    except OSError:
        return None


async def converse(ctx: Any, client: AsyncOpenAI, other: AsyncAnthropic, seen: list[dict[str, str]]) -> None:
    """Asks the question in every way, and adds the replies to `seen` in each attempt."""
    common: Any = {"model": "smol", "extra_body": {"temperature": 0}}
    chat, respond = {**common, "messages": QUESTION, "max_tokens": 12}, {**common, "input": QUESTION, "max_output_tokens": 12}
    replies = {"chat": (await client.chat.completions.create(**chat)).choices[0].message.content}
    chunks = await client.chat.completions.create(**chat, stream=True)
    replies["chat, streamed"] = "".join([chunk.choices[0].delta.content or "" async for chunk in chunks])
    async with client.chat.completions.stream(**chat) as stream:
        replies["chat, stream helper"] = (await stream.get_final_completion()).choices[0].message.content
    replies["responses"] = (await client.responses.create(**respond)).output_text
    events = await client.responses.create(**respond, stream=True)
    replies["responses, streamed"] = "".join([one.delta async for one in events if one.type == "response.output_text.delta"])
    chunks = await client.completions.create(**common, prompt="The capital of France is", max_tokens=4, stream=True)
    replies["completions, streamed"] = "".join([chunk.choices[0].text async for chunk in chunks])
    replies["messages"] = (await other.messages.create(**chat)).content[0].text
    async with other.messages.stream(**chat) as stream:
        replies["messages, stream helper"] = await stream.get_final_text()
    seen.append(replies)
    await ctx.ask("Replay?")


def check_clients() -> None:
    seen: list[dict[str, str]] = []
    options: Any = {"quota": "llama", "prices": {"smol": openai.Price(input=0, output=1)}}
    client = openai.durable(AsyncOpenAI(base_url=f"{URL}/v1", api_key="none"), **options)
    other = anthropic.durable(AsyncAnthropic(base_url=URL, api_key="none"), **options)
    agent = Agent(strict_replay=True)
    agent.add("converse", lambda ctx, _: converse(ctx, client, other, seen))
    with LocalCluster() as cluster:
        cluster.client.put_quota("llama", concurrency=1)
        cluster.client.put_budget("llama", {"money": 1_000})
        cluster.start_agent(agent)
        task = cluster.client.submit(Task("converse", budget="llama", cost_estimate={"money": 1}))
        cluster.wait_for(task.id, "input_required", timeout_s=300)
        cluster.client.give_input(task.id, True)
        settled = cluster.wait_for(task.id, "completed", timeout_s=120)["steps"]["cost"]["money"]
        generated = generated_tokens()
    live, replayed = seen
    for way, reply in live.items():
        print(f"{way}: {reply!r}")
    print(f"The server generated {generated} tokens. At a millionth for each, the task was charged {settled}.")
    assert all("Paris" in reply for reply in live.values()), "a reply does not name Paris"
    assert live == replayed, f"the replay got other replies: {replayed}"
    assert settled == generated, "the settled cost differs from the server's count"


@dataclass
class File:
    path: str


async def port(ctx: Any, file: File) -> str:
    """Port one file to the new library."""
    return f"ported {file.path}"


async def review(ctx: Any, data: Any) -> str:
    """Review the results of its dependencies."""
    return f"approved {len(ctx.inputs)}"


async def plan_and_run(ctx: Any, client: AsyncOpenAI, goal: str) -> dict[str, Any]:
    """Returns the model's plan, with its results or its faults."""
    types = await ctx.task_types(["port", "review"])
    schema = Dag.plan_schema(types)
    offered = " ".join(f"{one['name']}: {one['description']}" for one in types)
    messages: Any = [
        {"role": "system", "content": f"Write a short plan in JSON for the user's goal. The task types are: {offered}"},
        {"role": "user", "content": EXAMPLE_GOAL},
        {"role": "assistant", "content": json.dumps(EXAMPLE_PLAN)},
        {"role": "user", "content": goal},
    ]
    response = await client.chat.completions.create(
        model="smol",
        messages=messages,
        max_tokens=PLAN_TOKENS_MAX,
        response_format={"type": "json_schema", "json_schema": {"name": "plan", "schema": schema, "strict": True}},
    )
    plan = response.choices[0].message.content
    outcome = {"schema": schema, "plan": plan, "stop_reason": response.choices[0].finish_reason}
    try:
        return outcome | {"results": await ctx.call(Dag.from_plan(plan, types=types))}
    except GraphFailed as error:
        return outcome | {"faults": list(error.faults)}


def check_plans() -> None:
    client = openai.durable(AsyncOpenAI(base_url=f"{URL}/v1", api_key="none"))
    agent = Agent(slots=4, capabilities={"code": 0.9})
    agent.add("port", port, publish=True)
    agent.add("review", review, publish=True)
    agent.add("lead", lambda ctx, goal: plan_and_run(ctx, client, goal))
    with LocalCluster() as cluster:
        cluster.start_agent(agent)
        until(lambda: sum(one["published"] for one in cluster.client.task_types()) == 2, "the types are published", 60)
        for goal in GOALS:
            task = cluster.client.submit(Task("lead", goal))
            outcome = cluster.wait_for(task.id, "completed", timeout_s=300).result
            schema = outcome.pop("schema")
            print(f"plan for {goal!r}: {outcome}")
            assert outcome["stop_reason"] == "stop", "the plan was cut off"
            jsonschema.validate(json.loads(outcome["plan"]), schema)
            assert outcome.get("results") or outcome.get("faults"), "the plan has neither run nor been refused with faults"


def call_example(body: Any = None) -> bytes:
    """Reads one customer's conversation, or posts `body` to it."""
    data = None if body is None else json.dumps(body).encode()
    headers = {"Content-Type": "application/json", "Cookie": "customer=ann"}
    request = urllib.request.Request(f"http://127.0.0.1:{EXAMPLE_PORT}/api/chat/first", data, headers)
    with urllib.request.urlopen(request, timeout=120) as response:
        return response.read()


def is_example_ready() -> bool:
    try:
        return bool(call_example())
    except OSError:
        return False


def check_example(language: str) -> None:
    environment = {
        "CHAT_MODEL": "smol",
        "CHAT_PRICE": "0,1",
        "OPENAI_BASE_URL": f"{URL}/v1",
        "OPENAI_API_KEY": "none",
        "PORT": str(EXAMPLE_PORT),
    }
    message = {"id": "1", "role": "user", "parts": [{"type": "text", "text": QUESTION[0]["content"]}]}
    generated_before = generated_tokens() or 0
    with Process([sys.executable, str(EXAMPLE / "run.py"), "--agent", language], environment=environment):
        until(is_example_ready, "the example is ready", 120)
        call_example({"message": message})
        _, reply = json.loads(call_example())["messages"]
    generated = (generated_tokens() or 0) - generated_before
    text = "".join(part.get("text", "") for part in reply["parts"])
    cost = reply["metadata"]["cost"]["millionths"]
    print(f"example, {language}: {text!r}. The server generated {generated} tokens, and the reply cost {cost}.")
    assert "ended" not in reply["metadata"], f"the reply has ended early: {reply}"
    assert "Paris" in text, "the reply does not name Paris"
    assert cost == generated, "the reply's cost differs from the server's count"


def check() -> None:
    command = [str(SERVER), "-m", str(MODEL), "--host", "127.0.0.1", "--port", str(PORT), "-c", "1024", "-t", "1", "--metrics"]
    command += ["--temp", "0"]  # The example does not set a temperature.
    with Process(command, CACHE / "server.log"):
        until(lambda: generated_tokens() is not None, f"llama-server is ready (see {CACHE / 'server.log'})", 120)
        check_clients()
        check_plans()
        check_example("python")
        check_example("typescript")
    print("PASSED")


if __name__ == "__main__":
    if is_isolated():
        for variable in [name for name in os.environ if name.lower().endswith("_proxy")]:
            del os.environ[variable]
        check()
    else:
        prepare()
        sys.exit(subprocess.run(isolated([sys.executable, "-m", __spec__.name]), check=False, timeout=7_200).returncode)
