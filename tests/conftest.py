"""Settings and hooks that apply to all tests."""

import asyncio
import gc
import os
import re
from collections.abc import Generator, Iterator

import pytest

from tests.support.process import deaths
from tests.support.waiting import PATIENCE

# The fault suites use fixed ports. Each worker gets its own range, above the range of suites that run beside the tests.
os.environ["TASKQUORUM_TRUST_PORTS"] = str(25_500 + 200 * int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw")))

# Tests compare printed text, so it must not depend on the terminal. Typer would add colours because of `GITHUB_ACTIONS`, and
# reads these variables when it is imported.
for variable in ("FORCE_COLOR", "PY_COLORS", "TTY_COMPATIBLE", "TERMINAL_WIDTH"):
    os.environ.pop(variable, None)
os.environ |= {"_TYPER_FORCE_DISABLE_TERMINAL": "1", "COLUMNS": "80"}

# Some tests check the permissions of the files that the product creates.
os.umask(0o022)

INSTALLED_BY_CI = re.compile(
    r"postgres|chromium|playwright|promtool|nginx|nftables|faketime|fusermount|setsid|iproute2|Run `make |\bnode\b", re.IGNORECASE
)


def pytest_configure(config: pytest.Config) -> None:
    """Makes the thousands of Python processes that the tests start cheaper."""
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    # aiohttp and httpx take a tenth of a second to load the system's CA certificates, so they get a file with only one. The
    # installation tests need the real certificates, because they download packages.
    if config.getoption("markexpr") != "install":
        os.environ["SSL_CERT_FILE"] = str(config.rootpath / "rust/transport/testdata/ca.pem")


def _mark_later_cases_slow(items: list[pytest.Item]) -> None:
    seen = set()
    for item in items:
        function = item.nodeid.partition("[")[0]
        if function in seen and item.get_closest_marker("slow_cases"):
            item.add_marker(pytest.mark.slow)
        seen.add(function)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    _mark_later_cases_slow(items)
    for item in items if PATIENCE != 1 else ():
        own = item.get_closest_marker("timeout")
        item.add_marker(pytest.mark.timeout(PATIENCE * float(own.args[0] if own else config.getini("timeout"))), append=False)


def pytest_collection_finish() -> None:
    """Makes the garbage collector skip the tests and modules that pytest has loaded.

    A pass over them holds the GIL for half a second on an idle machine, which stalls every agent that runs in this process.
    """
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True, scope="session")
def repaired_asyncio_server() -> Iterator[None]:
    """Makes an asyncio server wake its waiters only once.

    A server that closes while it accepts a connection wakes them again when that connection is garbage
    collected. The second call raises a TypeError, which would fail an unrelated test.
    """
    wake = asyncio.Server._wakeup

    def wake_once(server: asyncio.Server) -> None:
        if server._waiters is not None:
            wake(server)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(asyncio.Server, "_wakeup", wake_once)
        yield


@pytest.fixture(autouse=True)
def restored_environment() -> Iterator[None]:
    """Undoes a test's changes to the environment. The command line stores options such as `--ca` there, even inside a test."""
    before = dict(os.environ)
    yield
    for name in os.environ.keys() - before.keys():
        del os.environ[name]
    os.environ.update(before)


def _fail_if_a_tool_is_missing(report: pytest.TestReport | pytest.CollectReport) -> None:
    """`.ci/run` installs these tools and sets the variable, so a test that is skipped for their lack fails instead."""
    if os.environ.get("TASKQUORUM_TESTS_NEED_TOOLS") and report.skipped and isinstance(report.longrepr, tuple):
        reason = report.longrepr[2]
        if INSTALLED_BY_CI.search(reason):
            report.outcome, report.longrepr = "failed", f"This test must not be skipped in CI. {reason}"


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    _fail_if_a_tool_is_missing(report)
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    _fail_if_a_tool_is_missing(report)
    if report.failed and (found := deaths()):
        report.sections.append(("Processes that have died", "\n\n".join(found)))
    # Reports travel between processes as UTF-8, and some tests log strings that UTF-8 cannot encode.
    report.sections = [(name, text.encode(errors="backslashreplace").decode()) for name, text in report.sections]
    return report
