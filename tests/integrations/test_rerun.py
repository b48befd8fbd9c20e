"""Records a support agent of every adapter on a real node, and reruns it with another model or prompt."""

import dataclasses
import json
import re
import threading
import uuid

import agents
import pydantic_ai
import pytest
from anthropic import AsyncAnthropic, beta_async_tool
from langchain.agents import create_agent
from langchain_openai import ChatOpenAI
from langgraph.func import entrypoint
from langgraph.types import interrupt
from openai import AsyncOpenAI

from taskquorum import Agent, Task, current
from taskquorum.integrations import anthropic, langchain, langgraph, openai, openai_agents
from taskquorum.integrations import pydantic_ai as pydantic_adapter
from taskquorum.integrations.models import Price
from taskquorum.testing import rerun
from taskquorum.testing.reruns.page import page_of
from tests.integrations.wire_formats import Reply
from tests.support.waiting import until

pytestmark = pytest.mark.usefixtures("durable_runs")

CALLS = []


@dataclasses.dataclass
class Code:
    model: str = "gpt-4o"
    prompt: str = "Help."
    max_tokens: int = 50
    unrecorded_tools: tuple = ()


async def lookup(order: int) -> str:
    """Looks an order up."""
    CALLS.append(("lookup", order))
    return "paid"


async def refund(amount: int) -> str:
    """Refunds an amount."""
    await current().effect("pay", CALLS.append, ("pay", amount))
    return "refunded"


def script(request):
    """The second model looks up another order in case 1, and refunds another amount in case 2."""
    text = json.dumps(request.body)
    assert set(re.findall(r'"(?:tool_call|tool_use)_id": ("[^"]+")', text)) <= set(re.findall(r'"id": ("[^"]+")', text)), text
    case = int(re.findall(r"case (\d)", text)[-1]) if request.body["model"] != "gpt-4o" else 0
    calls = [[("lookup", {"order": 7 if case == 1 else 1})], [("refund", {"amount": 99 if case == 2 else 5})], []]
    return Reply("One moment. ", calls[request.turn % 3])


def prompt_of(data):
    return data["message"]["parts"][0]["text"]


def complete(client, code, messages, **options):
    system = {"role": "system", "content": code.prompt}
    return client.chat.completions.create(model=code.model, messages=[system, *messages], max_tokens=code.max_tokens, **options)


async def wrapped(ctx, data, code):
    messages = [{"role": "user", "content": prompt_of(data)}]
    async with openai.durable(AsyncOpenAI()) as client:
        while (message := (await complete(client, code, messages)).choices[0].message).tool_calls:
            (call,) = message.tool_calls
            name = call.function.name
            result = await ctx.step(name, globals()[name], kwargs=json.loads(call.function.arguments), key=call.id)
            messages += [message, {"role": "tool", "tool_call_id": call.id, "content": result}]
    return message.content


async def loop_turn(ctx, data, code):
    async def reply(turn):
        async with openai.durable(AsyncOpenAI()) as client:
            while await turn.respond(complete(client, code, turn.messages, stream=True)):
                for call in turn.calls:
                    await turn.run(call, globals()[call.tool], **call.input)

    return await openai.chat_turn(ctx, data, reply)


async def tool_runner(ctx, data, code):
    prices = {"gpt-4o": Price(2.5, 10), "gpt-4o-mini": Price(0.15, 0.6)}
    async with anthropic.durable(AsyncAnthropic(), prices=prices, unrecorded_tools=code.unrecorded_tools) as client:
        runner = client.beta.messages.tool_runner(
            model=code.model,
            system=code.prompt,
            thread=False,  # The fake provider keeps no conversations.
            max_tokens=code.max_tokens,
            tools=[beta_async_tool(lookup), beta_async_tool(refund)],
            messages=[{"role": "user", "content": prompt_of(data)}],
        )
        return (await runner.until_done()).content[0].text


