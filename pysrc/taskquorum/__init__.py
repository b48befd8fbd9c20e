"""taskquorum: a task coordinator for fleets of AI agents that keeps its promise when machines die.

Importing the package costs next to nothing: each public name is loaded when it is first used, so
that an agent never pays for the server, nor a client for the agent.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from taskquorum.agent.agent import Agent as Agent
    from taskquorum.agent.bidding import Bid as Bid
    from taskquorum.agent.context import Context as Context
    from taskquorum.agent.exceptions import BudgetExhausted as BudgetExhausted
    from taskquorum.agent.exceptions import Cancelled as Cancelled
    from taskquorum.agent.exceptions import LeaseLost as LeaseLost
    from taskquorum.agent.exceptions import StepFailed as StepFailed
    from taskquorum.agent.exceptions import TaskFailed as TaskFailed
    from taskquorum.agent.steps.decorator import current as current
    from taskquorum.agent.steps.decorator import step as step
    from taskquorum.client.async_client import AsyncClient as AsyncClient
    from taskquorum.client.fencing_token import Fence as Fence
    from taskquorum.client.fencing_token import StaleToken as StaleToken
    from taskquorum.client.locks import LockLost as LockLost
    from taskquorum.client.sync_client import Client as Client
    from taskquorum.client.task import Dag as Dag
    from taskquorum.client.task import Task as Task
    from taskquorum.client.task import TaskState as TaskState
    from taskquorum.common.blob import Blob as Blob
    from taskquorum.common.json_values import NotJsonError as NotJsonError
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
    from taskquorum.errors import StorageFullError as StorageFullError
    from taskquorum.errors import TaskquorumError as TaskquorumError
    from taskquorum.errors import UnauthorizedError as UnauthorizedError
    from taskquorum.errors import UnavailableError as UnavailableError

__version__ = "0.1.0"

_HOMES = {
    "Agent": "agent.agent",
    "AsyncClient": "client.async_client",
    "Bid": "agent.bidding",
    "Blob": "common.blob",
    "BudgetExhausted": "agent.exceptions",
    "BusyError": "errors",
    "Cancelled": "agent.exceptions",
    "Client": "client.sync_client",
    "ConflictError": "errors",
    "Context": "agent.context",
    "Dag": "client.task",
    "Fence": "client.fencing_token",
    "ForbiddenError": "errors",
    "GoneError": "errors",
    "InvalidError": "errors",
    "LeaseLost": "agent.exceptions",
    "LockLost": "client.locks",
    "MalformedError": "errors",
    "NotFoundError": "errors",
    "NotJsonError": "common.json_values",
    "OutcomeUnknownError": "errors",
    "PreconditionFailedError": "errors",
    "ProblemError": "errors",
    "ServerUnreachableError": "errors",
    "StaleAgentError": "errors",
    "StaleEpochError": "errors",
    "StaleToken": "client.fencing_token",
    "StepFailed": "agent.exceptions",
    "StorageFullError": "errors",
    "Task": "client.task",
    "TaskFailed": "agent.exceptions",
    "TaskState": "client.task",
    "TaskquorumError": "errors",
    "UnauthorizedError": "errors",
    "UnavailableError": "errors",
    "current": "agent.steps.decorator",
    "step": "agent.steps.decorator",
}

__all__ = [
    "Agent",
    "AsyncClient",
    "Bid",
    "Blob",
    "BudgetExhausted",
    "BusyError",
    "Cancelled",
    "Client",
    "ConflictError",
    "Context",
    "Dag",
    "Fence",
    "ForbiddenError",
    "GoneError",
    "InvalidError",
    "LeaseLost",
    "LockLost",
    "MalformedError",
    "NotFoundError",
    "NotJsonError",
    "OutcomeUnknownError",
    "PreconditionFailedError",
    "ProblemError",
    "ServerUnreachableError",
    "StaleAgentError",
    "StaleEpochError",
    "StaleToken",
    "StepFailed",
    "StorageFullError",
    "Task",
    "TaskFailed",
    "TaskState",
    "TaskquorumError",
    "UnauthorizedError",
    "UnavailableError",
    "__version__",
    "current",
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
