"""Keeps the requests of one model call within the amount that its step has reserved, and adds up what they have cost.

The reservation is made from the request as an adapter describes it. The HTTP request can turn out to be larger, for example if it
refers to a file. It is then not sent, and the step runs again with a larger reservation.
"""

from __future__ import annotations

import dataclasses
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from taskquorum import BudgetExhausted, Context
from taskquorum.agent.for_adapters import ElasticEstimate, note_job, warn
from taskquorum.common.patches import has_http_hooks
from taskquorum.integrations.models import estimates, refusals
from taskquorum.integrations.models.charges import cost_of_reading
from taskquorum.integrations.models.endpoints import count
from taskquorum.integrations.models.estimates import OUTPUT_TOKENS_MAX, Input
from taskquorum.integrations.models.exchanges import RECEIVED_BYTES_PER_TOKEN, Exchange
from taskquorum.integrations.models.http_hook import Handling, Outgoing, follow, with_body
from taskquorum.integrations.models.openings import error_event
from taskquorum.integrations.models.prices import Price, amounts_of
from taskquorum.integrations.models.records import ModelRequest, ModelResult, Usage
from taskquorum.integrations.models.refusals import Objection
from taskquorum.integrations.models.server_events import parsed
from taskquorum.integrations.models.tapes import json_bytes

LIMIT_MIN: Final = 16
"""The smallest limit on output that all providers accept."""
ENVELOPE_TOKENS: Final = 300
"""A reservation allows for this much input, and for a tenth more, that a framework or a provider adds to a request."""
STOP_MARGIN_TOKENS: Final = 50
"""The output that a provider is assumed to generate between a stop and the moment at which it notices the disconnect."""
LONG_RESPONSE_TOKENS: Final = 8_000
"""Parallel model calls split a budget into equal shares only if each share pays for at least this many output tokens. A call
whose share would be smaller waits for more budget.
"""


class _Sent(NamedTuple):
    exchange: Exchange
    request: ModelRequest
    input: Input | None
    limit: int | None
    """The limit on output tokens that the SDK added to keep the request within the budget, or None if it added none."""