def pydantic_agent(code, tools=(lookup, refund)):
    return pydantic_ai.Agent(
        f"openai-chat:{code.model}",
        name="support",
        instructions=code.prompt,
        tools=tools,
        model_settings={"max_tokens": code.max_tokens},
        capabilities=[pydantic_adapter.TaskquorumDurability(unrecorded_tools=code.unrecorded_tools)],
    )


async def pydantic_run(ctx, data, code):
    async def noting(run: pydantic_ai.RunContext[list], order: int) -> str:
        run.deps.append("looked")
        return await lookup(order)

    deps = []
    result = await pydantic_agent(code, [pydantic_ai.Tool(noting, name="lookup"), refund]).run(prompt_of(data), deps=deps)
    return [result.output, deps]


async def pydantic_turn(ctx, data, code):
    return await pydantic_adapter.chat_turn(ctx, data, pydantic_agent(code))


def sdk_agent(code):
    openai_agents.make_runs_durable(unrecorded_tools=code.unrecorded_tools)
    tools = [agents.function_tool(lookup), agents.function_tool(refund)]
    model = agents.OpenAIResponsesModel(code.model, AsyncOpenAI())
    settings = agents.ModelSettings(max_tokens=code.max_tokens)
    return agents.Agent("support", model=model, instructions=code.prompt, tools=tools, model_settings=settings)


async def agents_run(ctx, data, code):
    return (await agents.Runner.run(sdk_agent(code), prompt_of(data))).final_output


async def agents_turn(ctx, data, code):
    return await openai_agents.chat_turn(ctx, data, sdk_agent(code))


def chain(code):
    model = ChatOpenAI(model=code.model, max_tokens=code.max_tokens, http_async_client=AsyncOpenAI()._client)
    middleware = [langchain.DurableMiddleware(unrecorded_tools=code.unrecorded_tools)]
    return create_agent(model, [lookup, refund], system_prompt=code.prompt, middleware=middleware)


async def langchain_run(ctx, data, code):
    return (await chain(code).ainvoke({"messages": [prompt_of(data)]}))["messages"][-1].text


async def graph_run(ctx, data, code):
    return (await langgraph.durable(chain(code)).ainvoke({"messages": [prompt_of(data)]}))["messages"][-1].text


async def langchain_turn(ctx, data, code):
    return await langchain.chat_turn(ctx, data, chain(code))


FRAMEWORKS = [tool_runner, pydantic_run, pydantic_turn, agents_run, agents_turn, langchain_run, graph_run, langchain_turn]


class Recorded:
    """The turns of one session."""

    def __init__(self, cluster, provider, program, count):
        provider.script = script
        provider.has_unique_call_ids = True
        self.provider = provider
        self.code = Code()
        self.agent = Agent()

        @self.agent.task
        async def support(ctx, data):
            return await program(ctx, data, self.code)

        session = uuid.uuid4().hex
        messages = [{"id": str(n), "role": "user", "parts": [{"type": "text", "text": f"case {n}"}]} for n in range(count)]
        cluster.start_agent(self.agent)
        tasks = [cluster.client.submit(Task("support", {"message": one}, session=session), wait=True) for one in messages]
        cluster.stop_agent(self.agent)
        assert [task.error for task in tasks] == [None] * count
        self.histories = [cluster.client.history(task.id) for task in tasks]

    def verdicts(self, code, max_cost="1 USD", allow=(), **options):
        CALLS.clear()
        self.provider.requests.clear()
        self.code = code
        self.report = rerun(self.histories, self.agent, max_cost=max_cost, allow=["graph", *allow], **options)
        assert self.report.spent.get("tokens", 0) == self.provider.charged["tokens"]
        assert sum(task.model_calls for task in self.report.tasks) == len(self.provider.requests)
        return [task.verdict for task in self.report.tasks]


