"""Runs a fixed sample of the generated agent loops with retries and forks. `make test-replay` runs many more."""

from unittest import mock

import pytest

from taskquorum.agent.replay.effects import forgotten
from taskquorum.agent.replay.effects.doubts import Doubts
from taskquorum.agent.replay.effects.identical import IdenticalCalls
from taskquorum.agent.replay.effects.kept import KeptEffects
from taskquorum.agent.steps import entries
from taskquorum.testing import LocalCluster
from tests.replay.retries.campaign import Tally, check_seed, total
from tests.replay.retries.on_node import run_on_node
from tests.replay.retries.programs import generate

SEEDS = range(40)
SEARCHED_SEEDS = 300
BUGS = {
    "later rounds are not compared": (5, IdenticalCalls, "repeated_by", lambda *_: None),
    "a new child is not told": (14, Doubts, "for_child", lambda *_: []),
    "forget_steps keeps no digests": (68, forgotten, "with_digests", lambda notes, kept: notes),
    "new data is ignored": (13, KeptEffects, "_is_outdated", lambda *_: False),
    "a keyword makes another call": (99, entries, "usual_spelling", lambda *_: None),
}
"""Each bug has the seed at which the search starts, and a replacement for one function."""


@pytest.mark.slow
def test_no_kept_payment_is_made_again():
    tally = total(map(check_seed, SEEDS))
    assert tally.rewinds > len(SEEDS) and not tally.wrong, str(tally)
    assert tally.refusals < tally.rewinds / 4, str(tally)


def test_decisions_about_parallel_effects_inside_effects_come_to_an_end():
    """In one run of this program, the agent dies in four such effects, and a person answers their questions one by one."""
    tally = check_seed(378)
    assert not tally.wrong, str(tally)


@pytest.mark.cluster
@pytest.mark.parametrize("with_graphs", [False, True])
@pytest.mark.slow
def test_no_kept_payment_is_made_again_on_a_real_node(with_graphs):
    tally = Tally()
    with LocalCluster() as cluster:
        for shop in run_on_node(cluster, [generate(seed, with_graphs=with_graphs) for seed in SEEDS]):
            tally.count(shop, "on a real node")
    assert tally.rewinds > len(SEEDS) and not tally.wrong, str(tally)


@pytest.mark.parametrize("bug", BUGS)
def test_the_generator_finds_a_planted_bug(bug):
    first, *replacement = BUGS[bug]
    with mock.patch.object(*replacement):
        found = next((tally for tally in map(check_seed, range(first, first + SEARCHED_SEEDS)) if tally.wrong), None)
    assert found is not None and "was made again" in str(found)
