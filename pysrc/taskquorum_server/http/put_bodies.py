"""Decodes the body of a PUT, which may be an edited copy of the response to a GET."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec
from msgspec import Raw, Struct

from taskquorum.common.protocol import DEFAULT_TENANT
from taskquorum.errors import InvalidError
from taskquorum_server.http import bodies
from taskquorum_server.http.call import Call

Fields = dict[str, Raw]

_fields: Final = msgspec.json.Decoder(Fields)
_tenant: Final = msgspec.json.Decoder(str)


def decode_put[T: Struct](
    call: Call, decoder: msgspec.json.Decoder[T], shown: type[Struct], restore: Callable[[Fields], None] = lambda fields: None
) -> T:
    """Decodes the body of a PUT, which may be a copy of the response to a GET.

    `shown` is the type of the GET response. Fields that exist only in that type are dropped. Before that, `restore` can use them
    to fill in a field of the request.
    """
    read_only = set(shown.__struct_fields__) - set(decoder.type.__struct_fields__)
    try:
        return call.decode(decoder)
    except InvalidError as error:
        if error.code != "unknown_field" or (error.field or "")[1:] not in read_only:
            raise
    fields = call.decode(_fields)
    if "tenant" in read_only and "tenant" in fields:
        _check_tenant(bodies.decode(_tenant, bytes(fields["tenant"]), "/tenant"), call.query.get("tenant", DEFAULT_TENANT))
    restore(fields)
    return call.decode(decoder, msgspec.json.encode({name: value for name, value in fields.items() if name not in read_only}))


def _check_tenant(given: str, tenant: str) -> None:
    if given != tenant:
        raise InvalidError(
            f"the body names the tenant {given[:100]!r}, but the request is for {tenant!r}. Select the tenant with the "
            "parameter 'tenant', or remove the field",
            field="/tenant",
        )