@pytest.mark.parametrize("program", [wrapped, loop_turn, *FRAMEWORKS])
@pytest.mark.slow_cases
def test_another_model_is_called_and_no_effect_is(cluster, provider, program):
    tasks = Recorded(cluster, provider, program, 3)
    assert (tasks.verdicts(Code()), provider.requests, CALLS) == (["same"] * 3, [], []), tasks.report.summary
    assert tasks.report.old_cost == tasks.report.new_cost != {}

    other = Code("gpt-4o-mini")
    assert (tasks.verdicts(other), CALLS) == (["same", "stopped", "stopped"], []), tasks.report.summary
    assert "99" in tasks.report.tasks[2].detail
    assert tasks.report.new_cost["money"] < tasks.report.old_cost["money"]
    second = "different" if program.__name__.endswith("turn") else "same"  # A reply shows the arguments of its tools.
    assert (tasks.verdicts(other, allow=["lookup", "refund", "pay"]), CALLS) == (["same", second, "stopped"], [("lookup", 7)])
    assert "the effect 'pay'" in tasks.report.tasks[2].reason

    assert tasks.verdicts(Code(prompt="Be brief."), "0.002 USD")[-1] == "not_checked", tasks.report.summary
    assert 0 < provider.charged["money"] <= 2_000 and "limit on cost" in tasks.report.summary
    assert (tasks.verdicts(Code(max_tokens=60), 0), provider.requests) == (["not_checked"] * 3, [])

    if program in FRAMEWORKS:
        assert (tasks.verdicts(Code(unrecorded_tools=("lookup",)), allow=["lookup"]), CALLS) == (["not_checked"] * 3, [])
        assert "unrecorded tool 'lookup'" in tasks.report.summary


class ApprovedTurn:
    """One chat turn whose refund the page approves."""

    def __init__(self, cluster, provider):
        provider.script = script
        provider.has_unique_call_ids = True
        self.client = cluster.client
        self.code = Code()
        self.agent = Agent()

        @self.agent.task
        async def support(ctx, data):
            tools = [lookup, pydantic_ai.Tool(refund, requires_approval=True)]
            return await pydantic_adapter.chat_turn(ctx, data, pydantic_agent(self.code, tools), asks_page=["refund"])

        cluster.start_agent(self.agent)

    def submit(self):
        message = {"id": "1", "role": "user", "parts": [{"type": "text", "text": "<b>case 2</b>"}]}
        self.id = self.client.submit(Task("support", {"message": message}, session=uuid.uuid4().hex)).id

    def rerun(self, code):
        self.client.wait(self.id, timeout_s=30)
        self.code = code
        return rerun([self.client.history(self.id)], self.agent, max_cost="1 USD")


def test_a_chat_keeps_its_approval_and_leads_with_a_dropped_effect(cluster, provider):
    turn = ApprovedTurn(cluster, provider)
    turn.submit()
    [question] = cluster.client.wait(turn.id, until="input_required", timeout_s=30).questions
    cluster.client.give_input(turn.id, True, question=question["id"])
    assert turn.rerun(Code(prompt="Be formal.")).tasks[0].verdict == "same"
    [other_amount] = turn.rerun(Code("gpt-4o-mini")).tasks
    assert (other_amount.verdict, "99" in other_amount.detail) == ("stopped", True)

    provider.script = lambda _: Reply("Your money has been returned.")
    report = turn.rerun(Code(prompt="Be brief."))
    cluster.stop_agent(turn.agent)
    assert (report.tasks[0].reason, report.tasks[0].detail) == ("a recorded effect no longer happens", "pay")
    page = page_of(report)
    assert "&lt;b&gt;case 2&lt;/b&gt;</summary>" in page
    assert "<li><code>refund({&quot;amount&quot;:5})</code></li>" in page and "No tool calls." in page


def test_a_stopped_reply_is_not_paid_for_again(cluster, provider):
    turn = ApprovedTurn(cluster, provider)
    has_stopped = threading.Event()
    provider.script = lambda _: has_stopped.wait(30) and Reply("Too late.")
    turn.submit()
    until(lambda: provider.requests, "the model is asked")
    cluster.client.cancel(turn.id)
    report = turn.rerun(Code())
    has_stopped.set()
    cluster.stop_agent(turn.agent)
    assert (report.tasks[0].verdict, len(provider.requests)) == ("not_checked", 1)


