"""Checks that output records which run of which step emitted it, all the way from an isolated process to a watcher."""

import asyncio
import random
from types import SimpleNamespace
from typing import Any

import pytest

from taskquorum.agent.attempt.output import Emitted
from taskquorum.agent.isolation.output import ChildOutput
from taskquorum.cli.task_output import print_output
from taskquorum.client.output import OutputChunk
from taskquorum.common.output import NO_STEP, OUTPUT_BYTES_MAX, STEP_CHARACTERS_MAX, Run, Tail
from taskquorum_server.features.output.store import AttemptOutput, Limits, OutputStore

from .test_emit import KEY


def runs_by_byte(tail: Tail) -> list[Run]:
    return [piece.run for piece in tail.pieces(0, 1 << 20) for _ in piece.text]


def test_a_copy_built_from_overlapping_writes_keeps_the_run_of_every_byte() -> None:
    for seed in range(100):
        chance, emitted, copy = random.Random(seed), Emitted(), Tail()
        expected: list[Run] = []
        current = {"": NO_STEP}
        for _ in range(60):
            step, text = chance.choice(["", "a", "b"]), "é".encode() * chance.randint(1, 4)
            begins = bool(step) and (step not in current or chance.random() < 0.2)
            if begins:
                current[step] = Run(step, len(expected))
            emitted.add(text, step, begins, 40)
            expected += [current[step]] * len(text)
            if chance.random() < 0.4:
                pieces = list(emitted.tail.pieces(chance.randint(0, copy.end), chance.randint(4, 60)))
                spans = [(piece.offset, piece.run) for piece in pieces]
                copy.write(pieces[0].offset, b"".join(piece.text for piece in pieces), spans)
                copy.trim(chance.randint(0, 80))
            for tail in (emitted.tail, copy):
                assert runs_by_byte(tail) == expected[tail.start : tail.end], seed
        copy.trim(0)
        assert copy.span_bytes == 0


def test_long_and_unprintable_identifiers_stay_distinct() -> None:
    emitted = Emitted()
    for step in ("x" * 1_000 + "a", "x" * 1_000 + "b", "\0", "\udc80"):
        emitted.add(b"t", step, True, 1_000)
    steps = {run.step for run in runs_by_byte(emitted.tail)}
    assert len(steps) == 4 and all(step.isprintable() and len(step) <= STEP_CHARACTERS_MAX for step in steps)


def test_spans_count_against_the_memory_of_a_tenant() -> None:
    store, attempt = OutputStore(Limits(tenant_bytes=10_000)), AttemptOutput(1, "agent")
    task = store.open(b"id", "tenant", "then", 1, attempt, 1)
    for offset in range(1_000):
        store.write(task, attempt, offset, b"x", 0.0, [(offset, Run("step", offset))])
        assert store.bytes == len(attempt.tail) + attempt.tail.span_bytes <= 10_000
    assert attempt.tail.start > 0


async def test_a_process_announces_a_run_whose_first_text_it_had_to_drop() -> None:
    sent: list[tuple[dict[str, Any], int]] = []
    writer: Any = SimpleNamespace(drain=lambda: asyncio.sleep(0))
    output = ChildOutput(writer, lambda message, text: sent.append((message, len(text))))
    output.begin(KEY)
    output.emit(KEY, "lost", "ask", True)
    output.emit(KEY, "x" * (OUTPUT_BYTES_MAX - 2), "ask")
    output.emit(KEY, "-")
    output.emit(KEY, "y", "ask")
    output.end()
    assert sent == [
        ({"output_dropped": 4, "step": "ask", "begins": True}, OUTPUT_BYTES_MAX - 2),
        ({"output_dropped": 0}, 1),
        ({"output_dropped": 0, "step": "ask", "begins": False}, 1),
    ]


def test_the_command_line_notes_when_a_step_has_restarted(capsys: pytest.CaptureFixture[str]) -> None:
    print_output([OutputChunk(1, "The to", 0, "ask", 0, True), OutputChunk(1, "The total", 0, "ask", 6, True)], json=False)
    assert capsys.readouterr() == ("The toThe total", "[step ask began again: disregard its earlier text]\n")
