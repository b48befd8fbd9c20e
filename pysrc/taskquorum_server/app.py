"""The API of one node: routes requests, authenticates and authorizes them, and calls their handlers."""

from __future__ import annotations

import logging
from typing import Any, Final

from taskquorum.common.protocol import BODY_BYTES_MAX
from taskquorum.errors import MalformedError, ProblemError
from taskquorum_server._http import Request
from taskquorum_server.auth import tenancy
from taskquorum_server.features.cluster import skip_time
from taskquorum_server.http import blob_references, damaged_node, query
from taskquorum_server.http.call import Call
from taskquorum_server.http.routing import Match, Route, Router
from taskquorum_server.routes import ROUTES
from taskquorum_server.services import Services

LOG = logging.getLogger("taskquorum.api")
_NO_PARAMETERS: Final[dict[str, Any]] = {}
UNAUTHENTICATED_BODY_BYTES_MAX: Final = 16_384
"""Body limit of a request without a valid token, so that unauthenticated clients cannot exhaust memory."""


class App:
    """Dispatches requests to handlers, which use `services`."""

    def __init__(self, services: Services, allow_skip_time: bool = False) -> None:
        self.services = services
        routes = skip_time.allowed(ROUTES) if allow_skip_time else ROUTES
        self.router = Router(routes)
        services.routes = {route.name: route for route in routes}

    def admit(self, request: Request) -> int:
        """Finds the route; the body's bound in bytes."""
        try:
            match: Match | None = self.router.match(request.path)
        except ProblemError as problem:
            request.params = problem
            return BODY_BYTES_MAX
        if match is None:
            return BODY_BYTES_MAX
        methods, params = match
        request.params = params
        route = methods.get("GET" if request.method == "HEAD" else request.method)
        if route is None:
            allowed = ", ".join(sorted(methods))
            request.params = ProblemError(
                f"{request.path[:200]} takes {allowed}",
                status=405,
                code="method_not_allowed",
                headers=f"Allow: {allowed}\r\n".encode(),
            )
            return BODY_BYTES_MAX
        request.route = route
        if (
            self.services.authenticator is not None
            and _may_be_large(request)
            and not self.services.authenticator.has_valid_token(request.headers)
        ):
            return UNAUTHENTICATED_BODY_BYTES_MAX
        return route.body_bytes_max

    def dispatch(self, request: Request) -> None:
        """Handles one request: it, or a callback of it, answers once."""
        route: Route | None = request.route
        if route is None:
            call = Call(self.services, request, {}, _NO_PARAMETERS)
            problem = request.params
            if not isinstance(problem, ProblemError):
                problem = ProblemError("no such endpoint", status=404, code="no_such_call")
            call.fail(problem)
            return
        call = Call(self.services, request, request.params, _NO_PARAMETERS)
        try:
            damaged_node.check(self.services, route)
            if (
                self.services.authenticator is None
                or route.permission.open
                or self.services.authenticator.authenticate(call, route.permission)
            ):
                self._handle(call, route)
            else:
                self.services.node.await_read_index(lambda: self._authenticate_again(call, route), call.fail)
        except ProblemError as problem:
            call.fail(problem)
        except Exception:  # Top-level handler: a bug in a handler is that request's 500.
            LOG.exception("internal error: %s %s failed, answering 500", request.method, request.path)
            call.fail(ProblemError("the request failed"))

    def _authenticate_again(self, call: Call, route: Route) -> None:
        """Retries a token that was unknown here, after a read index: this node now has all writes acknowledged before the
        request."""
        if self.services.authenticator is not None and self.services.authenticator.authenticate(
            call, route.permission, final=True
        ):
            self._handle(call, route)

    def _handle(self, call: Call, route: Route) -> None:
        request = call.request
        if request.query:
            call.query = query.parse(request.query, route.query)
        self._take_body(route, request)
        if call.tenant is None:
            route.handler(call)
        else:
            tenancy.authorize_path(call, route, lambda: route.handler(call))

    def _take_body(self, route: Route, request: Request) -> None:
        if not request.body:
            if route.body_required:
                raise MalformedError("the body is missing", code="malformed_json")
            return
        if route.body is None:
            raise MalformedError("this call takes no body", code="unexpected_body")
        content_type = request.headers.get("content-type", "")
        media, _, parameters = content_type.partition(";")
        media = media.strip().lower()
        charset = parameters.strip().lower().replace('"', "")
        wanted = "application/octet-stream" if route.body is bytes else "application/json"
        is_supported = media == wanted or (route.ndjson and media == "application/x-ndjson")
        if not is_supported or charset not in ("", "charset=utf-8"):
            supported = wanted + (" or application/x-ndjson" if route.ndjson else "")
            raise ProblemError(f"the body must be {supported}", status=415, code="unsupported_media_type", field="Content-Type")
        if request.headers.get("content-encoding", "identity").lower() != "identity":
            raise ProblemError(
                "the body must not be encoded", status=415, code="unsupported_content_encoding", field="Content-Encoding"
            )
        if route.body is not bytes:
            request.body = blob_references.declared(request.body, request.headers)


def _may_be_large(request: Request) -> bool:
    """Whether the body may exceed the limit for unauthenticated requests; its length is the parser's to check."""
    length = request.headers.get("content-length", "0")
    return len(length) > 4 or "transfer-encoding" in request.headers
