"""taskquorum runs tasks for AI agents, and resumes them from their recorded steps when a process or a machine fails.

Each public name is imported on first use. This keeps the import fast, and a program that only submits tasks never loads the agent
or the server.

PYTEST_DONT_REWRITE: pytest would rewrite this package because it has a plugin, and warn if it was imported before pytest started.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from taskquorum.agent.agent import Agent as Agent
    from taskquorum.agent.bidding import Bid as Bid
    from taskquorum.agent.bidding import Call as Call
    from taskquorum.agent.config import Counts as Counts
    from taskquorum.agent.context import Context as Context
    from taskquorum.agent.decorator import current as current
    from taskquorum.agent.decorator import current_or_none as current_or_none
    from taskquorum.agent.decorator import step as step
    from taskquorum.agent.exceptions import BudgetExhausted as BudgetExhausted
    from taskquorum.agent.exceptions import Cancelled as Cancelled
    from taskquorum.agent.exceptions import GraphFailed as GraphFailed
    from taskquorum.agent.exceptions import LeaseLost as LeaseLost
    from taskquorum.agent.exceptions import StepFailed as StepFailed
    from taskquorum.agent.exceptions import Suspended as Suspended
    from taskquorum.agent.exceptions import TaskFailed as TaskFailed
    from taskquorum.agent.retry import Retry as Retry
    from taskquorum.agent.steps.open_step import OpenStep as OpenStep
    from taskquorum.agent.steps.session import Session as Session
    from taskquorum.agent.steps.state_log import StateLog as StateLog
    from taskquorum.agent.sync_context import SyncContext as SyncContext
    from taskquorum.client.async_client import AsyncClient as AsyncClient
    from taskquorum.client.fencing_token import Fence as Fence
    from taskquorum.client.fencing_token import StaleToken as StaleToken
    from taskquorum.client.follow import TaskEvent as TaskEvent
    from taskquorum.client.locks import Lock as Lock
    from taskquorum.client.locks import LockLost as LockLost
    from taskquorum.client.output import OutputChunk as OutputChunk
    from taskquorum.client.search import BulkResult as BulkResult
    from taskquorum.client.search import TaskFilter as TaskFilter
    from taskquorum.client.sync_client import Client as Client
    from taskquorum.client.sync_client import SyncTransaction as SyncTransaction
    from taskquorum.client.task import Dag as Dag
    from taskquorum.client.task import Page as Page
    from taskquorum.client.task import Submitted as Submitted
    from taskquorum.client.task import Task as Task
    from taskquorum.client.task import TaskState as TaskState
    from taskquorum.client.task import Value as Value
    from taskquorum.client.task import WatchEvent as WatchEvent
    from taskquorum.client.transaction import Transaction as Transaction
    from taskquorum.common.blob import Blob as Blob
    from taskquorum.common.json_values import NotJsonError as NotJsonError
    from taskquorum.common.session_items import SessionItems as SessionItems
    from taskquorum.errors import BusyError as BusyError
    from taskquorum.errors import ConflictError as ConflictError
    from taskquorum.errors import ForbiddenError as ForbiddenError
    from taskquorum.errors import GoneError as GoneError
    from taskquorum.errors import InvalidError as InvalidError
    from taskquorum.errors import MalformedError as MalformedError
    from taskquorum.errors import NotFoundError as NotFoundError
    from taskquorum.errors import OutcomeUnknownError as OutcomeUnknownError
    from taskquorum.errors import PreconditionFailedError as PreconditionFailedError
    from taskquorum.errors import ProblemError as ProblemError
    from taskquorum.errors import ServerUnreachableError as ServerUnreachableError
    from taskquorum.errors import StaleAgentError as StaleAgentError
    from taskquorum.errors import StaleEpochError as StaleEpochError
    from taskquorum.errors import StillBusyError as StillBusyError
    from taskquorum.errors import StillUnavailableError as StillUnavailableError
    from taskquorum.errors import StorageFullError as StorageFullError
    from taskquorum.errors import TaskquorumError as TaskquorumError
    from taskquorum.errors import UnauthorizedError as UnauthorizedError
    from taskquorum.errors import UnavailableError as UnavailableError

__version__ = "0.8.0"

_HOMES = {
    "Agent": "agent.agent",
    "AsyncClient": "client.async_client",
    "Bid": "agent.bidding",
    "Blob": "common.blob",
    "BudgetExhausted": "agent.exceptions",
    "BusyError": "errors",
    "Call": "agent.bidding",
    "Cancelled": "agent.exceptions",
    "Client": "client.sync_client",
    "ConflictError": "errors",
    "Context": "agent.context",
    "Counts": "agent.config",
    "Dag": "client.task",
    "Fence": "client.fencing_token",
    "ForbiddenError": "errors",
    "GoneError": "errors",
    "GraphFailed": "agent.exceptions",
    "InvalidError": "errors",
    "LeaseLost": "agent.exceptions",
    "Lock": "client.locks",
    "LockLost": "client.locks",
    "MalformedError": "errors",
    "NotFoundError": "errors",
    "NotJsonError": "common.json_values",
    "OpenStep": "agent.steps.open_step",
    "OutcomeUnknownError": "errors",
    "OutputChunk": "client.output",
    "Page": "client.task",
    "BulkResult": "client.search",
    "TaskFilter": "client.search",
    "PreconditionFailedError": "errors",
    "ProblemError": "errors",
    "Retry": "agent.retry",
    "ServerUnreachableError": "errors",
    "Session": "agent.steps.session",
    "SessionItems": "common.session_items",
    "StaleAgentError": "errors",
    "StaleEpochError": "errors",
    "StaleToken": "client.fencing_token",
    "StateLog": "agent.steps.state_log",
    "StepFailed": "agent.exceptions",
    "StillBusyError": "errors",
    "StillUnavailableError": "errors",
    "StorageFullError": "errors",
    "Submitted": "client.task",
    "Suspended": "agent.exceptions",
    "SyncContext": "agent.sync_context",
    "SyncTransaction": "client.sync_client",
    "Task": "client.task",
    "TaskEvent": "client.follow",
    "TaskFailed": "agent.exceptions",
    "TaskState": "client.task",
    "TaskquorumError": "errors",
    "Transaction": "client.transaction",
    "UnauthorizedError": "errors",
    "UnavailableError": "errors",
    "Value": "client.task",
    "WatchEvent": "client.task",
    "current": "agent.decorator",
    "current_or_none": "agent.decorator",
    "step": "agent.decorator",
}

__all__ = [
    "Agent",
    "AsyncClient",
    "Bid",
    "Blob",
    "BudgetExhausted",
    "BulkResult",
    "BusyError",
    "Call",
    "Cancelled",
    "Client",
    "ConflictError",
    "Context",
    "Counts",
    "Dag",
    "Fence",
    "ForbiddenError",
    "GoneError",
    "GraphFailed",
    "InvalidError",
    "LeaseLost",
    "Lock",
    "LockLost",
    "MalformedError",
    "NotFoundError",
    "NotJsonError",
    "OpenStep",
    "OutcomeUnknownError",
    "OutputChunk",
    "Page",
    "PreconditionFailedError",
    "ProblemError",
    "Retry",
    "ServerUnreachableError",
    "Session",
    "SessionItems",
    "StaleAgentError",
    "StaleEpochError",
    "StaleToken",
    "StateLog",
    "StepFailed",
    "StillBusyError",
    "StillUnavailableError",
    "StorageFullError",
    "Submitted",
    "Suspended",
    "SyncContext",
    "SyncTransaction",
    "Task",
    "TaskEvent",
    "TaskFailed",
    "TaskFilter",
    "TaskState",
    "TaskquorumError",
    "Transaction",
    "UnauthorizedError",
    "UnavailableError",
    "Value",
    "WatchEvent",
    "__version__",
    "current",
    "current_or_none",
    "step",
]


def __getattr__(name: str) -> Any:
    home = _HOMES.get(name)
    if home is None:
        raise AttributeError(f"module 'taskquorum' has no attribute {name!r}")
    value = getattr(import_module(f"taskquorum.{home}"), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *_HOMES})
