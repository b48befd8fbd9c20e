"""Passes a task's model requests to the meter of their call, and charges those that belong to no recorded model call."""

from __future__ import annotations

import contextlib
import contextvars
import functools
import http.client
import re
from collections.abc import Callable
from typing import Any, Final

import aiohttp

from taskquorum import Context, current_or_none
from taskquorum.agent.for_adapters import (
    charge_job,
    charge_observed,
    check_may_run,
    has_reserved_all_units,
    is_accounted_for,
    is_managed_by_step,
    is_rerun,
    records_newer_apis,
    warn,
)
from taskquorum.common.patches import Patch
from taskquorum.integrations.models import provider_tools
from taskquorum.integrations.models.apis import api_of, google, is_model_path, openai
from taskquorum.integrations.models.charges import cost_of_reading
from taskquorum.integrations.models.estimates import Input
from taskquorum.integrations.models.exchanges import Exchange
from taskquorum.integrations.models.http_hook import Handling, Outgoing, Recorder, follow, install, is_sending
from taskquorum.integrations.models.meter import Meter
from taskquorum.integrations.models.prices import Price
from taskquorum.integrations.models.records import ModelRequest
from taskquorum.integrations.models.server_events import parsed
from taskquorum.integrations.models.usage import Reading

current_meter: Final[contextvars.ContextVar[Meter | None]] = contextvars.ContextVar("taskquorum_model_call", default=None)
own_prices: Final[dict[str, Price]] = {}
"""The prices that any integration of this process was given. They apply to requests outside recorded model calls."""
recorders: Final[list[Callable[[Context, Any, Exchange], Recorder]]] = []
"""The last one, if there is any, turns the requests outside recorded model calls into steps."""

_APIS_WITH_JOBS: Final = {"responses": openai.RESPONSES, "interactions": google.INTERACTIONS}
_JOB: Final = re.compile(r"/(responses|interactions)/(?!input_tokens$)[^/]+(?:/cancel)?$")


@functools.cache
def install_hooks() -> None:
    install(handler_for)
    _watch(aiohttp.ClientSession, "_request")
    _watch(http.client.HTTPConnection, "putrequest")  # urllib, requests and boto3 are built on this class.


def _watch(client: type, name: str) -> None:
    """Patches the method `name` of an HTTP client class, so that model requests sent through it cause a warning."""
    send = getattr(client, name)

    @functools.wraps(send)
    def watched(self: Any, *arguments: Any, **options: Any) -> Any:
        if arguments[:1] in (("POST",), ("post",)) and (ctx := current_or_none()) is not None and not is_sending.get():
            _warn_if_model(ctx, str(arguments[1] if arguments[1:] else options.get("url")).partition("?")[0])
        return send(self, *arguments, **options)

    Patch.OTHER_HTTP_CLIENTS.replace(client, name, watched)


def _warn_if_model(ctx: Context, path: str) -> None:
    """Warns if the path looks like a model call that is neither recorded nor charged, unless the user's own step covers it."""
    if current_meter.get() is not None or not is_model_path(path):
        return
    reason = f"a request to …/{path.rpartition('/')[2]} looks like a model call that cannot be recorded, so it is not charged"
    advice = "Put it in a step with an estimate, and report its cost with ctx.add_cost."
    if (api := api_of(path)) is not None and api.needs_recording and not recorders:
        advice = "Call record_model_calls() when the agent starts."
    if not is_accounted_for(ctx):
        warn(ctx, "model_call_not_recorded", f"{reason}. {advice}")


def handler_for(request: Any) -> Handling | Recorder | None:
    if (ctx := current_or_none()) is None:
        return None
    meter = current_meter.get()
    path = request.url.path
    if request.method == "POST" and (api := api_of(path)) is not None:
        with contextlib.suppress(RuntimeError):  # A body that is streamed, such as an upload, cannot be read.
            exchange = Exchange(api, str(request.url), parsed(request.content))
            if meter is not None and exchange.body:
                _check_in_rerun(ctx, exchange)
                return meter.handle(request, exchange)
            is_recorded = recorders and exchange.model and not is_managed_by_step(ctx)
            if is_recorded and (api.was_always_recorded or records_newer_apis(ctx)):
                return recorders[-1](ctx, request, exchange)
            if exchange.model:
                _check_in_rerun(ctx, exchange)
                return _observe(ctx, request, exchange)
            if not exchange.body.get("agent"):  # The request names neither a model nor a Gemini agent, so it is not a model call.
                return None
    elif meter is None and (job := _JOB.search(path)):
        return _observe(ctx, request, Exchange(_APIS_WITH_JOBS[job[1]], str(request.url), {}))
    if request.method == "POST":
        _warn_if_model(ctx, path)
    return None


def _check_in_rerun(ctx: Context, exchange: Exchange) -> None:
    if not is_rerun(ctx):
        return
    if provider_tools.lets_provider_act(exchange.body):
        check_may_run(ctx, provider_tools.REASON)
    if current_meter.get() is None and not has_reserved_all_units(ctx):
        check_may_run(ctx, "a model request that neither a durable client nor a step's estimate keeps within the limit")


def _observe(ctx: Context, request: Any, exchange: Exchange) -> Handling:
    variables = contextvars.copy_context()
    response = yield Outgoing(request)
    if response.is_success:
        exchange.on_end = lambda: variables.run(_charge, ctx, exchange)
        follow(response, exchange)
    return response


def _charge(ctx: Context, exchange: Exchange) -> None:
    """Charges a request outside a recorded model call, or the background job whose result a request has fetched."""
    reading = exchange.reading()
    is_poll = not exchange.body
    if reading is None and not is_poll and exchange.is_stream:
        reading = Reading([(None, Input.of(exchange.body).usage(exchange.received_tokens))], [])
    if reading is None or exchange.is_job:
        return
    request = ModelRequest(exchange.model or str(exchange.response.get("model")), None, exchange.provider, base_url=exchange.url)
    cost = cost_of_reading(ctx, reading, request, exchange, own_prices)
    if is_poll:
        charge_job(ctx, str(exchange.response.get("id")), cost)
    elif not charge_observed(ctx, cost):
        reason = f"a request to {request.model!r} was sent outside every step, so a replay sends it and pays for it again"
        warn(ctx, "model_call_not_recorded", f"{reason}. Call record_model_calls() when the agent starts.")
