"""The Python examples of the manual that need no cluster."""

import hashlib
import hmac
import re
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest

from taskquorum_server.alerts.webhook import signature

DOCS = Path(__file__).parents[1] / "docs"


def example(page: str) -> str:
    return "\n".join(re.findall(r"^```python\n(.*?)^```", (DOCS / page).read_text(), re.MULTILINE | re.DOTALL))


def test_a_receiver_accepts_only_recent_alerts_with_our_signature() -> None:
    names: dict[str, Any] = {"hashlib": hashlib, "hmac": hmac, "time": time}
    exec(example("alerts.md"), names)
    is_valid, now_s = names["is_valid"], int(time.time())
    assert is_valid(signature("secret", now_s, b"{}"), b"{}", "secret")
    assert not is_valid(signature("other", now_s, b"{}"), b"{}", "secret")
    assert not is_valid(signature("secret", now_s - 600, b"{}"), b"{}", "secret")


def test_an_agent_sets_up_tracing() -> None:
    """In a process of its own, because the provider is global. No span is made, so nothing is sent."""
    pytest.importorskip("opentelemetry.sdk", reason="the extra `otel` is not installed")
    program = example("tracing.md") + "assert trace.get_tracer_provider() is provider"
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)
