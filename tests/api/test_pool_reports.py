"""Tests that the reports of pools expire, and that each tenant has its own share of them."""

import pytest

from taskquorum.errors import ConflictError
from taskquorum_server.features.demand import pool_reports
from taskquorum_server.features.demand.pool_reports import PoolReports
from taskquorum_server.scheduling.agent_description import AgentDescription

NEEDS = {"capabilities": {}, "labels": {}, "resources": {"slots": 1}}
READY = {"status": "ready", "task_type": "t", "requirements": NEEDS, "held_back": None, "pause": None}


def agent_of(tenant: str | None) -> AgentDescription:
    return AgentDescription(tenant, frozenset(), {}, {}, {"slots": 1})


def test_a_report_lasts_until_its_time_is_over_unless_it_is_repeated() -> None:
    now = [0.0]
    reports = PoolReports(lambda: now[0])
    reports.put("gpu", "", agent_of(None), "first", 10)
    now[0] = 8
    reports.put("gpu", "", agent_of(None), "second", 10)
    now[0] = 17
    assert reports.troubles("red", READY) == [{"pool": "gpu", "message": "second", "age_ms": 9000}]
    now[0] = 18
    assert reports.troubles("red", READY) == []


@pytest.mark.parametrize("change", [{"status": "running"}, {"pause": {"id": "p"}}, {"held_back": {"constraint": "quota"}}])
def test_a_task_that_does_not_wait_for_an_agent_shows_no_report(change: dict) -> None:
    reports = PoolReports()
    reports.put("gpu", "", agent_of(None), "broken", 600)
    assert reports.troubles("red", READY | change) == []


def test_tenants_that_fill_the_table_leave_room_for_others() -> None:
    now = [0.0]
    reports = PoolReports(lambda: now[0])
    for number in range(pool_reports.REPORTS_MAX):
        reports.put(f"p{number}", "", agent_of(f"t{number // pool_reports.TENANT_REPORTS_MAX}"), "broken", 10)
    with pytest.raises(ConflictError, match="at most 64 pools"):
        reports.put("more", "", agent_of("t0"), "broken", 10)
    reports.put("p0", "", agent_of("t0"), "still broken", 10)
    reports.put("own", "", agent_of("quiet"), "broken", 10)
    assert [problem["pool"] for problem in reports.troubles("quiet", READY)] == ["own"]
    assert len(reports.troubles("t0", READY)) == pool_reports.SHOWN_MAX
    with pytest.raises(ConflictError, match="no room"):
        reports.put("second", "", agent_of("quiet"), "broken", 10)
    now[0] = 10
    reports.put("more", "", agent_of("t0"), "broken", 10)
