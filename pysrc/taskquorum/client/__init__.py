"""The synchronous and asynchronous clients, which submit tasks and read their results. Each one is imported on first use."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from taskquorum.client.async_client import AsyncClient as AsyncClient
    from taskquorum.client.sync_client import Client as Client

_HOMES = {"AsyncClient": "async_client", "Client": "sync_client"}


def __getattr__(name: str) -> Any:
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.{_HOMES[name]}"), name)
