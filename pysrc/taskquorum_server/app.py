"""The API of one node: routes requests, authenticates and authorizes them, and calls their handlers."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable, Iterable, Mapping
from typing import Any, get_type_hints

from taskquorum.common.protocol import BATCH_BODY_BYTES_MAX, CLUSTER_HEADER, STATE_USER_HEADER
from taskquorum.errors import MalformedError, ProblemError
from taskquorum_server._http import Request
from taskquorum_server.auth import tenancy
from taskquorum_server.auth.authenticator import AccessControl
from taskquorum_server.auth.large_bodies import LargeBodies
from taskquorum_server.auth.work_limits import INPUT_HEADER
from taskquorum_server.features.state.state_use import note_state_use
from taskquorum_server.http import blob_references, query, route_hints
from taskquorum_server.http.call import Call, CallHooks
from taskquorum_server.http.caller import Host
from taskquorum_server.http.cluster_identity import ClusterIdentity
from taskquorum_server.http.large_requests import LargeRequests, is_large
from taskquorum_server.http.routing import Handler, Route, Router
from taskquorum_server.node.node import refusal

LOG = logging.getLogger("taskquorum.api")
_CLUSTER_HEADER = CLUSTER_HEADER.lower()
_STATE_USER = STATE_USER_HEADER.lower()


class App:
    """Dispatches requests to handlers. A handler gets the call, and the `components` whose classes its other parameters name."""

    def __init__(self, router: Router, host: Host, hooks: CallHooks, access: AccessControl, components: Iterable[object]) -> None:
        self.router = router
        self.host = host
        self.components: Mapping[type, Any] = {
            kind: component for component in components for kind in type(component).__mro__[:-1]
        }
        self._hooks = hooks
        self._access = access
        self._handlers = {route: bind(route.handler, self.components) for route in router.routes}
        self._identity = ClusterIdentity(host.node)
        self._large_bodies = LargeBodies(host.node, _refuse)
        self._large_requests = LargeRequests(host.lifetime.loop)

    def admit(self, request: Request) -> int:
        """Finds the route once the headers have arrived, and returns the limit of the body in bytes."""
        try:
            self._access.browsers.check(request)
            route = self._route(request)
        except ProblemError as problem:
            _refuse(request, problem)
            return BATCH_BODY_BYTES_MAX
        if self._access.authenticator is not None:
            self._large_bodies.admit(request, self._access.authenticator, route.body_bytes_max)
        return route.body_bytes_max

    def _route(self, request: Request) -> Route:
        """Sets the request's route and path parameters. Raises ProblemError 400, 404 or 405."""
        match = self.router.match(request.path)
        if match is None:
            raise route_hints.no_such_endpoint(self.router, request.method, request.path)
        methods, request.params = match
        request.route = route = methods.get("GET" if request.method == "HEAD" else request.method)
        if route is None:
            raise route_hints.wrong_method(self.router, request.method, request.path, methods)
        return route

    def dispatch(self, request: Request) -> None:
        """Handles one request. The handler or one of its callbacks sends exactly one response."""
        if isinstance(request.params, ProblemError):
            call = Call(self.host, self._hooks, request, {})
            if (headers := self._access.browsers.preflight_headers(request)) is not None:
                call.answer(204, b"", b"text/plain", extra=headers)
            else:
                call.fail(request.params)
            return
        route: Route = request.route
        call = Call(self.host, self._hooks, request, request.params)
        try:
            # A fenced node serves only its status and diagnostics, because its state may be damaged (rust/node/src/integrity).
            if call.state.is_fenced and not route.process_only:
                raise refusal(call.state)
            # This check comes first, because another cluster would reject the token, and the client would then give up.
            if (named_cluster := request.headers.get(_CLUSTER_HEADER)) is not None:
                self._identity.check(named_cluster, route)
            self._authenticate(call, route, False)
        except ProblemError as problem:
            call.fail(problem)
        except Exception:  # Top-level handler: a bug in a handler only fails that request, with a 500.
            LOG.exception("internal error: %s %s failed with status 500; please report this bug", request.method, request.path)
            call.fail(
                ProblemError(
                    "the request failed because of an internal error. Retry, and check the server log if it fails again."
                )
            )

    def _authenticate(self, call: Call, route: Route, final: bool) -> None:
        """Handles the request if its token has the route's permission.

        An unknown token may have just been created through another node. It is checked again, with `final`, once this node has
        caught up with the leader.
        """
        authenticator = self._access.authenticator
        permission = route.permission
        if authenticator is not None and not permission.open:
            entry = authenticator.authenticate(call.request.headers, permission, final)
            if entry is None:
                call.node.await_read_index(lambda: self._authenticate(call, route, True), call.fail)
                return
            call.token_entry = entry
            call.principal = entry.principal
            call.scopes = permission.scopes
        self._handle(call, route)

    def _handle(self, call: Call, route: Route) -> None:
        request = call.request
        if request.query and not route.ignores_query:
            call.query = query.parse(request.query, route.query)
        if (task_id := request.headers.get(_STATE_USER)) and not route.permission.open:
            note_state_use(call, task_id, lambda: self._start_handler(call, route))
        else:
            self._start_handler(call, route)

    def _start_handler(self, call: Call, route: Route) -> None:
        request = call.request
        if request.body and route.body is not bytes and is_large(request.body):
            self._large_requests.handle(call, lambda: self._call_handler(call, route))
        else:
            self._call_handler(call, route)

    def _call_handler(self, call: Call, route: Route) -> None:
        self._take_body(route, call.request)
        handler = self._handlers[route]
        if call.token_entry is None:
            handler(call)
            return
        if call.tenant is not None and "tenant" in route.query:
            call.query = {**call.query, "tenant": tenancy.requested_tenant(call, call.query.get("tenant"))}
        if not route.subject:
            handler(call)
            return
        reference = call.checked = tenancy.Reference(route.subject, call.params["id"])
        input_of = call.request.headers.get(INPUT_HEADER) if route.name == "get_task_result" else call.query.get("input_of")
        tenancy.authorize_object(call, reference, lambda: handler(call), local=call.is_local, input_of=input_of)

    def _take_body(self, route: Route, request: Request) -> None:
        if not request.body:
            if route.body_required:
                raise MalformedError("the request body is missing. This endpoint requires one.", code="malformed_json")
            return
        if route.body is None:
            raise MalformedError(
                "this endpoint does not accept a request body. Send the request without one.", code="unexpected_body"
            )
        content_type = request.headers.get("content-type", "")
        media, _, parameters = content_type.partition(";")
        media = media.strip().lower()
        charset = parameters.strip().lower().replace('"', "")
        wanted = "application/octet-stream" if route.body is bytes else "application/json"
        is_supported = media == wanted or (route.ndjson and media == "application/x-ndjson")
        if not is_supported or charset not in ("", "charset=utf-8"):
            raise route_hints.wrong_content_type(route, content_type, request.body)
        if request.headers.get("content-encoding", "identity").lower() != "identity":
            raise ProblemError(
                "compressed request bodies are not supported. Send the body without Content-Encoding.",
                status=415,
                code="unsupported_content_encoding",
                field="Content-Encoding",
            )
        if route.body is not bytes:
            request.body = blob_references.declared(request.body, request.headers)


def bind(handler: Handler, components: Mapping[type, Any]) -> Callable[[Call], object]:
    """Returns a function that runs a handler with the components that it needs. Raises LookupError if one is missing."""
    names = list(inspect.signature(handler).parameters)[1:]
    hints = get_type_hints(handler) if names else {}
    if missing := [name for name in names if hints.get(name) not in components]:
        raise LookupError(
            f"the handler {handler.__module__}.{handler.__qualname__} has the parameter {missing[0]!r}, but there is no "
            f"component of the class {hints.get(missing[0])}. Add the component in assembly.py"
        )
    needed = [components[hints[name]] for name in names]
    if inspect.iscoroutinefunction(handler):
        return lambda call: call.run(handler(call, *needed))
    return (lambda call: handler(call, *needed)) if needed else handler


def _refuse(request: Request, problem: ProblemError) -> None:
    """Discards the body and stores the error for `dispatch` to send. Does nothing if the request was already dispatched."""
    if request.drop_body():
        request.params = problem
