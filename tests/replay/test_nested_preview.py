"""Tests that the work for a preview does not grow with the depth to which steps are nested."""

from unittest.mock import patch

from taskquorum.common import rewind

DEPTH = 500


def test_deeply_nested_steps_are_previewed_in_linear_time() -> None:
    rows = {
        ("inner", "", n): {"number": n + 1, "kind": "step", "status": "completed", "parent": {"name": "inner", "n": n - 1}}
        for n in range(DEPTH)
    }
    with patch.object(rewind, "entry_id", wraps=rewind.entry_id) as lookups:
        assert set(rewind.actions(rows, set(), has_returned=False, keeps_waits=False).values()) == {"keep"}
        assert lookups.call_count <= DEPTH
        assert rewind.replaceable(rows) == set(rows)
        assert lookups.call_count <= 2 * DEPTH
