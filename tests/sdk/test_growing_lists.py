"""Tests that hashing only the new items of a growing list gives the same digests as hashing the whole list."""

import dataclasses
import enum
import random
import threading
from datetime import UTC, datetime, timedelta, timezone

import pydantic
import pytest

from taskquorum.agent.step_inputs import digests, growing_lists, list_fingerprints
from taskquorum.agent.step_inputs.fingerprint import Inputs, new_hash
from taskquorum.testing import TaskEnvironment

NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)


class Role(enum.Enum):
    USER = "user"


class Message(pydantic.BaseModel, extra="allow"):
    content: object = ""
    role: str = "user"
    _cache: int = 0


@dataclasses.dataclass
class Part:
    content: object = None
    tags: list = dataclasses.field(default_factory=list)


@dataclasses.dataclass(slots=True)
class Slotted:
    content: object = 1


ATOMS = ["", "é\n", "1e+30", "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506", None, 0, 1, True, 1.0, -0.0, 0.0, 1700000000, 0.1234567]
UNUSUAL = [NOON, NOON.astimezone(timezone(timedelta(hours=1))), Role.USER, 6.02e23, b"x", (1, "a")]
UNSUPPORTED = [float("nan"), 1 << 70, "\ud800", {1: 2}, {"a"}, threading.Lock(), iter([1])]
WRAPPERS = [lambda one: {"content": one, "role": "user"}, lambda one: [one], Part, Slotted, lambda one: Message(content=one)]


def model(*arguments, **keywords):
    return None


def edit(chance, messages, value):
    item = messages[at := chance.randrange(len(messages))]
    if chance.random() < 0.2:
        del messages[at : at + chance.choice([1, 9])]
    elif isinstance(item, dict | list):
        item["content" if isinstance(item, dict) else 0] = value
    else:
        setattr(item, chance.choice(["content", "extra", "_cache"]) if isinstance(item, Message) else "content", value)


@pytest.mark.parametrize("seed", range(60))
def test_the_digests_are_those_of_the_whole_list(seed):
    chance, kept, shortcuts = random.Random(seed), digests.Digests(None), 0
    values, wrappers = ATOMS + UNUSUAL * (seed % 2), WRAPPERS[: chance.choice([1, 2, 5])]
    messages, beside = [], chance.choice([None, 6.02e23, Part("x"), threading.Lock()])
    for turn in range(90):
        value = chance.choice(UNSUPPORTED if turn > 50 and chance.random() < 0.03 else values)
        if turn > 30 and chance.random() < 0.03:
            edit(chance, messages, value)
        messages.append(chance.choice(wrappers)(value))
        given = list(messages) if seed % 3 else messages
        arguments, keywords = ((turn // 40, beside, given), {"z": beside}) if seed % 4 else ((), {"messages": given, "z": beside})
        found, whole = kept.of(model, arguments, keywords), digests.Digests(None).of(model, arguments, keywords)
        assert ([one.digest for one in found[0]], found[1:]) == ([one.digest for one in whole[0]], whole[1:])
        if short := list_fingerprints.of_growing_list(kept.lists, model, arguments, keywords, with_shape=turn > 20):
            inputs, shortcuts = Inputs((arguments, keywords), model), shortcuts + 1
            shape = inputs.shape(lambda text: new_hash(text).hexdigest()) if turn > 20 else None
            assert short == (inputs.fingerprint, inputs.stable, shape, inputs.left_out)
    assert shortcuts >= 14


@pytest.mark.parametrize("wrap", WRAPPERS)
def test_a_replay_repeats_a_steps_edit_of_an_old_message(wrap):
    def reply(messages):
        if len(messages) == 40:
            edit(random.Random(0), messages, "edited")
        return "x"

    async def chat(ctx, data):
        messages = []
        while len(messages) <= 40:
            messages.append(wrap(await ctx.step("reply", reply, messages)))
        await ctx.sleep(60)
        return repr(messages)

    task = TaskEnvironment()
    assert "edited" in task.run(chat)
    assert not task.warnings


@pytest.mark.parametrize("edits", [False, True])
def test_each_message_is_copied_about_once(monkeypatch, edits):
    copies, copy, kept, messages = [], growing_lists._copy, digests.Digests(None), []
    monkeypatch.setattr(growing_lists, "_copy", lambda value, depth=0: copies.append(depth) or copy(value, depth))
    for turn in range(500):
        if edits and messages:
            messages[-1]["content"] = ""
        messages.append({"content": str(turn)})
        kept.digest(messages)
    assert 0 < copies.count(0) <= (1_000 if edits else 500)
