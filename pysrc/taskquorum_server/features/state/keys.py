"""Replicated keys: one JSON value each, with conditions on the revision, in ranges, and as they were."""

from __future__ import annotations

import re
from typing import Any, Final

import msgspec

from taskquorum.common.protocol import KEY_BYTES_MAX, PAYLOAD_BYTES_MAX
from taskquorum.errors import GoneError, InvalidError, NotFoundError, ProblemError
from taskquorum_server.features.state.schema import KeyPut
from taskquorum_server.features.tasks.normalize import DEFAULT_TENANT
from taskquorum_server.http import lists
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome

_put: Final = msgspec.json.Decoder(KeyPut)
_ETAG: Final = re.compile(r'(?:W/)?"(\d{1,19})"')
"""Proxies that compress answers mark tags as weak."""


def condition(call: Call) -> cmd.KeyCondition | None:
    """What the headers demand of the key or document."""
    match, none_match = call.request.headers.get("if-match"), call.request.headers.get("if-none-match")
    if match is not None and none_match is not None:
        raise InvalidError("only one of If-Match and If-None-Match", field="If-None-Match")
    if none_match is not None:
        if none_match.strip() != "*":
            raise InvalidError("only If-None-Match: *", field="If-None-Match")
        return cmd.KeyCondition(absent=True)
    if match is None:
        return None
    tag = _ETAG.fullmatch(match.strip())
    if tag is None or int(tag.group(1)) >= 1 << 63:
        raise InvalidError('only one revision in quotes, as in If-Match: "7"', field="If-Match")
    return cmd.KeyCondition(revision=int(tag.group(1)))


def show(call: Call, text: bytes, revision: int, own_revision: int, status: int = 200) -> None:
    """Answers with a key or document, and its revision as entity tag; 304 when the client has that revision already."""
    known_tags = call.request.headers.get("if-none-match", "") if status == 200 and call.request.route.method == "GET" else ""
    if known_tags and (known_tags.strip() == "*" or str(own_revision) in _ETAG.findall(known_tags)):
        status = 304
    call.json(text, revision, status, b'ETag: "%d"\r\n' % own_revision)


def check_key(key: str, field: str) -> str:
    """Raises ProblemError for a key that is too long."""
    if len(key) > KEY_BYTES_MAX or len(key.encode()) > KEY_BYTES_MAX:
        raise ProblemError(f"a key has at most {KEY_BYTES_MAX} bytes", status=413, code="key_too_large", field=field)
    return key


def check_value(value: msgspec.Raw, field: str) -> msgspec.Raw:
    """Raises ProblemError for a value that is too large."""
    if len(bytes(value)) > PAYLOAD_BYTES_MAX:
        raise ProblemError(f"at most {PAYLOAD_BYTES_MAX} bytes", status=413, code="payload_too_large", field=field)
    return value


def _key_name(call: Call) -> str:
    return check_key(call.params["key"], "key") or call.name("key", KEY_BYTES_MAX)


def written(key: str, outcome: Outcome) -> dict[str, Any]:
    """What a write of a key answers."""
    return {
        "key": key,
        "revision": outcome.key_revision,
        "create_revision": outcome.create_revision,
        "version": outcome.key_version,
    }


def put(call: Call) -> None:
    """Writes a key."""
    body = call.decode(_put)
    key, lease = _key_name(call), "" if body.lease is msgspec.UNSET else body.lease
    tenant, value = call.query.get("tenant", DEFAULT_TENANT), check_value(body.value, "/value")

    def applied(outcome: Outcome) -> None:
        status = 201 if outcome.key_version == 1 else 200
        call.object(written(key, outcome), outcome.revision, status, b'ETag: "%d"\r\n' % outcome.key_revision)

    call.propose(cmd.PutKey(tenant, key, value, lease, condition(call)), applied)


def delete(call: Call) -> None:
    """Deletes a key."""
    key = _key_name(call)

    def applied(outcome: Outcome) -> None:
        call.object({"key": key, "revision": outcome.revision}, outcome.revision)

    call.propose(cmd.DeleteKey(call.query.get("tenant", DEFAULT_TENANT), key, condition(call)), applied)


def _check_revision(revision: int, oldest: int, newest: int) -> None:
    if revision < oldest:
        raise GoneError(f"revisions before {oldest} have been compacted", field="revision", oldest=oldest, newest=newest)
    if revision > newest:
        raise InvalidError(f"the newest revision is {newest}", field="revision", newest=newest)


def get(call: Call) -> None:
    """The key's value, with its revision as entity tag."""
    key = _key_name(call)
    tenant = call.query.get("tenant", DEFAULT_TENANT)
    at_revision = call.query.get("revision")

    def read() -> None:
        if at_revision is None:
            revision, text, key_revision = call.services.state.key(tenant, key)
        else:
            newest, oldest, text, key_revision = call.services.state.key_at(tenant, key, at_revision)
            _check_revision(at_revision, oldest, newest)
            revision = at_revision
        if text is None:
            raise NotFoundError("there is no such key", field="key", revision=revision)
        show(call, text, revision, key_revision)

    call.read(read)


def listing(call: Call) -> None:
    """Keys that begin with a prefix, by name."""
    params = call.query
    prefix, after, at_revision = params.get("prefix", ""), params.get("cursor"), params.get("revision")
    if after is not None and not after.startswith(prefix):
        raise InvalidError("the cursor belongs to another query", field="cursor")
    query = {"tenant": params.get("tenant", DEFAULT_TENANT), "prefix": prefix, "limit": params.get("limit", lists.LIMIT)}
    text = msgspec.json.encode(query | {"after": after, "revision": at_revision, "count": params.get("count", False)})

    def show() -> None:
        revision, oldest, items, cursor, count = call.services.state.keys(text)
        if at_revision is not None:
            _check_revision(at_revision, oldest, revision)
            revision = at_revision
        lists.answer_items(call, revision, items, cursor, count)

    call.read(show)
