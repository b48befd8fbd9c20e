"""Checks the list of patches against the manual, and the option that turns the HTTP hooks off."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from taskquorum.common.patches import NO_HOOKS_VARIABLE, Patch
from taskquorum.integrations.models import record_model_calls, recording
from tests.integrations.fake_provider import longest_reply

PROGRAM = """
import concurrent.futures, http.client, json
import aiohttp, httpx, httpx2, openai
from taskquorum.integrations.openai import durable
from taskquorum.testing import TaskEnvironment

classes = [aiohttp.ClientSession, http.client.HTTPConnection, concurrent.futures.ThreadPoolExecutor]
classes += [httpx.Client, httpx.AsyncClient, httpx2.Client, httpx2.AsyncClient]
before = [dict(vars(kind)) for kind in classes]
client = durable(openai.OpenAI())

def ask(ctx, _):
    client.responses.create(model="gpt-4o", input="Hello")
    list(client.responses.create(model="gpt-4o", input="Again", stream=True))

environment = TaskEnvironment(max_cost="1 USD")
environment.run(ask)
print(json.dumps([sum(old != dict(vars(kind)) for old, kind in zip(before, classes)), environment.cost]))
"""


@pytest.mark.parametrize(("value", "changed"), [("0", 7), ("1", 0)])
def test_a_durable_client_is_charged_with_and_without_the_hooks(provider, value, changed):
    output = subprocess.check_output([sys.executable, "-c", PROGRAM], env=os.environ | {NO_HOOKS_VARIABLE: value}, timeout=100)
    assert json.loads(output) == [changed, provider.charged]


CUT_OFF_PROGRAM = """
import agents, pytest
from taskquorum.testing import TaskEnvironment
from taskquorum.integrations import openai_agents

async def work(ctx, _):
    await agents.Runner.run(agents.Agent("one", model="gpt-4o"), "Why?")

agents.set_tracing_disabled(True)
openai_agents.make_runs_durable()
environment = TaskEnvironment(max_cost="0.03 USD")
with pytest.raises(agents.ModelBehaviorError):
    environment.run(work)
print(environment.cost["money"])
"""


def test_a_cut_off_response_is_charged_without_the_hooks(provider):
    provider.script = longest_reply
    output = subprocess.check_output(
        [sys.executable, "-c", CUT_OFF_PROGRAM], env=os.environ | {NO_HOOKS_VARIABLE: "1"}, timeout=100
    )
    assert 29_000 < provider.charged["money"] <= 30_000
    assert int(output) == pytest.approx(provider.charged["money"], abs=50)  # The input is estimated.


def test_recording_refuses_to_start_without_the_hooks(monkeypatch):
    monkeypatch.setenv(NO_HOOKS_VARIABLE, "1")
    with pytest.raises(ValueError, match=NO_HOOKS_VARIABLE):
        record_model_calls()


def test_the_manual_names_every_replaced_method():
    page = (Path(__file__).parents[2] / "docs/reference/patches.md").read_text()
    assert [name for patch in Patch for name in patch.value if f"`{name}`" not in page] == []


def test_recorded_errors_still_find_their_class():
    assert recording.ProviderError.__module__ == "taskquorum.integrations.models.recording"
