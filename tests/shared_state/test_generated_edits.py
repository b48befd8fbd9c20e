"""Tests that interrupted tasks lose and repeat no update of a shared document without saying so."""

import pytest

from tests.shared_state.run import edit_documents

pytestmark = pytest.mark.cluster


@pytest.mark.timeout(400)
@pytest.mark.slow
async def test_every_document_ends_as_if_its_tasks_had_taken_turns():
    outcomes, _ = await edit_documents(range(1, 121))
    reports = [outcome.report() for outcome in outcomes if any(outcome.faults())]
    assert not reports, "\n\n".join(reports)
    assert sum(outcome.is_clean for outcome in outcomes) >= len(outcomes) / 2