def test_a_refused_history_is_reduced_in_a_rerun_too(cluster, provider):
    tasks = Recorded(cluster, provider, loop_turn, 2)
    tasks.histories = tasks.histories[1:]
    provider.refuse("prompt is too long")
    assert tasks.verdicts(Code(prompt="Be brief.")) == ["same"], tasks.report.summary
    provider.refuse("prompt is too long", times=2)
    assert tasks.verdicts(Code(prompt="Be brief.")) == ["not_checked"]


def test_records_without_digests_are_not_checked(cluster, provider):
    tasks = Recorded(cluster, provider, pydantic_run, 1)
    for row in tasks.histories[0].journal["items"]:
        row["notes"].pop("request", None)
    assert (tasks.verdicts(Code("gpt-4o-mini")), provider.requests) == (["not_checked"], [])


def test_a_step_around_a_model_call_is_named_for_redo(cluster, provider):
    async def enclosed(ctx, data, code):
        codes[:] = [code]
        return await ctx.step("whole", inside, data)

    async def inside(data):
        return await wrapped(current(), data, *codes)

    codes = []
    tasks = Recorded(cluster, provider, enclosed, 2)
    assert tasks.verdicts(Code()) == ["not_checked"] * 2
    assert "'whole' contains a model call" in tasks.report.summary
    assert tasks.verdicts(Code("gpt-4o-mini"), redo=["whole"]) == ["same", "stopped"]


@pytest.mark.parametrize(("wrap", "tools"), [(True, [{"type": "mcp", "server_label": "shop"}]), (False, [])])
def test_a_request_that_could_act_or_exceed_the_limit_is_not_sent(cluster, provider, wrap, tools):
    async def program(ctx, data, code):
        CALLS.append("outside steps")
        async with AsyncOpenAI() as plain:
            durable = openai.durable(plain)
            await (durable if wrap else plain).responses.create(model=code.model, input=prompt_of(data), tools=tools)

    tasks = Recorded(cluster, provider, program, 1)
    assert (tasks.verdicts(Code("gpt-4o-mini")), provider.requests, CALLS) == (["not_checked"], [], ["outside steps"])


def test_a_failed_model_call_is_no_difference(cluster, provider):
    tasks = Recorded(cluster, provider, loop_turn, 1)
    provider.refuse(401)
    assert tasks.verdicts(Code("gpt-4o-mini")) == ["not_checked"]
    assert "API key" in tasks.report.summary


def test_a_graph_runs_only_if_it_is_allowed_and_gets_its_answers(cluster):
    @entrypoint()
    async def graph(_):
        CALLS.append("node")
        return interrupt("Send it?")

    agent = Agent()

    @agent.task
    async def interrupted(ctx, _):
        return await langgraph.durable(graph).ainvoke(1)

    cluster.start_agent(agent)
    task_id = cluster.client.submit(Task("interrupted")).id
    cluster.wait_for(task_id, "input_required")
    cluster.client.give_input(task_id, "yes")
    assert cluster.client.wait(task_id).result == "yes"
    CALLS.clear()
    assert "--allow graph" in rerun(task_id, agent, max_cost=0, client=cluster.client).summary and not CALLS
    rerun(task_id, agent, max_cost=0, client=cluster.client, allow=["graph"]).check()


def test_an_estimate_in_another_unit_does_not_let_a_plain_client_spend(cluster, provider):
    async def ask():
        async with AsyncOpenAI() as client:
            await client.responses.create(model="gpt-4o", input="case 0")

    async def program(ctx, data, code):
        openai.durable(AsyncOpenAI())
        await ctx.step("ask", ask, estimate={"tokens": 1000})

    tasks = Recorded(cluster, provider, program, 1)
    assert rerun(tasks.histories, tasks.agent, max_cost=0, redo=["ask"]).counts["not_checked"] == len(provider.requests) == 1
