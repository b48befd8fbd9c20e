"""Handlers for replicated keys, which each hold one JSON value. They support conditional writes, listing by prefix and historical
reads.
"""

from __future__ import annotations

import re
from typing import Any, Final

import msgspec

from taskquorum.common.protocol import KEY_BYTES_MAX, PAYLOAD_BYTES_MAX
from taskquorum.errors import GoneError, InvalidError, NotFoundError, ProblemError
from taskquorum_server.features.state import answers
from taskquorum_server.features.state.schema import KeyPut
from taskquorum_server.features.tasks.normalize import DEFAULT_TENANT
from taskquorum_server.http import lists, reads
from taskquorum_server.http.call import ANY_REVISION, Call
from taskquorum_server.http.put_bodies import decode_put
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome

_put: Final = msgspec.json.Decoder(KeyPut)
_ETAG: Final = re.compile(r'(?:W/)?"(\d{1,19})"')
"""Matches weak ETags too, because proxies that compress responses mark ETags as weak."""

_CURSOR = re.compile(r"(.*)!([0-9]{1,18})", re.DOTALL)


def condition(call: Call) -> cmd.KeyCondition | None:
    """Returns the condition in the request's If-Match or If-None-Match header, or None."""
    match = call.request.headers.get("if-match")
    none_match = call.request.headers.get("if-none-match")
    if match is not None and none_match is not None:
        raise InvalidError("If-Match and If-None-Match cannot be combined. Send only one of them", field="If-None-Match")
    if none_match is not None:
        if none_match.strip() != "*":
            raise InvalidError(
                f"If-None-Match must be * in a write, got {none_match[:100]!r}. To require a revision, use If-Match",
                field="If-None-Match",
            )
        return cmd.KeyCondition(absent=True)
    if match is None:
        return None
    if match.strip() == "*":
        return ANY_REVISION
    tag = _ETAG.fullmatch(match.strip())
    if tag is None or int(tag.group(1)) >= 1 << 63:
        raise InvalidError(f'If-Match must be * or one revision in quotes, such as "7", got {match[:100]!r}', field="If-Match")
    return cmd.KeyCondition(revision=int(tag.group(1)))


def show(call: Call, text: bytes, revision: int, own_revision: int, status: int = 200) -> None:
    """Responds with a key or document and its revision as the ETag, or with 304 if the client already has that revision."""
    known_tags = call.request.headers.get("if-none-match", "") if status == 200 and call.request.route.method == "GET" else ""
    if known_tags and (known_tags.strip() == "*" or str(own_revision) in _ETAG.findall(known_tags)):
        status = 304
    call.json(text, revision, status, b'ETag: "%d"\r\n' % own_revision)


def check_key(key: str, field: str) -> str:
    """Raises ProblemError for a key that is too long."""
    if len(key) > KEY_BYTES_MAX or len(key.encode()) > KEY_BYTES_MAX:
        raise ProblemError(
            f"a key must have at most {KEY_BYTES_MAX} bytes, got {len(key.encode())}",
            status=413,
            code="key_too_large",
            field=field,
        )
    return key


def check_value(value: msgspec.Raw, field: str) -> msgspec.Raw:
    """Raises ProblemError for a value that is too large."""
    if len(bytes(value)) > PAYLOAD_BYTES_MAX:
        raise ProblemError(
            f"the value has {len(value)} bytes, but the limit is {PAYLOAD_BYTES_MAX} bytes. Upload it as a blob "
            "(docs/guides/files.md)",
            status=413,
            code="payload_too_large",
            field=field,
        )
    return value


def _key_name(call: Call) -> str:
    return check_key(call.params["key"], "key") or call.name("key", KEY_BYTES_MAX)


def written(key: str, outcome: Outcome) -> dict[str, Any]:
    """Returns the response body for a written key."""
    return {
        "key": key,
        "revision": outcome.key_revision,
        "create_revision": outcome.create_revision,
        "version": outcome.key_version,
    }


def put(call: Call) -> None:
    body = decode_put(call, _put, answers.Key)
    key = _key_name(call)
    lease = "" if body.lease is msgspec.UNSET else body.lease
    tenant = call.query.get("tenant", DEFAULT_TENANT)
    value = check_value(body.value, "/value")

    def applied(outcome: Outcome) -> None:
        status = 201 if outcome.key_version == 1 else 200
        call.object(written(key, outcome), outcome.revision, status, b'ETag: "%d"\r\n' % outcome.key_revision)

    call.propose(cmd.PutKey(tenant, key, value, lease=lease, condition=condition(call)), applied)


def delete(call: Call) -> None:
    key = _key_name(call)

    def applied(outcome: Outcome) -> None:
        call.object({"key": key, "revision": outcome.revision}, outcome.revision)

    call.propose(cmd.DeleteKey(call.query.get("tenant", DEFAULT_TENANT), key, condition=condition(call)), applied)


def _check_revision(revision: int, oldest: int, newest: int) -> None:
    if revision < oldest:
        raise GoneError(
            f"revision {revision} has been compacted. Read revision {oldest} or a later one",
            field="revision",
            oldest=oldest,
            newest=newest,
        )
    if revision > newest:
        raise InvalidError(
            f"revision {revision} does not exist yet. Read revision {newest} or an earlier one", field="revision", newest=newest
        )


def get(call: Call) -> None:
    """Returns a key's value, with its revision as the ETag."""
    key = _key_name(call)
    tenant = call.query.get("tenant", DEFAULT_TENANT)
    at_revision = call.query.get("revision")

    def read() -> None:
        if at_revision is None:
            revision, text, key_revision = call.state.key(tenant, key)
        else:
            newest, oldest, text, key_revision = call.state.key_at(tenant, key, at_revision)
            _check_revision(at_revision, oldest, newest)
            revision = at_revision
        if text is None:
            raise NotFoundError(
                f"the key {key[:100]!r} was not found. Check the name and the tenant", field="key", revision=revision
            )
        show(call, text, revision, key_revision)

    call.read(read)


def _position(cursor: str | None) -> tuple[str | None, int | None]:
    """Returns the last key of the previous page, and the revision at which that page was read."""
    found = None if cursor is None else _CURSOR.fullmatch(cursor)
    return (cursor, None) if found is None else (found[1], int(found[2]))


def listing(call: Call) -> None:
    """Lists the keys that start with a prefix, ordered by name. All pages are read at the revision of the first."""
    params = call.query
    prefix = params.get("prefix", "")
    after, first_revision = _position(params.get("cursor"))
    at_revision = params.get("revision", first_revision)
    if after is not None and (not after.startswith(prefix) or lists.is_native_cursor(after)):
        raise InvalidError(
            "the cursor belongs to another query. Use the same prefix as for the previous page, or leave out the cursor",
            field="cursor",
        )
    query = {"tenant": params.get("tenant", DEFAULT_TENANT), "prefix": prefix, "limit": params.get("limit", lists.LIMIT)}
    text = msgspec.json.encode(query | {"after": after, "revision": at_revision, "count": params.get("count", False)})

    def show(page: tuple[int, int, bytes, str | None, int | None]) -> None:
        revision, oldest, items, cursor, count = page
        if at_revision is not None:
            _check_revision(at_revision, oldest, revision)
            revision = at_revision
        lists.answer_items(call, revision, items, cursor and f"{cursor}!{revision}", count)

    call.read(lambda: reads.run(call, lambda: call.state.keys(text), show))
