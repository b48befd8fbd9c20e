"""Decodes the body of an agent's report so that a malformed item is rejected without affecting the other items."""

from __future__ import annotations

import re
import traceback
from collections.abc import Sequence
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Struct

from taskquorum.common.protocol import BATCH_ITEMS_MAX
from taskquorum.errors import ProblemError
from taskquorum_server._http import json_parts, json_runs, pack_uuids
from taskquorum_server.features.agents.schema import Bid, Held, TaskFinished, TaskProgress
from taskquorum_server.features.agents.stream_schema import ReportBody, ReportedProgress
from taskquorum_server.http.bodies import check_text, decode
from taskquorum_server.http.call import Call
from taskquorum_server.http.field_types import AgentEpoch
from taskquorum_server.http.money_fields import CurrencySource
from taskquorum_server.process.turns import paced, pause


class _Finished(TaskFinished, forbid_unknown_fields=True, gc=False):
    task_id: str


class _ReportBody(ReportBody, forbid_unknown_fields=True):
    results: Annotated[list[_Finished], Meta(max_length=BATCH_ITEMS_MAX)] = msgspec.field(default_factory=list)  # type: ignore[assignment]


_report: Final = msgspec.json.Decoder(_ReportBody)
_strict: Final = msgspec.json.Decoder(ReportBody)
"""Slower decoder that also validates task ids. It is only used to get a precise error after `pack_uuids`, which is ten times
faster, has found a malformed id.
"""


class Refused(Struct):
    """An item that could not be decoded, with its task id and epoch if they were readable."""

    task_id: str | None
    epoch: int | None
    problem: ProblemError


class Report(Struct):
    agent_epoch: int
    begun: Sequence[Held | Refused]
    results: Sequence[TaskFinished | Refused]
    progress: Sequence[TaskProgress | Refused]
    bids: Sequence[Bid | Refused]


class _Frame(Struct, forbid_unknown_fields=True):
    """The fields of an agent's report other than its lists of starts, results, progress and bids."""

    agent_epoch: AgentEpoch


class _ItemIds(Struct):
    task_id: str | None = None
    epoch: int | None = None


_frame: Final = msgspec.json.Decoder(_Frame)
_ids_decoder: Final = msgspec.json.Decoder(_ItemIds)
_ITEMS: Final[dict[str, msgspec.json.Decoder[Any]]] = {
    "begun": msgspec.json.Decoder(Held),
    "results": msgspec.json.Decoder(TaskFinished),
    "progress": msgspec.json.Decoder(ReportedProgress),
    "bids": msgspec.json.Decoder(Bid),
}
_MEMBER = re.compile(rb'\s*"(\w*)"\s*:')


def read(call: Call) -> Report:
    """Decodes a report in one pass, or item by item if it is invalid. Raises ProblemError if the error is outside the items."""
    try:
        body: ReportBody = call.decode(_report)
        if pack_uuids([item.task_id for item in body.results]) is None:
            body = call.decode(_strict)
    except ProblemError as problem:
        traceback.clear_frames(problem.__traceback__)  # Frees the items that were decoded before the error.
        report = _read_parts(call.request.body, call.currency)
        if report is None:
            raise
        return report
    return Report(body.agent_epoch, body.begun, body.results, body.progress, body.bids)


def _read_parts(body: bytes, currency: CurrencySource) -> Report | None:
    """Decodes a report item by item. Returns None if the error is outside the items."""
    items: dict[str, list[Any]] = {name: [] for name in _ITEMS}
    frame = []
    for member in paced(_parts(body) or ()):
        matched = _MEMBER.match(member)
        name = matched[1].decode() if matched else ""
        if matched is None or name not in _ITEMS:
            frame.append(member)
            continue
        value = member[matched.end() :]
        parts = _parts(value)
        if parts is None or not value.lstrip().startswith(b"["):
            return None
        items[name] = [_read_item(part, _ITEMS[name], f"/{name}/{index}", currency) for index, part in enumerate(paced(parts))]
    text = b"{" + b",".join(frame) + b"}"
    try:
        check_text(text)
        return Report(decode(_frame, text).agent_epoch, **items)
    except ProblemError:
        return None


def _parts(text: bytes) -> list[bytes] | None:
    """Splits a JSON object or array into its undecoded entries. Returns None if it is malformed or has too many.

    The entries are counted first, so that a huge body cannot create millions of objects.
    """
    pause()
    count = sum(count for _, _, count in json_runs(text, len(text)))
    pause()
    return json_parts(text) if count <= BATCH_ITEMS_MAX else None


def _read_item(text: bytes, decoder: msgspec.json.Decoder[Any], where: str, currency: CurrencySource) -> Any:
    try:
        check_text(text, where)
        pause()
        return decode(decoder, text, where, currency)
    except ProblemError as problem:
        read_problem = problem
    pause()
    try:
        ids = _ids_decoder.decode(text)
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        ids = _ItemIds()
    return Refused(ids.task_id, ids.epoch, read_problem)
