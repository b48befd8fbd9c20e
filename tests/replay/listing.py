"""Formats a program as Python-like text, with one function for each inner node."""

from __future__ import annotations

import textwrap
from typing import Final

from tests.replay import hard_cases
from tests.replay.interpreter import LOOP_ROUNDS
from tests.replay.programs import Node, Program

_LEAVES: Final = {
    "step": "step({name}, {x}, takes={seconds})",
    "flaky": "step_that_fails_once({name}, {x}, takes={seconds})",
    "bad": "step_that_always_fails({name}, {x}, takes={seconds})",
    "varying": "step({name}, {x}, time.time(), takes={seconds})",
    "matched": "step({name}, {x}, time.time(), match={x}, takes={seconds})",
    "quota": "step({name}, {x}, quota='model', takes={seconds})",
    "retried": "step_that_fails_once({name}, {x}, retry=2, takes={seconds})",
    "too_slow": "step({name}, {x}, takes={seconds}, timeout={seconds} / 2)",
    "in_time": "step({name}, {x}, takes={seconds}, timeout={seconds} + 1)",
    "effect": "effect({name}, {x}, takes={seconds})",
    "flaky_effect": "effect_that_fails_once({name}, {x}, takes={seconds})",
    "child": "call_child({name}, {x}, takes={seconds})",
    "bad_child": "call_child_that_fails({name}, {x}, takes={seconds})",
    "ask": "ask({name}, {x})",
    "deadline": "ask({name}, {x}, deadline=now + {seconds} + 0.5, otherwise='nobody')",
    "signal": "wait_for_signal({name}, {x})",
    "sleep": "durable_sleep({name}, {seconds}, result={x})",
    "pause": "asyncio.sleep({seconds}, result={x})",
    "setup_effect": "effect({name}, {x}, reference_that_changes_after_a_checkpoint)",
    **{kind: f"step({{name}}, {{x}} + await HardCase.{kind}(), takes={{seconds}})" for kind in hard_cases.KINDS},
}
_RACE: Final = "winner, loser = await first_completed({a}, {b})\n%sreturn await step('{name}L' or '{name}R', winner.result())"
_TIMED_OUT: Final = "except TimeoutError:\n    x += 'T'\n    return await {b}"
_LIMIT: Final = "try:\n    async with %s({seconds}):\n        return await {a}\n" + _TIMED_OUT
_OUTER: Final = "async def body(x):\n    x = await {a}\n    return await {b}\nreturn await ctx.step('outer', body, x%s)"
_LOOP: Final = (
    f"first, x = ctx.checkpoint or (0, x)\nfor i in range(first, {LOOP_ROUNDS}):\n    x += '#' + str(i)\n    x = await {{a}}\n"
    "    await ctx.save_checkpoint([i + 1, x]%s)\nreturn x"
)
_BRANCHES: Final = {
    "sequence": "x = await {a}\nreturn await {b}",
    "gather": "return await asyncio.gather({a}, {b})",
    "gather_errors": "return await asyncio.gather({a}, {b}, return_exceptions=True)",
    "gather_then_raise": "return raise_first_error(await asyncio.gather({a}, {b}, return_exceptions=True))",
    "group": "async with asyncio.TaskGroup() as group:\n    tasks = group.create_task({a}), group.create_task({b})\nreturn tasks",
    "race": _RACE % "loser.cancel()\n",
    "race_and_keep": _RACE % "",
    "as_completed": "return [await step('{name}c', await ended) for ended in asyncio.as_completed([{a}, {b}])]",
    "fallback": "try:\n    return await {a}\nexcept Exception:\n    x += '!'\n    return await {b}",
    "compensation": "try:\n    return await {a}\nexcept Exception:\n    x += '!'\n    await {b}\n    raise",
    "finally": "try:\n    return await {a}\nfinally:\n    await {b}",
    "nested": _OUTER % "",
    "nested_quota": _OUTER % ", quota='model'",
    "lock": "async with ctx.lock('lock-{name}'):\n    x = await {a}\n    return await {b}",
    "loop": _LOOP % "",
    "forgetting_loop": _LOOP % ", forget_steps=True",
    "wait_for": "try:\n    return await asyncio.wait_for({a}, {seconds})\n" + _TIMED_OUT,
    "timeout": _LIMIT % "asyncio.timeout",
    "durable_timeout": _LIMIT % "ctx.timeout",
    "wait_timeout": (
        "task = asyncio.create_task({a})\ndone, _ = await asyncio.wait([task], timeout={seconds})\n"
        "if not done and {name} % 2:\n    await {b}\nreturn await step('{name}ok' if done else '{name}late', await task)"
    ),
}


def listing(program: Program) -> str:
    lines = [f"# Seed {program.seed}, features: {', '.join(sorted(program.features)) or 'none'}"]
    if program.inserted_before is not None:
        lines.append(f"# From the second attempt on, a new step runs before call {program.inserted_before}.")
    for node in program.root.walk():
        if node.children:
            body = _BRANCHES[node.kind].format(
                name=node.name, seconds=f"{node.seconds:.3f}", a=_call(node.children[0]), b=_call(node.children[-1])
            )
            lines += [f"async def {node.kind}_{node.name}(x):", textwrap.indent(body, "    ")]
    return "\n".join(lines)


def _call(node: Node) -> str:
    if node.children:
        return f"{node.kind}_{node.name}(x)"
    return _LEAVES[node.kind].format(name=node.name, seconds=f"{node.seconds:.3f}", x="x")