class Meter:
    """The estimate, the limit and the cost of one model call."""

    def __init__(
        self,
        ctx: Context,
        request: ModelRequest,
        prices: Mapping[str, Price],
        output_tokens: int,
        fallbacks: Sequence[ModelRequest] = (),
    ) -> None:
        self._ctx = ctx
        self._request = request
        self._prices = prices
        self._units = ctx.budget_units & {"tokens", "money"}
        self._has_own_limit = request.max_output_tokens is not None
        choices = estimates.choices_of(request.content) if isinstance(request.content, dict) else 1
        self._expected = max(0, output_tokens * choices if request.max_output_tokens is None else request.max_output_tokens)
        self._most = (
            self._expected if self._has_own_limit else (estimates.output_maximum(request.model) or OUTPUT_TOKENS_MAX) * choices
        )
        self._sent: list[_Sent] = []
        self._latest: _Sent | None = None
        self._streamed_bytes: int | None = None
        self._counted: dict[bytes, int] = {}
        self._refusal: BudgetExhausted | None = None
        self._told_limit: int | None = None
        self._reached: int | None = None
        self._is_under_rate = False
        self._least_under_rate = self._expected
        self.batches_text = False
        """Whether a busy agent may pass the text of a stream on in batches."""
        self.adds_usage = False
        """True if the adapter has added `stream_options.include_usage`. The field is removed if the provider rejects it."""
        self.rejection: Exception | None = None
        """The error with which the call fails after its response has been charged."""
        self._is_in_transit = self._was_cut = self._has_asked = False
        self._input = Input(request.estimate_input_tokens())
        self.estimate = ElasticEstimate(self._cost(request, self._input, self._expected))
        if self._units:
            self._input = Input.of(request.content)
            padded = dataclasses.replace(self._input, tokens=self._input.tokens * 11 // 10 + ENVELOPE_TOKENS)
            costs = [self._cost(candidate, padded, self._most) for candidate in (request, *fallbacks)]
            self.estimate.ceiling = {unit: max(cost.get(unit, 0) for cost in costs) for unit in costs[0]}
            if not self._has_own_limit:
                long = min(self._most, max(self._expected, LONG_RESPONSE_TOKENS * choices))
                self.estimate.least_share = Counter(self._cost(request, padded, long)) | Counter(self.estimate)

    def _cost(self, request: ModelRequest, given: Input, output_tokens: int) -> dict[str, int]:
        return amounts_of(given.usage(output_tokens), request, None, self._prices, self._ctx.currency)

    # ---- before a request ------------------------------------------------------------------------

    def limit_for_adapter(self) -> int | None:
        """Returns the limit on output that the reservation covers, or None if the request needs none."""
        if self.estimate.reserved is None or self._has_own_limit:
            return None
        limit = self._affordable(self._request, self._input, self._most, self.estimate.reserved)
        self._told_limit = max(limit, LIMIT_MIN) if limit < self._most else None
        return self._told_limit

    def _affordable(self, request: ModelRequest, given: Input, most: int, room: Mapping[str, int]) -> int:
        """Returns how many tokens of output fit into `room`, up to `most`. It is negative if even the input does not fit."""
        base = self._cost(request, given, 0)
        full = self._cost(request, given, most)
        limit = most
        for unit in self._units & full.keys() & room.keys():
            if full[unit] > room[unit]:  # The 1 allows for the rounding of money.
                spare = room[unit] - base[unit] - 1
                limit = min(limit, -1 if spare < 0 else most * spare // (full[unit] - base[unit]))
        return limit

    def handle(self, http_request: Any, exchange: Exchange) -> Handling:
        """Sends one HTTP request of the call. Adds a limit on output if the response could cost more than is reserved."""
        request = self._priced(exchange)
        given = None
        limit = None
        if self._refusal is not None:
            raise self._refusal
        is_signed = http_request.headers.get("authorization", "").startswith("AWS4")
        if self.estimate.reserved is not None:
            given = Input.of(exchange.body)
            if given.needs_counting and (counting := exchange.api.counting_request(exchange.body)) is not None:
                if http_request.content not in self._counted:
                    counted = yield Outgoing(with_body(http_request, counting[1], counting[0]), is_whole=True)
                    self._counted[http_request.content] = count(parsed(counted.content), "input_tokens")
                given.tokens = self._counted[http_request.content] or given.tokens
            limit = self._fit(exchange, request, given, is_signed)
        self._latest = _Sent(exchange, request, given, limit)
        response, limit = yield from self._send(http_request, self._latest, is_signed)
        if response.is_success:
            follow(response, exchange, self._ctx if self.batches_text else None)
            if (status := exchange.error_status) is not None:
                response.status_code = status
            if status is None or exchange.reading() is not None:
                self._sent.append(_Sent(exchange, request, given, limit or self._told_limit))
        return response

    def _send(self, http_request: Any, sent: _Sent, is_signed: bool) -> Handling:
        """Sends a request, and resends it if the provider rejects a field that the SDK has added.

        Returns the response and the limit on output tokens that the SDK added to the last request, or None if it added none.
        """
        exchange, request, given, limit = sent
        self._is_under_rate = False
        body = exchange.body
        paths = exchange.api.limit_paths(exchange.body)
        while True:
            self._is_in_transit = self._has_asked = True
            changed = body if limit is None else estimates.with_output_limit(body, paths[0], limit)
            is_whole = not exchange.asks_for_stream and ":stream" not in exchange.url
            # The first event of a background job has the id that its caller needs, possibly long before any output.
            held_api = None if body.get("background") else exchange.api
            outgoing = http_request if changed is exchange.body else with_body(http_request, changed)
            response = yield Outgoing(outgoing, is_whole, held_api)
            self._is_in_transit = False
            billed_failure = _billed_failure(exchange, response)
            if billed_failure is not None:
                self._sent.append(sent._replace(exchange=billed_failure, limit=limit))
            status = response.status_code
            text = response.text if response.is_client_error else ""
            if self.adds_usage and not is_signed and body is exchange.body and refusals.is_about_usage(status, text):
                options = {name: one for name, one in body.get("stream_options", {}).items() if name != "include_usage"}
                body = {name: one for name, one in body.items() if name != "stream_options"}
                body |= {"stream_options": options} if options else {}
                continue
            if limit is None or given is None or (objection := refusals.to_limit(status, text, limit)) is None:
                return response, limit
            if objection is Objection.RATE:
                if limit <= (least := max(self._least_under_rate, count(body, "thinking", "budget_tokens") + LIMIT_MIN)):
                    return response, limit
                limit = max(least, limit // 4)
                self._is_under_rate = True
            elif objection is Objection.ABOVE_MAXIMUM:
                limit = None
            # Count this failed request toward the cost. The provider reports no usage for it, but may bill the tokens that it
            # generated.
            elif objection is Objection.REACHED:
                self._reached = limit
                if billed_failure is None:
                    self._sent.append(sent._replace(limit=limit))
                return response, limit
            elif not (paths := paths[1:]):
                reason = f"the provider of {request.model!r} refuses a limit on output, and the budget needs one"
                self._ctx.log(f"{reason}: {text[:300]}", "warning")
                raise self._grow(Counter(self._cost(request, given, self._most)) + self._spent(None), {}, reason)

    def _priced(self, exchange: Exchange) -> ModelRequest:
        """Returns the request by which to price an exchange. A fallback may have sent it to another model."""
        own = self._request
        other = ModelRequest(exchange.model, None, exchange.provider, base_url=exchange.url)
        is_same = not exchange.model or own.model.endswith(exchange.model)
        return own if is_same or "money" not in self._cost(other, Input(), 0) else other

    def _fit(self, exchange: Exchange, request: ModelRequest, given: Input, is_signed: bool) -> int | None:
        """Returns the limit on output tokens that keeps a request within the step's reservation.

        Returns None if the request needs no such limit or cannot be changed. Raises BudgetExhausted if the step must reserve
        more.
        """
        api = exchange.api
        body = exchange.body
        estimate = self.estimate
        assert estimate.reserved is not None and estimate.ceiling is not None
        own = api.output_limit(body) or api.default_limit
        known = estimates.output_maximum(request.model)
        choices = estimates.choices_of(body)
        most = choices * (0 if api.operation == "embeddings" else own or known or OUTPUT_TOKENS_MAX)
        is_fixed = is_signed or not api.takes_limit or (own > 0 and self._has_own_limit)
        least = choices * (count(body, "thinking", "budget_tokens") + LIMIT_MIN)
        least = min(most, (most if own else self._expected) if is_fixed else least)
        spent = self._spent(None)
        room, wanted = (
            {unit: one - spent[unit] for unit, one in whole.items()} for whole in (estimate.reserved, estimate.ceiling)
        )
        limit = self._affordable(request, given, most, room)
        has_all_wanted = all(room[unit] >= wanted[unit] for unit in self._units & room.keys())
        # A fallback does not start the call again for more output than the first model could have generated.
        is_enough = self._has_asked and limit >= self._most
        # When parallel steps share a budget, each lowers its request's output limit to fit its share. That is not allowed if the
        # request cannot be edited or the user has chosen the limit, so the step must then reserve the full amount.
        needs_whole = estimate.is_share and (is_fixed or estimates.chosen_limit(request.model, own) is not None)
        if limit < least or (limit < most and (needs_whole or (has_all_wanted and not is_enough))):
            needs, wants = (Counter(self._cost(request, given, tokens)) + spent for tokens in (least, most))
            raise self._grow(needs, wants, f"the request to {request.model!r} needs more than the budget has left")
        return None if is_fixed or limit == most else limit // choices

    def _grow(self, least: Mapping[str, int], most: Mapping[str, int], reason: str) -> BudgetExhausted:
        """Enlarges the estimate so that the step runs again with a larger reservation. Returns the error that ends this try."""
        estimate = self.estimate
        ceiling = self.estimate.ceiling or {}
        estimate.least_share = None
        estimate.update({unit: max(amount, least.get(unit, 0) + 2) for unit, amount in estimate.items()})
        estimate.ceiling = {unit: max(amount, ceiling[unit], most.get(unit, 0)) for unit, amount in estimate.items()}
        estimate.has_grown = True
        self._refusal = BudgetExhausted(f"{reason}. Retry the task with a higher limit")
        return self._refusal

    # ---- after a request -------------------------------------------------------------------------

    @property
    def cut_at(self) -> int | None:
        """The limit with which the budget has cut a response off, if it has."""
        if self._reached:
            return self._reached
        for one in self._sent:
            if one.limit and one.exchange.has_reached(one.limit):
                return one.limit
        return None

    @property
    def stop_reasons(self) -> set[str]:
        """The stop reasons of the latest response that has passed through httpx."""
        return self._latest.exchange.stop_reasons if self._latest else set()

    def failure(self) -> dict[str, Any] | None:
        return self._sent[-1].exchange.failure() if self._sent else None

    def _spent(self, result: ModelResult | None) -> Counter[str]:
        total = Counter[str]()
        for sent in self._sent:
            exchange, request, _, limit = sent
            if (reading := exchange.reading()) is not None:
                total.update(cost_of_reading(self._ctx, reading, request, exchange, self._prices))
            elif result is None or result.usage is None:
                output_tokens = max(self._expected, exchange.received_tokens, self.cut_at or 0)
                output_tokens = min(output_tokens, limit or (self._expected if self._has_own_limit else output_tokens))
                total.update(self._cost(request, self._unreported_input(sent), output_tokens))
        return total

    def _unreported_input(self, sent: _Sent) -> Input:
        given = sent.input
        tokens = given.tokens if given is not None and given.needs_counting else self._request.estimate_input_tokens()
        tier = Input.of({name: sent.exchange.body.get(name) for name in ("service_tier", "speed")})
        return dataclasses.replace(tier, tokens=tokens)

    def note_streamed(self, text: str) -> None:
        self._streamed_bytes = (self._streamed_bytes or 0) + len(text.encode(errors="replace"))

    def charge_nothing_if_unsent(self) -> None:
        if not self._has_asked:
            self._ctx.add_cost(**dict.fromkeys(self.estimate, 0))

    @property
    def has_open_stream(self) -> bool:
        """Whether the call has asked for a stream that ends with its connection, and has not got its usage yet."""
        if self._latest is None:
            return self._streamed_bytes is not None
        exchange = self._latest.exchange
        return exchange.asks_for_stream and not exchange.body.get("background") and exchange.reading() is None

    def settle_stopped(self) -> None:
        """Charges an open stream that the agent has closed for its input, the received output and a margin."""
        if (latest := self._latest) is None:
            request = self._request
            given = Input(request.estimate_input_tokens())
            received_tokens = (self._streamed_bytes or 0) // RECEIVED_BYTES_PER_TOKEN
        else:
            request = latest.request
            given = self._unreported_input(latest)
            received_tokens = latest.exchange.received_tokens
            self._sent = [sent for sent in self._sent if sent.exchange is not latest.exchange]
        limit = (latest.limit if latest else None) or self._told_limit or self._most
        output_tokens = min(received_tokens + STOP_MARGIN_TOKENS, limit)
        cost = self._spent(None)
        cost.update(self._cost(request, given, output_tokens))
        self._ctx.add_cost(**cost)
        self._ctx.log(f"a stopped call of {request.model} was charged {given.tokens} input and {output_tokens} output tokens")

    def settle(self, result: ModelResult | None, *, is_free: bool = False) -> Usage | None:
        """Charges one call of the adapter's function, which has returned `result` or has raised an error. Returns the usage.

        Raises BudgetExhausted if a request did not fit, or if our limit has cut its response off.
        """
        ctx = self._ctx
        sent = self._sent
        cost = self._spent(result)
        readings = [reading for one in sent if (reading := one.exchange.reading()) is not None]
        usage = readings[-1].parts[0][1] if readings else None
        has_failed_unseen = result is None and not is_free and not has_http_hooks()
        if usage is None and result is not None and result.usage is not None:
            usage = result.usage
            cost.update(amounts_of(usage, result.request or self._request, result.model, self._prices, ctx.currency))
        elif has_failed_unseen and self._told_limit is not None:
            # A framework may raise an error without usage for a response that has reached the limit.
            cost.update(self._cost(self._request, self._input, self._told_limit))
        elif (result is not None and not sent) or (sent and self._is_in_transit):
            cost.update(self.estimate)
        if cost or self._refusal is not None:
            ctx.add_cost(**(cost or dict.fromkeys(self.estimate, 0)))
        if sent and usage is None and sent[-1].exchange.is_job:
            note_job(ctx, str(sent[-1].exchange.response.get("id")), cost)
            if self._units:
                warn_unbounded(ctx, f"a background response of {self._request.model!r} runs without a reservation")
        reserved = self.estimate.reserved
        is_lost = self._is_in_transit or (has_failed_unseen and self._told_limit is None)
        if reserved is not None and is_lost and not is_free and not self._has_own_limit:
            reason = f"a call of {self._request.model!r} was lost or cancelled, and is charged only its estimate"
            warn(ctx, "cost_not_bounded", f"{reason}. The provider may bill more. Give the request a limit on output.")
        if reserved is not None and usage is None and not self._has_own_limit and any(one.exchange.stop_reasons for one in sent):
            reason = f"the provider of {self._request.model!r} has reported no usage, so the call is charged only an estimate"
            warn(ctx, "cost_not_bounded", f"{reason}. It may bill more. Give the request a limit on output.")
        if reserved is not None and any(cost[unit] > reserved.get(unit, 0) for unit in self._units):
            warn_unbounded(ctx, f"a call of {self._request.model!r} has cost more than it had reserved")
        cut_at = self.cut_at
        if not sent and usage is not None and self._told_limit is not None and usage.output_tokens >= self._told_limit:
            cut_at = self._told_limit
        if cut_at is not None:
            self._after_cut(cut_at)
        refusal, self._refusal, self._sent, self._has_asked, self._reached = self._refusal, None, [], False, None
        self._latest = self._streamed_bytes = self.rejection = None
        if refusal is not None:
            raise refusal
        return usage

    def _after_cut(self, cut_at: int) -> None:
        is_share = self.estimate.is_share or self._is_under_rate
        self._least_under_rate = max(self._expected, 2 * cut_at)
        needs = self._cost(self._request, self._input, min(self._most, cut_at + (cut_at // 8 if is_share else cut_at)))
        room = "the provider's rate limit" if self._is_under_rate else "its share of the budget" if is_share else "the budget"
        refusal = self._grow(
            needs, {}, f"the response of {self._request.model!r} was cut off at {cut_at} tokens to stay within {room}"
        )
        self._ctx.log(str(refusal), "warning")
        # If the response was cut off to fit a share of the budget or a rate limit, a later try may be allowed more tokens. Let
        # the whole task be retried, because a step that has already streamed output cannot be retried alone.
        refusal.attempt_retryable = is_share
        # Setting `has_grown` runs the cut-off call again with a larger reservation. Do so even if the call had the whole budget,
        # so that a budget with `when_exhausted=ask` can ask a person for more. In that case retry only once, because every try is
        # billed.
        self.estimate.has_grown = not self._was_cut
        self._was_cut = self._was_cut or not is_share


def _billed_failure(exchange: Exchange, response: Any) -> Exchange | None:
    """Returns the exchange of a stream that has failed before its first output, if it has reported a usage all the same."""
    if (event := error_event(response)) is None:
        return None
    failed = Exchange(exchange.api, exchange.url, exchange.body)  # The request's own exchange may still be sent again.
    failed.feed(json_bytes(event))
    failed.end()
    return None if failed.reading() is None else failed


def warn_unbounded(ctx: Context, reason: str) -> None:
    advice = "Its true cost is charged afterwards, so it can overdraw the budget. See docs/guides/model-calls.md."
    warn(ctx, "cost_not_bounded", f"{reason}. {advice}")
