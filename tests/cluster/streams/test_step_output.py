"""Tests on real nodes that a watcher can discard exactly the output of an earlier run of a step."""

import uuid
from collections.abc import Iterable
from pathlib import Path

import pytest

from taskquorum.client.output import OutputChunk
from tests.support.cluster import Cluster
from tests.support.fleet import fleet_of
from tests.support.repeating import die_in_mid_sentence, talk_in_parallel

pytestmark = pytest.mark.cluster


def final_texts(chunks: Iterable[OutputChunk]) -> dict[str, str]:
    texts: dict[str, str] = {}
    for chunk in chunks:
        texts[chunk.step] = ("" if chunk.begins else texts.get(chunk.step, "")) + chunk.text
    return texts


@pytest.mark.parametrize("isolation", ["thread", "process"])
async def test_only_the_restarted_one_of_two_parallel_steps_replaces_its_output(shared: Cluster, isolation: str) -> None:
    async with fleet_of(shared, talk_in_parallel, isolation=isolation) as fleet:
        task = await fleet.client.submit(fleet.task("talk_in_parallel"))
        watched = [chunk async for chunk in fleet.client.output(task.id)]
        late = [chunk async for chunk in fleet.client.output(task.id)]
    for chunks in (watched, late):
        assert final_texts(chunks) == {"": "<>", "a/say": "a1 a2 a3 ", "b/say": "b1 b2 b3 "}
        assert " ".join(sorted("".join(chunk.text for chunk in chunks).strip("<>").split())) == "a1 a1 a2 a2 a3 b1 b2 b3"


async def test_the_output_of_a_step_restarts_after_its_process_dies(shared: Cluster, tmp_path: Path) -> None:
    async with fleet_of(shared, die_in_mid_sentence, isolation="process") as fleet:
        task = await fleet.client.submit(fleet.task("die_in_mid_sentence", str(tmp_path / "died")))
        chunks = [chunk async for chunk in fleet.client.output(task.id)]
    assert [(chunk.attempt, chunk.step) for chunk in chunks if chunk.begins] == [(1, "greet"), (1, "total"), (2, "total")]
    assert final_texts(chunks) == {"": "", "greet": "Hello. ", "total": "The total is 12 EUR."}


@pytest.mark.parametrize("offsets", [[1], [2, 0], [0, 0], [4]])
def test_spans_that_do_not_fit_the_text_are_refused(shared: Cluster, offsets: list[int]) -> None:
    spans = [{"offset": offset, "step": "say"} for offset in offsets]
    write = {"task_id": str(uuid.uuid4()), "epoch": 1, "offset": 0, "text": "éé", "spans": spans}
    answer = shared.leader().call("POST", "/agents/any/output", {"writes": [write]})
    assert (answer.status, answer.body["field"]) == (422, f"/writes/0/spans/{len(offsets) - 1}/offset")
