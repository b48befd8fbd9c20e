"""Adapts Ray's client for the Jobs API: it gets a fixed address, timeouts, and one type of error."""

from __future__ import annotations

import contextlib
import logging
import os
from collections.abc import Iterator
from typing import Any, Final

from ray.exceptions import AuthenticationError
from ray.job_submission import JobSubmissionClient

from taskquorum.pools.engine import EngineError

ADDRESS_VARIABLE: Final = "RAY_API_SERVER_ADDRESS"
TIMEOUT_S: Final = (5.0, 30.0)
"""Timeouts for connecting and for reading."""


class RayRefusedError(EngineError):
    """Raised when Ray responds with an error status."""

    def __init__(self, status: int, body: str) -> None:
        super().__init__(f"Ray responded with status {status}:\n{body.strip().removesuffix('.')}")
        self.status = status
        self.body = body


class JobsClient(JobSubmissionClient):
    """Ray's client, which uploads working directories and sends Ray's own token. The constructor connects."""

    def __init__(self, address: str, verify: str | bool) -> None:
        # Ray writes to standard error itself, and would announce every upload.
        for handler in logging.getLogger("ray").handlers:
            handler.setLevel(logging.WARNING)
        # Ray prefers the variables to the argument, and would start a driver for an address such as `auto`.
        previous = os.environ.get(ADDRESS_VARIABLE)
        os.environ[ADDRESS_VARIABLE] = address
        try:
            super().__init__(address, verify=verify)
        finally:
            del os.environ[ADDRESS_VARIABLE]
            if previous is not None:
                os.environ[ADDRESS_VARIABLE] = previous

    def _do_request(self, method: str, endpoint: str, **options: Any) -> Any:
        return super()._do_request(method, endpoint, **{"timeout": TIMEOUT_S, **options})

    def _raise_error(self, r: Any) -> None:
        raise RayRefusedError(r.status_code, r.text)


@contextlib.contextmanager
def engine_errors(place: str) -> Iterator[None]:
    """Converts the errors of Ray's client, which have no common base class, to `EngineError`."""
    try:
        yield
    except EngineError:
        raise
    except AuthenticationError as error:
        advice = "Set RAY_AUTH_TOKEN to the output of `ray get-auth-token`, or RAY_AUTH_MODE=disabled if Ray has no token"
        raise EngineError(f"the pool cannot authenticate to {place}. {advice}") from error
    except Exception as error:
        # The errors of `requests` describe its connection pool, and contain addresses of objects that change with each attempt.
        if isinstance(error, ConnectionError) or type(error).__name__ in ("ConnectionError", "ConnectTimeout", "ReadTimeout"):
            raise EngineError(f"{place} does not respond. Check that Ray is running, and ray.address in the pool file") from error
        raise EngineError(f"a request to {place} failed: {error}") from error
