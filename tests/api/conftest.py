"""Provides each test with its own HTTP API, served by a fake node."""

from collections.abc import AsyncIterator

import pytest

from .fake import Api, serve_api


@pytest.fixture
async def api() -> AsyncIterator[Api]:
    async with serve_api() as served:
        yield served
