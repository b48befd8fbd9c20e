"""Fixtures that several tests of the SDK share."""

import pytest

from taskquorum.client import transport


@pytest.fixture
def three_tries(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes a call to one server try three times without a pause, and then give up because the next pause exceeds its timeout.

    A short timeout would end the call too, but the number of tries and the end of the error's text would then depend on timing.
    """
    monkeypatch.setattr(transport, "backoff_s", lambda attempt: 0.0 if attempt < 3 else 3_600.0)
